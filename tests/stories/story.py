"""A scripted test of one consensus group, without randomness, and its transcript.

Nothing happens unless the script asks for it: election timeouts, lost messages, slow disks. The transcript shows in
words all that follows.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from ostraka.consensus.multipaxos.replica import Replica as PaxosReplica
from ostraka.model import events as ev
from ostraka.model.engine import Status
from ostraka.model.ids import MILLISECOND, Index, NodeId, Token
from ostraka.model.requests import Entry, Members, Request

from .stage import Letter, Rule, Stage
from .words import content, words

MAX_WAKES_PER_INSTANT = 100  # An engine that ignores its deadline must fail a story, and not hang it.


class Story(Stage):
    """The commands and queries of a story. Times are in milliseconds. See `Stage` for what it checks."""

    # Commands.

    def restart(self, n: NodeId) -> None:
        self.crash(n)
        self._note("", f"n{n} starts")
        self.start(n)

    def damage(self, n: NodeId) -> None:
        """Restart the node with a damaged log. Only the second copy of term and vote is left."""
        if self.nodes[n].up:
            self.crash(n)
        node = self.nodes[n]
        node.disk = [record for record in node.disk if not record.mark()][-1:]
        self._note("", f"n{n} starts, and its log is damaged")
        self.start(n, recovering_log=True)

    def propose(self, n: NodeId, *names: str) -> Token:
        """Propose requests in one turn. Returns the token of the last; see `answer`."""
        tokens = [self._token(n, name) for name in names]
        asked = tuple((token, Request(name.encode())) for token, name in zip(tokens, names, strict=True))
        self._tell(self.nodes[n], ev.Propose(asked))
        return tokens[-1]

    def read(self, n: NodeId) -> Token:
        token = self._token(n, "read")
        self._tell(self.nodes[n], ev.Read((token,)))
        return token

    def transfer(self, n: NodeId, to: NodeId) -> Token:
        """Ask the node to transfer leadership to another one."""
        token = self._token(n, f"transfer to n{to}")
        self._tell(self.nodes[n], ev.TransferLeadership(token, to))
        return token

    def change(self, n: NodeId, *voters: NodeId | str, base: Members | None = None) -> Token:
        """Ask the node for this configuration: voters, then the word `learning` and the learners."""
        split = voters.index("learning") if "learning" in voters else len(voters)
        ids = [number for number in voters if isinstance(number, int)]
        members = Members(tuple(ids[:split]), tuple(ids[split:]))
        token = self._token(n, f"wants {words(members)}")
        self._tell(self.nodes[n], ev.ChangeMembers(token, members, base))
        return token

    def tell(self, n: NodeId, *happened: ev.Event) -> None:
        """Pass these events to the node's engine."""
        self._tell(self.nodes[n], *happened)

    def wake(self, n: NodeId) -> None:
        """Advance the node's clock to its deadline."""
        node = self.nodes[n]
        assert node.replica.deadline is not None, f"n{n} waits for nothing"
        node.clock = max(node.clock, node.replica.deadline)
        self._tell(node, ev.Wake())

    def campaign(self, n: NodeId) -> None:
        """Let the node's election timeout expire."""
        for _ in range(5):
            self.wake(n)
            if self.role(n) != "follower":
                return
        raise AssertionError(f"n{n} does not campaign")

    def elect(self, n: NodeId, quietly: bool = False) -> None:
        """Make the node the leader. `quietly`: all its messages are lost once it leads."""
        for _ in range(5):
            for other in self._side(n) - {n}:
                self.nearly_time_out(other)
            self.campaign(n)
            self.settle(until=lambda: self.role(n) == "leader")
            if self.role(n) == "leader":
                break
        assert self.role(n) == "leader", f"n{n} was not elected:\n" + "\n".join(self.transcript)
        if quietly:
            self.rules.append(Rule(None, n, None, lose=True))
        self.settle()
        if quietly:
            self.rules.pop()

    def nearly_time_out(self, n: NodeId) -> None:
        """Advance the node's clock almost to its election timeout. Then it may vote for a new leader."""
        node = self.nodes[n]
        if node.up and node.replica.deadline is not None and self.role(n) != "leader":
            node.clock = max(node.clock, node.replica.deadline - 1)

    def heartbeat(self, n: NodeId, times: int = 1) -> None:
        for _ in range(times):
            self.wake(n)
            self.settle()

    def advance(self, milliseconds: float) -> None:
        """Advance the clocks of all nodes equally. Messages take no time."""
        left = int(milliseconds * MILLISECOND)
        wakes = 0  # Since time last passed.
        while True:
            self.settle()
            up = [node for node in self.nodes.values() if node.up and node.replica.deadline is not None]
            passed = max(0, min([left, *(node.replica.deadline - node.clock for node in up)]))  # type: ignore[operator]
            for node in self.nodes.values():
                node.clock += passed
            left -= passed
            due = [node for node in up if node.replica.deadline <= node.clock]  # type: ignore[operator]
            if not due or not left:
                return
            wakes = 1 if passed else wakes + 1
            assert wakes <= MAX_WAKES_PER_INSTANT, f"n{due[0].id} is woken, but its deadline does not advance"
            self._tell(due[0], ev.Wake())

    def set_random_wait(self, n: NodeId, share: float) -> None:
        """Set the node's random timeouts to 1 + `share` election timeouts."""
        self.nodes[n].rng.luck = share

    def only(self, *nodes: NodeId) -> None:
        """Connect only these nodes with one another. All others are isolated."""
        self.partition(nodes)

    def partition(self, *sides: Iterable[NodeId]) -> None:
        self.sides = [set(side) for side in sides]

    def heal(self) -> None:
        self.sides = [set(self.nodes)]

    def hold(self, kind: str | None = None, sender: NodeId | None = None, to: NodeId | None = None) -> None:
        """Hold such messages back until `deliver`."""
        self.rules.append(Rule(kind, sender, to))

    def lose(self, kind: str | None = None, sender: NodeId | None = None, to: NodeId | None = None) -> None:
        """Lose such messages from now on."""
        self.rules.append(Rule(kind, sender, to, lose=True))

    def free(self) -> None:
        """End the rules of `hold` and `lose`. Held messages stay held until `deliver`."""
        self.rules.clear()

    def drop(self, kind: str | None = None, sender: NodeId | None = None, to: NodeId | None = None) -> None:
        """Lose the held messages of this kind."""
        for letter in [letter for letter in self.kept if Rule(kind, sender, to).about(letter)]:
            self.kept.remove(letter)
            self._note("losses", f"{letter} is lost")

    def deliver(
        self,
        kind: str | None = None,
        sender: NodeId | None = None,
        to: NodeId | None = None,
        keep: bool = False,
        first: bool = False,
        last: bool = False,
    ) -> list[Letter]:
        """Deliver the held messages of this kind in their order, or only the `first` or the `last` of them.

        `keep`: they stay held, and can be delivered again.
        """
        chosen = [letter for letter in self.kept if Rule(kind, sender, to).about(letter)]
        chosen = chosen[:1] if first else chosen[-1:] if last else chosen
        for letter in chosen:
            self.post(letter)
        if not keep:
            self.kept = [letter for letter in self.kept if not any(letter is other for other in chosen)]
        return chosen

    def break_link(self, n: NodeId, peer: NodeId) -> None:
        """Tell the node that its link to the peer was down, so messages may be lost."""
        self._note("", f"n{n} hears that its link to n{peer} broke")
        self._tell(self.nodes[n], ev.LinkDown(peer))

    def refuse(self, peer: NodeId, *nodes: NodeId) -> None:
        """Tell the nodes that the peer has closed their connections, and refuses new ones."""
        for n in nodes:
            self._note("", f"n{n} finds the port of n{peer} closed")
            self._tell(self.nodes[n], ev.LinkDown(peer, refused=True))

    def delay_saves(self, n: NodeId) -> None:
        """Leave the node's saves unfinished from now on, until `save`."""
        self.nodes[n].slow = True

    def save(self, n: NodeId, saves: int | None = None) -> None:
        """Finish the node's oldest saves, by default all."""
        self._finish(self.nodes[n], saves)

    def quick_saves(self, n: NodeId) -> None:
        self.nodes[n].slow = False

    def fail_disk(self, n: NodeId) -> None:
        self._note("", f"n{n} fails to save")
        self.nodes[n].saving.clear()
        self.nodes[n].slow = True
        self._tell(self.nodes[n], ev.SaveFailed("no space"))

    def flush(self, n: NodeId) -> None:
        """Make the node's applied state durable, now and after each further entry."""
        node = self.nodes[n]
        node.flushes, node.durable = True, node.state
        self._tell(node, ev.Applied(node.state[0].index, node.state[0].index))

    # Queries.

    def status(self, n: NodeId) -> Status:
        return self.nodes[n].replica.status()

    def role(self, n: NodeId) -> str:
        return self.status(n).role

    def term(self, n: NodeId) -> int:
        return self.status(n).epoch

    def committed(self, n: NodeId) -> Index:
        return self.status(n).commit

    def entries(self, n: NodeId) -> tuple[Entry, ...]:
        """The entries of the node's log that are still kept."""
        # Every engine has a log, but `Engine` does not declare it.
        log: Any = self.nodes[n].replica.log  # type: ignore[attr-defined]
        if isinstance(self.nodes[n].replica, PaxosReplica):
            return tuple(pvalue.value for pvalue in log.after(log.base))
        return tuple(log.entries(log.first, log.last.index))

    def log(self, n: NodeId) -> list[str]:
        """The contents of the node's log."""
        return [content(entry) for entry in self.entries(n)]

    def terms(self, n: NodeId) -> list[int]:
        return [entry.epoch for entry in self.entries(n)]

    def state(self, n: NodeId) -> str:
        """The requests that the node has executed."""
        return " ".join(self.nodes[n].state[1])

    def answer(self, token: Token) -> str | None:
        """The outcome of the request: `committed at 2`, `sees a b`, `rejected: …`, `lost`, `crashed`; None: pending."""
        return self.answers.get(token)

    def under_way(self, kind: str, sender: NodeId | None = None, to: NodeId | None = None) -> list[ev.Message]:
        """The messages of this kind that are held or in flight."""
        rule = Rule(kind, sender, to)
        return [letter.message for letter in [*self.kept, *self.wire] if rule.about(letter)]

    def said(self, part: str) -> int:
        """The number of transcript lines that contain this text."""
        return sum(part in line for line in self.transcript)
