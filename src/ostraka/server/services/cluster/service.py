"""etcd's Cluster service: the list of members, and membership changes."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from ostraka.api import etcd
from ostraka.database.commands import MemberInfo
from ostraka.errors import ConfigurationError
from ostraka.server.process import identity
from ostraka.server.process.config import parse_urls
from ostraka.server.rpc.calls import PendingCall, Tally, finish, parse_request, refuse
from ostraka.server.rpc.member import Member
from ostraka.server.services.cluster.member_changes import (
    BAD_URLS,
    Answer,
    MemberAdd,
    MemberAddWithKey,
    MemberChange,
    MemberPromote,
    MemberRemove,
    MemberUpdate,
)
from ostraka.server.tasks.member_lifecycle import membership_view
from ostraka.translation.refusals import SERVER_STOPPED, Refusal
from ostraka.transport.http2.server import Router, ServerCall

_SERVICE: Final = "/etcdserverpb.Cluster"

MakeChange = Callable[[ServerCall, Any, Answer], MemberChange]
"""Makes the requested change. Raises ConfigurationError for invalid URLs."""

KEY: Final = "ostraka-key"
"""The metadata with a new member's public key, in hexadecimal digits."""


class Cluster:
    """The Cluster service of one member."""

    def __init__(self, member: Member) -> None:
        self.member: Final = member
        self._tally: Final = member.tally(f"{_SERVICE}/MemberList")

    def register(self, router: Router) -> None:
        router.unary(self._tally.path, self.member_list)
        for name, request, response, make in (
            ("MemberAdd", etcd.MemberAddRequest, etcd.MemberAddResponse, self._add),
            ("MemberRemove", etcd.MemberRemoveRequest, etcd.MemberRemoveResponse, self._remove),
            ("MemberUpdate", etcd.MemberUpdateRequest, etcd.MemberUpdateResponse, self._update),
            ("MemberPromote", etcd.MemberPromoteRequest, etcd.MemberPromoteResponse, self._promote),
        ):
            router.unary(f"{_SERVICE}/{name}", self._changing(name, request, response, make))

    def member_list(self, call: ServerCall, message: bytes) -> None:
        """List the members by id. One that has not registered yet has no name and no client URLs."""
        ask = parse_request(self.member, self._tally, call, etcd.MemberListRequest, message)
        if ask is None:
            return
        if ask.linearizable:
            self.member.group.read_index(_List(self.member, self._tally, call).ready)
        else:
            _answer(self.member, self._tally, call)

    def _changing(self, name: str, kind: Any, response: Any, make: MakeChange) -> Callable[[ServerCall, bytes], None]:
        """A handler for a method that changes the members."""
        member, tally = self.member, self.member.tally(f"{_SERVICE}/{name}")

        def handle(call: ServerCall, message: bytes) -> None:
            ask = parse_request(member, tally, call, kind, message)
            if ask is None:
                return
            waiting = _Changing(member, tally, call, response)
            try:
                change = make(call, ask, waiting.changed)
            except ConfigurationError as error:
                waiting.ended()
                refuse(call, tally, BAD_URLS, str(error))
                return
            waiting.change, change.guarded = change, call.guarded
            change.abandoned = lambda: waiting not in member.pending_calls
            # This member may have learned only now that authentication is enabled.
            change.refusal = lambda: member.access.root_refusal(call) if member.access.enabled else None
            change.begin(member.request_timeout // 50)

        return handle

    def _add(self, call: ServerCall, ask: Any, answer: Answer) -> MemberChange:
        host = self.member.host
        urls = _urls(ask.peerURLs)
        change: MemberAdd
        if self.member.group.byzantine:
            change = MemberAddWithKey(host, self.member.group, urls, _key(call.head.metadata.get(KEY, "")), answer)
        else:
            node = identity.added_member_id(urls, host.dice.getrandbits(64))
            change = MemberAdd(host, self.member.group, node, urls, ask.isLearner, answer)
        change.max_learners, change.is_strict = self.member.max_learners, self.member.checks_additions
        return change

    def _remove(self, call: ServerCall, ask: Any, answer: Answer) -> MemberChange:
        change = MemberRemove(self.member.host, self.member.group, ask.ID, answer)
        if self.member.buckets is not None:
            change.obstacle = partial(self.member.buckets.removal_refusal, ask.ID)
        return change

    def _update(self, call: ServerCall, ask: Any, answer: Answer) -> MemberChange:
        return MemberUpdate(self.member.host, self.member.group, ask.ID, _urls(ask.peerURLs), answer)

    def _promote(self, call: ServerCall, ask: Any, answer: Answer) -> MemberChange:
        return MemberPromote(self.member.host, self.member.group, ask.ID, answer)


def _urls(given: Any) -> tuple[str, ...]:
    """Peer URLs, sorted as etcd sorts them. Raises ConfigurationError."""
    return parse_urls("peer URLs", ",".join(given))


def _key(text: str) -> bytes:
    """The key from its hexadecimal digits; empty if they are invalid."""
    try:
        return bytes.fromhex(text)
    except ValueError:
        return b""


class _List(PendingCall):
    __slots__ = ()

    def read(self) -> None:
        _answer(self.member, self.tally, self.call)


class _Changing(PendingCall):
    __slots__ = ("change", "response")

    def __init__(self, member: Member, tally: Tally, call: ServerCall, response: Any) -> None:
        super().__init__(member, tally, call)
        self.response = response
        self.change: MemberChange

    def changed(self, refusal: Refusal | None) -> None:
        """Answer the call: the change is done, or was refused."""
        if self.ended():
            return
        infos = known_members(self.member)
        if refusal is not None:
            refuse(self.call, self.tally, refusal)
        elif infos is None:
            refuse(self.call, self.tally, SERVER_STOPPED)
        else:
            response = self.response(members=[_message(each) for each in infos])
            if isinstance(self.change, MemberAdd):
                [added] = [each for each in response.members if self.change.node == each.ID] or [None]
                added = added or etcd.Member(ID=self.change.node, peerURLs=self.change.peer_urls)
                added.isLearner = self.change.learner  # As in etcd, the reply shows the role that was requested.
                response.member.CopyFrom(added)
            finish(self.call, self.tally, self.member.packer.header(0) + response.SerializeToString())


def _answer(member: Member, tally: Tally, call: ServerCall) -> None:
    members = known_members(member)
    if members is None:
        refuse(call, tally, SERVER_STOPPED)
        return
    response = etcd.MemberListResponse(members=[_message(each) for each in members])
    finish(call, tally, member.packer.header(0) + response.SerializeToString())


def known_members(member: Member) -> list[MemberInfo] | None:
    """The members with their URLs and names; None if the state can't be read."""
    view = membership_view(member.host, member.group)
    if view is None:
        return None
    infos = []
    for node in view.configuration.everyone():
        place, registration = view.addresses.get(node), view.registrations.get(node)
        said = MemberInfo(node, "", (), ()) if registration is None else registration.member
        urls = place.peer_urls if place is not None and place.peer_urls else said.peer_urls
        if not urls and node in member.addresses:
            urls = (member.addresses[node],)
        infos.append(MemberInfo(node, said.name, urls, said.client_urls, node in view.configuration.learners))
    return infos


def _message(info: MemberInfo) -> Any:
    return etcd.Member(
        ID=info.id, name=info.name, peerURLs=info.peer_urls, clientURLs=info.client_urls, isLearner=info.learner
    )
