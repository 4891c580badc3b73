"""The Snapshot method: flow control, the end of the stream, and limits."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from ostraka.api import etcd
from ostraka.backup.etcd_file import bbolt
from ostraka.client.connections.outcomes import error_of, is_temporary
from ostraka.database import commands as c
from ostraka.model.buckets import ValueType
from ostraka.server.auth.jwt_tokens import JwtSettings, JwtTokens
from ostraka.server.services.cluster import snapshot
from ostraka.transport.http2.errors import Status
from tests.server.machines import Machines
from tests.server.scripted import ME, URLS, Listening, World
from tests.server.users import enable, log_in

SNAPSHOT = "/etcdserverpb.Maintenance/Snapshot"
DATA = b"".join(bbolt.write(lambda: [(b"key", [(b"%06d" % number, bytes(1000)) for number in range(3000)])]))


class Source:
    """A scripted backup: the test sends its data."""

    def __init__(self, on_data: Callable[[bytes], None], on_end: Callable[[str], None]) -> None:
        self.send, self.end = on_data, on_end
        self.paused = self.stopped = False

    def pause(self) -> None:
        self.paused = True

    def resume(self) -> None:
        self.paused = False

    def stop(self) -> None:
        self.stopped = True


class Backups(World):
    """A member whose backups are instances of `Source`."""

    def __init__(self) -> None:
        super().__init__()
        self.sources: list[Source] = []
        self.member.start_backup = self._start

    def _start(self, on_data: Callable[[bytes], None], on_end: Callable[[str], None]) -> Source:
        self.sources.append(Source(on_data, on_end))
        return self.sources[-1]

    def ask(self, **metadata: str) -> Listening:
        """Request a backup, and wait until it has started."""
        listening = self.stream(SNAPSHOT, etcd.SnapshotRequest(), **metadata)
        listening.call.half_close()
        self.deliver()
        self.clock.turn()
        return listening


def test_a_backup_is_sent_with_the_number_of_remaining_bytes():
    world = Backups()
    listening = world.ask()
    (source,) = world.sources
    for start, end in ((0, 100), (100, 300_000), (300_000, len(DATA))):
        source.send(DATA[start:end])
        world.deliver()
    source.send(b"h" * 32)
    source.end("")
    world.deliver()
    assert b"".join(each.blob for each in listening.heard) == DATA + b"h" * 32
    assert [each.remaining_bytes for each in listening.heard] == [len(DATA) - 300_000, 0, 0]
    assert listening.outcome is not None and listening.outcome.status == Status.OK


def test_a_linearizable_backup_waits_for_a_read_index():
    world = Backups()
    world.call(SNAPSHOT, etcd.SnapshotRequest(), **{"ostraka-consistency": "linearizable"})
    world.clock.turn()
    assert not world.sources
    world.engine.reads.pop()(None)
    world.clock.turn()
    assert world.sources


def test_a_backup_names_the_keyspaces_that_it_lacks():
    world = Backups()
    keyspaces = [c.CreateKeyspace(name, 1, (), (ME,)) for name in ("orders", "stock")]
    cart = c.CreateBucket("cart", ValueType.ADD_WINS_SET, 1, 1, 1, 1, True, (ME,))
    world.execute(c.InitialMembers(((ME, (URLS[ME],)),)), c.ClusterVersion(c.COMMAND_VERSION), *keyspaces, cart)
    listening = world.ask()
    world.sources[0].send(DATA)
    world.sources[0].end("")
    world.deliver()
    assert listening.outcome.status == Status.OK
    assert listening.outcome.trailers["ostraka-left-out"] == "orders, stock"
    assert listening.outcome.trailers["ostraka-left-out-buckets"] == "cart"


def test_a_slow_client_pauses_the_backup_and_a_silent_one_ends_it():
    world = Backups()
    listening = world.ask()
    (source,) = world.sources
    source.send(DATA[: 2 * snapshot.MAX_UNREAD_BYTES])
    assert source.paused
    world.deliver()
    assert not source.paused, "the client has read everything"
    source.send(DATA[: 2 * snapshot.MAX_UNREAD_BYTES])
    for _ in range(10):
        assert not source.stopped
        world.clock.pass_time(snapshot.IDLE_TIMEOUT // 10)
    assert source.stopped
    world.deliver()
    assert listening.outcome is not None and listening.outcome.status == Status.DEADLINE_EXCEEDED


def test_a_backup_ends_with_its_call_or_with_the_member():
    world = Backups()
    listening = world.ask()
    listening.call.cancel()
    world.deliver()
    other = world.ask()
    assert [source.stopped for source in world.sources] == [True, False]
    world.member.stop()
    world.deliver()
    assert world.sources[1].stopped
    assert other.outcome is not None and other.outcome.message == "etcdserver: server stopped"


@pytest.mark.parametrize(("reason", "passes"), [("the disk is gone", False), ("it was compacted: try again", True)])
def test_the_reason_of_a_failure_is_sent(reason, passes):
    world = Backups()
    listening = world.ask()
    world.sources[0].end(reason)
    world.deliver()
    assert listening.outcome is not None
    assert listening.outcome.message == f"ostraka: the backup failed: {reason}"
    assert is_temporary(error_of("", listening.outcome, writes=False)) == passes


@pytest.mark.medium
async def test_a_keyspace_is_saved_although_one_of_its_groups_has_no_entry_yet(tmp_path):
    """Unlike Raft, Multi-Paxos needs no entry after an election."""
    async with Machines(tmp_path, "--consensus=multipaxos") as machines:
        [member] = await machines.found(1)
        await member.command("keyspace", "create", "orders", "--sharded", "--split=m")
        await member.put("a key", keyspace="orders")
        await member.command("snapshot", "save", tmp_path / "backup", "--keyspace=orders")
        assert b"a key" in (tmp_path / "backup").read_bytes()


def test_the_number_of_backups_at_a_time_is_limited():
    world = Backups()
    for _ in range(snapshot.MAX_CONCURRENT_SNAPSHOTS):
        assert world.ask().outcome is None
    refused = world.ask()
    assert refused.outcome is not None and refused.outcome.status == Status.RESOURCE_EXHAUSTED
    world.sources[0].end("")
    assert world.ask().outcome is None


def test_a_member_without_files_has_no_backup():
    world = Backups()
    world.member.start_backup = None
    refused = world.ask()
    assert refused.outcome is not None and refused.outcome.status == Status.UNIMPLEMENTED


@pytest.mark.parametrize("loses_role", [False, True])
def test_a_backup_may_begin_after_its_token_has_ended_but_not_after_its_role(loses_role, tmp_path, monkeypatch):
    """The process of a large table needs minutes for its first page."""
    world = Backups()
    enable(world)
    world.execute(c.ForServer(c.UserGrantRole("ann", "root")))
    (tmp_path / "secret").write_bytes(b"s" * 64)
    world.member.access.tokens = tokens = JwtTokens(JwtSettings("HS512", private_key=tmp_path / "secret"))
    listening = world.ask(token=log_in(world, "ann"))
    world.settle()
    if loses_role:
        world.execute(c.ForServer(c.UserRevokeRole("ann", "root")))
    else:
        monkeypatch.setattr(tokens, "_now", lambda: float("inf"))
    world.sources[0].send(DATA)
    world.deliver()
    assert bool(listening.heard) != loses_role == world.sources[0].stopped
