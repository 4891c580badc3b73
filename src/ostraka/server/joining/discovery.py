"""`--initial-cluster-state auto`: a member without data finds out whether to bootstrap the cluster or to join it.

It joins a running cluster once that has added it: see `auto_join`. Otherwise `waiting.rule` decides. Until then it
stores no data, so a volume that is mounted late finds the cluster as it has left it.

Evidence: tests/server/joining/test_discovery.py, tests/deploy/test_deploy.py. Design: docs/decisions/0078.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from typing import Final

import msgspec
from msgspec.structs import asdict, replace

from ostraka.api.finding_kinds import FindingKind
from ostraka.api.monitoring import Finding
from ostraka.api.waiting import waits_for
from ostraka.errors import WrongIdentity
from ostraka.model.ids import SECOND
from ostraka.server.basics import identity, loop_clock
from ostraka.server.basics.config import ServerConfig
from ostraka.server.connections.ports import Ports
from ostraka.server.joining import backup_search, bootstrap, members_file
from ostraka.server.joining.bootstrap import JoinInfo
from ostraka.server.joining.waiting import rule
from ostraka.server.joining.waiting.peers import MAX_ASKED_URLS, Peers
from ostraka.server.joining.waiting.ports import WaitingPorts
from ostraka.server.joining.waiting.rule import Notice, Plan, Search
from ostraka.storage.disk import make_directories
from ostraka.storage.identity import FILE as IDENTITY
from ostraka.text import escaping_logger
from ostraka.transport import clocks
from ostraka.transport.peers import wire
from ostraka.transport.peers.join_query import ask_roster
from ostraka.transport.peers.tcp import CONNECT_BACK_DELAY, MAX_RETRY_DELAY, TcpNetwork
from ostraka.transport.urls import is_valid

CALL_WAIT = CONNECT_BACK_DELAY + MAX_RETRY_DELAY + 1  # Seconds in which a running member calls an absent one.
CALLERS_FILE: Final = "callers"  # In the data directory, in the format of `members_file`.
DECISION_INTERVAL: Final = 0.1  # Seconds.
LATE_VOLUME_WAIT: Final = (
    300.0  # Seconds for which a member waits for its volume, after those of the others have come late.
)

_LISTENING: Final = waits_for("a call of other members, in case its cluster has grown", "wait for a few seconds")

log = escaping_logger("ostraka.server")


async def discover(config: ServerConfig, hello: wire.Hello) -> JoinInfo | None:
    """Wait until this member can start. Returns its cluster; None: its flags or its data tell. Raises OstrakaError."""
    with ExitStack() as stack:
        ports = stack.enter_context(closing(WaitingPorts(config)))
        member = EmptyMember(config, hello, ports, stack)
        while isinstance(decision := await member.decide(), Finding):
            await ports.show(decision, warns=decision is not _LISTENING)
            await clocks.sleep(DECISION_INTERVAL)
        return decision


class EmptyMember:
    """A member before it has an identity."""

    def __init__(self, config: ServerConfig, hello: wire.Hello, ports: WaitingPorts, stack: ExitStack) -> None:
        """Listen at the peer URLs, until the stack is closed. Raises ConfigurationError."""
        self._config: Final = config
        self._hello: Final = hello
        self._ports: Final = ports
        self._began: Final = time.time()
        self._listens_until: Final = loop_clock.now() / SECOND + CALL_WAIT
        self._applies_from = 0.0  # The time of the next request to be added.
        self._replaced_from = 0.0  # The time from which it lets the cluster replace its former self.
        self._credentials: Final = bootstrap.load_credentials(
            config, config.peer_tls, config.initial_advertise_peer_urls
        )
        self._inquiry: Final = bootstrap.Inquiry(config, hello, self._credentials)
        self._peers: Final = stack.enter_context(closing(Peers(config, self._inquiry)))
        self._searches: Final = backup_search.Searches(config)
        self._callers: Final[list[str]] = []
        self._record: Final = self._read_record()
        self._load_callers()
        self._proposed: Final[dict[int, Plan]] = {}  # By the ids of their clusters.
        self._network: Final = self._listen(stack)
        self._publish(self._notice(None))

    def _read_record(self) -> members_file.Record:
        config = self._config
        if not config.auto_join or config.config_file is None:
            return members_file.Record(config.token, [])
        path = members_file.beside(config.config_file)
        record = members_file.read(path, config.token)
        later = backup_search.unlisted(config, record.peer_urls)
        if later:
            log.warning("%s also names the members at %s, so they are asked, too", path, ", ".join(later))
        if not backup_search.is_among(config, record.peer_urls):  # It is a copy from a cluster at other addresses.
            return replace(record, removed=[])
        self._inquiry.urls.extend(later)
        return replace(record, removed=[*record.removed, *backup_search.replaced(config, record.peer_urls)])

    def _listen(self, stack: ExitStack) -> TcpNetwork:
        closers: list[Callable[[], object]] = []
        stack.callback(lambda: [close() for close in closers])
        for_peers = replace(
            self._config,
            listen_client_urls=(),
            listen_client_http_urls=(),
            listen_keyspace_urls={},
            listen_metrics_urls=(),
        )
        ports = Ports(for_peers, False, closers)
        network = TcpNetwork(asyncio.get_running_loop(), self._hello, ports.peers, credentials=self._credentials)
        network.with_tls = ports.with_tls
        network.also_plain = ports.plain
        network.on_peer_hello = self._note_caller
        network.on_newcomer = self._note_newcomer
        network.start_without_data()
        network.has_data = lambda: not bootstrap.is_new(self._config)
        stack.callback(network.close)
        return network

    def _note_caller(self, hello: wire.PeerHello) -> None:
        """From now on, also ask a member that expects one of its cluster at this address."""
        config, url = self._config, hello.member_url
        if config.node_key is not None or not is_valid(url):  # With PBFT, the caller may lie.
            return
        is_meant = is_valid(hello.called_url) and backup_search.is_among(config, [hello.called_url])
        # After a recovery, the cluster has another id than the flags give. With `--auto-join`, it checks the token.
        if (config.auto_join and is_meant) or hello.cluster == config.cluster_id:
            self._add_caller(url)

    def _note_newcomer(self, hello: wire.NewcomerHello, has_certificate: bool) -> None:
        if self._config.auto_join and hello.token == self._config.token:
            for url in filter(is_valid, hello.peer_urls[:1]):
                self._add_caller(url)

    def _add_caller(self, url: str) -> None:
        if url in self._callers or len(self._callers) >= MAX_ASKED_URLS:
            return
        self._callers.append(url)
        if url not in self._inquiry.urls:
            log.warning(
                "the member at %s has called, so it counts as one of --initial-cluster; to bootstrap a new cluster "
                "instead, stop that member, and restart this one",
                url,
            )
            self._inquiry.urls.append(url)

    def _remember_callers(self, joined: JoinInfo) -> None:
        """Store the members of a cluster that this one knows only from calls. Raises OSError.

        A replacement first removes the former member, and then nobody calls this address. After a restart at that
        moment, the sole initial member of a grown cluster would hear of no other member, and bootstrap a second one.
        """
        config = self._config
        others = [member.peer_urls for member in joined.members if not backup_search.is_among(config, member.peer_urls)]
        urls = [url for peer_urls in others for url in peer_urls[:1] if is_valid(url)]
        if backup_search.unlisted(config, urls) == urls and set(urls).isdisjoint(self._record.peer_urls):
            make_directories(config.data_dir.absolute())
            members_file.write(config.data_dir / CALLERS_FILE, config.token, urls)

    def _load_callers(self) -> None:
        path = self._config.data_dir / CALLERS_FILE
        if path.exists() and (urls := members_file.read(path, self._config.token).peer_urls):
            log.warning(
                "it has begun to join the members at %s; to bootstrap a new cluster instead, delete %s, and restart it",
                ", ".join(urls),
                path,
            )
            self._callers.extend(urls)
            self._inquiry.urls.extend([url for url in urls if url not in self._inquiry.urls])

    def _notice(self, search: Search | None) -> Notice:
        config = self._config
        searches = [
            search,
            *[response.search for response in self._peers.answers.values() if isinstance(response, Notice)],
        ]
        with_backups = [result for result in searches if result and result.own]
        newest = max(with_backups, key=lambda result: max(tip.saved_at for tip in result.own), default=Search())
        saved, replaced = backup_search.saved_members(config, newest)
        return Notice(
            config.name,
            config.initial_advertise_peer_urls,
            listed=tuple(config.peer_addresses().values()),
            members=(*self._record.peer_urls, *self._callers, *saved),
            removed=(*self._record.removed, *replaced),
            has_run=config.awaits_operator and config.restores_backups and bool(self._record.peer_urls),
            only_joins=config.existing,
            search=search,
            consent=self._ports.consent if config.restores_backups else None,
        )

    def _publish(self, notice: Notice) -> None:
        self._network.notice = msgspec.msgpack.encode(notice)

    async def decide(self) -> JoinInfo | Finding | None:
        """The result of `discover` by the last responses, or the reason to wait."""
        if not bootstrap.is_new(self._config):
            return self._use_late_data()
        self._peers.ask(self._inquiry.urls)
        for url in self._inquiry.urls:
            if url in self._peers.rosters:
                self._publish(self._notice(None))
                return await self._join(url, self._peers.rosters[url])
        await self._introduce()
        return self._bootstrap()

    def _use_late_data(self) -> Finding | None:
        """Start from a directory that has appeared as a whole. Files that were written meanwhile may be incomplete."""
        directory = self._config.data_dir
        with suppress(FileNotFoundError):
            if (directory / IDENTITY).stat().st_ctime < self._began:
                log.warning("%s has got its data, so this member starts from it", directory)
                return None
        what = f"it waits for a restart: files were written into {directory} after its start"
        return Finding(FindingKind.WAITING, what, "restart this member once they are complete")

    # Joining.

    async def _join(self, url: str, joined: JoinInfo) -> JoinInfo | Finding | None:
        config = self._config
        try:
            own_id = bootstrap.find_member(config, joined)
        except WrongIdentity as error:
            if config.auto_join:
                return await self._apply(url, joined)
            return waits_for("an operator to add it to the running cluster", str(error))
        if (file := bootstrap.bootstrap_file(config)) is not None:
            return None if own_id in file.member_ids().values() and not config.existing else joined
        if own_id == config.member_id and not (config.existing and config.engine.signs):
            if joined.cluster == identity.cluster_id(member.member for member in joined.members):
                return self._begin(replace(joined, is_initial=True))
            if joined.cluster == config.cluster_id and not config.existing:
                return self._begin(joined)
        backup_search.end(config)  # An earlier start may have been interrupted.
        return joined

    async def _apply(self, url: str, joined: JoinInfo) -> Finding:
        """Ask one member to add this one, in place of any member at its address."""
        config, now = self._config, loop_clock.now() / SECOND
        is_replacement = any(backup_search.is_among(config, member.peer_urls) for member in joined.members)
        if is_replacement and now < self._replaced_from:
            return waits_for(
                "its volume, since those of other members have come late",
                f"mount it; if it is lost, restart this member, or wait {LATE_VOLUME_WAIT / 60:.0f} minutes",
            )
        if is_replacement:
            self._remember_callers(joined)
        await self._send_application(url)
        return waits_for(
            "the running cluster to add it",
            "if its volume is only late, mount it; if it was removed, it needs `ostraka member add`; if the wait "
            "lasts, follow the other findings of `ostraka doctor` at a running member; if none explains it, see the "
            f"log of the member at {url}, which needs --auto-join, too; with users, both also need peer certificates",
        )

    async def _send_application(self, url: str) -> None:
        config, now = self._config, loop_clock.now() / SECOND
        if now >= self._applies_from:
            self._applies_from = now + bootstrap.JOIN_RETRY_INTERVAL
            urls = config.initial_advertise_peer_urls
            application = wire.NewcomerHello(**asdict(self._hello), peer_urls=urls, token=config.token)
            with suppress(OSError):
                await ask_roster(url, application, self._credentials)

    # Bootstrap.

    async def _introduce(self) -> None:
        """Call an empty member that has not heard of this one, whose backups may be the newest ones."""
        search = self._searches.last()
        if not (self._config.auto_join and search and search.own):
            return
        for url in self._inquiry.urls:
            notice = self._peers.answers.get(url)
            if url in self._peers.bootstrapped or not isinstance(notice, Notice):
                continue
            if not backup_search.is_among(self._config, (*notice.listed, *notice.members, *notice.removed)):
                await self._send_application(url)

    def _bootstrap(self) -> JoinInfo | Finding | None:
        peers = self._peers
        for cluster in peers.bootstrapped.values():
            if cluster in self._proposed:  # That member has relied on the proposal.
                return self._begin(self._cluster_of(self._proposed[cluster]))
        own = self._notice(self._searches.last())
        self._publish(own)
        expected = rule.expected_members(own, peers.answers)
        peers.ask(expected)
        if len(expected) == 1 and loop_clock.now() / SECOND < self._listens_until:
            return _LISTENING
        empty = sum(isinstance(response, Notice) for response in expected.values())
        if empty > 1 and 2 * empty >= len(expected):  # This cluster can run again only if volumes come back.
            self._replaced_from = loop_clock.now() / SECOND + LATE_VOLUME_WAIT

        plan = rule.decide(own, peers.answers, has_begun=bool(peers.bootstrapped))
        if isinstance(plan, Finding):
            return plan
        bootstrapped = self._cluster_of(plan)
        self._proposed[bootstrapped.cluster] = plan
        self._publish(replace(own, proposal=bootstrapped.cluster))
        others = {
            url: response for url, response in expected.items() if isinstance(response, Notice) and response is not own
        }
        if differing := [
            other.name for url, other in others.items() if self._proposal(url, other) != bootstrapped.cluster
        ]:
            names = ", ".join(notice.name for notice in plan.initial_members)
            advice = "if this lasts, read their logs, and compare --initial-cluster and --initial-cluster-token"
            return waits_for(f"{', '.join(differing)} to agree on a cluster of {names}", advice)
        return self._begin(bootstrapped)

    def _proposal(self, url: str, notice: Notice) -> int:
        if url in self._peers.without_notice:  # It follows its flags.
            return self._config.cluster_id
        return self._peers.bootstrapped.get(url, notice.proposal)

    def _cluster_of(self, plan: Plan) -> JoinInfo:
        token = self._config.token
        urls = {identity.member_id(notice.peer_urls, token): notice.peer_urls for notice in plan.initial_members}
        members = tuple([wire.RosterMember(node, "", urls[node]) for node in sorted(urls)])
        return JoinInfo(identity.cluster_id(urls), members, is_initial=True)

    def _begin(self, bootstrapped: JoinInfo) -> JoinInfo | Finding | None:
        """Become an initial member, which keeps the cluster closed if it has reason to."""
        config = self._config
        if config.engine.signs and config.existing:
            return waits_for("a cluster to join", "start a majority of the members")
        if config.restores_backups:
            search = self._searches.last()
            if search is None:
                return waits_for("its search for backups", "check that --backup-dir answers")
            backup_search.begin(config, search, self._proposed.get(bootstrapped.cluster))
        return None if bootstrapped.cluster == config.cluster_id and not config.existing else bootstrapped
