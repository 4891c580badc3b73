"""The lab `transactions`: a transfer between two consensus groups, whose coordinator crashes."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager
from typing import Any, Final
from unittest.mock import patch

from ostraka.labs.accounts import ACCOUNTS, Accounts
from ostraka.labs.lesson import READY, Exercise, Lab, SimulatedCluster, Step
from ostraka.model.ids import MILLISECOND, NodeId
from ostraka.sharding.coordinator import Coordinator
from ostraka.sharding.groups import shard
from ostraka.sharding.groups.ledger import Ledger
from ostraka.sharding.reads import read_snapshot
from ostraka.sharding.steps import Work
from ostraka.sharding.writes.interactive import Committed
from ostraka.simulation.trace import Sink

PAPER: Final = "Gray and Lamport, Consensus on Transaction Commit, §3"


def play(sink: Sink) -> Iterator[Step]:
    """A transfer from Alice to Bob."""
    cluster, accounts = _open_accounts(sink)
    ledger_leader = accounts.leader_of("ledger")
    coordinator = cluster.others(ledger_leader)[0]
    yield cluster.explain(
        "Alice's account is in one consensus group, and Bob's in another. Each group is a replicated log of its own, "
        "on the same members. A third group, the ledger, decides which transactions are committed.",
        look_at="the balances.",
        function=Ledger,
        paper="docs/use/keyspaces.md",
    )
    yield from _crash(cluster, accounts, coordinator)


def _open_accounts(sink: Sink) -> tuple[SimulatedCluster, Accounts]:
    """Create the keyspace, and both accounts."""
    cluster = SimulatedCluster(sink, workload=Accounts, subject="accounts")
    accounts = cluster.world.workload
    assert isinstance(accounts, Accounts)
    leader = cluster.settle()
    accounts.create(leader)
    cluster.until(accounts.is_ready)
    accounts.observe()
    opened = [accounts.open_account(leader, account) for account in ACCOUNTS]
    cluster.until(lambda: all(txn.is_over for txn in opened))
    read = accounts.read(leader, "bank")
    cluster.until(lambda: read.is_over)
    cluster.run_for(100 * MILLISECOND)
    accounts.decision = ""
    cluster.world.note(READY)
    cluster.skip()
    return cluster, accounts


def _crash(cluster: SimulatedCluster, accounts: Accounts, coordinator: NodeId) -> Iterator[Step]:
    """The coordinator crashes when the transfer is committed, and others complete it."""
    transfer = accounts.move(coordinator, "Alice", 30)
    cluster.until(lambda: all(map(accounts.is_locked, ACCOUNTS)))
    yield cluster.explain(
        f"Alice sends 30 to Bob. n{coordinator} has received her request, so it coordinates the transaction. First, "
        "both groups prepare: each group locks its account, and stores the new balance. Readers don't see the new "
        "balances yet, and the transaction can still be aborted.",
        look_at="the locks.",
        function=shard.Shard,
        paper=PAPER,
        node=coordinator,
    )
    cluster.until(lambda: accounts.decision)
    cluster.crash(coordinator)
    yield cluster.explain(
        f"The ledger commits the transaction with a single entry in its log. Then n{coordinator} crashes before it can "
        "tell the two groups. Alice has no answer, and neither account has its new balance yet.",
        look_at="the ledger's decision, and the accounts: both are still locked.",
        function=Coordinator.commit,
        paper=PAPER,
        node=coordinator,
    )
    reader = cluster.others(coordinator)[0]
    read = accounts.read(reader, "Carol")
    cluster.until(lambda: read.is_over)
    yield cluster.explain(
        f"Carol reads both accounts at n{reader}, and they are locked. In classic two-phase commit, she would wait "
        f"until the coordinator has restarted. Here the ledger is replicated, so it still knows the outcome. n{reader} "
        "asks the ledger, reads the stored balances, and answers Carol: 20 and 80.",
        look_at="the accounts: they stay locked until any node sends `Resolve`.",
        function=read_snapshot,
        paper=PAPER,
        node=reader,
    )
    again = accounts.repeat(reader, transfer)
    cluster.until(lambda: again.is_over and not any(map(accounts.is_locked, ACCOUNTS)))
    yield cluster.explain(
        "Alice got no answer, so she does not know if the transfer was executed. She repeats the request with the same "
        f"request id at n{reader}. The locked groups refuse it, and n{reader} completes the first transfer with "
        "`Resolve`. The ledger remembers the id, and returns the first outcome. So the transfer is executed only once.",
        look_at="the balances: from 50 to 20, and from 50 to 80. That is one transfer of 30.",
        function=Ledger,
        paper="docs/internals/protocols/transactions.md",
        node=reader,
    )


# The exercise.

_commit = Coordinator.commit


def _commit_without_reads(
    coordinator: Coordinator, start: int, reads: Iterable[Any], writes: Iterable[Any], *rest: Any
) -> Work[Committed]:
    return _commit(coordinator, start, (), writes, *rest)


def _without_read_check() -> AbstractContextManager[object]:
    return patch.object(Coordinator, "commit", _commit_without_reads)


def _play_write_skew(sink: Sink) -> Iterator[Step]:
    """Two withdrawals, each of which is correct alone."""
    cluster, accounts = _open_accounts(sink)
    one, other, third = cluster.nodes

    def withdraw(node: NodeId, account: str) -> Any:
        def compute(found: dict[str, int]) -> dict[str, int]:
            return {account: found[account] - 80} if sum(found.values()) >= 80 else {}

        return accounts.transact(node, account.capitalize(), "take 80 if sum ≥ 80", compute)

    withdrawals = [withdraw(one, "alice"), withdraw(other, "bob")]
    cluster.until(lambda: all(map(accounts.is_locked, ACCOUNTS)))
    yield cluster.explain(
        "Alice and Bob share their money: one account may be negative, but the sum must not be. Both take 80 at the "
        "same time. Each transaction has read both balances, 50 and 50, and locks only the account that it writes.",
        look_at="the prepared balances.",
        function=shard.Shard,
        paper="Berenson et al., A Critique of ANSI SQL Isolation Levels, §4.2",
    )
    cluster.until(
        lambda: all(withdrawal.is_over for withdrawal in withdrawals) and not any(map(accounts.is_locked, ACCOUNTS))
    )
    read = accounts.read(third, "bank")
    cluster.until(lambda: read.is_over)
    cluster.check_answers()


LAB = Lab(
    "Transactions: a commit survives the crash of its coordinator",
    "A transaction may change keys in several consensus groups. Either all groups execute the changes, or none does. "
    "This holds even if the member that coordinates the transaction crashes.",
    frozenset(),
    play,
    (
        Exercise(
            "write-skew",
            "a transaction commits only if no other transaction has changed the keys that it has read",
            "Alice and Bob have 50 each, and may spend the sum. Each of them checks the sum, and takes 80. The two "
            "transactions write different keys. What is the sum afterwards?",
            _without_read_check,
            _play_write_skew,
            "It is −60. Each transaction read a sum of 100, and neither has overwritten the other's key. But if one of "
            "them had run after the other, it would have read a sum of 20. This anomaly is called write skew. With the "
            "rule, one of them fails with a conflict, and its client must read again.",
            "Berenson et al., A Critique of ANSI SQL Isolation Levels, §4.2",
        ),
    ),
)
