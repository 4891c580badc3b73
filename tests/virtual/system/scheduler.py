"""Virtual time, and the order in which threads run.

Each thread is a greenlet, which runs until it waits. It then executes the next events, and switches to the first
thread that one of them wakes. Time passes only between events.
"""

import asyncio
import gc
import heapq
import itertools
import math
import sys

import greenlet

SECOND = 10**9
TURN_TIME = 20e-6  # Seconds for a turn of a busy event loop. Without it, such a loop would stop the time.
COLLECTION_INTERVAL = 200_000  # Events between garbage collections. Python's own would come at varying moments.


class Deadlock(BaseException):
    """All threads wait, and none has a timeout."""


class Thread:
    def __init__(self, process, runner, ident):
        self.process = process
        self.greenlet = runner
        self.ident = ident
        self.wakeups = 0  # Tells the timeout of an earlier wait from that of the present one.
        self.loop = None  # The event loop that ran in it at its last wait.
        self.deadline = math.inf  # The deadline of its last wait.

    def has_new_work(self):
        """True if its event loop has got a callback or an earlier timer while it waited."""
        loop = self.loop
        if loop is None:
            return False
        return loop._ready or (loop._scheduled and loop._scheduled[0].when() + 2 * TURN_TIME < self.deadline / SECOND)


class Scheduler:
    def __init__(self, main):
        """`main`: the thread of the test."""
        self.now = 1000 * SECOND
        self.main = self.thread = main
        self.has_ended = False
        self.inspected = {}  # Threads whose event loops the test may have given work, without waking them.
        self._events = []
        self._order = itertools.count()
        self._next_collection = COLLECTION_INTERVAL

    def at(self, when, action, *arguments):
        """Schedule an action that does not wait. If it returns a thread, that runs next."""
        heapq.heappush(self._events, (when, next(self._order), action, arguments))

    def wake(self, thread):
        self.at(self.now, self._resume, thread, thread.wakeups)

    def wake_all(self, waiters):
        for thread in waiters:
            self.wake(thread)

    def sleep(self, seconds):
        self.wait_for(bool, [], max(seconds, 1 / SECOND))

    def step(self):
        """Wait until the events of the next instant have happened."""
        self._wake_inspected()
        self.wait(self._events[0][0])

    def wait_for(self, condition, waiters, timeout=None):
        """Wait in a list of waiters until the condition holds, or for so many seconds. Returns its last value."""
        deadline = math.inf if timeout is None else self.now + math.ceil(timeout * SECOND)
        while not (value := condition()) and self.now < deadline:
            thread = self.thread
            waiters.append(thread)
            try:
                self.wait(deadline)
            finally:
                waiters.remove(thread)
        return value

    def wait(self, deadline=math.inf):
        """Let other threads run, until this one is woken or the deadline comes."""
        if self.has_ended:
            raise greenlet.GreenletExit
        thread = self.thread
        thread.deadline = deadline
        if thread is not self.main and self._events and deadline < self._events[0][0] and thread.process.may_run:
            self.now = deadline  # Its own timeout would be the next event.
            thread.wakeups += 1
            return
        if deadline != math.inf:
            self.at(deadline, self._resume, thread, thread.wakeups)
        if thread is self.main:
            self._wake_inspected()
        following = self.next_thread()
        if following is not thread:
            self._switch(thread, following)
        if thread is self.main and (events := next(self._order)) > self._next_collection:
            self._next_collection = events + COLLECTION_INTERVAL
            gc.collect(0)

    def next_thread(self):
        while self._events:
            self.now, _, action, arguments = heapq.heappop(self._events)
            if thread := action(*arguments):
                return thread
        raise Deadlock

    def enter(self, thread):
        """Note that this thread runs now."""
        if thread.process is not self.thread.process:
            thread.process.take_over_from(self.thread.process)
        self.thread = thread

    def _wake_inspected(self):
        self.wake_all(filter(Thread.has_new_work, self.inspected))

    def _resume(self, thread, wakeups):
        if wakeups != thread.wakeups or not thread.process.may_run:
            return None
        thread.wakeups += 1
        return thread

    def _switch(self, thread, following):
        # asyncio keeps this state for each real thread, so all greenlets would share it.
        loop = thread.loop = asyncio._get_running_loop()
        task = loop and asyncio.current_task(loop)
        hooks = sys.get_asyncgen_hooks()
        if task:
            asyncio._leave_task(loop, task)
        asyncio._set_running_loop(None)
        try:
            following.greenlet.switch()
        finally:
            self.enter(thread)
            sys.set_asyncgen_hooks(*hooks)
            asyncio._set_running_loop(loop)
            if task:
                asyncio._enter_task(loop, task)
