"""Steps of the tests of recipes: they list keys, wait for a condition, and make sagas."""

from __future__ import annotations

import asyncio
import inspect

from ostraka.recipes.saga import Saga


async def keys(client, prefix):
    return [pair.key.decode() for pair in (await client.get_prefix(prefix)).kvs]


async def until(condition):
    """Wait until a condition holds."""
    while not (await found if inspect.isawaitable(found := condition()) else found):
        await asyncio.sleep(0.01)


class Crash(BaseException):
    """The end of a process in a step."""


def saga_of(*steps, **options):
    saga = Saga("trip", **options)
    for each in steps:
        saga.step(each)
    return saga
