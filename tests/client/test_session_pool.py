"""A burst of writes in sessions that are not yet registered."""

import asyncio
from collections import Counter

from ostraka.api import etcd
from ostraka.client.session import REGISTER, REQUEST_WINDOW, SessionPool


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
