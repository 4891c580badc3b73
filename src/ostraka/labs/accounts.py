"""Two accounts in a sharded keyspace, each in a group of its own. The lab `transactions` uses them."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from ostraka.database.commands import CreateKeyspace, Put, Range, ReadStatus, encode
from ostraka.database.features import Feature
from ostraka.errors import Conflict, OstrakaError
from ostraka.labs.clients import LEARNER, Clients
from ostraka.labs.picture.scenes import Actor, Label, SceneRecorder
from ostraka.model.ids import GroupId, Index, NodeId
from ostraka.model.machine import Outcome
from ostraka.model.requests import Entry, Request, unpack
from ostraka.node.group import Group
from ostraka.node.sharding.open_keyspace import OpenKeyspace
from ostraka.sharding import commands
from ostraka.sharding.commands import bytes_of
from ostraka.sharding.steps import RunQuery, Work
from ostraka.simulation.cluster.world import World
from ostraka.simulation.workloads.commit_times import CommitTimes
from ostraka.simulation.workloads.sharded import Program, Transaction

KEYSPACE: Final = "bank"
ACCOUNTS: Final = ("alice", "bob")
SPLIT_KEYS: Final = (b"a", b"b")  # The ledger has the keys before "a", so each account is in another group.
LATEST: Final = 1 << 62  # A timestamp after all commits.
BALANCE: Final = 50
SHOWN_COMMANDS: Final = (commands.Prepare, commands.Decide, commands.Abort, commands.Resolve)


class Transfer:
    """A client's transaction. The lab can repeat its commit, like a client that got no answer."""

    def __init__(self, client: str, transaction: Transaction, request: bytes) -> None:
        self.client: Final = client
        self.transaction: Final = transaction
        self.request: Final = request
        self.result: Any = None
        self.error: OstrakaError | None = None
        self.is_over = False


class Accounts(Clients):
    """The clients of the two accounts, and the state of the groups that hold them."""

    def __init__(self, world: World, rng: object) -> None:
        super().__init__(world, rng)
        self._seen: Final[dict[GroupId, Index]] = {}
        self.decision = ""  # The ledger's latest one.
        self._observed: Final[list[OpenKeyspace]] = []
        self._messages: Final[list[tuple[str, str, Label]]] = []
        # The state of the groups after their last committed entry. If a leader crashes, its followers have this entry,
        # but execute it only after the next election. So their own state may be older.
        self._balances: Final[dict[str, str]] = {}
        self._locks: Final[dict[str, str]] = {}  # For each locked group, the balance that a commit would write.
        self._commits: Final = CommitTimes(world.trace)
        self.last_read: dict[str, int] = {}  # The balances that a client has read last.

    # The keyspace.

    def keyspace(self, node: NodeId) -> OpenKeyspace | None:
        keyspaces = self._world.members[node].keyspaces
        return None if keyspaces is None else keyspaces.get(KEYSPACE)

    def create(self, node: NodeId) -> None:
        """Create the keyspace, as `ostraka keyspace create` does."""
        group = self._world.members[node].group
        assert group is not None and group.query(ReadStatus()).knows(Feature.SHARDED_KEYSPACES)
        command = CreateKeyspace(KEYSPACE, 1 + len(ACCOUNTS), SPLIT_KEYS, group.meta.members.voters)
        self._world.members[node].post(lambda: group.propose(Request(encode(command)), lambda reply, error: None))

    def is_ready(self) -> bool:
        """True if all members have opened the keyspace, and all its groups have leaders."""
        keyspaces = [self.keyspace(node) for node in self._world.nodes]
        return all(
            keyspace is not None and all(group.leader for group in keyspace.groups.values()) for keyspace in keyspaces
        )

    def observe(self) -> None:
        """Add the commands of the transactions to the trace, when the first member executes them."""
        for node in self._world.nodes:
            keyspace = self.keyspace(node)
            if keyspace is None or keyspace in self._observed:
                continue
            self._observed.append(keyspace)
            self._commits.observe(keyspace)
            for number, group in keyspace.groups.items():
                group.observers.append(partial(self._executed, self._name(keyspace, number), number, group))

    @staticmethod
    def _name(keyspace: OpenKeyspace, number: GroupId) -> str:
        """The name of a group: the ledger, or the group of an account."""
        index = keyspace.keyspace.groups.index(number)
        return f"group of {ACCOUNTS[index - 1]}" if index else "ledger"

    def _executed(self, name: str, number: GroupId, group: Group, entry: Entry, outcome: Outcome) -> None:
        if entry.index <= self._seen.get(number, 0):
            return
        self._seen[number] = entry.index
        for batch, replies in zip(entry.batches, outcome.replies, strict=True):
            for request, reply in zip(unpack(batch.requests), replies, strict=True):
                command = commands.decode_command(request.payload)
                step, result = _as_step(command, commands.decode_reply(reply))
                if isinstance(step, SHOWN_COMMANDS):
                    self._show(name, batch.origin, step, result)
        if name != "ledger":
            found = group.query(commands.ReadAt(Range(name.removeprefix("group of ").encode()), LATEST))
            assert isinstance(found, commands.FoundAt), found
            self._balances[name] = found.kvs[0].value.decode() if found.kvs else "–"
            if not group.query(commands.ListPrepared()):
                self._locks.pop(name, None)

    def _show(self, name: str, sender: NodeId, command: object, reply: object) -> None:
        self._world.note(f"{name}: {_words(command)} → {_words(reply)}")
        label = Label(_words(command))
        if name == "ledger":
            self.decision = _words(reply)
        elif isinstance(command, commands.Prepare) and isinstance(reply, commands.Prepared):
            self._locks[name] = "".join([bytes_of(write.value).decode() for write in command.writes])
        elif isinstance(command, commands.Prepare):
            label = Label("Prepare", "refused", False)
        self._messages.append((f"n{sender}", name, label))

    def is_locked(self, account: str) -> bool:
        """True if a transaction has locks in the group of this account."""
        return f"group of {account}" in self._locks

    def leader_of(self, name: str) -> NodeId:
        """The member that leads a group; 0: there is none."""
        for node in self._world.nodes:
            if keyspace := self.keyspace(node):
                for number, group in keyspace.groups.items():
                    if self._name(keyspace, number) == name and group.role == "leader":
                        return node
        return 0

    def actors(self, scenes: SceneRecorder) -> list[Actor]:
        if self._observed:
            self.observe()  # A member may have restarted.
        while self._messages:
            scenes.delivered(*self._messages.pop(0))
        actors = [Actor(f"n{node}", "" if self.keyspace(node) else "down", {}) for node in self._world.nodes]
        for name in [f"group of {account}" for account in ACCOUNTS]:
            facts = {"balance": self._balances.get(name, "–"), "prepared balance": self._locks.get(name) or "–"}
            actors.append(Actor(name, "locked" if name in self._locks else "unlocked", facts, "thing"))
        return [*actors, Actor("ledger", "", {"decision": self.decision or "–"}, "thing")]

    # The clients.

    def write_for_learner(self, node: NodeId) -> None:
        self.move(node, LEARNER, 10)

    def read_for_learner(self, node: NodeId) -> None:
        self.read(node, LEARNER)

    def move(self, node: NodeId, client: str, amount: int) -> Transfer:
        """Move money from Alice to Bob."""

        def moved(found: dict[str, int]) -> dict[str, int]:
            return {"alice": found["alice"] - amount, "bob": found["bob"] + amount}

        return self.transact(node, client, f"move {amount} to Bob", moved)

    def open_account(self, node: NodeId, account: str) -> Transfer:
        """Set the balance of an account."""
        done = Transfer("bank", Transaction(), b"")
        put = Put(account.encode(), b"%d" % BALANCE)

        def program() -> Program:
            yield lambda coordinator: coordinator.execute(put)
            return "done"

        self._run(done, node, f"put {account}={BALANCE}", program())
        return done

    def read(self, node: NodeId, client: str) -> Transfer:
        """Read both balances at one timestamp."""
        done = Transfer(client, Transaction(), b"")

        def program() -> Program:
            self.last_read = yield from balances(done.transaction)
            return ", ".join([f"{account}={balance}" for account, balance in self.last_read.items()])

        self._run(done, node, "read both", program())
        return done

    def transact(
        self, node: NodeId, client: str, asks: str, changes: Callable[[dict[str, int]], dict[str, int]]
    ) -> Transfer:
        """Read both balances, compute, and commit the changes."""
        done = Transfer(client, Transaction(), f"{client} {self._position()}".encode())

        def program() -> Program:
            for account, balance in changes((yield from balances(done.transaction))).items():
                done.transaction.writes[account.encode()] = b"%d" % balance
            return f"committed at {(yield from done.transaction.commit(done.request, 0))}"

        self._run(done, node, asks, program())
        return done

    def repeat(self, node: NodeId, earlier: Transfer) -> Transfer:
        """Repeat a commit at another member, under the same request id."""
        again = Transfer(earlier.client, earlier.transaction, earlier.request)

        def program() -> Program:
            return f"committed at {(yield from earlier.transaction.commit(earlier.request, 0))}"

        self._run(again, node, "retry, same id", program())
        return again

    def _run(self, transfer: Transfer, node: NodeId, asks: str, program: Program) -> None:
        """Run a program on a member's coordinator, step by step."""
        number = self._called(transfer.client, node, asks)
        self._commits.began(transfer.request, number)
        keyspace = self.keyspace(node)
        assert keyspace is not None, f"n{node} serves the keyspace"

        def proceed(result: Any, error: OstrakaError | None) -> None:
            try:
                work = program.send(result) if error is None else program.throw(error)
            except StopIteration as end:
                transfer.result = end.value
                if transfer.transaction.start and not transfer.transaction.writes:
                    self._commits.has_read(number, transfer.transaction.start)
                self._answered(number, str(end.value))
            except OstrakaError as refusal:
                transfer.error = refusal
                self._answered(number, type(refusal).__name__, False if isinstance(refusal, Conflict) else None)
            else:
                keyspace.run(self._show_outcomes(node, work(keyspace.coordinator)), proceed)
                return
            transfer.is_over = True

        self._world.members[node].post(partial(proceed, None, None))

    def _show_outcomes(self, node: NodeId, work: Work[Any]) -> Work[Any]:
        """Run a coordinator's work unchanged, and show the outcomes that it reads from the ledger."""
        try:
            step = next(work)
            while True:
                try:
                    result: Any = yield step
                except OstrakaError as error:
                    step = work.throw(error)
                    continue
                if isinstance(step, RunQuery) and isinstance(step.query, commands.ReadOutcomes):
                    self._messages.extend(
                        [("ledger", f"n{node}", Label(_words(message))) for message in result if message]
                    )
                step = work.send(result)
        except StopIteration as end:
            return end.value

    def verdict(self) -> None:
        """The two accounts together are never overdrawn."""
        total = sum(self.last_read.values())
        assert total >= 0, f"the sum of the balances is {total}"


def balances(transaction: Transaction) -> Program:
    """Read both balances."""
    balances = {}
    for account in ACCOUNTS:
        balances[account] = int((yield from transaction.get(account.encode())))
    return balances


def _as_step(command: object, reply: object) -> tuple[object, object]:
    """The commands of a batch as the steps of two-phase commit. In the lab, each batch has one transaction."""
    if isinstance(command, commands.CommitBatch):
        return command.decide, reply.outcome if isinstance(reply, commands.BatchExplained) else reply
    if not (isinstance(command, commands.LockBatch) and isinstance(reply, commands.BatchLocked)):
        return command, reply
    step = commands.Prepare(command.txn, 0, (), tuple([write for part in command.parts for write in part.writes]))
    if not reply.refused:
        return step, commands.Prepared(reply.index)
    return step, next((busy for _, busy in reply.blocked.values()), commands.Changed(commands.ALL_KEYS[0]))


def _words(message: Any) -> str:
    """A command or a reply in a few words."""
    match message:
        case commands.Prepare():
            writes = [f"{write.key.decode()}={bytes_of(write.value).decode()}" for write in message.writes]
            return f"Prepare({', '.join(writes)})"
        case commands.Outcome(timestamp):
            return f"committed at {timestamp}" if timestamp else "aborted"
        case commands.ExecutedBefore(timestamp):
            return f"executed before, at {timestamp}"
        case _:
            return type(message).__name__
