"""Two accounts in a sharded keyspace, each in a group of its own. The lab `transactions` uses them."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from ostraka.database.commands import VERSION_11, CreateKeyspace, Put, ReadStatus, encode
from ostraka.errors import Conflict, OstrakaError
from ostraka.labs.clients import Clients
from ostraka.labs.members import Row
from ostraka.model.ids import GroupId, Index, NodeId
from ostraka.model.machine import Outcome
from ostraka.model.requests import Entry, Request, unpack
from ostraka.node.group import Group
from ostraka.node.keyspaces.sharded import OpenKeyspace
from ostraka.sharding import commands
from ostraka.simulation.cluster.world import World
from ostraka.simulation.workloads.commit_times import CommitTimes
from ostraka.simulation.workloads.sharded import Program, Transaction

KEYSPACE: Final = "bank"
ACCOUNTS: Final = ("alice", "bob")
SPLIT_KEYS: Final = (b"a", b"b")  # The ledger has the keys before "a", so each account is in another group.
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

    def __init__(self, world: World, dice: object) -> None:
        super().__init__(world, dice)
        self._seen: Final[dict[GroupId, Index]] = {}
        self.outcomes = 0  # The number of transactions that the ledger has committed or aborted.
        self._commits: Final = CommitTimes(world.trace)
        self.last_read: dict[str, int] = {}  # The balances that a client has read last.

    # The keyspace.

    def keyspace(self, node: NodeId) -> OpenKeyspace | None:
        keyspaces = self._world.members[node].keyspaces
        return None if keyspaces is None else keyspaces.get(KEYSPACE)

    def create(self, node: NodeId) -> None:
        """Create the keyspace, as `ostraka keyspace create` does."""
        group = self._world.members[node].group
        assert group is not None and group.query(ReadStatus()).cluster_version >= VERSION_11
        command = CreateKeyspace(KEYSPACE, 1 + len(ACCOUNTS), SPLIT_KEYS, group.meta.members.voters)
        self._world.members[node].post(lambda: group.propose(Request(encode(command)), lambda reply, error: None))

    def is_ready(self) -> bool:
        """True if all members have opened the keyspace, and all its groups have leaders."""
        found = [self.keyspace(node) for node in self._world.nodes]
        return all(each is not None and all(group.leader for group in each.groups.values()) for each in found)

    def observe(self) -> None:
        """Add the commands of the transactions to the trace, when the first member executes them."""
        for node in self._world.nodes:
            keyspace = self.keyspace(node)
            assert keyspace is not None, "the keyspace is ready"
            self._commits.observe(keyspace)
            for number, group in keyspace.groups.items():
                group.observers.append(partial(self._executed, self._name(keyspace, number), number))

    @staticmethod
    def _name(keyspace: OpenKeyspace, number: GroupId) -> str:
        """The name of a group: the ledger, or the group of an account."""
        place = keyspace.keyspace.groups.index(number)
        return f"group of {ACCOUNTS[place - 1]}" if place else "ledger"

    def _executed(self, name: str, number: GroupId, entry: Entry, outcome: Outcome) -> None:
        if entry.index <= self._seen.get(number, 0):
            return
        self._seen[number] = entry.index
        for batch, replies in zip(entry.batches, outcome.replies, strict=True):
            for request, reply in zip(unpack(batch.requests), replies, strict=True):
                command = commands.decode_command(request.payload)
                if isinstance(command, SHOWN_COMMANDS):
                    self.outcomes += name == "ledger"
                    self._world.note(f"{name}: {_words(command)} → {_words(commands.decode_reply(reply))}")

    def _replica(self, name: str) -> Group:
        """The replica of this group that has executed the most entries."""
        keyspaces = [keyspace for node in self._world.nodes if (keyspace := self.keyspace(node)) is not None]
        replicas = [
            group
            for keyspace in keyspaces
            for number, group in keyspace.groups.items()
            if self._name(keyspace, number) == name
        ]
        return max(replicas, key=lambda group: group.applied)

    def is_locked(self, account: str) -> bool:
        """True if a transaction has locks in the group of this account."""
        return bool(self._replica(f"group of {account}").query(commands.ListPrepared()))

    def leader_of(self, name: str) -> NodeId:
        """The member that leads a group; 0: it has crashed."""
        leader = self._replica(name).leader
        return leader if leader and self._world.members[leader].group is not None else 0

    def table(self) -> list[Row]:
        rows: list[Row] = [("", "leader", "locked", "last balance that a client has read")]
        for name in ("ledger", *(f"group of {account}" for account in ACCOUNTS)):
            leader = self.leader_of(name)
            account = name.removeprefix("group of ")
            state = (
                ("yes" if self.is_locked(account) else "no", str(self.last_read.get(account, "–")))
                if account in ACCOUNTS
                else ("", "")
            )
            rows.append((name, f"n{leader}" if leader else "crashed", *state))
        return rows

    # The clients.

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

        self._run(done, node, "read both accounts", program())
        return done

    def transact(
        self, node: NodeId, client: str, asks: str, changes: Callable[[dict[str, int]], dict[str, int]]
    ) -> Transfer:
        """Read both balances, compute, and commit the changes."""
        done = Transfer(client, Transaction(), client.encode())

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

        self._run(again, node, "commit again, with the same request id", program())
        return again

    def _run(self, transfer: Transfer, node: NodeId, asks: str, program: Program) -> None:
        """Run a program on a member's coordinator, step by step."""
        number = self._world.trace.called(transfer.client, node, asks)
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
                self._world.trace.answered(number, str(end.value))
            except OstrakaError as refusal:
                transfer.error = refusal
                self._world.trace.answered(
                    number, type(refusal).__name__, False if isinstance(refusal, Conflict) else None
                )
            else:
                keyspace.run(work(keyspace.coordinator), proceed)
                return
            transfer.is_over = True

        self._world.members[node].post(partial(proceed, None, None))

    def verdict(self) -> None:
        """The two accounts together are never overdrawn."""
        assert sum(self.last_read.values()) >= 0, f"the accounts have {self.last_read}"


def balances(transaction: Transaction) -> Program:
    """Read both balances."""
    found = {}
    for account in ACCOUNTS:
        found[account] = int((yield from transaction.get(account.encode())))
    return found


def _words(said: Any) -> str:
    """A command or a reply in a few words."""
    match said:
        case commands.Prepare():
            writes = [f"{each.key.decode()}={(each.value or b'').decode()}" for each in said.writes]
            return f"Prepare({', '.join(writes)})"
        case commands.Outcome(timestamp):
            return f"committed at {timestamp}" if timestamp else "aborted"
        case commands.ExecutedBefore(timestamp):
            return f"executed before, at {timestamp}"
        case _:
            return type(said).__name__
