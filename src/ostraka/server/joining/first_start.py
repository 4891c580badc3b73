"""The checks of an empty member before it bootstraps a cluster from its flags alone, as in etcd.

A majority of such members starts without the others. So each asks the others only once, and does not wait for a silent
one: only `discovery` does, which needs all members.

Evidence: tests/clusters/test_first_start.py. Design: docs/decisions/0078.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

import msgspec
from msgspec.structs import replace

from ostraka.errors import ConfigurationError, WrongIdentity
from ostraka.server.basics.config import ServerConfig
from ostraka.server.joining import backup_search, bootstrap
from ostraka.server.joining.waiting.rule import Notice, Search
from ostraka.text import printable, shell_word
from ostraka.transport.peers import wire
from ostraka.transport.peers.join_query import PeerRefusal, ask_roster
from ostraka.transport.tls import Credentials

ANSWER_TIMEOUT: Final = 1.0  # Seconds after which a listed member counts as absent.


async def may_bootstrap(config: ServerConfig, hello: wire.Hello) -> bool:
    """False if the cluster may have been lost, so that `discovery` must decide. Raises OstrakaError, OSError."""
    if config.engine.signs and not config.looks_for_backups:
        return True
    responses = await _ask_listed_members(config, hello)
    if config.engine.signs:  # The others may lie, so no response prevents the start.
        if not any(response.cluster for response in responses.values()):
            _refuse_beside_backups(config, await backup_search.Searches(config).first())
        return True
    for url, response in responses.items():
        _refuse_second_cluster(config, url, response)
    if not config.restores_backups:
        return True
    if any(map(_has_backups, responses.values())) or await backup_search.finds_backups(config):
        return False
    backup_search.end(config)  # An earlier start may have been interrupted.
    return True


async def _ask_listed_members(config: ServerConfig, hello: wire.Hello) -> dict[str, wire.Hello]:
    """The hellos of the other members that answer, by their URLs."""
    responses: dict[str, wire.Hello] = {}
    own = replace(hello, cluster=config.cluster_id, member=config.member_id)

    async def ask(url: str, credentials: Credentials) -> None:
        with suppress(OSError):
            try:
                async with asyncio.timeout(ANSWER_TIMEOUT):
                    responses[url], _ = await ask_roster(url, own, credentials)
            except PeerRefusal as refusal:
                responses[url] = refusal.hello

    if urls := config.other_peer_urls():
        credentials = bootstrap.load_credentials(config, config.peer_tls, config.initial_advertise_peer_urls)
        await asyncio.gather(*[ask(url, credentials) for url in urls])
    return responses


def _refuse_second_cluster(config: ServerConfig, url: str, response: wire.Hello) -> None:
    """Empty members could be a majority, and serve an empty database beside the member with the data."""
    if response.cluster not in (0, config.cluster_id):
        raise ConfigurationError(
            f"the member at {url} belongs to cluster {response.cluster:x}, and this one would begin another, empty "
            f"cluster. To join it, run `ostraka member add {shell_word(config.name)} --peer-urls "
            f"{shell_word(','.join(config.initial_advertise_peer_urls))}` there, and start with the flags that it "
            "prints. For a new cluster, give all members the same --initial-cluster and --initial-cluster-token, and "
            "new directories"
        )
    if response.disowned:
        raise WrongIdentity(
            f"{config.data_dir} holds no data, and the other members refuse this one: {printable(response.refusal)}. "
            "If most members have lost their data, keep the directories of the others for `ostraka recover`"
        )


def _has_backups(response: wire.Hello) -> bool:
    """True for an empty member that waits beside backups. Each member may have its own `--backup-dir`."""
    if not isinstance(response, wire.EmptyHello):
        return False
    try:
        search = msgspec.msgpack.decode(response.notice, type=Notice).search
    except (msgspec.DecodeError, UnicodeError, RecursionError):
        return False
    return bool(search and search.own)


def _refuse_beside_backups(config: ServerConfig, search: Search) -> None:
    """With PBFT, members can't wait for a restore."""
    if search.own or search.failure:
        found = f"has its backup {search.own[0].path}" if search.own else f"can't be used ({search.failure})"
        raise ConfigurationError(
            f"{config.data_dir} holds no data, but --backup-dir {found}: if the volume is only late, mount it. If the "
            "cluster runs, start its other members first. If it is lost, run `ostraka snapshot restore`. To begin "
            "without data, start once with --await-restore=false"
        )
