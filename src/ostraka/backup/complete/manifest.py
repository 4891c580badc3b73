"""The manifest: the list of a backup's files. It is written last, so a backup without one is incomplete."""

from __future__ import annotations

import re
from datetime import datetime
from hashlib import file_digest, sha256
from pathlib import Path
from typing import Annotated, Any, Final, Literal
from urllib.parse import quote

import msgspec
from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from ostraka.backup.complete.locations import Archived, Location, in_parallel
from ostraka.database.commands import Series
from ostraka.errors import Corruption, NewerFormat, StorageError
from ostraka.text import NotText, decode_text

FORMAT: Final = 1
SECOND_FORMAT: Final = 2  # Only for scheduled and incomplete backups, so that earlier releases read all others.
NEWEST_FORMAT: Final = 3  # Only for the backups of a series.
MANIFEST: Final = "manifest.json"
FENCES_SETTING: Final = "fences"  # Among a keyspace's `SavedSettings`. Earlier releases warn that they lose it.
PART_FILE: Final = re.compile(r"ostraka-[0-9a-f]{16}-[a-z0-9._-]+\.(db|jsonl)(\.new)?(\.[0-9a-f]{12}\.part)?")
"""The names of the other files, also while they are written. The digits are random, and differ for each save."""

_WITH_OWN_DIGEST: Final = ("origin", "settings", "members", "data_nodes", "upkeep")

Count = Annotated[int, msgspec.Meta(ge=0, lt=1 << 32)]


class ChainState(msgspec.Struct, frozen=True, omit_defaults=True):
    """A part's chain of links, as one backup has left it."""

    began: datetime  # The time of its full link.
    full_size: int
    added: int = 0  # The bytes that this backup has added.
    revision: int = 0
    read_at: datetime | None = None  # The following fields are only for a bucket. It has the writes before this time.
    read_size: int = 0  # Bytes without compression.
    settings: str = ""  # A digest.


class Part(msgspec.Struct, omit_defaults=True):
    """A keyspace or bucket, and its file. The settings of a bucket are in its file."""

    kind: Literal["default", "keyspace", "bucket"]
    name: str
    file: Annotated[str, msgspec.Meta(pattern=r"^[\w%~@.-]+\.(db|jsonl|zst)\Z")]
    size: int = 0
    sha256: str = ""
    groups: Count = 0  # The following fields are only for a sharded keyspace.
    replicas: Count = 0
    splits: list[bytes] = []
    leases: dict[int, int] = {}  # The TTL of each, in seconds.
    id: int = 0  # Only in a scheduled backup. A keyspace or bucket that is created again has another one.
    chain: ChainState | None = None  # With it, `file` is the last link, and `size` and `sha256` cover all links.

    @property
    def plain_name(self) -> str:
        """A name for its content as one uncompressed file."""
        return f"{quote(self.name, safe='')}.{'jsonl' if self.kind == 'bucket' else 'db'}"

    @property
    def title(self) -> str:
        return "default keyspace" if self.kind == "default" else f"{self.kind} {self.name}"


class Origin(msgspec.Struct):
    """The fields that 0.5.0 has added. They have their own digest, so that earlier releases still read a manifest."""

    cluster: str  # Its hexadecimal id.
    loading: list[str] = []  # The keyspaces that were left out, since they were mirrors with a part of their keys.
    leader_zones: dict[str, list[str]] = {}  # Of the keyspaces that have some. Release 0.5.0 reads only these.
    sha256: str = ""


class SavedSettings(msgspec.Struct):
    """The optional settings of each keyspace that has some. As `Origin`, they have their own digest."""

    keyspaces: dict[str, dict[str, Any]]  # Without types, so that a new setting needs no new format.
    sha256: str = ""


class SavedMembers(msgspec.Struct):
    """The facts by which empty members recognize a scheduled backup. As `Origin`, they have their own digest."""

    token: str  # The `--initial-cluster-token`.
    peer_urls: list[str]  # One of each voter.
    sha256: str = ""


class SavedDataNodes(msgspec.Struct):
    """The data nodes for which the restore of a lost cluster waits. As `Origin`, they have their own digest."""

    count: int
    sha256: str = ""


class ScheduleState(msgspec.Struct, omit_defaults=True):
    """The facts that a scheduled backup leaves for the next one. As `Origin`, they have their own digest."""

    time: int  # See `series_time`.
    skipped: int = 0  # The seconds of outages and jumps that it has not counted.
    period: int = 0  # The seconds of `--backup-retention`; 0: backups are counted.
    owed_since: int = 0  # The time to which backups should reach back. A young series owes less than its period.
    rows: str = ""  # For each part, a digest of its unversioned rows. Commas separate them.
    sha256: str = ""

    @property
    def clock(self) -> int:
        """The saving member's time of day, in seconds since 1970."""
        return self.time + self.skipped


class _Format(msgspec.Struct):
    ostraka_backup: int


class Manifest(_Format):
    """The content of a backup. Its first part is the default keyspace."""

    began: datetime
    ended: datetime
    parts: Annotated[list[Part], msgspec.Meta(min_length=1)]
    sha256: str = ""
    missing: dict[str, str] | UnsetType = UNSET  # The reason for each part that could not be saved, by its title.
    earlier: list[str] | UnsetType = UNSET  # The ancestors of a scheduled backup without a series.
    is_empty: bool | UnsetType = UNSET  # True for a scheduled backup of a cluster that has never had data.
    origin: Origin | UnsetType = UNSET
    settings: SavedSettings | UnsetType = UNSET
    members: SavedMembers | UnsetType = UNSET
    data_nodes: SavedDataNodes | UnsetType = UNSET
    upkeep: ScheduleState | UnsetType = UNSET
    series: Series | UnsetType = UNSET
    name: str | UnsetType = UNSET  # Of an incremental backup, whose files may have the names of earlier ones.

    @property
    def past(self) -> Series:
        """The record of its series. A backup without one gets a record that has only its ancestors."""
        return self.series or Series(earlier=tuple(self.earlier or ()))

    @property
    def series_id(self) -> str:
        """The name of its series for users. A cluster's scheduled backups from before the upgrade count as one."""
        if self.series:
            return self.series.id
        if self.earlier is UNSET:
            return ""
        return f"old-{self.origin.cluster}" if self.origin else "old"

    @property
    def number(self) -> int:
        """Its position in its branch, whatever the clocks say. 0: only the time can tell."""
        return self.series.number if self.series and not self.series.is_private else 0

    @property
    def is_incremental(self) -> bool:
        return self.parts[0].chain is not None

    @property
    def period(self) -> int:
        return self.upkeep.period if self.upkeep else 0

    @property
    def added(self) -> int:
        """The bytes of the files that it has added to its location."""
        return sum(part.chain.added if part.chain else part.size for part in self.parts)

    @property
    def failures(self) -> str:
        return "; ".join([f"the {title} failed: {reason}" for title, reason in (self.missing or {}).items()])

    def settings_of(self, keyspace: str) -> dict[str, Any]:
        """The optional settings of a keyspace."""
        if self.settings:
            return self.settings.keyspaces.get(keyspace, {})
        zones = self.origin.leader_zones.get(keyspace) if self.origin else None
        return {"leader_zones": zones} if zones else {}

    def sealed(self) -> Manifest:
        """A copy with the right digests. They don't depend on the layout of the text."""
        digest = _digest(replace(self, sha256="", **dict.fromkeys(_WITH_OWN_DIGEST, UNSET)))
        sealed = replace(self, sha256=digest)
        for name in _WITH_OWN_DIGEST:
            if fields := getattr(self, name):
                setattr(sealed, name, replace(fields, sha256=_digest(replace(fields, sha256=digest))))
        return sealed

    def encode(self) -> bytes:
        return msgspec.json.format(msgspec.json.encode(self.sealed())) + b"\n"


def _digest(fields: msgspec.Struct) -> str:
    return sha256(msgspec.json.encode(fields)).hexdigest()


def read_manifest(location: Location, name: str) -> Manifest:
    """Raises Corruption, NewerFormat, OSError."""
    data = location.read(name)
    try:
        text = decode_text(data)
        if msgspec.json.decode(text, type=_Format).ostraka_backup > NEWEST_FORMAT:
            raise NewerFormat("a newer version of Ostraka has saved this backup: use that version")
        manifest = msgspec.json.decode(text, type=Manifest)
    except NotText as error:
        raise Corruption(f"{name}, {error}, or use another backup") from None
    except (msgspec.DecodeError, RecursionError) as error:
        raise Corruption(f"{name} is damaged, or belongs to no backup: {error}; use another backup") from None
    if manifest != manifest.sealed():
        raise Corruption(f"{name} was changed or damaged: its SHA-256 is wrong; use another backup")
    return manifest


def read_manifests(location: Location, names: list[str]) -> tuple[dict[str, Manifest], dict[str, StorageError]]:
    """The readable manifests, and the errors of the others. Raises OSError if the whole location fails."""
    manifests: dict[str, Manifest] = {}
    errors: dict[str, StorageError] = {}

    def read(name: str) -> None:
        try:
            manifests[name] = read_manifest(location, name)
        except StorageError as error:
            errors[name] = error
        except OSError as error:
            if isinstance(error, Archived) or name in location.names():  # Otherwise a member has just deleted it.
                errors[name] = StorageError(f"{name}: {error}; or give the path of another manifest")
                errors[name].__cause__ = error

    in_parallel(read, names)
    return dict(sorted(manifests.items())), dict(sorted(errors.items()))


def size_and_digest(path: Path) -> tuple[int, str]:
    """The size and SHA-256 of a file. Raises OSError."""
    with path.open("rb") as file:
        return path.stat().st_size, file_digest(file, "sha256").hexdigest()
