"""Membership changes of etcd's Cluster service: add, remove, promote and update a member.

Each change begins with a linearizable read of the members. If the checks pass, it proposes a new configuration, on
condition that the current one is still the one that was read. So two concurrent changes can't undo one another, nor
evade each other's checks. After the proposal, and after each error that leaves the outcome open, the members are read
again, until the change is done or the caller has left.

With PBFT, a client must request the same change from f + 1 members. Each of them writes its consent into the log,
or before command version 14 keeps the request in memory. If the change is not agreed after some time, it tells the
client to ask another member.
"""

from __future__ import annotations

from collections.abc import Callable
from collections.abc import Set as AbstractSet
from functools import partial
from typing import Final

from msgspec.structs import replace

from ostraka.database import error_messages
from ostraka.database.access.users import ReadAuth
from ostraka.database.cluster.member_changes import MIN_BYZANTINE_VOTERS
from ostraka.database.cluster.members import signer_id
from ostraka.database.commands import (
    AddMember,
    ChangeMembership,
    Command,
    Failure,
    MembershipStatus,
    Node,
    UpdateMember,
    UpdateNode,
    decode_reply,
)
from ostraka.database.features import Feature
from ostraka.errors import NotCaughtUp, OstrakaError, Refused, Removed
from ostraka.model import refusal_texts
from ostraka.model.ids import SECOND, Duration, Instant, NodeId
from ostraka.model.requests import KEY_BYTES, Members
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.tasks.steps import Pause, Wait, Waits, proposal, within
from ostraka.server.monitoring.actors import member_addition
from ostraka.server.monitoring.call_texts import shown
from ostraka.server.rpc.calls import refusal_for_error
from ostraka.server.services.cluster.removals import removal_record
from ostraka.server.tasks.member_lifecycle import MembershipView, may_promote, membership_view
from ostraka.translation.refusals import SERVER_STOPPED, Refusal
from ostraka.transport.http2.errors import Status
from ostraka.transport.urls import same_endpoints

BAD_URLS: Final[Refusal] = (Status.INVALID_ARGUMENT, "etcdserver: given member URLs are invalid")
MEMBER_NOT_FOUND: Final[Refusal] = (Status.NOT_FOUND, error_messages.MEMBER_NOT_FOUND.message)
MEMBER_EXISTS: Final[Refusal] = (Status.FAILED_PRECONDITION, error_messages.MEMBER_EXISTS.message)
PEER_URLS_EXIST: Final[Refusal] = (Status.FAILED_PRECONDITION, error_messages.PEER_URLS_EXIST.message)
NOT_ENOUGH_STARTED: Final[Refusal] = (
    Status.FAILED_PRECONDITION,
    "etcdserver: re-configuration failed due to not enough started members",
)
NOT_A_LEARNER: Final[Refusal] = (Status.FAILED_PRECONDITION, "etcdserver: can only promote a learner member")
LEARNER_NOT_READY: Final[Refusal] = (
    Status.FAILED_PRECONDITION,
    "etcdserver: can only promote a learner member which is in sync with leader",
)
TOO_MANY_LEARNERS: Final[Refusal] = (Status.FAILED_PRECONDITION, "etcdserver: too many learner members in cluster")
TOO_FEW_VOTERS: Final[Refusal] = (
    Status.FAILED_PRECONDITION,
    f"ostraka: {MIN_BYZANTINE_VOTERS} voters are the fewest of whom one may lie: add another one first, or use "
    "`ostraka member replace`",
)
NO_KEY: Final[Refusal] = (
    Status.INVALID_ARGUMENT,
    "ostraka: members may lie, so a new one needs a key: make it by `ostraka keys add DIR NAME`, and give it to "
    "`ostraka member add NAME --key KEY`",
)
KEY_TAKEN: Final[Refusal] = (
    Status.FAILED_PRECONDITION,
    "ostraka: this key is another member's, and whoever has it could speak for both: make one by `ostraka keys add`",
)
ASK_ANOTHER_MEMBER: Final[Refusal] = (Status.UNAVAILABLE, refusal_texts.ASK_ANOTHER_MEMBER)
CONSENT_IS_LOGGED: Final[Refusal] = (Status.UNAVAILABLE, refusal_texts.CONSENT_IS_LOGGED)
FOLLOWS_ITS_SERVER: Final[Refusal] = (
    Status.FAILED_PRECONDITION,
    "ostraka: a further process gets its address from its server: update the first process; nothing was done",
)
URL_OF_ANOTHER_NODE: Final[Refusal] = (
    Status.FAILED_PRECONDITION,
    "ostraka: another node has this peer URL: if it has moved, too, update it first; to swap two addresses, first "
    "give one of the nodes an unused URL; nothing was done",
)
UNHEALTHY: Final[Refusal] = (Status.UNAVAILABLE, refusal_texts.UNHEALTHY)
NO_REPLACEMENT: Final[Refusal] = (
    Status.FAILED_PRECONDITION,
    "ostraka: one change replaces a member only with PBFT and four voters or more that have all run this version: use "
    "`ostraka member add` and `ostraka member remove`, with PBFT under another peer URL; nothing was done",
)
UNCLEAR_MEMBER: Final[Refusal] = (
    Status.NOT_FOUND,
    "ostraka: no member, or more than one, has this name or id: give an id from `ostraka members`; nothing was done",
)
NO_NEW_KEY: Final[Refusal] = (
    Status.FAILED_PRECONDITION,
    "ostraka: the new member needs a key that no member has had, or it could vote twice: make one with `ostraka keys`; "
    "nothing was done",
)

HANDOVER_TIMEOUT: Final[Duration] = 4 * SECOND
"""The time that a removal waits for the member's buckets and replicas, before it is refused."""

MATCH_RETRIES: Final = 10
"""With PBFT: the time in which other members must get the same request, in retry intervals."""

MAX_CONSENT_WAIT: Final[Duration] = 2 * SECOND
"""The limit of that time after a logged consent. A command asks the next member only if this one answers in time."""


class MemberChange:
    """One membership change under way."""

    def __init__(self, host: Host, group: Group, node: NodeId) -> None:
        """`node`: the member that is changed."""
        self.host: Final = host
        self.group: Final = group
        self.node: Final = node
        self.refusal: Callable[[], Refusal | None] = lambda: None  # Returns the reason why the caller may not do this.
        self.blocker: Callable[[], str] = lambda: ""  # Returns the reason why the change must wait, or "".
        self.announce: Callable[[NodeId], Waits[None]] | None = None  # Runs once, if the member may have clients.
        self.on_accepted: Callable[[], None] = lambda: None  # Called once, just before the first proposal.
        self._attempted = False
        self._is_anonymous = False  # True if users were disabled when the caller was checked.
        self._has_consented = False
        self._deadline: Instant = 0  # The end of the wait for other members' requests. 0: it has not begun.

    # Methods that each kind of change overrides.

    def description(self) -> str:
        """The change in words, for the event that names its actor."""
        raise NotImplementedError

    def rejection(self, view: MembershipView) -> Refusal | None:
        """The reason to refuse the change with the current members, or None."""
        raise NotImplementedError

    def is_done(self, view: MembershipView) -> bool:
        """True if the members are as requested."""
        raise NotImplementedError

    def target(self, view: MembershipView) -> Members:
        """The requested configuration, given the current members."""
        raise NotImplementedError

    def preparation(self) -> Command | None:
        """The command to execute before the configuration changes, or None."""
        return None

    def consent(self) -> ChangeMembership | None:
        """With PBFT, the change that f + 1 voters must consent to; None if it needs no consent."""
        return None

    def is_done_by_own_removal(self) -> bool:
        """True if the removal of this node completes the change."""
        return False

    # The steps of every change.

    def run(self, retry: Duration) -> Waits[Refusal | None]:
        """Make the change, or return the refusal. `retry`: the time before the members are read again.

        It tries for ever, so the caller must have a timeout.
        """
        began = self.host.clock.now()
        while not self._is_late():
            try:
                yield self._until_deadline(Wait(self.group.read_index))
                if (view := membership_view(self.host, self.group)) is None:
                    return SERVER_STOPPED
                if not self._attempted and (refused := self.refusal()):
                    return refused
                if (self._attempted or (self.group.byzantine and self.node in view.addresses)) and self.is_done(view):
                    return None
                if refused := self.rejection(view):
                    return refused
                if view.configuration.outgoing or self._has_consented:
                    yield Pause(retry)  # The leader ends a joint configuration, and the voters an agreed change.
                elif reason := self.blocker() or self._lag() or self.group.change_refusal(self.target(view)):
                    if not self._attempted and self.host.clock.now() >= began + HANDOVER_TIMEOUT:
                        return Status.FAILED_PRECONDITION, f"ostraka: {reason}"
                    yield Pause(retry)
                elif (announce := self.announce) is not None and not view.awaits_vote(self.node):
                    self.announce = None  # It takes time, so the checks are repeated.
                    yield from announce(self.node)
                elif refused := (yield from self._attempt(view, retry)):
                    return refused
            except OstrakaError as error:
                assert not isinstance(error, Refused), f"{self.node:x}: no configuration: {error}"
                if (failed := self.host.failed) is not None:
                    return None if isinstance(failed, Removed) and self.is_done_by_own_removal() else SERVER_STOPPED
                if not self._attempted:
                    return refusal_for_error(error, None)
                if not self._is_late():
                    yield Pause(retry)
        return CONSENT_IS_LOGGED if self._has_consented else ASK_ANOTHER_MEMBER

    def _attempt(self, view: MembershipView, retry: Duration) -> Waits[Refusal | None]:
        """Propose the change. None: the next read of the members shows the result."""
        if not self._attempted:
            self._attempted, self._is_anonymous = True, not self.group.query(ReadAuth()).enabled
            self.on_accepted()
        if (consent := self._logged_consent()) is not None:
            return (yield from self._give_consent(replace(consent, is_anonymous=self._is_anonymous), retry))
        command, target = self.preparation(), self.target(view)
        if command is not None:
            done = decode_reply((yield self._until_deadline(proposal(self.group, command))))
            if done == error_messages.MEMBER_EXISTS or self._logged_consent() is not None:
                return None  # Another member got the same request, and was faster. Or the version has risen.
            if isinstance(done, Failure):
                return done.code, done.message
        if self.group.byzantine:
            self._wait_for_others(MATCH_RETRIES * retry)
        try:
            yield self._until_deadline(Wait(partial(self.group.change_members, target, base=view.configuration)))
        except NotCaughtUp:
            return LEARNER_NOT_READY
        return None

    def _give_consent(self, consent: ChangeMembership, retry: Duration) -> Waits[Refusal | None]:
        done = decode_reply((yield self._until_deadline(proposal(self.group, consent))))
        if isinstance(done, Failure) and done != error_messages.NEEDS_CONSENT:
            view = membership_view(self.host, self.group)  # Others may have made the change meanwhile.
            return None if view is not None and self.is_done(view) else (done.code, done.message)
        self._has_consented = True
        if isinstance(done, Failure):
            self._wait_for_others(min(MATCH_RETRIES * retry, MAX_CONSENT_WAIT))
        yield Pause(retry)
        return None

    def _logged_consent(self) -> ChangeMembership | None:
        return self.consent() if self.group.supports(Feature.LOGGED_CONSENT) else None

    def _lag(self) -> str:
        """The reason not to consent to a promotion yet. An agreed change no longer waits for the learner."""
        consent = self._logged_consent()
        if consent is None or not consent.promotes or self.group.certificates.has_caught_up(consent.member):
            return ""
        return "the learner is down, or has not caught up: see `ostraka status`, and try again; nothing was done"

    def _wait_for_others(self, duration: Duration) -> None:
        self._deadline = self._deadline or self.host.clock.now() + duration

    def _is_late(self) -> bool:
        return 0 < self._deadline <= self.host.clock.now()

    def _until_deadline(self, step: Wait) -> Wait:
        return within(self.host.clock, self._deadline - self.host.clock.now(), step) if self._deadline else step


class MemberAdd(MemberChange):
    """Add a member. A future voter begins as a learner, and is promoted automatically: see `member_lifecycle`."""

    def __init__(self, host: Host, group: Group, node: NodeId, peer_urls: tuple[str, ...], learner: bool) -> None:
        super().__init__(host, group, node)
        self.peer_urls: Final = peer_urls
        self.learner: Final = learner
        self.max_learners = 1  # Members that will vote once they have caught up don't count.
        self.is_strict = True  # True if the connected voters must be a majority even with the new member. (etcd)

    def description(self) -> str:
        return member_addition(self.peer_urls)

    def rejection(self, view: MembershipView) -> Refusal | None:
        if self.node in view.configuration.everyone():
            return MEMBER_EXISTS
        if not self.group.byzantine and any(node not in view.addresses for node in view.configuration.everyone()):
            return UNHEALTHY  # A new cluster has not recorded all addresses yet.
        if _is_taken(self.host, view, self.peer_urls):
            return PEER_URLS_EXIST
        if self.is_strict and not self._attempted:
            if not self.learner and not may_add_voter(view.voters, view.started):
                return NOT_ENOUGH_STARTED
            if not may_add_voter(view.configuration.voters, self.host.connected | {self.host.identity.member}):
                return UNHEALTHY
        learners = [node for node in view.configuration.learners if not view.is_future_voter(node)]
        return TOO_MANY_LEARNERS if self.learner and len(learners) >= self.max_learners else None

    def is_done(self, view: MembershipView) -> bool:
        return self.node in view.configuration.everyone()

    def preparation(self) -> Command:
        return AddMember(self.node, self.peer_urls, not self.learner)

    def target(self, view: MembershipView) -> Members:
        now = view.configuration
        return Members(now.voters, tuple(sorted({*now.learners, self.node})))


class MemberAddWithKey(MemberAdd):
    """Add a member with its public key to a PBFT cluster. It is a learner until an operator promotes it."""

    def __init__(self, host: Host, group: Group, peer_urls: tuple[str, ...], key: bytes) -> None:
        """`key`: the new member's public key."""
        super().__init__(host, group, signer_id(peer_urls, key), peer_urls, True)
        self.key: Final = key

    def rejection(self, view: MembershipView) -> Refusal | None:
        if len(self.key) != KEY_BYTES:
            return NO_KEY
        taken = any(key == self.key and node != self.node for node, key in view.configuration.keys)
        return KEY_TAKEN if taken else super().rejection(view)

    def preparation(self) -> Command:
        return AddMember(self.node, self.peer_urls, False, self.key)

    def consent(self) -> ChangeMembership:
        return ChangeMembership(0, self.key, self.peer_urls)

    def target(self, view: MembershipView) -> Members:
        now = super().target(view)
        return Members(now.voters, now.learners, keys=tuple(sorted({*view.configuration.keys, (self.node, self.key)})))


class MemberReplace(MemberAddWithKey):
    """Swap a member of a PBFT cluster for one with a new key, which may have the same name and URLs.

    The new member votes at once. Until it has started, it counts as a member that is down.
    """

    def __init__(self, host: Host, group: Group, old: str, peer_urls: tuple[str, ...], key: bytes) -> None:
        """`old`: a name, or an id in hexadecimal digits. Each member looks it up itself, and trusts no other."""
        super().__init__(host, group, peer_urls, key)
        self._wanted: Final = old
        self._old: NodeId = 0

    def description(self) -> str:
        return f"replace the member {shown(self._wanted)}"

    def _matching(self, view: MembershipView) -> list[NodeId]:
        """The members that match the wanted name or id.

        An id has priority, since a faulty member can choose any name.
        """
        by_id = [node for node in view.configuration.everyone() if f"{node:x}" == self._wanted.lower().lstrip("0")]
        return by_id or [
            node for node, registration in view.registrations.items() if registration.member.name == self._wanted
        ]

    def rejection(self, view: MembershipView) -> Refusal | None:
        if not self.group.supports(Feature.CONSENT):
            return NO_REPLACEMENT
        if len(self.key) != KEY_BYTES:
            return NO_KEY
        if len(matches := self._matching(view)) != 1 or self._old not in (0, matches[0]):
            return UNCLEAR_MEMBER
        self._old = matches[0]
        if self.key in dict(view.configuration.keys).values():
            return NO_NEW_KEY
        others = {node: address for node, address in view.addresses.items() if node != self._old}
        if _is_taken(self.host, replace(view, addresses=others), self.peer_urls):
            return PEER_URLS_EXIST
        has_quorum = view.quorum(self.target(view).voters)(self.host.connected | {self.host.identity.member})
        if len(view.configuration.voters) < MIN_BYZANTINE_VOTERS:
            return NO_REPLACEMENT
        return None if has_quorum else UNHEALTHY

    def is_done(self, view: MembershipView) -> bool:
        return super().is_done(view) and (self._attempted or not self._matching(view))

    def consent(self) -> ChangeMembership:
        return ChangeMembership(self._old, self.key, self.peer_urls)

    def target(self, view: MembershipView) -> Members:
        now = view.configuration
        voters, learners = (
            tuple(sorted([self.node if node == self._old else node for node in ids]))
            for ids in (now.voters, now.learners)
        )
        return Members(voters, learners, keys=tuple(sorted([*view.without(self._old).keys, (self.node, self.key)])))

    def is_done_by_own_removal(self) -> bool:
        return self._old == self.host.identity.member and self.node in self.group.meta.members.everyone()


class MemberRemove(MemberChange):
    """Remove a member. Its id is never used again."""

    def __init__(self, host: Host, group: Group, node: NodeId, may_return: bool = True) -> None:
        """`may_return`: `--auto-join` may add the next node at its address."""
        super().__init__(host, group, node)
        self.may_return: Final = may_return

    def description(self) -> str:
        return f"remove the member {self.host.timeline.name(self.node)}"

    def rejection(self, view: MembershipView) -> Refusal | None:
        if self.node not in view.configuration.everyone():
            return MEMBER_NOT_FOUND
        if self.node in view.configuration.learners:
            return None
        if self.group.byzantine and len(view.configuration.voters) == MIN_BYZANTINE_VOTERS:
            return TOO_FEW_VOTERS
        is_quorum = view.quorum(self.target(view).voters)  # As in etcd, the remaining voters need a quorum.
        if not is_quorum(view.started):
            return NOT_ENOUGH_STARTED
        there = self.host.connected | {self.host.identity.member}
        return None if self.node not in there or is_quorum(there) else UNHEALTHY

    def is_done(self, view: MembershipView) -> bool:
        return self.node not in view.configuration.everyone()

    def preparation(self) -> Command | None:
        return None if self.group.byzantine else removal_record(self.group, self.node, self.may_return)

    def target(self, view: MembershipView) -> Members:
        return view.without(self.node)

    def consent(self) -> ChangeMembership:
        return ChangeMembership(self.node)

    def is_done_by_own_removal(self) -> bool:
        return self.node == self.host.identity.member


class MemberPromote(MemberChange):
    """Make a learner a voter."""

    def description(self) -> str:
        return f"promote the member {self.host.timeline.name(self.node)}"

    def rejection(self, view: MembershipView) -> Refusal | None:
        if self.node not in view.configuration.everyone():
            return MEMBER_NOT_FOUND
        if self.node not in view.configuration.learners:
            return NOT_A_LEARNER
        if self.node not in view.started:
            return LEARNER_NOT_READY
        return None if may_promote(view, self.node) else NOT_ENOUGH_STARTED

    def is_done(self, view: MembershipView) -> bool:
        return self.node in view.configuration.voters

    def target(self, view: MembershipView) -> Members:
        return view.with_voter(self.node)

    def consent(self) -> ChangeMembership:
        return ChangeMembership(self.node, promotes=True)


class MemberUpdate(MemberChange):
    """Change a member's peer URLs. The configuration stays the same."""

    def __init__(self, host: Host, group: Group, node: NodeId, peer_urls: tuple[str, ...]) -> None:
        super().__init__(host, group, node)
        self.peer_urls: Final = peer_urls

    def description(self) -> str:
        return f"change the peer URLs of {self.host.timeline.name(self.node)}"

    def rejection(self, view: MembershipView) -> Refusal | None:
        if self.node not in view.configuration.everyone():
            return MEMBER_NOT_FOUND
        return PEER_URLS_EXIST if _is_of_data_node(self.host, self.peer_urls) else None

    def is_done(self, view: MembershipView) -> bool:
        address = view.addresses.get(self.node)
        return address is not None and address.peer_urls == self.peer_urls

    def preparation(self) -> Command:
        return UpdateMember(self.node, self.peer_urls)

    def target(self, view: MembershipView) -> Members:
        return view.configuration


class DataNodeUpdate(MemberUpdate):
    """Change a data node's peer URLs: see `node.catalog.registration`."""

    def _recorded(self) -> Node:
        return self.host.links.directory.data_nodes[self.node]

    def rejection(self, view: MembershipView) -> Refusal | None:
        if self.node in self.host.links.directory.removed:
            return MEMBER_NOT_FOUND
        if _is_taken(self.host, view, tuple(sorted({*self.peer_urls} - {*self._recorded().peer_urls}))):
            return URL_OF_ANOTHER_NODE
        return None if self._recorded().machine == self.node else FOLLOWS_ITS_SERVER

    def is_done(self, view: MembershipView) -> bool:
        return same_endpoints(self._recorded().peer_urls, self.peer_urls)

    def preparation(self) -> Command:
        return UpdateNode(replace(self._recorded(), peer_urls=self.peer_urls))


def _is_taken(host: Host, view: MembershipView, peer_urls: tuple[str, ...]) -> bool:
    """True if a member or a data node has one of these peer URLs."""
    members = [address for address in view.addresses.values() if address.status is MembershipStatus.MEMBER]
    return _is_of_data_node(host, peer_urls) or any(url in info.peer_urls for info in members for url in peer_urls)


def _is_of_data_node(host: Host, peer_urls: tuple[str, ...]) -> bool:
    """True if a data node has one of these peer URLs."""
    directory = host.links.directory
    current = [node for node in directory.data_nodes.values() if node.id not in directory.removed]
    return any(url in node.peer_urls for node in current for url in peer_urls)


def may_add_voter(voters: tuple[NodeId, ...], running: AbstractSet[NodeId]) -> bool:
    """True if the running voters would still be a majority. A single member may always get a second one. (etcd)"""
    count = len(set(voters) & running)
    return (len(voters), count) == (1, 1) or count >= (len(voters) + 1) // 2 + 1
