"""`--auto-join`: a member adds an empty node that asks for it, in place of the member whose disk that node has lost.

These are the ordinary membership changes, with all their checks. The node repeats its request until it is listed, so
nothing is remembered. A member gets all data, and the token is no password. So with users, a peer certificate must take
the place of root's login. An operator's removal is not undone: see `services.cluster.removals`.

Evidence: tests/clusters/test_empty_nodes.py. Design: docs/decisions/0078.
"""

from __future__ import annotations

import asyncio
from functools import partial
from pathlib import Path
from typing import Final

from ostraka.errors import ConfigurationError
from ostraka.model.ids import NodeId
from ostraka.node.tasks.runner import spawn
from ostraka.node.tasks.steps import Pause, Wait, Waits
from ostraka.server.auth.passwords import RunInThread
from ostraka.server.basics.config import parse_urls
from ostraka.server.basics.identity import added_member_id
from ostraka.server.joining import members_file
from ostraka.server.joining.replacement import remove_lost
from ostraka.server.rpc.member import Member
from ostraka.server.services.cluster.member_changes import MemberAdd
from ostraka.server.services.cluster.removals import may_join
from ostraka.server.services.cluster.service import known_members
from ostraka.text import escaping_logger
from ostraka.transport.peers import wire
from ostraka.transport.peers.join_query import lacks_data
from ostraka.transport.tls import Credentials
from ostraka.transport.urls import same_endpoints

MAX_JOINING_NODES: Final = 8  # Nodes that are called back at the same time. The others ask again.
NEEDS_CERTIFICATE: Final = (
    "the cluster has users, and the node has shown no certificate of --peer-trusted-ca-file: as root, remove any "
    "member at its address, and run `ostraka member add`"
)
WAS_REMOVED: Final = "the member at its address was removed: run `ostraka member add` if you want it back"

log = escaping_logger("ostraka.server")


def record_members(member: Member, config_file: Path, token: str, run_in_thread: RunInThread) -> Waits[None]:
    """Keep `members_file` up to date, for a later start without data."""
    path = members_file.beside(config_file)

    def write(urls: list[str]) -> None:
        try:
            members_file.write(path, token, urls)
        except OSError as error:  # A read-only configuration is common, as in the chart.
            log.info("the members are not recorded in %s: %s; see docs/internals/failures.md", path, error.strerror)

    recorded: list[str] = []
    while True:
        urls = [url for info in known_members(member) or () for url in info.peer_urls[:1]]
        if urls and urls != recorded:
            recorded = urls
            yield Wait(partial(run_in_thread, partial(write, urls)))
        yield Pause(member.group.engine.settings.election_timeout)


class AutoJoin:
    """Handles the requests of empty nodes at one member."""

    def __init__(self, member: Member, token: str, hello: wire.Hello, credentials: Credentials) -> None:
        self._member: Final = member
        self._token: Final = token
        self._lacks_data: Final = partial(lacks_data, hello=hello, credentials=credentials)
        self._checks: Final[dict[tuple[str, ...], asyncio.Task[None]]] = {}
        self._logged: Final[dict[tuple[str, ...], str]] = {}

    def consider(self, hello: wire.NewcomerHello, has_certificate: bool) -> None:
        """Begin to add the sender, if it belongs to this cluster. `has_certificate`: one of the members' CA."""
        try:
            urls = parse_urls("peer URLs", ",".join(hello.peer_urls))
        except ConfigurationError:  # It only asks for the list of members.
            return
        if hello.token != self._token:
            self._refuse(urls, "it has another --initial-cluster-token")
        elif self._member.awaits_restore:  # A new member would serve the empty cluster.
            return
        elif urls not in self._checks and len(self._checks) < MAX_JOINING_NODES:
            self._checks[urls] = asyncio.create_task(self._check(urls, has_certificate))
            self._checks[urls].add_done_callback(lambda _: self._checks.pop(urls))

    async def _check(self, urls: tuple[str, ...], has_certificate: bool) -> None:
        # The old member is chosen first. Otherwise a late answer could remove the one that has just replaced it.
        listed = [info for info in known_members(self._member) or () if same_endpoints(info.peer_urls, urls)]
        if listed and not listed[0].name:  # It is added, and has not started.
            return
        # A copy of the flags on another machine must not evict a member, so the reply must come from its address.
        if await self._lacks_data(urls[0]):
            steps = self._admit(urls, listed[0].id if listed else None, has_certificate)
            spawn(self._member.host, steps, key=(self, urls))
        else:
            self._refuse(urls, "no node without data answers there")

    def _admit(self, urls: tuple[str, ...], old: NodeId | None, has_certificate: bool) -> Waits[None]:
        """Take the next step for an empty node. `old`: the member that is listed at its address."""
        member = self._member
        yield Wait(member.group.read_index)  # A lagging member may not know of the users.
        if (member.access.enabled or member.access.is_required) and not has_certificate:
            self._refuse(urls, NEEDS_CERTIFICATE)
        elif old is not None:
            yield from self._remove(urls, old)
        elif may_join(member.group, urls):
            yield from self._add(urls)
        else:
            self._refuse(urls, WAS_REMOVED)

    def _add(self, urls: tuple[str, ...]) -> Waits[None]:
        member = self._member
        node = added_member_id(urls, member.host.rng.getrandbits(64))
        change = MemberAdd(member.host, member.group, node, urls, learner=False)
        change.is_strict = member.checks_additions
        if refusal := (yield from change.run(member.request_timeout // 50)):
            self._refuse(urls, refusal[1])

    def _remove(self, urls: tuple[str, ...], old: NodeId) -> Waits[None]:
        if refusal := (yield from remove_lost(self._member, old)):
            self._refuse(urls, refusal)

    def _refuse(self, urls: tuple[str, ...], reason: str) -> None:
        if len(self._logged) > MAX_JOINING_NODES:
            self._logged.clear()
        if self._logged.get(urls) != reason:
            self._logged[urls] = reason
            self._member.host.say(f"the empty node at {urls[0]} is not added yet: {reason}")
