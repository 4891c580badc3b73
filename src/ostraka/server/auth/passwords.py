"""Password checks: bcrypt hashes, a cache of correct passwords, and delays after wrong ones.

Follows:  etcd stores the bcrypt hash of each password. The member that receives a password computes it, so that the log
          never contains the password.
Departs:  a hash takes about 60 ms of CPU time. In etcd each login takes that long, so clients that log in often can
          overload the server. Here bcrypt runs in a separate thread, and a fast keyed hash of each correct password is
          cached. The reply to a wrong password is delayed, and the delay doubles with each further one for the same
          user and address.
Evidence: tests/server/auth/test_passwords.py.
"""

from __future__ import annotations

import hmac
import re
import secrets
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from hashlib import blake2b
from typing import Any, Final

import bcrypt
import msgspec

from ostraka.model.ids import MILLISECOND, SECOND, Duration
from ostraka.node.basics.clock import Clock

MAX_PASSWORD_BYTES: Final = 72
"""Maximum length of a new password. bcrypt ignores all further bytes."""

MAX_SUPPLIED_COST: Final = 14
"""Maximum cost of a hash that a client supplies, unless the member's own is higher. Its check takes a second."""

MAX_WAITING_CHECKS: Final = 100
"""Maximum number of passwords that wait for bcrypt. Further ones are refused."""

MAX_WAITING_PER_CALLER: Final = 4
"""Maximum number of different passwords that are checked for one user and address at the same time.

This limits parallel guessing. Clients with the same password share one check.
"""

FIRST_DELAY: Final[Duration] = 100 * MILLISECOND
"""The delay of the reply to a wrong password. Each further wrong one doubles it."""

MAX_DELAY: Final[Duration] = 2 * SECOND
"""The longest delay, which is shorter than the timeouts of common clients."""

MAX_LOGIN_SOURCES: Final = 10_000
"""Maximum number of pairs of user and address whose wrong passwords are counted. Above it, the oldest is evicted."""

MAX_CACHED_PASSWORDS: Final = 10_000
"""Maximum number of cached passwords. Above it, the oldest one is evicted."""

_COST: Final = re.compile(rb"\$+2[a-z]?\$+\+?0*(\d{1,9})")  # As lenient as the library.

RunInThread = Callable[[Callable[[], Any], Callable[[Any], None]], None]
"""Runs the first function in a thread, and calls the second one with its result in the event loop."""


def run_at_once(job: Callable[[], Any], done: Callable[[Any], None]) -> None:
    """A `RunInThread` without a thread, for simulations and tests."""
    done(job())


class PasswordThread:
    """The thread in which a server runs bcrypt."""

    def __init__(self, call_soon: Callable[[Callable[[], None]], object]) -> None:
        """`call_soon`: runs a function in the event loop. It is called in the thread."""
        self._executor: Final = ThreadPoolExecutor(1, "bcrypt")
        self._call_soon: Final = call_soon

    def run(self, job: Callable[[], Any], done: Callable[[Any], None]) -> None:
        self._executor.submit(lambda: self._call_soon(partial(done, job())))

    def close(self) -> None:
        """End the thread after its current job."""
        self._executor.shutdown(wait=False, cancel_futures=True)


class _LoginSource(msgspec.Struct):
    """The logins as one user from one address."""

    wrong: int = 0  # Wrong passwords since the last correct one.
    waiting: int = 0  # Checks that are not answered yet.


class Passwords:
    """Checks and hashes passwords for one member."""

    def __init__(self, clock: Clock, run: RunInThread = run_at_once, cost: int = 10) -> None:
        """`cost`: from 4 to 31; bcrypt makes 2^cost rounds."""
        self.run: RunInThread = run
        self.cost = cost
        self._clock: Final = clock
        self._waiting = 0
        self._callers: Final[dict[tuple[bytes, str], _LoginSource]] = {}  # By the name's hash, and the address.
        # The callbacks of unanswered checks, by user, address and keyed hash. Equal checks share one run of bcrypt.
        self._unanswered: Final[dict[tuple[bytes, str, bytes], list[Callable[[bool | None], None]]]] = {}
        self._key: Final = secrets.token_bytes(32)
        self._remembered: Final[dict[str, bytes]] = {}  # The keyed hash of the correct password, by user.
        self._unknown_user = b""  # The hash that is used for unknown users, so that their check takes as long.

    def hash(self, password: str, done: Callable[[bytes], None]) -> bool:
        """Compute the bcrypt hash of a new password of at most `MAX_PASSWORD_BYTES`. False: too many others wait."""
        if self._waiting >= MAX_WAITING_CHECKS:
            return False
        self._waiting += 1

        def hashed(stored: bytes) -> None:
            self._waiting -= 1
            done(stored)

        salt = bcrypt.gensalt(self.cost, b"2a")  # etcd's prefix.
        self.run(partial(bcrypt.hashpw, password.encode(), salt), hashed)
        return True

    def is_too_costly(self, stored: bytes) -> bool:
        """True if a check against this hash would keep all other logins waiting for too long."""
        match = _COST.match(stored)
        return match is not None and int(match[1]) > max(self.cost, MAX_SUPPLIED_COST)

    def check(
        self, user: str, stored: bytes | None, password: str, address: str, done: Callable[[bool | None], None]
    ) -> None:
        """Compare a password with the stored hash of a user; None: there is no such user.

        `done` gets True if the password is correct. It gets None if the password was not checked, because too
        many checks are waiting.
        """
        digest = self._digest(stored or b"", password)
        if stored is not None and hmac.compare_digest(self._remembered.get(user, b""), digest):
            done(True)
            return
        name = self._digest(b"", user)  # Anybody can send any name, so it is not kept.
        same = name, address, digest
        if same in self._unanswered:
            self._unanswered[same].append(done)
            return
        caller = self._callers.pop((name, address), None) or _LoginSource()
        if self._waiting >= MAX_WAITING_CHECKS or caller.waiting >= MAX_WAITING_PER_CALLER:
            self._callers[name, address] = caller
            done(None)
            return
        if len(self._callers) >= MAX_LOGIN_SOURCES:
            del self._callers[next(iter(self._callers))]
        self._callers[name, address] = caller
        self._waiting += 1
        caller.waiting += 1
        self._unanswered[same] = [done]

        def checked(correct: bool) -> None:
            self._waiting -= 1
            if correct and stored is not None:
                caller.wrong = 0
                self._remember(user, digest)
                answer(True)
                return
            delay = min(FIRST_DELAY << min(caller.wrong, 10), MAX_DELAY)
            caller.wrong += 1
            self._clock.call_at(self._clock.now() + delay, partial(answer, False))

        def answer(correct: bool) -> None:
            caller.waiting -= 1
            for callback in self._unanswered.pop(same):
                callback(correct)

        self.run(partial(_is_correct, password, stored or self._hash_for_unknown_users()), checked)

    def _remember(self, user: str, digest: bytes) -> None:
        self._remembered.pop(user, None)
        if len(self._remembered) >= MAX_CACHED_PASSWORDS:
            del self._remembered[next(iter(self._remembered))]
        self._remembered[user] = digest

    def _digest(self, stored: bytes, password: str) -> bytes:
        """A keyed hash of a password and the stored hash. So a new password invalidates the cached one."""
        return blake2b(stored + b"\0" + password.encode(), key=self._key).digest()

    def _hash_for_unknown_users(self) -> bytes:
        if not self._unknown_user:
            # A salt with the usual cost, and a hash that matches no known password.
            self._unknown_user = bcrypt.gensalt(self.cost, b"2a") + b"." * 31
        return self._unknown_user


def _is_correct(password: str, stored: bytes) -> bool:
    try:
        return bcrypt.checkpw(password.encode()[:MAX_PASSWORD_BYTES], stored)
    except ValueError:  # The stored hash is not one of bcrypt's: a client can store any text.
        return False
