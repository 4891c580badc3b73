"""The list of consensus_library.py, with snapshots, a bounded log, reads and changes of members.

docs/reference/consensus-library.md explains it.

python consensus_cluster.py 1 --found
python consensus_cluster.py 2 --join     # and the same for 3
echo voters 1 2 3 | nc 127.0.0.1 8001
"""

import argparse
import asyncio
import contextlib
import itertools
import json
import os
import random
import signal
import sys
import time
from collections.abc import Callable, Collection, Sequence
from pathlib import Path

import msgspec

from consensus_library import ENGINES, MAX_MESSAGE_BYTES, Address, Driver, Log, Network, sync_directory
from ostraka.model import effects, events
from ostraka.model.engine import Consensus, Engine, Settings
from ostraka.model.ids import Index, NodeId, Token
from ostraka.model.requests import Members, SnapshotMeta, genesis

PEER_PORTS, CLIENT_PORTS = 7000, 8000  # A member's ports are these plus its id.
IDS = range(1, 1000)
CHUNK_BYTES = 256 << 10
CHUNK_TIMEOUT = 20.0  # Seconds.
RELEASE_DELAY = 30.0  # Seconds after the last request for a snapshot's chunk, until the snapshot is deleted.


class State(msgspec.Struct):
    """The state machine's data after one entry. The state file and a snapshot have this form."""

    meta: SnapshotMeta
    items: list[str]
    installed: Index = 0  # The index of the last snapshot that this member has installed.


def replace_file(path: Path, content: bytes) -> None:
    """Return when the content is durable. After a crash, the file has either the old or the new content."""
    temporary = path.with_name(f"{path.name}.new")
    with temporary.open("wb") as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
    temporary.replace(path)
    sync_directory(path.parent)


class BoundedLog(Log):
    """A log that can drop its oldest records."""

    def recover(self, owner: str) -> list[effects.Record]:
        self.owner = owner
        self.records = super().recover(owner)
        return list(self.records)

    def save(self, records: Sequence[effects.Record]) -> None:
        super().save(records)
        self.records += records

    def compact(self, below: Index, hard_state: Sequence[effects.Record]) -> None:
        # Only the beginning may go. A later record with a low mark can be the one that has replaced other entries.
        kept = list(itertools.dropwhile(lambda record: record.mark() < below, self.records))
        lines = [self.owner.encode(), msgspec.json.encode(kept), msgspec.json.encode(hard_state)]
        replace_file(self.path, b"".join(map(self.line_of, lines)))
        self.records = [*kept, *hard_state]
        self.file.close()
        self.open()


class OpenNetwork(Network):
    """A network that can reach any id, also one that this member's log does not have yet."""

    def __init__(self, own_id: NodeId, consensus: Consensus, inbox: asyncio.Queue[events.Event], host: str) -> None:
        super().__init__(own_id, consensus, inbox)
        self.host = host
        self.links: dict[NodeId, asyncio.Task[None]] = {}

    def address(self, member: NodeId, ports: int) -> Address:
        return self.host.format(id=member), ports + member

    def send(self, peer: NodeId, message: events.Message) -> None:
        self.connect(peer)
        super().send(peer, message)

    def connect(self, peer: NodeId) -> None:
        if peer != self.own_id and peer not in self.links:
            self.links[peer] = asyncio.create_task(self.keep_connected(peer, self.address(peer, PEER_PORTS)))

    def connect_only(self, members: Collection[NodeId]) -> None:
        for peer in sorted(self.links.keys() - members):
            self.links.pop(peer).cancel()
            self.disconnect(peer)
        for peer in members:
            self.connect(peer)

    async def fetch_chunk(self, source: NodeId, index: Index, offset: int) -> bytes:
        """Return a part of a snapshot; it is empty at the end. Raises ValueError if the source has refused."""
        async with asyncio.timeout(CHUNK_TIMEOUT):
            reader, writer = await asyncio.open_connection(*self.address(source, CLIENT_PORTS), limit=MAX_MESSAGE_BYTES)
            with contextlib.closing(writer):
                writer.write(f"snapshot {index} {offset}\n".encode())
                return bytes.fromhex((await reader.readuntil(b"\n")).decode())


class Snapshots:
    """The snapshot that this member offers to its peers, and the one that it fetches from a peer."""

    def __init__(self, network: OpenNetwork, inbox: asyncio.Queue[events.Event]) -> None:
        self.network = network
        self.inbox = inbox
        self.offered: Index | None = None
        self.content = b""
        self.release_timer: asyncio.TimerHandle | None = None
        self.fetching: asyncio.Task[None] | None = None
        self.fetched: State | None = None

    def take(self, state: State) -> None:
        self.offered = state.meta.index
        self.content = msgspec.json.encode(State(state.meta, state.items))
        self.postpone_release(state.meta.index)
        self.inbox.put_nowait(events.SnapshotTaken(state.meta))

    def chunk(self, index: Index, offset: int) -> str:
        if index != self.offered:
            return "rejected: this snapshot is gone"  # A newer one is no substitute.
        self.postpone_release(index)
        return self.content[offset : offset + CHUNK_BYTES].hex()

    def postpone_release(self, index: Index) -> None:
        if self.release_timer is not None:
            self.release_timer.cancel()
        self.release_timer = asyncio.get_running_loop().call_later(RELEASE_DELAY, self.release, index)

    def release(self, index: Index) -> None:
        self.offered = None
        self.content = b""
        self.inbox.put_nowait(events.SnapshotReleased(index))  # Otherwise the engine would go on offering it.

    async def fetch(self, meta: SnapshotMeta, source: NodeId) -> None:
        content = bytearray()
        try:
            while chunk := await self.network.fetch_chunk(source, meta.index, len(content)):
                content += chunk
        except (OSError, ValueError, asyncio.IncompleteReadError):
            self.inbox.put_nowait(events.SnapshotFetched(meta, ok=False))  # The engine asks again after the next offer.
        else:
            self.fetched = msgspec.json.decode(content, type=State)
            self.inbox.put_nowait(events.SnapshotFetched(meta, ok=True))


class ClusterDriver(Driver):
    """A driver that also stores its state, and carries out the effects about snapshots, reads and members."""

    log: BoundedLog
    network: OpenNetwork

    def __init__(self, engine: Engine, log: BoundedLog, network: OpenNetwork, state: State, state_path: Path) -> None:
        super().__init__(engine, log, network, network.inbox)
        self.state = state
        self.machine.items = state.items
        self.state_path = state_path
        self.stored = state.meta.index  # The index of the state in the file.
        self.snapshots = Snapshots(network, self.inbox)
        self.reads: dict[Token, Index] = {}  # The index that each read waits for.
        # This must be the first event. The log may have entries up to `installed` that were never committed.
        self.inbox.put_nowait(events.Applied(self.stored, flushed=self.stored, installed=state.installed))
        network.connect_only(engine.status().everyone)

    def propose(self, command: bytes, answer: Callable[[str], None]) -> None:
        match command.split():
            case [b"list"]:
                self.inbox.put_nowait(events.Read((self.token_for(answer),)))
            case [b"voters", *ids]:
                if all(each.isdigit() and len(each) <= 3 and int(each) in IDS for each in ids):
                    members = Members(voters=tuple(map(int, ids)))
                    self.inbox.put_nowait(events.ChangeMembers(self.token_for(answer), members))
                else:
                    answer("rejected: ids are numbers from 1 to 999")
            case [b"dump"]:
                answer(json.dumps(self.state.items))  # It needs no majority, so it may be outdated.
            case [b"snapshot", index, offset] if all(each.isdigit() and len(each) <= 20 for each in (index, offset)):
                answer(self.snapshots.chunk(int(index), int(offset)))
            case _:
                super().propose(command, answer)

    def carry_out(self, effect: effects.Effect) -> None:
        match effect:
            case effects.ReadAt():
                self.reads.update(dict.fromkeys(effect.tokens, effect.index))
                self.answer_reads()
            case effects.Done():
                for token in effect.tokens:
                    self.waiting.pop(token)("done")
            case effects.MembersActive():
                self.network.connect_only(self.engine.status().everyone)
            case effects.Compact():
                self.log.compact(effect.below, self.engine.hard_state())
            case effects.TakeSnapshot():
                self.snapshots.take(self.state)
            case effects.FetchSnapshot():
                self.snapshots.fetching = asyncio.create_task(self.snapshots.fetch(effect.meta, effect.sources[0]))
            case effects.InstallSnapshot():
                self.install()
            case _:
                super().carry_out(effect)

    def apply(self, commit: effects.Commit) -> None:
        super().apply(commit)
        for entry in commit.entries:
            members = self.state.meta.members if entry.members is None else entry.members
            self.state.meta = SnapshotMeta(entry.epoch, entry.index, entry.stamp, members)
        self.answer_reads()
        if self.state.meta.index >= self.stored + self.engine.settings.compact_every:
            self.store_state()
        # A peer that fetches the snapshot will need the entries after it. If they were compacted meanwhile, it would
        # need another snapshot, and under steady writes it would never catch up.
        flushed = min(self.stored, self.snapshots.offered or self.stored)
        self.inbox.put_nowait(events.Applied(self.state.meta.index, flushed))

    def install(self) -> None:
        assert self.snapshots.fetched is not None
        self.state = self.snapshots.fetched
        self.state.installed = self.state.meta.index
        self.machine.items = self.state.items
        self.store_state()
        self.inbox.put_nowait(events.SnapshotInstalled(self.state.meta))
        self.answer_reads()

    def store_state(self) -> None:
        replace_file(self.state_path, msgspec.json.encode(self.state))
        self.stored = self.state.meta.index

    def answer_reads(self) -> None:
        for token in [token for token, index in self.reads.items() if index <= self.state.meta.index]:
            del self.reads[token]
            self.waiting.pop(token)(f"applied: {json.dumps(self.state.items)}")


def first_state(options: argparse.Namespace) -> State:
    if options.join:
        return State(genesis(Members(voters=())), [])  # This member waits until a leader adds it.
    try:
        items = msgspec.json.decode(options.data.read_text("utf-8-sig"), type=list[str]) if options.data else []
    except (OSError, ValueError) as error:
        sys.exit(f"{options.data} must be a list of texts as JSON in UTF-8, as `dump` prints it: {error}")
    # The data is in no log. At index 0, new members would begin empty, and apply only the log. At index 1, the log
    # lacks its first entry, so each new member gets a snapshot.
    return State(SnapshotMeta(epoch=1, index=1, stamp=0, members=Members(voters=(options.id,))), items)


def prepare_files(options: argparse.Namespace, log_path: Path, state_path: Path) -> None:
    """Create the files of a new member. A member that has lost one of them must not start: it could break a promise."""
    if options.found or options.join:
        if state_path.exists() or (log_path.exists() and log_path.stat().st_size):
            sys.exit(f"Member {options.id} exists already. Start it without --found and --join.")
        log_path.touch()
        replace_file(state_path, msgspec.json.encode(first_state(options)))
    elif not (state_path.exists() and log_path.exists()):
        sys.exit(f"{state_path} or {log_path} is missing. Start a member with a new id, and --found or --join.")


async def run_member(consensus: Consensus, options: argparse.Namespace) -> None:
    log_path = Path(f"cluster-{options.id}.log")
    state_path = Path(f"cluster-{options.id}.state")
    prepare_files(options, log_path, state_path)
    log = BoundedLog(log_path, consensus)
    records = log.recover(owner=f"member {options.id} with {consensus.name}")
    state = msgspec.json.decode(state_path.read_bytes(), type=State)
    engine = consensus.restore(
        own_id=options.id,
        settings=Settings(max_held=sys.maxsize, tail=options.tail, compact_every=options.tail),
        dice=random.Random(),
        sign=lambda data: b"",
        records=records,
        applied=state.meta,
        now=time.monotonic_ns(),
    )
    network = OpenNetwork(options.id, consensus, asyncio.Queue(), options.host)
    driver = ClusterDriver(engine, log, network, state, state_path)
    try:
        await asyncio.start_server(network.receive, *network.address(options.id, PEER_PORTS), limit=MAX_MESSAGE_BYTES)
        await asyncio.start_server(driver.serve_client, *network.address(options.id, CLIENT_PORTS))
    except (OSError, UnicodeError) as error:
        sys.exit(f"Can't listen at {options.host}: {error}. Correct this, and start without --found and --join.")
    await driver.run()


def main() -> None:
    parser = argparse.ArgumentParser(description="One member of a replicated list whose members can change.")
    parser.add_argument("id", type=int, help="from 1 to 999; never use an id again")
    first_start = parser.add_mutually_exclusive_group()
    first_start.add_argument("--found", action="store_true", help="begin a new cluster, as its only voter")
    first_start.add_argument("--join", action="store_true", help="begin empty, and wait for the command `voters`")
    parser.add_argument("--data", type=Path, help="with --found: a file with the first list, as JSON")
    parser.add_argument("--engine", choices=ENGINES, default="raft")
    parser.add_argument("--host", default="127.0.0.1", help="the host of each member, such as list-{id}.example.org")
    parser.add_argument("--tail", type=int, default=1000, help="the entries that the log keeps for lagging members")
    options = parser.parse_args()
    if options.id not in IDS or options.tail < 1:
        parser.error("the id must be between 1 and 999, and --tail at least 1")
    if options.data and not options.found:
        parser.error("--data needs --found")
    try:
        options.host.format(id=options.id)
    except (AttributeError, LookupError, TypeError, ValueError):
        parser.error("the only placeholder in --host is {id}")
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    asyncio.run(run_member(ENGINES[options.engine], options))


if __name__ == "__main__":
    main()
