"""Hard conditions for recipes: a full database, an outage, and other names beside theirs."""

from __future__ import annotations

import contextlib

import pytest

from ostraka.api import etcd
from ostraka.client.kv import TXN
from ostraka.client.lease import KEEP_ALIVE
from ostraka.errors import OutcomeUnknown, Refused, Unavailable
from ostraka.recipes import AsyncQueue

from .recipe_steps import until

ALARM = "/etcdserverpb.Maintenance/Alarm"


async def taken(jobs):
    item = jobs.take()
    await item.wait(10)
    return item


async def require_empty(jobs):
    with pytest.raises(TimeoutError):
        await jobs.take().wait(0.1)


@contextlib.asynccontextmanager
async def full(client):
    [member] = await client.members()

    async def raise_alarm():
        with contextlib.suppress(Refused):  # A new member has not chosen the cluster's version yet.
            return await client.call(ALARM, etcd.AlarmRequest(action="ACTIVATE", memberID=member.id, alarm="NOSPACE"))

    await until(raise_alarm)
    try:
        yield
    finally:
        await client.call(ALARM, etcd.AlarmRequest(action="DEACTIVATE", memberID=member.id, alarm="NOSPACE"))


def sharing(client, **options):
    return AsyncQueue(client, "jobs", share_when_full=True, **options)


class Outage:
    """Makes the calls of a client fail after some of them. The reply to the last one may be lost."""

    def __init__(self, client, after=0, loses_reply=False, error=Unavailable):
        self.left, self.loses_reply, self.error, self.refused = after, loses_reply, error, 0
        self.calls, self.unary = client._calls, client._calls.unary
        self.calls.unary = self.call

    async def call(self, path, request, *arguments, **options):
        if path != KEEP_ALIVE:
            self.left -= 1
        if self.left < 0:
            self.refused += 1
            raise self.error("there is an outage")
        is_last = self.left == 0
        reply = await self.unary(path, request, *arguments, **options)
        if is_last and self.loses_reply and path == TXN:
            raise OutcomeUnknown("the reply is lost")
        return reply

    def end(self):
        self.calls.unary = self.unary
