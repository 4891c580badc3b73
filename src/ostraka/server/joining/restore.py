"""Creates the data directory of a member of a new cluster, from a backup or from the survivors of an old cluster."""

from __future__ import annotations

import secrets
from collections.abc import Callable
from functools import partial
from hashlib import blake2b
from random import SystemRandom
from typing import TYPE_CHECKING, Final

import bcrypt
import msgspec

from ostraka.backup.etcd_file.bbolt import BboltFile
from ostraka.backup.restoring.etcd_directory import RestoredMember
from ostraka.backup.restoring.new_directory import FIRST_INDEX, ROOT_PASSWORD_FILE, write_directory
from ostraka.backup.restoring.restore import Restored, fill
from ostraka.database.access.auth import AuthState
from ostraka.database.access.users import is_stored_key
from ostraka.database.call_journal import ENVELOPE, EXACT, JOURNAL, OBJECT_ROWS, SAVE
from ostraka.database.cluster.bootstrap import bootstrap
from ostraka.database.commands import ReadStatus
from ostraka.database.digest import TrackedTable
from ostraka.errors import ConfigurationError
from ostraka.model.machine import Table
from ostraka.server.basics.config import ServerConfig
from ostraka.server.joining.bootstrap import as_initial_member, bootstrap_file, read_keys
from ostraka.storage.birth_record import Birth
from ostraka.storage.identity import Identity
from ostraka.system.files import open_file, sync_file

if TYPE_CHECKING:  # `survivors` imports many modules that a restore does not need.
    from ostraka.backup.recovery.survivors import Recovered

_STATE_BUCKETS: Final = b"auth", b"authRoles", b"authUsers", b"key", b"lease"


def restore_backup(
    config: ServerConfig,
    file: BboltFile,
    bump: int | None,
    mark_compacted: bool,
    advance: Callable[[int], None] = lambda changes: None,
) -> Restored:
    """Restore the backup for the member that `config` describes. For the other arguments, see `fill`.

    The id of the new cluster is a hash of the backup and the options. So a member with another initial state, or
    without one, is refused by all others. Raises ConfigurationError, StorageError, OSError.
    """
    key_file = bootstrap_file(config)
    origin = blake2b(f"{'' if key_file else config.cluster_id} {bump} {mark_compacted}".encode(), digest_size=8)
    # Existing bootstrap files have the hash of the pages themselves, which takes a third of a restore's time.
    for block in file.blocks() if key_file else [file.digest()]:
        origin.update(block)
    if key_file is not None and key_file.restored != origin.hexdigest():
        raise ConfigurationError(
            f"--cluster-keys: {config.cluster_keys} bootstraps another cluster than one from this backup: write a "
            f"bootstrap file with a new name in `cluster=`, and the line `restored={origin.hexdigest()}`; nothing was "
            "written"
        )
    restored = Restored()

    def write(table: Table, commit: Callable[[], None]) -> None:
        nonlocal restored
        restored = fill(table, commit, file, bump, mark_compacted, advance)
        if config.engine.signs:
            _adapt_to_pbft(table)
        else:
            _refuse_users_with_keys(table)
        if key_file is not None:
            bootstrap(table, key_file.administrators)

    write_directory(config.data_dir, *_new_member(config, origin.digest()), write, wal_dir=config.wal_dir)
    return restored


def _refuse_users_with_keys(table: Table) -> None:
    """Refuse users with keys, which only PBFT knows.

    PBFT can restore users with passwords, since the members' keys can then change them.
    """
    auth = AuthState(TrackedTable(table))
    if auth.enabled and any(is_stored_key(user.password) for user in auth.users()):
        raise ConfigurationError(
            "the users in this backup are keys, so nobody could log in: give --consensus pbft, or save the backup "
            "after `ostraka auth disable`; nothing was written"
        )


def _adapt_to_pbft(table: Table) -> None:
    """Move the replicated objects into the certified state. Raises ConfigurationError if it can't have them."""
    for key, row in list(table.scan(*OBJECT_ROWS)):
        requests = msgspec.msgpack.decode(row) if key.startswith(JOURNAL) else []
        if any(request.startswith(EXACT) and not request.startswith((ENVELOPE, SAVE)) for request in requests):
            raise ConfigurationError(
                "PBFT can't execute the calls of replicated objects in this backup of another engine: restore the "
                "backup with --consensus raft; nothing was written"
            )
        table.delete(key)
        table.put(key[1:], row)


def continue_cluster(config: ServerConfig, recovered: Recovered, bump: int | None, mark_compacted: bool) -> None:
    """Write the recovered state for the member that `config` describes.

    The new cluster has a new id. So it refuses members of the old cluster that are started again. Raises
    ConfigurationError, StorageError, OSError.
    """
    from ostraka.backup.recovery.salvage.users import lock  # It imports much that a restore does not need.

    origin = blake2b(f"{config.cluster_id} {bump} {mark_compacted}".encode(), digest_size=8)
    origin.update(recovered.origin())

    def write(table: Table, commit: Callable[[], None]) -> None:
        recovered.fill(table, commit, bump, mark_compacted)
        if recovered.needs_lock:
            lock(AuthState(TrackedTable(table)), _new_root_password(config))

    index = max(recovered.last, FIRST_INDEX)
    member = _new_member(config, origin.digest())
    version = recovered.database.read(ReadStatus(), recovered.table).cluster_version
    write_directory(config.data_dir, *member, write, index, recovered.stamp, config.wal_dir, version=version)


def _new_root_password(config: ServerConfig) -> bytes:
    """Write a random password to a file in the new directory, and return its hash. Raises OSError.

    Several first members need the same state, so they get none: the file and the result are empty.
    """
    password = secrets.token_hex(16).encode() if len(config.initial_cluster) == 1 else b""
    with open(config.data_dir / ROOT_PASSWORD_FILE, "xb", opener=partial(open_file, mode=0o600)) as file:
        file.write(password and password + b"\n")
        file.flush()
        sync_file(file.fileno())
    return password and bcrypt.hashpw(password, bcrypt.gensalt(config.bcrypt_cost, b"2a"))


def convert_etcd_member(config: ServerConfig, file: BboltFile, restored: RestoredMember) -> None:
    """Write the state that etcdutl has restored, beside its files. Raises ConfigurationError, StorageError, OSError.

    As in etcd, revisions and members are those of the restore, and the flags don't change them. The id of the cluster
    depends on the rows, since etcdutl arranges them differently in the file of each member.
    """
    origin = blake2b(f"{restored.cluster}".encode(), digest_size=8)
    for name, rows in file.buckets():
        for row in rows if name in _STATE_BUCKETS else ():
            origin.update(msgspec.msgpack.encode(row))

    def write(table: Table, commit: Callable[[], None]) -> None:
        fill(table, commit, file, 0, False)

    member = _new_member(config, origin.digest(), restored)
    write_directory(config.data_dir, *member, write, wal_dir=config.wal_dir, allow_other_files=True)


def _new_member(config: ServerConfig, cluster: bytes, restored: RestoredMember | None = None) -> tuple[Identity, Birth]:
    """The restored member.

    `cluster`: the new id, unless a bootstrap file fixes it. `restored`: the members, in place of those of the flags.
    """
    bootstrap_cluster, own_id, birth = as_initial_member(config, read_keys(config)[1])
    if restored is not None:
        own_id, peers = restored.member, restored.peer_urls
        birth = msgspec.structs.replace(birth, voters=tuple(sorted(peers)), peer_urls=peers)
    cluster_id = int.from_bytes(cluster, "big") if birth.administrators is None else bootstrap_cluster
    return Identity(cluster_id, own_id, SystemRandom().getrandbits(63) + 1), birth
