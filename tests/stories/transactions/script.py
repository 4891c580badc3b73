"""Stories of transactions over several groups. They are written as in `tests.stories.script`, with other commands.

    put KEY VALUE                     set a key; n2 is the coordinator
    crash N after COUNT COMMAND       n`N` crashes when the groups have executed so many of these commands from now on
    transfer AMOUNT FROM TO at N      a client moves an amount in a transaction; n`N` is its coordinator
    repeat at N                       the client of the last transfer got no answer, and repeats its `Commit`
    read KEY … at N                   read keys at one timestamp
    locks                             list the locks
    tidy N                            n`N` searches for old locks, and lets the groups forget old transactions
    lag N GROUP                       from now on, n`N`'s replica of this group applies only what somebody waits for
    wait SECONDS                      let time pass

Group G1 owns the keys before "b", and G2 the others; the ledger has no range. The transcript shows each command that a
group executes, with its reply. T1, T2 … are attempts of transactions.
"""

from __future__ import annotations

from functools import partial
from typing import Any

from ostraka.database.commands import Put, Range
from ostraka.model.ids import MILLISECOND, SECOND
from ostraka.sharding import commands as c
from ostraka.sharding.coordinator import Coordinator
from ostraka.sharding.groups.locks import range_of
from tests.sharding.worlds import LEDGER, NO_FAULTS, Call, Node, Replica, World


def play(text: str) -> str:
    """Play a story, and return its text with the present transcript."""
    stage = Stage()
    played = []
    for block in text.strip("\n").split("\n\n"):
        told, rule, _ = block.partition("\n---")
        stage.transcript = []
        for line in told.split("\n"):
            if line and not line.startswith("#"):
                stage.perform(line.split())
        played.append("\n".join([told, *(["---", *stage.transcript] if rule else [])]))
    return "\n\n".join(played) + "\n"


class Stage(World):
    """A world in which each step takes the same time, so the commands come in one order."""

    def __init__(self) -> None:
        super().__init__(0, faults=NO_FAULTS)
        self.transcript: list[str] = []
        self._names: dict[c.TxnId, str] = {}
        self._leaders = {group: Replica(partial(self._machine, group)) for group in self.logs}
        self._crash: tuple[int, int, str] | None = None  # (node, the number of commands before, their name)
        self._late: set[tuple[int, int]] = set()  # Node and group of each late replica.
        self._spoke_at = 0
        self._commit: Any = None

    def soon(self, action: Any) -> None:
        self.at(self.now + MILLISECOND // 10, action)

    def is_lost_in_crash(self) -> bool:
        return True

    def follow(self, node: Node, group: int, upto: int) -> None:
        if (node.number, group) not in self._late:
            self.apply(node, group, upto)

    def append(self, group: int, command: Any) -> int:
        index = super().append(group, command)
        replica = self._leaders[group]
        reply = replica.machine.apply(self.logs[group][-1], replica.table).replies[0][0]
        name = "ledger" if group == LEDGER else f"G{group - LEDGER}"
        self.say(f"{name}: {self.words(command)} → {self.words(c.decode_reply(reply))}")
        if self._crash and name_of(command) == self._crash[2]:
            node, count, kind = self._crash
            self._crash = (node, count - 1, kind) if count > 1 else None
            if count == 1:
                self.say(f"n{node} crashes")
                self.restart(self.nodes[node - 1])
        return index

    def say(self, line: str) -> None:
        if (passed := self.now - self._spoke_at) > 100 * MILLISECOND:
            self.transcript.append(f"… {passed / 1e9:.1f} s later")
        self._spoke_at = self.now
        self.transcript.append(line)

    # ---- Commands ----------------------------------------------------------------------------------------------------

    def perform(self, line: list[str]) -> None:
        """Carry out a command, and everything that follows from it."""
        self._spoke_at = self.now
        match line:
            case ["put", key, value]:
                self.ask(
                    2,
                    lambda coordinator: coordinator.execute(Put(key.encode(), value.encode())),
                    lambda done: f"committed at {done.revision}",
                )
            case ["crash", node, "after", count, kind]:
                self._crash = int(node), int(count), kind
            case ["transfer", amount, source, to, "at", node]:
                self._transfer(int(node), int(amount), source.encode(), to.encode())
            case ["repeat", "at", node]:
                self.ask(int(node), self._commit, self._committed)
            case ["read", *keys, "at", node]:
                self._read(int(node), [key.encode() for key in keys])
            case ["locks"]:
                for group in self.data[:-1]:  # The last one is the ledger.
                    holders = self._leaders[group].machine.read(c.ListPrepared(), self._leaders[group].table)
                    self.say(f"G{group - LEDGER}: {f'locks of {self.name(holders[0])}' if holders else 'no locks'}")
            case ["tidy", node]:
                self.run(self.nodes[int(node) - 1], self.nodes[int(node) - 1].coordinator.tidy(), lambda *_: None)
            case ["lag", node, group]:
                self._late.add((int(node), LEDGER + int(group[1:])))
            case ["wait", seconds]:
                self.now += int(seconds) * SECOND
            case _:
                raise ValueError(f"not a command: {' '.join(line)}")
        while self.step():
            pass

    def ask(self, node: int, work: Any, told: Any) -> None:
        """Let a client call a coordinator. `told` makes a line of the result."""
        call = Call(lambda result, error: self.say(f"the client hears: {error or told(result)}"))
        self.nodes[node - 1].calls.append(call)
        self.run(self.nodes[node - 1], work(self.nodes[node - 1].coordinator), call.end)

    def _transfer(self, node: int, amount: int, source: bytes, to: bytes) -> None:
        def move(coordinator: Coordinator) -> Any:
            start, balances = 0, []
            for key in (source, to):
                found = yield from coordinator.read(Range(key), start)
                start = start or found.revision
                balances.append(int(found.kvs[0].value))
            reads = [c.KeyRange(key, key + b"\0") for key in (source, to)]
            writes = [
                c.Write(key, b"%d" % balance, 0)
                for key, balance in ((source, balances[0] - amount), (to, balances[1] + amount))
            ]
            self._commit = lambda coordinator: coordinator.commit(start, reads, writes, b"request 1")
            return (yield from self._commit(coordinator))

        self.ask(node, move, self._committed)

    def _committed(self, done: Any) -> str:
        return f"committed at {done.timestamp}"

    def _read(self, node: int, keys: list[bytes]) -> None:
        def read(coordinator: Coordinator) -> Any:
            start, values = 0, []
            for key in keys:
                found = yield from coordinator.read(Range(key), start)
                start = start or found.revision
                values.append(f"{key.decode()} = {found.kvs[0].value.decode()}")
            return f"{', '.join(values)} at {start}"

        self.ask(node, read, str)

    # ---- Words -------------------------------------------------------------------------------------------------------

    def name(self, txn: c.TxnId) -> str:
        return self._names.setdefault(txn, f"T{len(self._names) + 1}")

    def words(self, said: Any) -> str:
        """A command or a reply, without what is the same in all stories."""
        match said:
            case c.Prepare():
                reads = [each.start.decode() for each in said.reads]
                writes = [f"{each.key.decode()} = {(each.value or b'').decode()}" for each in said.writes]
                what = [self.name(said.txn), *(f"read {each}" for each in reads), *(f"write {each}" for each in writes)]
            case c.LockBatch(txn, [part]):
                return self.words(c.Prepare(txn, 0, tuple(map(range_of, part.reads)), tuple(part.writes))).replace(
                    "Prepare", "LockBatch"
                )
            case c.WithoutRevision(command):
                return self.words(command)
            case c.CommitBatch():
                what = [self.name(said.decide.txn)]
            case c.BatchLocked(refused=refused) if refused:
                return "refused"
            case c.Resolve():
                outcomes = [(txn, c.Outcome(each) if isinstance(each, int) else each) for txn, each in said.outcomes]
                what = [f"{self.name(txn)} {self.words(outcome)}" for txn, outcome in outcomes]
            case c.Decide() | c.Abort():
                what = [self.name(said.txn)]
            case c.Busy():
                what = [f"{self.name(said.holder)} has a lock"]
            case c.Outcome(timestamp):
                return f"committed at {timestamp}" if timestamp else "aborted"
            case c.ExecutedBefore(timestamp):
                return f"executed before, at {timestamp}"
            case _:
                what = []
        return name_of(said) + (f"({', '.join(what)})" if what else "")


def name_of(message):
    """Both versions of `CommitBatch` have one name in stories."""
    return "CommitBatch" if isinstance(message, c.CommitBatch) else type(message).__name__
