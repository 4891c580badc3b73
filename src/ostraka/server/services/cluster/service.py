"""etcd's Cluster service: the list of members, and membership changes."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final
from urllib.parse import unquote

from ostraka.api import etcd
from ostraka.api.services import DEGRADED, METHODS
from ostraka.database.commands import MemberInfo
from ostraka.errors import ConfigurationError
from ostraka.server.basics import identity
from ostraka.server.basics.config import parse_urls
from ostraka.server.monitoring.actors import Actor
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.member import Member
from ostraka.server.rpc.pipeline import Methods
from ostraka.server.rpc.steps import CallRefused, Result, Steps
from ostraka.server.services.cluster.departure import Departures
from ostraka.server.services.cluster.member_changes import (
    BAD_URLS,
    DataNodeUpdate,
    MemberAdd,
    MemberAddWithKey,
    MemberChange,
    MemberPromote,
    MemberRemove,
    MemberReplace,
    MemberUpdate,
)
from ostraka.server.tasks.member_lifecycle import membership_view
from ostraka.translation.refusals import SERVER_STOPPED
from ostraka.transport.http2.headers import metadata_block
from ostraka.transport.http2.server import ServerCall

_SERVICE: Final = "/etcdserverpb.Cluster"

MakeChange = Callable[[ServerCall, Any], MemberChange]
"""Makes the requested change. Raises ConfigurationError for invalid URLs."""

KEY: Final = "ostraka-key"
"""The metadata with a new member's public key, in hexadecimal digits."""
REPLACES: Final = "ostraka-replaces"
"""The metadata with the name or id of the member whose place a new one takes, quoted as in a URL."""


class Cluster:
    """The Cluster service of one member."""

    def __init__(self, member: Member) -> None:
        self.member: Final = member
        self._departures: Final = Departures(member)

    def register(self, methods: Methods) -> None:
        methods.unary(f"{_SERVICE}/MemberList", self.member_list)
        changes: dict[str, MakeChange] = {
            "Add": self._add,
            "Remove": self._remove,
            "Update": self._update,
            "Promote": self._promote,
        }
        for name, make in changes.items():
            methods.unary(f"{_SERVICE}/Member{name}", partial(self._change, make))

    def member_list(self, rpc: Rpc, request: etcd.MemberListRequest) -> Steps[Result]:
        """List the members by id. One that has not registered yet has no name and no client URLs."""
        if self.member.id in self.member.host.health.avoided:  # The Python client probes endpoints with this call.
            rpc.call.reply_trailers = partial(metadata_block, [(DEGRADED, "true")])
        return self._response(rpc, (yield from rpc.keyspace.members(rpc, request.linearizable)))

    def _change(self, make: MakeChange, rpc: Rpc, request: Any) -> Steps[Result]:
        """Change the members."""
        member, call = self.member, rpc.call
        try:
            change = make(call, request)
        except ConfigurationError as error:
            raise CallRefused(BAD_URLS, str(error)) from None
        # This member may have learned only now that authentication is enabled.
        change.refusal = lambda: member.access.root_refusal(call) if member.access.enabled else None
        # After the change would be too late: nobody listens to a member that has removed itself.
        change.on_accepted = lambda: Actor(rpc).record("member", change.description())
        rpc.writes = True
        refusal = yield from change.run(member.request_timeout // 50)
        return refusal or self._response(rpc, known_members(member), change)

    def _response(self, rpc: Rpc, members: list[MemberInfo] | None, change: MemberChange | None = None) -> Result:
        """The response with the current members."""
        if members is None:
            return SERVER_STOPPED
        response = METHODS[rpc.call.path].response(members=[member_message(info) for info in members])
        if isinstance(change, MemberAdd):
            [added] = [info for info in response.members if change.node == info.ID] or [None]
            added = added or etcd.Member(ID=change.node, peerURLs=change.peer_urls)
            if not isinstance(change, MemberReplace):
                added.isLearner = change.learner  # As in etcd, the reply shows the role that was requested.
            response.member.CopyFrom(added)
        return rpc.keyspace.packer.header(0) + bytes(response.SerializeToString())

    def _add(self, call: ServerCall, request: etcd.MemberAddRequest) -> MemberChange:
        host = self.member.host
        urls = _urls(request.peerURLs)
        change: MemberAdd
        key, old = _key(call.head.metadata.get(KEY, "")), call.head.metadata.get(REPLACES)
        if old is not None:
            change = MemberReplace(host, self.member.group, unquote(old), urls, key)
        elif self.member.group.byzantine:
            change = MemberAddWithKey(host, self.member.group, urls, key)
        else:
            node = identity.added_member_id(urls, host.rng.getrandbits(64))
            change = MemberAdd(host, self.member.group, node, urls, request.isLearner)
        change.max_learners, change.is_strict = self.member.max_learners, self.member.checks_additions
        return change

    def _remove(self, call: ServerCall, request: etcd.MemberRemoveRequest) -> MemberChange:
        change = MemberRemove(self.member.host, self.member.group, request.ID, not self.member.bars_removed)
        change.blocker = partial(self.member.buckets.removal_refusal, request.ID)
        if not self.member.group.byzantine:  # There, a single faulty member could silence all others.
            change.announce = self._departures.prepare
        return change

    def _update(self, call: ServerCall, request: etcd.MemberUpdateRequest) -> MemberChange:
        kind = DataNodeUpdate if request.ID in self.member.host.links.directory.data_nodes else MemberUpdate
        return kind(self.member.host, self.member.group, request.ID, _urls(request.peerURLs))

    def _promote(self, call: ServerCall, request: etcd.MemberPromoteRequest) -> MemberChange:
        return MemberPromote(self.member.host, self.member.group, request.ID)


def _urls(given: Any) -> tuple[str, ...]:
    """Peer URLs, sorted as etcd sorts them. Raises ConfigurationError."""
    return parse_urls("peer URLs", ",".join(given))


def _key(text: str) -> bytes:
    """The key from its hexadecimal digits; empty if they are invalid."""
    try:
        return bytes.fromhex(text)
    except ValueError:
        return b""


def known_members(member: Member) -> list[MemberInfo] | None:
    """The members with their URLs and names; None if the state can't be read."""
    view = membership_view(member.host, member.group)
    if view is None:
        return None
    infos = []
    for node in view.configuration.everyone():
        address, registration = view.addresses.get(node), view.registrations.get(node)
        registered = MemberInfo(node, "", (), ()) if registration is None else registration.member
        urls = address.peer_urls if address is not None and address.peer_urls else registered.peer_urls
        if not urls and node in member.host.initial_addresses:
            urls = (member.host.initial_addresses[node],)
        infos.append(
            MemberInfo(node, registered.name, urls, registered.client_urls, node in view.configuration.learners)
        )
    return infos


def member_message(info: MemberInfo) -> Any:
    return etcd.Member(
        ID=info.id, name=info.name, peerURLs=info.peer_urls, clientURLs=info.client_urls, isLearner=info.learner
    )
