"""From one embedded member to a cluster: its first address, and warnings about ways that leave the data behind.

Evidence: tests/embed/test_growth.py.
"""

from __future__ import annotations

import hashlib
import os
import secrets
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from ostraka.database.commands import UpdateMember, encode
from ostraka.model.requests import Request
from ostraka.server.basics.config import ServerConfig
from ostraka.server.rpc.member import Member
from ostraka.server.tasks.member_lifecycle import MembershipView, membership_view
from ostraka.storage import identity
from ostraka.storage.birth_record import Birth
from ostraka.text import escaping_logger

NO_ADDRESS: Final = ".invalid:2380"  # The end of the peer URL of a member without a port. No resolver knows the name.

_GUIDE: Final = "docs/use/embedding.md#from-one-member-to-a-cluster"

log = escaping_logger("ostraka.server")


def unreachable_url(data_dir: Path, restores: bool) -> str:
    """The peer URL of a member without a port. It is random, so that each database gets its own ids.

    `restores`: the member must recognise its backups after the loss of its directory, which it does by this URL.
    """
    name = hashlib.sha256(os.fsencode(data_dir)).hexdigest()[:16] if restores else secrets.token_hex(8)
    return f"http://{name}{NO_ADDRESS}"


def _steps(first: str, is_embedded: bool) -> str:
    if is_embedded:
        settings = "the same peers, join=True and auto_join=True"
    else:
        settings = "the same --initial-cluster, --initial-cluster-state existing and --auto-join"
    return (
        f"to grow it into a cluster, keep the name {first!r} on this machine, give the other members new directories, "
        f"and start all with {settings}: see {_GUIDE}"
    )


def warn_beside_default(config: ServerConfig, is_embedded: bool) -> None:
    """Call this when a member bootstraps a cluster. Its name chooses its directory, so a new name hides the data."""
    default = ServerConfig()
    other = config.data_dir.absolute().parent / default.data_dir
    if config.data_dir.name != other.name and os.path.exists(other / identity.FILE):
        steps = _steps(default.name, is_embedded)
        log.warning("%s is a new, empty database, without the data of %s; %s", config.data_dir, other, steps)


class Growth:
    """Compares the settings of a member with its stored cluster. Create it before the member starts."""

    def __init__(self, member: Member, config: ServerConfig, birth: Birth, is_embedded: bool) -> None:
        self._member: Final = member
        self._config: Final = config
        self._birth: Final = birth
        self._is_embedded: Final = is_embedded
        # True if it has bootstrapped its cluster alone, and now has the settings with which others join it.
        self._grows: Final = config.auto_join and config.existing and birth.voters == (member.id,)
        self._was_alone: Final = len(member.group.status().everyone) == 1  # A waiting node may be added at once.

    def on_ready(self) -> None:
        member = self._member
        # Other servers follow etcd: their flags count only at the first start.
        if not (self._is_embedded or self._grows or _lacks_address(self._birth.peer_urls.get(member.id, ()))):
            return
        if (view := membership_view(member.host, member.group)) is not None:
            self._record_address(view)
            self._warn_of_strangers(view)

    def _record_address(self, view: MembershipView) -> None:
        member, urls = self._member, self._config.initial_advertise_peer_urls
        recorded = view.addresses.get(member.id)
        if recorded is None or recorded.peer_urls == urls:
            return
        if _lacks_address(urls) and not self._config.restores_backups:
            return
        # A crash may come between the first addition and this change, so `_was_alone` is not enough.
        has_default_address = self._grows and recorded.peer_urls == ServerConfig().initial_advertise_peer_urls
        if self._was_alone or has_default_address or _lacks_address(recorded.peer_urls):
            member.group.propose(Request(encode(UpdateMember(member.id, urls))), lambda reply, error: None)

    def _warn_of_strangers(self, view: MembershipView) -> None:
        config = self._config
        url_lists = [*self._birth.peer_urls.values(), *(address.peer_urls for address in view.addresses.values())]
        known_urls = {url for urls in url_lists for url in urls}
        names = {config.name, *(registration.member.name for registration in view.registrations.values())}
        listed = config.initial_cluster.items()
        strangers = [name for name, urls in listed if name not in names and known_urls.isdisjoint(urls)]
        if strangers and not (config.auto_join and config.existing):  # With both, they are about to join.
            log.warning(
                "the database in %s has never had the members %s, so they don't get its data; %s",
                config.data_dir,
                ", ".join(strangers),
                _steps(config.name, self._is_embedded),
            )


def _lacks_address(urls: Sequence[str]) -> bool:
    return any(url.endswith(NO_ADDRESS) for url in urls)
