"""Threads and locks. The standard library builds its events, queues, futures and pools from these."""

import _thread
import asyncio
import queue
import sys
import threading

from anyio import to_thread

from .replacements import replace, replaces, this_thread


class Lock:
    """It is a real lock outside of a world, since a module that was loaded in one keeps its locks."""

    def __init__(self):
        self._real = _thread.allocate_lock()
        self._waiters = []

    def acquire(self, blocking=True, timeout=-1):
        world = this_thread.world
        if world is None or not blocking:
            return self._real.acquire(blocking, timeout)
        return world.wait_for(lambda: self._real.acquire(False), self._waiters, None if timeout < 0 else timeout)

    def release(self, *_):
        self._real.release()
        if self._waiters:
            this_thread.world.wake_all(self._waiters)

    def locked(self):
        return self._real.locked()

    __enter__ = acquire
    __exit__ = release
    _at_fork_reinit = __init__


@replaces(threading, "Lock", "_allocate_lock")
def new_lock(world):
    return Lock()


@replaces(threading, "RLock")
def new_reentrant_lock(world):
    return threading._PyRLock()


replace(queue, "SimpleQueue", queue._PySimpleQueue)


@replaces(threading, "get_ident")
def get_ident(world):
    return world.thread.ident


@replaces(threading.Thread, "start")
def start(world, thread, process=None):
    ended = threading.Event()

    def run():
        threading._active[thread.ident] = thread
        try:
            thread.run()
        except SystemExit:
            pass
        except Exception:  # noqa: BLE001 - as in a real thread.
            threading.excepthook(threading.ExceptHookArgs((*sys.exc_info(), thread)))
        finally:
            del threading._active[thread.ident]
            ended.set()

    def join(timeout=None):
        if not world.has_ended:
            ended.wait(timeout)

    thread._ident = world.start_thread(process or world.process, run).ident
    thread.join = join
    thread.is_alive = lambda: not ended.is_set()


@replaces(to_thread, "run_sync")
def run_in_worker(world, function, *arguments, **_):
    """Starlette calls this. anyio has one pool, whose idle workers may be real threads, or those of another process."""
    return asyncio.to_thread(function, *arguments)
