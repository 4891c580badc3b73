"""Virtual time for a test whose clients and servers share one event loop."""

import asyncio
import time

from tests.virtual.system.world import OWN_ADDRESS, World


def run_virtually(test):
    with World() as world:
        world.network.links[OWN_ADDRESS, OWN_ADDRESS].delay = 0
        return asyncio.run(test)


def stall(seconds):
    """Let time pass while the caller's event loop does not run."""
    time.sleep(seconds)
