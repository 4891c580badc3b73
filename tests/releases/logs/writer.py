"""Writes a log, whose entries the state machine of a release applies in another process."""

import os
import pickle
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path

from ostraka.database import commands as c
from ostraka.database.cluster.members import with_version
from ostraka.database.features import Feature
from ostraka.database.mirror import actions
from ostraka.model.ids import SECOND
from ostraka.model.requests import Batch, Entry, Kind, Members, Request, pack
from tests.database.pbft_database import key_of
from tests.releases import ROOT, check_out
from tests.releases.logs import Step

VOTERS = (1, 2, 3, 4)


class Release:
    """The process that runs `replica.serve` with a release's package."""

    def __init__(self, process):
        self._process = process
        self.version = pickle.load(process.stdout)

    def call(self, request):
        pickle.dump(request, self._process.stdin)
        self._process.stdin.flush()
        return pickle.load(self._process.stdout)


@contextmanager
def running(release):
    with tempfile.TemporaryDirectory() as folder:
        environment = {**os.environ, "PYTHONPATH": str(check_out(release, Path(folder), "src") / "src")}
        command = [sys.executable, "-c", "from tests.releases.logs.replica import main; main()"]
        with subprocess.Popen(command, cwd=ROOT, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as run:
            yield Release(run)


class LogWriter:
    """The log of a new cluster with four voters. Each command gets its own entry, a second after the last one."""

    def __init__(self, release, setup):
        release.call(setup)
        self.steps = []
        self.version = release.version  # The newest one that the release knows.
        self._release = release
        self._byzantine = setup.byzantine
        self._copier_steps = 0
        self.set_members(VOTERS)

    @property
    def index(self):
        return len(self.steps)

    def _append(self, kind, batches=()):
        index = self.index + 1
        members = self._members if self._byzantine or kind is Kind.MEMBERS else None
        entry = c.encode(Entry(index, 1, index * SECOND, kind, batches, members))
        self.steps.append(Step(entry, self._release.call(entry)))
        return self.steps[-1].outcome.replies

    def set_members(self, voters):
        keys = tuple((voter, key_of(voter)) for voter in voters) if self._byzantine else ()
        self._members = Members(voters, keys=keys)
        self._append(Kind.MEMBERS)

    def send(self, command, by=1, session=0, signer=0):
        """Append a command of the member `by`, or of a client. Returns the encoded reply."""
        number = self.index if session else 0
        request = Request(c.encode(command), session, number, signature=key_of(signer) * 3 if signer else b"")
        return self._append(Kind.REQUESTS, (Batch(by, 1, self.index, pack((request,))),))[0]

    def do(self, *commands, **sender):
        for command in commands:
            self.send(command, **sender)

    def session(self, command=None, **sender):
        """Begin a session, and return its id. 0: the release has refused it."""
        reply = c.decode_reply(self.send(command or c.RegisterSession(self.index), **sender))
        return reply.client if isinstance(reply, c.SessionBegun) else 0

    def upgrade(self, version=None):
        """Go to this version, or to the release's newest one, as its members do."""
        version = min(version or self.version, self.version)
        for voter in VOTERS:
            info = c.MemberInfo(voter, f"n{voter}", (f"http://n{voter}:2380",), ())
            self.send(c.Publish(with_version(info, version) if self._byzantine else info, 7), by=voter)
        if not self._byzantine or Feature.CONSENT.is_in(version):  # Earlier PBFT clusters have no version.
            self.send(c.ClusterVersion(version))

    def copy(self, *steps):
        """Append the actions of a mirror's copier. Its next step keeps the number of a refused one."""
        for action in steps:
            is_first = isinstance(action, actions.Claim | actions.Fence | actions.Choose)
            number = 0 if is_first else self._copier_steps + 1
            if self.send(c.ForServer(c.MirrorStep(7, number, c.encode(action)))) == c.encode(c.Done()):
                self._copier_steps = number
