"""Checks of passwords, with a thread that runs when the test says so."""

from __future__ import annotations

import bcrypt

from ostraka.server.auth.passwords import Passwords
from tests.server.scripted import SteppedClock

STORED = bcrypt.hashpw(b"right", bcrypt.gensalt(4))


class Thread:
    """A scripted thread: its jobs run when the test calls for them."""

    def __init__(self) -> None:
        self.jobs = []
        self.count = 0

    def run(self, job, done) -> None:
        self.jobs.append((job, done))

    def work(self) -> None:
        jobs, self.jobs = self.jobs, []
        for job, done in jobs:
            self.count += 1
            done(job())


class Login:
    """Checks of one user's passwords."""

    def __init__(self) -> None:
        self.clock, self.thread = SteppedClock(), Thread()
        self.passwords = Passwords(self.clock, self.thread.run, cost=4)

    def check(self, password: str, user: str = "ann", address: str = "1.1.1.1", stored: bytes | None = STORED):
        answers: list[bool | None] = []
        self.passwords.check(user, stored, password, address, answers.append)
        return answers
