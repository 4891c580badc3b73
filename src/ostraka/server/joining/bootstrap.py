"""Bootstrap: the identity of a member when its process starts.

The first members of a new cluster compute their ids from the flags, or from the bootstrap file. A member that joins a
running cluster asks the others for the list of members (`ask_roster`), and finds its id there. A restarted member reads
its identity from its data directory, and refuses flags that belong to another member.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from types import MappingProxyType
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from ostraka.errors import ConfigurationError, Corruption, Removed, Unavailable, WrongIdentity
from ostraka.model.ids import SECOND, NodeId, Rng
from ostraka.model.timeouts import extra_election_time
from ostraka.server.basics.config import ServerConfig
from ostraka.server.connections.sockets import ALL_ADDRESSES
from ostraka.server.joining.adoption import has_etcd_data
from ostraka.server.joining.join_responses import JoinInfo as JoinInfo
from ostraka.server.joining.join_responses import JoinResponses
from ostraka.storage.birth_record import Birth, read_birth, write_birth
from ostraka.storage.disk import Disk, Files
from ostraka.storage.identity import RESTORE_ADVICE, Identity, read_identity
from ostraka.storage.log import hard_state
from ostraka.system.files import open_file
from ostraka.text import escaping_logger, shell_word
from ostraka.transport import clocks
from ostraka.transport.certificates.revoked_keys import read_revoked
from ostraka.transport.key_file import KeyFile, read_key_file
from ostraka.transport.peers import wire
from ostraka.transport.peers.join_query import PeerRefusal, ask_roster
from ostraka.transport.tls import Credentials, TlsConfig, uses_tls
from ostraka.transport.urls import endpoint, is_valid

if TYPE_CHECKING:
    from ostraka.transport.keys import NodeKey

JOIN_TIMEOUT: Final = 60.0  # Seconds in which a new member must get the list of members.
JOIN_RETRY_INTERVAL: Final = 0.5
REMOVED_FILE: Final = "removed"  # The file that marks the data directory of a removed member.
_PROVEN: Final = "proven by signatures\n"  # The file's second line with PBFT. Earlier releases believed any refusal.

log = escaping_logger("ostraka.server")


class InitialMember(NamedTuple):
    """A first member of a new cluster."""

    cluster: int
    member: NodeId
    birth: Birth


def must_join(config: ServerConfig) -> bool:
    """True if this process is a new member of a running cluster."""
    return config.existing and is_new(config)


def is_new(config: ServerConfig) -> bool:
    """True if the data directory has no data."""
    has_run = any((config.data_dir / name).exists() for name in ("identity", hard_state.FILE))
    return not has_run and not has_etcd_data(config.data_dir)


async def join(config: ServerConfig, hello: wire.Hello) -> JoinInfo:
    """Ask the members that the flags name for the list of members, until one answers.

    Where members may lie, f + 1 of them must sign the same answer. Raises Unavailable, ConfigurationError.
    """
    require_other_members(config)
    inquiry = Inquiry(config, hello, Credentials(config.peer_tls))
    try:
        async with asyncio.timeout(join_timeout(config)):
            while (joined := await inquiry.ask()) is None:
                await clocks.sleep(JOIN_RETRY_INTERVAL)
            return joined
    except TimeoutError:
        told = "; ".join(f"{url}: {failure}" for url, failure in inquiry.failures.items())
        raise Unavailable(
            f"no member of the cluster sent the list of members within {join_timeout(config):.0f} s ({told}): check "
            "--initial-cluster, and that a majority of the members runs"
        ) from None


def require_other_members(config: ServerConfig) -> None:
    """Raise ConfigurationError if the flags name no member that a new one could ask."""
    if not config.other_peer_urls():
        raise ConfigurationError(
            "--initial-cluster-state is existing, and --initial-cluster names nobody but this member: name the "
            "members of the cluster that it joins"
        )


def join_timeout(config: ServerConfig) -> float:
    """The seconds for which a new node tries to join. The cluster may first have to elect a leader."""
    return JOIN_TIMEOUT + extra_election_time(config.settings) / SECOND


class Inquiry:
    """The requests of a member without data for the list of members."""

    def __init__(self, config: ServerConfig, hello: wire.Hello, credentials: Credentials) -> None:
        self.urls: Final = config.other_peer_urls()
        self.failures: Final[dict[str, str]] = {}  # The reason why the last request to each URL has failed.
        self._hello: Final = hello
        self._credentials: Final = credentials
        self._answers: Final = _signed_responses(config)

    async def ask(self) -> JoinInfo | None:
        """Ask each other member once. Returns the first response that can be trusted; None if there is none."""
        for url in self.urls:
            if isinstance(response := await self.ask_one(url), JoinInfo):
                return response
        return None

    async def ask_one(self, url: str) -> JoinInfo | wire.Hello | None:
        """Ask one member. Returns its list if that can be trusted, or else its hello; None if it does not answer."""
        try:
            response, roster = await ask_roster(url, self._hello, self._credentials)
        except OSError as error:
            if self.failures.get(url) != (failure := str(error) or "no answer") and failure != wire.NO_DATA:
                log.warning("%s: the request for the list of members failed: %s", url, failure)
            self.failures[url] = failure
            return error.hello if isinstance(error, PeerRefusal) else None
        if self._answers is None:
            return JoinInfo(response.cluster, roster.members, roster.first)
        joined = self._answers.add(response.cluster, roster)
        if isinstance(joined, JoinInfo):
            return joined
        self.failures[url] = joined
        return response


def load_credentials(config: ServerConfig, tls: TlsConfig, urls: Sequence[str]) -> Credentials:
    """Load the certificates of a port with these URLs. With --auto-tls, they are generated."""
    if tls.auto:
        # Imported late, because few members need the library that generates certificates.
        from ostraka.transport.certificates.self_signed import with_generated_certificate

        directory = config.data_dir / "fixtures" / ("peer" if tls.is_peer else "client")
        hosts = {endpoint(url)[0] for url in urls if url.startswith("https://")}
        tls = with_generated_certificate(tls, directory, hosts.difference(ALL_ADDRESSES))
    credentials = Credentials(tls)
    if tls.is_peer and tls.trusted_ca_file is not None:
        revoked = read_revoked(tls.trusted_ca_file.parent)  # Until the node knows those of its cluster.
        credentials.revoked_keys = lambda: revoked
    return credentials


def load_client_credentials(config: ServerConfig) -> Credentials | None:
    """Load the certificates of the ports for clients and metrics. None: these use no TLS."""
    listened = *config.grpc_and_http_urls, *[url for urls in config.listen_keyspace_urls.values() for url in urls]
    if not any(map(uses_tls, (*listened, *config.listen_metrics_urls))):
        return None
    return load_credentials(config, config.client_tls, (*listened, *config.advertise_client_urls))


def _signed_responses(config: ServerConfig) -> JoinResponses | None:
    """The counter for a new member's answers; None if nothing is signed. Raises ConfigurationError."""
    if config.node_key is None or config.cluster_keys is None:
        return None
    from ostraka.transport.keys import read_node_key
    from ostraka.transport.voters import Voters

    file = read_key_file(config.cluster_keys)
    trusted = Voters(
        file.cluster_id if file.is_bootstrap_file else 0, 0, frozenset(file.members.values()), file.is_bootstrap_file
    )
    return JoinResponses(trusted, read_node_key(config.node_key).public)


def bootstrap_file(config: ServerConfig) -> KeyFile | None:
    """The bootstrap file, if `--cluster-keys` is one. Raises ConfigurationError."""
    file = None if config.cluster_keys is None else read_key_file(config.cluster_keys)
    return file if file is not None and file.is_bootstrap_file else None


def as_initial_member(config: ServerConfig, keys: Mapping[NodeId, bytes] = MappingProxyType({})) -> InitialMember:
    """This member as an initial member. `keys`: see `read_keys`. Raises ConfigurationError."""
    file, ids, cluster = bootstrap_file(config), config.member_ids(), config.cluster_id
    if file is not None:
        if file.members.keys() != ids.keys() or file.members[config.name] != keys.get(config.member_id):
            raise ConfigurationError(
                f"{config.cluster_keys} bootstraps a cluster of {', '.join(file.members)}: an initial member needs "
                "exactly these names in --initial-cluster, and its own key of that file as --node-key; a later member "
                "needs --initial-cluster-state existing"
            )
        ids, cluster = file.member_ids(), file.cluster_id
        keys = {ids[name]: key for name, key in file.members.items()}
    peers = {ids[name]: urls for name, urls in config.initial_cluster.items()}
    birth = Birth(config.token, tuple(sorted(peers)), peers, config.name, config.protocol, dict(keys))
    return InitialMember(cluster, ids[config.name], _with_administrators(birth, file))


def as_empty_initial_member(config: ServerConfig, keys: Mapping[NodeId, bytes]) -> InitialMember:
    """As `as_initial_member`, for a cluster that begins without data."""
    if (file := bootstrap_file(config)) is not None and file.restored:
        raise ConfigurationError(
            f"{config.cluster_keys} bootstraps a cluster from a backup, and {config.data_dir} has no data: run "
            "`ostraka snapshot restore` first; a later member needs --initial-cluster-state existing"
        )
    return as_initial_member(config, keys)


def _with_administrators(birth: Birth, file: KeyFile | None) -> Birth:
    return birth if file is None else msgspec.structs.replace(birth, administrators=file.administrators)


def read_keys(config: ServerConfig) -> tuple[NodeKey | None, Mapping[NodeId, bytes]]:
    """This member's private key, and the public keys; nothing if nothing is signed. Raises ConfigurationError.

    A member with data knows the others from its log, and ignores the list of keys, which may have changed. A bootstrap
    file has other ids than the flags. In both cases, only the own public key is returned.
    """
    if config.node_key is None or config.cluster_keys is None:
        return None, {}
    from ostraka.transport.keys import read_cluster_keys, read_node_key  # Only signatures need that library.

    mine = read_node_key(config.node_key)
    if not is_new(config) or bootstrap_file(config) is not None:
        return mine, {config.member_id: mine.public}
    keys = read_cluster_keys(config.cluster_keys)
    if unknown := [name for name in config.initial_cluster if name not in keys]:
        raise ConfigurationError(
            f"--cluster-keys: {config.cluster_keys} has no key for {', '.join(unknown)} (but for {', '.join(keys)}): "
            "give the file that was made with all the names of --initial-cluster"
        )
    if keys[config.name] != mine.public:
        owner = next((name for name, key in keys.items() if key == mine.public), None)
        belongs = f"is {owner}'s" if owner else f"is of nobody in {config.cluster_keys}"
        raise ConfigurationError(
            f"--node-key: the key in {config.node_key} {belongs}, and this member is {config.name}: the others would "
            f"reject all its messages; give the key that was made for {config.name}, or after `ostraka member "
            "replace` put the new public key into its line of that file"
        )
    return mine, {node: keys[name] for name, node in config.member_ids().items()}


def load_or_create_identity(
    config: ServerConfig,
    disk: Disk,
    rng: Rng,
    joined: JoinInfo | None,
    keys: Mapping[NodeId, bytes] = MappingProxyType({}),
) -> tuple[Identity, Birth]:
    """The member's identity and its record of birth, which is created in a new directory. `keys`: see `read_keys`.

    Raises WrongIdentity, Removed, Corruption, NewerFormat, OSError.
    """
    refuse_removed(config)
    if (note := config.data_dir / REMOVED_FILE).exists():
        log.warning("%s is ignored, since it rests on one member's word: the other members are asked again", note)
        note.unlink()
    if (stored := stored_identity(config, disk, keys)) is not None:
        _log_ignored_flags(config, *stored)
        return stored
    disk_id = rng.getrandbits(63) + 1
    if joined is not None and joined.node is not None:
        node = joined.node
        peers = {info.member: info.peer_urls for info in joined.members} | {node.id: node.peer_urls}
        identity = Identity(joined.cluster, node.id, node.disk)
        birth = Birth("", (), peers, config.name, config.protocol, machine=node.machine)
    elif joined is None and not config.existing:
        cluster, own_id, birth = as_empty_initial_member(config, keys)
        identity = Identity(cluster, own_id, disk_id)
    else:
        assert joined is not None, "a new member first asks the others for the list of members"
        own_id = find_member(config, joined)
        identity = Identity(joined.cluster, own_id, disk_id)
        file, first = bootstrap_file(config), dict(joined.first)
        if file is not None:
            first = {node: file.members[name] for name, node in file.member_ids().items()}
        peers = {
            info.member: info.peer_urls for info in joined.members if not first or all(map(is_valid, info.peer_urls))
        }
        member_keys = {**first, own_id: keys[config.member_id]} if first else {}
        voters = tuple(sorted(peers if joined.is_initial else first))
        birth = Birth(config.token, voters, peers, config.name, config.protocol, member_keys)
        birth = _with_administrators(birth, file)
    write_birth(disk, birth)
    return identity, birth


def find_member(config: ServerConfig, joined: JoinInfo) -> NodeId:
    """The id of the member that has our peer URLs. Raises WrongIdentity."""
    mine = set(config.initial_advertise_peer_urls)
    for info in joined.members:
        if mine != set(info.peer_urls):
            continue
        if info.name:
            raise WrongIdentity(
                f"member {info.member:x} at {','.join(info.peer_urls)} has been started before, as {info.name}, and "
                f"{config.data_dir} holds no data: give it back its own data directory, or, if that is lost, remove "
                "that member and add it anew (with PBFT: `ostraka member replace`)"
            )
        return info.member
    listed = "; ".join(f"{info.member:x} at {','.join(info.peer_urls)}" for info in joined.members)
    raise WrongIdentity(
        f"no member of cluster {joined.cluster:x} has the peer URLs {','.join(sorted(mine))} (its members: {listed}): "
        f"add it first, with `ostraka member add {shell_word(config.name)} --peer-urls "
        f"{shell_word(','.join(sorted(mine)))}`"
    )


def stored_identity(config: ServerConfig, files: Files, keys: Mapping[NodeId, bytes]) -> tuple[Identity, Birth] | None:
    """The directory's identity and record of birth; None if it is new. It changes nothing. `keys`: see `read_keys`.

    Raises WrongIdentity, Corruption, NewerFormat, OSError.
    """
    has_run = hard_state.FILE in files.names()  # Look first: a node that starts meanwhile writes this file last.
    stored = read_identity(files)
    if stored is None:
        if has_run:  # A new birth record would replace the true one.
            raise Corruption(f"the file identity is missing, though {config.data_dir} has data: {RESTORE_ADVICE}")
        return None
    birth = read_birth(files)
    _check_identity(config, stored, birth)
    if not birth.machine and keys.get(config.member_id) != birth.keys.get(stored.member):
        raise WrongIdentity(
            f"{config.data_dir} belongs to a member with another key than the one in {config.node_key}: a member "
            "keeps its key for life; give the one that it was first started with"
        )
    return stored, birth


def _check_identity(config: ServerConfig, stored: Identity, birth: Birth) -> None:
    """Raise WrongIdentity if the flags belong to another member or cluster than the data directory."""
    mine = tuple(sorted(config.initial_advertise_peer_urls))
    here = birth.peer_urls.get(stored.member, ())
    if birth.consensus != config.protocol:
        engine, _, size = birth.consensus.partition(":")
        flags = f"--consensus {engine}" + (f" --phase2-quorum {size}" if size else "")
        raise WrongIdentity(
            f"{config.data_dir} holds the log of consensus {birth.consensus}, and --consensus is {config.protocol}: "
            f"give {flags}, or another --data-dir"
        )
    if config.is_data_node or birth.machine:
        _check_data_node(config, stored, birth)
        return
    if (file := bootstrap_file(config)) is not None and file.cluster_id != stored.cluster:
        began_with = "a plain list of keys" if birth.administrators is None else "another bootstrap file"
        raise WrongIdentity(
            f"{config.data_dir} belongs to cluster {stored.cluster:016x}, which began with {began_with}, so "
            f"{config.cluster_keys} would have no effect: give the original as --cluster-keys, and make changes with "
            "`ostraka user` and `ostraka member`"
        )
    if birth.token != config.token and not config.existing:
        raise WrongIdentity(
            f"{config.data_dir} belongs to cluster {stored.cluster:016x}, which began with the token {birth.token!r}: "
            f"--initial-cluster-token is {config.token!r}; give that of the directory, or another --data-dir"
        )
    if mine != tuple(sorted(here)) and config.name != birth.name:
        raise WrongIdentity(
            f"{config.data_dir} belongs to member {stored.member:016x}, {birth.name} at {','.join(here)}, and the "
            f"flags are those of {config.name} at {','.join(mine)}: start with the flags of {birth.name}, or with "
            "another data directory"
        )


def _log_ignored_flags(config: ServerConfig, stored: Identity, birth: Birth) -> None:
    if config.is_data_node:
        return
    has_other_urls = sorted(config.initial_advertise_peer_urls) != sorted(birth.peer_urls.get(stored.member, ()))
    has_other_voters = birth.administrators is None and {*config.member_ids().values()} != {*birth.voters}
    if has_other_urls or (birth.voters and has_other_voters):
        log.info(
            "%s holds data: its own record of the members counts, and --initial-cluster is ignored", config.data_dir
        )


def _check_data_node(config: ServerConfig, stored: Identity, birth: Birth) -> None:
    """Refuse a start as another kind of node. `NodeRegistration` checks the address of a data node."""
    owner = f"{config.data_dir} belongs to {birth.name} ({stored.member:x})"
    if not birth.machine:
        raise WrongIdentity(f"{owner}, which is a member: leave out --join, or give another --data-dir")
    if not config.is_data_node:
        raise WrongIdentity(f"{owner}, which is a data node: give --join, or another --data-dir")


def refuse_removed(config: ServerConfig) -> None:
    """Raise Removed if the directory is that of a member that was removed."""
    note = config.data_dir / REMOVED_FILE
    if not note.exists():
        return
    reason, _, proof = note.read_text("utf-8").partition("\n")
    if config.node_key is not None and proof != _PROVEN:  # It rests on one member's word.
        return
    if config.may_rejoin:
        raise Removed(
            f"{config.data_dir}: {reason}; to let it join as a new node, start it with another --rejoin-id: with the "
            "chart, delete its pod"
        )
    again = "let it join again" if config.is_data_node else "add it as a new member with `ostraka member add`"
    raise Removed(
        f"{config.data_dir}: {reason}, and never comes back under its old id; {deletion_advice(config)}; then {again}"
    )


def deletion_advice(config: ServerConfig) -> str:
    """The advice for a removed node. If it was down, its replicas may not have been replaced yet."""
    directories = " and ".join(map(str, dict.fromkeys(config.directories)))
    return f"{directories} can be deleted once `ostraka nodes` reports no problem"


def record_removal(config: ServerConfig, reason: str) -> None:
    """Mark the data directory, so that the removed member does not start again.

    Safety does not depend on it: the other members would refuse this one.
    """
    with open(config.data_dir / REMOVED_FILE, "w", encoding="utf-8", opener=open_file) as note:
        note.write(f"{reason}\n{_PROVEN if config.node_key else ''}")


def initial_addresses(birth: Birth) -> Mapping[NodeId, str]:
    """One peer URL of each initial member."""
    return {node: urls[0] for node, urls in birth.peer_urls.items() if urls}
