"""The clusters of `ostraka.harness` in virtual time. As in real time, all their processes share the test's machine."""

import os
import time
from collections import deque
from contextlib import contextmanager
from unittest.mock import patch

from ostraka.harness import cluster
from tests.virtual.system.world import World

HOUR = 3600


@contextmanager
def virtual_loopback():
    last_hour = (time.time() // HOUR - 1) * HOUR  # OpenSSL checks certificates by the real clock.

    def start(command, stdout, env=None, **_):
        process = world.new_process(world.process.machine)
        output = os.dup(stdout if isinstance(stdout, int) else stdout.fileno())
        world.descriptors.add(output)
        process.start(command, os.environ if env is None else env, output)
        return process

    with World() as world, patch.multiple(cluster, Popen=start, _reserved=deque()):
        world.process.machine.clock_error = last_hour - time.time()
        yield world
