"""The sessions of a shared node's client: a burst of writes before their registration, and closing."""

import asyncio
from collections import Counter

from ostraka.api import etcd
from ostraka.client.kv import TXN
from ostraka.client.session import REGISTER, REQUEST_WINDOW, SessionPool, WriteSessions


class CountedCalls:
    def __init__(self):
        self.turn = 0
        self.writes_by_turn = Counter()

    def seconds_for(self, timeout):
        return 600.0

    async def unary(self, path, *arguments, **options):
        await asyncio.sleep(0)
        if path == REGISTER:
            return etcd.RegisterResponse(client=1)
        self.writes_by_turn[self.turn] += 1
        return etcd.PutResponse()


def test_the_writes_that_have_waited_for_a_registration_are_sent_together():
    async def burst():
        pool = SessionPool(calls)
        writes = asyncio.gather(*(pool.write("put", None, None) for _ in range(2 * REQUEST_WINDOW)))
        while not writes.done():
            calls.turn += 1
            await asyncio.sleep(0)

    calls = CountedCalls()
    asyncio.run(burst())
    assert calls.writes_by_turn.total() == 2 * REQUEST_WINDOW and len(calls.writes_by_turn) <= 2


def test_closing_does_not_wait_for_a_silent_member(monkeypatch):
    class SilentCalls(CountedCalls):
        async def unary(self, path, *arguments, **options):
            paths.append(path)
            if path == TXN:
                await asyncio.Event().wait()
            if path == REGISTER:
                return etcd.RegisterResponse(client=1)
            return etcd.PutResponse(prev_kv={"value": bytes(10_000)})

    async def write_and_close():
        sessions = WriteSessions(SilentCalls())
        await sessions.write("put", etcd.PutRequest(key=b"key"), None)
        await sessions.acknowledge_large_replies()

    paths = []
    monkeypatch.setattr("ostraka.client.session.ACKNOWLEDGE_TIMEOUT", 0.01)
    asyncio.run(write_and_close())
    assert paths == [REGISTER, "put", TXN]
