"""`ostraka serve`, whose member writes the changes of its log to a file while `Recording` records it.

The recording creates the file `NAME.events` next to the data directory, and deletes it at the end.
"""

from __future__ import annotations

import asyncio
import os
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from zlib import crc32

import msgspec

from ostraka.cli.__main__ import main
from ostraka.harness.slow_disk import delay_on_request
from ostraka.model.engine import Consensus
from ostraka.model.ids import MILLISECOND, Duration, Instant, NodeId
from ostraka.model.machine import Outcome
from ostraka.model.requests import Entry
from ostraka.server.basics.config import ServerConfig
from ostraka.server.process import main as program
from ostraka.server.process import server
from ostraka.server.process.server import Server
from ostraka.server.rpc.member import Member
from ostraka.simulation import trace
from ostraka.system.files import open_file

if TYPE_CHECKING:
    from ostraka.simulation.oracles.log_recorder import LogRecorder

RECORDED: Final = (sys.executable, "-P", "-m", "ostraka.harness.recorded_member", "serve")
"""The command that starts such a server, without its flags. Its disk can be slowed down: see `slow_disk`."""
INTERVAL: Final[Duration] = 5 * MILLISECOND
"""Time between two checks of the log. The log is also compared whenever the member executes an entry."""
WAITING_INTERVAL: Final[Duration] = 20 * MILLISECOND  # Time between two checks if a recording has begun.


class Executed(trace.Event, frozen=True, tag="executed"):
    """A member has executed an entry. The recording derives other events from this one."""

    node: NodeId
    entry: Entry
    revision: int  # The revision of the last change. 0: the entry has changed no key.
    results: int  # A checksum of the replies.


def events_file(data_dir: Path) -> Path:
    """The file with the events of the member with this data directory."""
    return data_dir.with_name(data_dir.name + ".events")


class LogWriter:
    """Writes the changes of a member's log, its roles, and the entries that it executes."""

    def __init__(self, member: Member, consensus: Consensus, file: Path) -> None:
        self._group: Final = member.group
        self._clock: Final = member.host.clock
        self._node: Final = member.host.identity.member
        self._file: Final = file
        self._output = -1  # The descriptor of the open file. -1: there is no recording.
        self._consensus: Final = consensus
        self._trace: trace.Trace
        self._log: LogRecorder
        self._look()

    @property
    def now(self) -> Instant:
        return time.monotonic_ns()  # All processes of a machine share this clock.

    def _write(self, event: trace.Event) -> None:
        os.write(self._output, trace.to_line(event))

    def _look(self) -> None:
        """Begin or end a recording, or compare the log."""
        if self._output >= 0 and self._has_ended():
            os.close(self._output)
            self._output = -1
            self._group.observers.remove(self._executed)
        elif self._output >= 0:
            self._compare()
        elif self._file.exists():
            self._begin()
        interval = INTERVAL if self._output >= 0 else WAITING_INTERVAL
        self._clock.call_at(self._clock.now() + interval, self._look)

    def _has_ended(self) -> bool:
        """True if the recording has removed its file."""
        try:
            return not os.path.samestat(os.fstat(self._output), self._file.stat())
        except FileNotFoundError:
            return True

    def _begin(self) -> None:
        from ostraka.simulation.oracles.log_recorder import LogRecorder  # Loaded only if there is a recording.

        self._output = open_file(self._file, os.O_WRONLY | os.O_APPEND)
        self._trace = trace.Trace(self, self._consensus, self._write)
        self._log = LogRecorder(self._trace)
        self._trace.add(trace.Started, self._node)
        self._compare()
        self._group.observers.append(self._executed)

    def _compare(self) -> None:
        self._log.observe(self._node, self._group.engine)
        self._trace.role_entered(self._node, self._group.role, self._group.epoch)

    def _executed(self, entry: Entry, outcome: Outcome) -> None:
        revision = outcome.changes[-1].revision if outcome.changes else 0
        self._trace.add(Executed, self._node, entry, revision, crc32(msgspec.msgpack.encode(outcome.replies)))
        self._compare()


class RecordedServer(Server):
    """A server with a `LogWriter`."""

    def __init__(self, loop: asyncio.AbstractEventLoop, config: ServerConfig, *others: Any, **named: Any) -> None:
        super().__init__(loop, config, *others, **named)
        LogWriter(self.member, config.engine, events_file(config.data_dir))


def record_on_request() -> None:
    """Let the member that this process will start write its log when a recording asks for it."""
    vars(program)["Server"] = vars(server)["Server"] = RecordedServer  # An embedded node imports the latter.


if __name__ == "__main__":
    delay_on_request(Path(sys.argv[sys.argv.index("--data-dir") + 1]))
    record_on_request()
    sys.exit(main())
