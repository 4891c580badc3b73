"""After a partition, both members are still dialing. A replaced link would lose the writes that a follower forwards."""

import asyncio

import pytest
from tests.conftest import replaces_compiled_code
from tests.transport.peers.pairs import TIMEOUT, pair

from ostraka.transport.peers import tcp
from ostraka.transport.peers.network import Channel

pytestmark = pytest.mark.real("the kernel's sockets")


@replaces_compiled_code
@pytest.mark.parametrize("channel", Channel)
def test_a_late_dial_of_the_higher_id_does_not_replace_a_working_link(channel, monkeypatch):
    async def scene():
        is_dialing, is_linked, late_calls, dial = asyncio.Event(), asyncio.Event(), asyncio.Queue(), tcp.dial

        async def dial_in_turn(url, credentials, make, ip):
            """The higher id begins its dial before the lower id, and ends it after that one's link is up."""
            call = make()
            is_late = call.peer == 1
            if is_late and call.channel is channel:
                is_dialing.set()
                late_calls.put_nowait(call)
            await (is_linked if is_late else is_dialing).wait()
            await dial(url, credentials, make, ip)

        monkeypatch.setattr(tcp, "dial", dial_in_turn)
        monkeypatch.setattr(tcp, "CONNECT_BACK_DELAY", 0.01)
        monkeypatch.setattr("ostraka.transport.peers.peer_connection.CROSSING_TIME", 0.0)
        async with asyncio.timeout(TIMEOUT), pair() as (one, first, two, second):
            await first.until(lambda: first.up == {2})
            while (2, channel) not in one._links:
                await asyncio.sleep(0.01)
            link = one._links[2, channel]
            is_linked.set()
            late_call = await late_calls.get()
            await late_call.wait_for_handshake()
            assert not late_call.established

            two.send(1, b"forwarded", channel)
            await first.until(lambda: first.frames == [(2, b"forwarded")])
            assert one._links[2, channel] is link
            assert first.downs == second.downs == 0

    asyncio.run(scene())
