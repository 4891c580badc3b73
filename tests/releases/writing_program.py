"""Each kind of write, through the proxy of test_clients.py. It runs with the last release, and with this version.

python writing_program.py ENDPOINT KEYSPACE...
"""

import asyncio
import sys
from contextlib import suppress

from ostraka.client import AsyncClient, Get, Put, Version
from ostraka.errors import NotExecuted, OutcomeUnknown

RETRIED = "retried-"  # The proxy loses the first reply to a request that has this text, followed by a new number.
UNANSWERED = "unanswered"  # It loses all replies to a request with this text.
RETRIED_WRITES = 7  # In each keyspace.
TIMEOUT = 60  # Seconds. The keyspace's groups may still be starting.


async def write_with_retries(client, keys):
    """A write that was executed twice would have another result, or leave another version."""
    key = next(keys)
    await client.put(key, "1")
    assert (await client.get(key)).version == 1

    key = next(keys)
    assert (await client.put(key, "1", ttl=3600)).revision == (await client.get(key)).create_revision

    key = next(keys)
    creation = client.txn().when(Version(key) == 0).then(Put(key, "1"), Put("z", "1"), Get(prefix=key, count_only=True))
    created = await creation.commit()
    assert created.succeeded and created.responses[-1].count == 1

    large = bytes(20_000)
    await client.put("large", large)
    assert (await client.put("large", next(keys), prev_kv=True)).previous.value == large

    assert (await client.delete("large", f"large{next(keys)}")).deleted == 1

    key = next(keys)
    async with client.session() as session:
        await session.put(key, "1")
    assert (await client.get(key)).version == 1

    key = next(keys)
    async with client.transaction() as t:
        await t.add(key, 1)
        await t.add("z", 1)
    assert [(await client.get(counter)).value for counter in (key, "z")] == [b"1", b"2"]


async def write_concurrently(client):
    writes = await asyncio.gather(*(client.put("shared", str(number)) for number in range(20)))
    assert len({write.revision for write in writes}) == (await client.get("shared")).version == 20


async def write_after_giving_up(client):
    """The second write first fences the first one."""
    with suppress(NotExecuted, OutcomeUnknown):
        await client.put("fenced", UNANSWERED, timeout=0.3)
        raise AssertionError("the proxy has let a reply pass")
    await client.put("fenced", "later")
    pair = await client.get("fenced")
    assert pair.value == b"later" and pair.version <= 2


async def main(endpoint, *keyspaces):
    keys = (f"{RETRIED}{number:02}" for number in range(100))
    for keyspace in keyspaces:
        async with AsyncClient([endpoint], keyspace=keyspace, timeout=TIMEOUT) as client:
            await write_with_retries(client, keys)
            await write_concurrently(client)
            await write_after_giving_up(client)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
