"""The beginning and the end of a simulation."""

import asyncio
import gc
import itertools
import logging
import os
import random
import sys
import tempfile
import threading
import warnings
import weakref
from contextlib import ExitStack, suppress
from importlib.util import find_spec
from pathlib import Path
from unittest.mock import patch

import greenlet

from ostraka.storage.rocks import writeback

from . import tls  # noqa: F401 - it registers its replacements.
from .machines import Machine, virtual_datetime
from .network import Network
from .processes import Process, client_threads
from .replacements import installed
from .scheduler import Scheduler, Thread

if find_spec("rocksdict"):  # The scenario also runs with releases that can't import `tests.stores`.
    from . import rocksdb  # noqa: F401 - as `tls`.

FIRST_NUMBER = 1 << 24  # Of descriptors and threads. No real one has such a number.
OWN_ADDRESS = "192.0.2.254"  # The machine of the test and its clients.


class World(Scheduler):
    """Inside `with World(seed):`, the caller is a virtual process, too.

    It uses `time.sleep`, threads, sockets and `asyncio.run` as usual. Other processes run only while it waits.
    """

    def __init__(self, seed=0):
        self.seed = seed
        self.network = Network()
        self.machines = {}
        self.processes = []
        self.numbers = itertools.count(FIRST_NUMBER)
        self.ports = itertools.cycle(range(32768, 61000))
        self.descriptors = set()  # The real ones that virtual processes have open.
        self.files = weakref.WeakSet()  # The same for file objects.
        self.file_locks = {}  # The process that has last locked each real descriptor.
        own = self.new_process(self.machine(OWN_ADDRESS))
        super().__init__(Thread(own, greenlet.getcurrent(), threading.get_ident()))

    def __enter__(self):
        with ExitStack() as stack:
            self.scratch = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            stack.callback(logging.root.setLevel, logging.root.level)
            stack.callback(random.setstate, random.getstate())
            random.seed(self.seed)
            stack.enter_context(patch.object(tempfile, "_name_sequence", tempfile._RandomNameSequence()))
            next(tempfile._name_sequence)  # Real random names: two runs of a seed may share /tmp.
            stack.enter_context(patch.multiple(client_threads, _current=None, _locks={}))
            # Disable early writeback, as on macOS. Otherwise a thread would check RocksDB's files fifty times after
            # each flush.
            stack.enter_context(patch.object(writeback, "_sync_file_range", None))
            gc.collect(1)
            gc.disable()
            stack.callback(gc.enable)
            stack.enter_context(virtual_datetime())
            stack.enter_context(installed(self))
            self._undo = stack.pop_all()
        return self

    def __exit__(self, *_):
        """Free all that the processes hold. Their cleanup fails in many ways, since it can't wait any more."""
        with self._undo, warnings.catch_warnings(action="ignore"), patch.object(sys, "unraisablehook", id):
            self._undo.callback(logging.disable, logging.root.manager.disable)
            logging.disable()
            self.has_ended = True
            for process in self.processes:
                process.kill()
            while self.processes:
                process = self.processes.pop()
                process.signal_handlers.clear()
                while process.threads:
                    self._unwind(process.threads.pop())
            self._events.clear()
            self.inspected.clear()
            gc.collect(1)
            for file in list(self.files):  # If the test still refers to one, it would warn in a later test.
                with suppress(OSError, ValueError):
                    file.close()
            for descriptor in list(self.descriptors):
                os.close(descriptor)
            for ident in [each for each in threading._active if FIRST_NUMBER <= each < next(self.numbers)]:
                del threading._active[ident]  # A cleanup may have asked for `current_thread` after that had ended.

    def _unwind(self, thread):
        loop, hooks = thread.loop, sys.get_asyncgen_hooks()
        while not thread.greenlet.dead:
            with suppress(Exception):
                thread.greenlet.throw()
        if loop is not None:
            for task in asyncio.all_tasks(loop):
                task._log_destroy_pending = False
                with suppress(Exception, greenlet.GreenletExit):
                    task.get_coro().close()
            for transport in list(loop._transports.values()):
                transport._sock = None  # Otherwise it would warn in some later test.
            loop.close()
        self.enter(self.main)
        sys.set_asyncgen_hooks(*hooks)

    @property
    def process(self):
        """The one that runs now."""
        return self.thread.process

    def machine(self, address):
        return self.machines.setdefault(address, Machine(address))

    def new_process(self, machine):
        self.processes.append(Process(self, machine, f"{self.seed} {len(self.processes)}"))
        return self.processes[-1]

    def start_thread(self, process, function):
        def run(*_):
            self.enter(thread)
            function()
            if not self.has_ended:
                thread.wakeups += 1
                process.threads.remove(thread)
                self.inspected.pop(thread, None)
                thread.greenlet.parent = self.next_thread().greenlet  # A greenlet returns to its parent.

        thread = Thread(process, greenlet.greenlet(run, self.main.greenlet), next(self.numbers))
        process.threads.append(thread)
        self.wake(thread)
        return thread
