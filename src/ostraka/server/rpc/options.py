"""The options in the metadata of a call: its keyspace, and its consistency level.

Methods that concern the whole cluster, such as those for members and users, ignore them.

Evidence: tests/server/services/sharding/test_sharded_keyspaces.py, tests/server/services/kv/test_levels.py.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Final

from ostraka.api.policies import POLICIES
from ostraka.api.services import COPIER, KEYSPACE, KEYSPACE_PORT
from ostraka.database.commands import ListKeyspaces
from ostraka.database.features import Feature
from ostraka.database.mirror.actions import ReadMirror
from ostraka.database.mirror.steps import RESTORING
from ostraka.model import refusal_texts
from ostraka.model.consistency import (
    CONSISTENCY,
    MAX_STALENESS,
    MAX_WAIT,
    SESSION,
    Consistency,
    ReadLevel,
    SessionToken,
)
from ostraka.model.durations import parse_duration
from ostraka.model.ids import MILLISECOND, Duration
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.keyspaces.interface import ServedKeyspace
from ostraka.server.rpc.member import Member
from ostraka.server.rpc.steps import CallRefused
from ostraka.translation.refusals import NO_LEADER, SERVER_STOPPED, Refusal
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.headers import RequestHead
from ostraka.transport.http2.server import ServerCall

DEFAULT: Final = "default"
"""The name of the keyspace that is not sharded."""

OPENING: Final[Refusal] = NO_LEADER
"""The refusal of calls on a keyspace that was just created: this member has not opened its groups yet."""
OPENING_CHECK_INTERVAL: Final[Duration] = 20 * MILLISECOND
MAX_NAME_LENGTH: Final = 80  # Maximum number of characters of an unknown name in an error.

SHARDED_METHODS: Final = frozenset(path for path, policy in POLICIES.items() if policy.scope == "keyspace")
"""The methods that sharded keyspaces have."""

_DESCRIPTIONS: Final = frozenset(path for path, policy in POLICIES.items() if policy.scope == "port")

_ONLY_PBFT: Final[Refusal] = (
    Status.UNIMPLEMENTED,
    "ostraka: signed calls need --consensus pbft, and PBFT clusters have no sharded keyspaces; nothing was done",
)

LEVELED_METHODS: Final = frozenset(
    f"/etcdserverpb.KV/{name}" for name in ("Range", "RangeStream", "Put", "DeleteRange", "Txn")
)
"""The methods of the default keyspace that take a consistency level or a session."""
_LEVELED_SHARDED_METHODS: Final = frozenset(("/etcdserverpb.KV/Range", "/etcdserverpb.KV/RangeStream"))
_LEVEL_KEYS: Final = frozenset((CONSISTENCY, SESSION, MAX_STALENESS, MAX_WAIT))
_NAMES: Final = ", ".join(Consistency)


def keyspace_named_by(call: ServerCall) -> str | None:
    """The name of the call's sharded keyspace; None: it uses the default one."""
    name = call.head.metadata.get(KEYSPACE, DEFAULT)
    return None if name == DEFAULT else name


def describes_keyspace(head: RequestHead) -> bool:
    """True for a status or member list at the port of a keyspace. At other ports, they describe the members."""
    return head.path in _DESCRIPTIONS and KEYSPACE_PORT in head.metadata


def port_refusal(keyspace: str, named: str) -> Refusal | None:
    """The refusal of a call at the port of a keyspace, if it has named another one. `named` "": it has named none."""
    if named in ("", keyspace):
        return None
    return (
        Status.INVALID_ARGUMENT,
        f"ostraka: this port serves only the keyspace {keyspace}, and not {named[:MAX_NAME_LENGTH]!r}: use the default "
        "port; nothing was done",
    )


def not_sharded(path: str) -> Refusal | None:
    """The refusal of this method on sharded keyspaces. None: they have it, or it ignores keyspaces."""
    return _ONLY_PBFT if POLICIES[path].scope == "pbft" else None


def find_keyspace(member: Member, name: str) -> ServedKeyspace | Refusal:
    """The sharded keyspace with this name, or the refusal of calls that name it."""
    keyspace = member.served.get(name)
    return missing_keyspace_refusal(member, name) if keyspace is None else keyspace


def missing_keyspace_refusal(member: Member, name: str) -> Refusal:
    """The refusal of calls that name a sharded keyspace that this member does not have open."""
    if refused := Feature.SHARDED_KEYSPACES.engine_refusal(member.group.byzantine):
        return Status.UNIMPLEMENTED, refused.message
    keyspaces = member.query(ListKeyspaces())
    if keyspaces is None:
        return SERVER_STOPPED
    if any(entry.name == name for entry in keyspaces):
        return OPENING
    names = ", ".join(sorted(entry.name for entry in keyspaces))
    shown = name[:MAX_NAME_LENGTH]
    there = f"the sharded keyspaces are {names}" if names else "there are none yet"
    return (
        Status.NOT_FOUND,
        f"ostraka: {refusal_texts.NO_KEYSPACE} {shown!r}: {there}; `ostraka keyspace create NAME --sharded` creates "
        "one; nothing was done",
    )


def restore_refusal(rpc: Rpc) -> Refusal | None:
    """The refusal of a call on a sharded keyspace while `ostraka backup restore` fills the cluster."""
    mirror = rpc.member.query(ReadMirror())
    if mirror is None:
        return SERVER_STOPPED
    rpc.sharded.may_be_restoring = mirror.restores
    is_refused = mirror.restores and COPIER not in rpc.call.head.metadata
    return (RESTORING.code, RESTORING.message) if is_refused else None


def has_levels(rpc: Rpc) -> bool:
    """True if the call's method takes a consistency level in the call's keyspace."""
    if rpc.keyspace.name:
        return rpc.stats.path in _LEVELED_SHARDED_METHODS
    return rpc.stats.path in LEVELED_METHODS


def names_level(head: RequestHead) -> bool:
    """True if a call with this head names a consistency level or a session."""
    return not _LEVEL_KEYS.isdisjoint(head.metadata)


def level_of(cluster: int, head: RequestHead) -> ReadLevel | None:
    """The consistency level that a call names, if any. Raises CallRefused.

    Without `ostraka-consistency`, the level follows from the limits that are given.
    """
    # Each write in a session has a head of its own, which would only pass through the cache.
    return _named_level(cluster, head) if names_level(head) else None


@lru_cache(maxsize=1024)
def _named_level(cluster: int, head: RequestHead) -> ReadLevel:
    metadata = head.metadata
    staleness, session = metadata.get(MAX_STALENESS), metadata.get(SESSION, "")
    implied = Consistency.SESSION if staleness is None else Consistency.BOUNDED
    name = metadata.get(CONSISTENCY, implied)
    try:
        if name not in list(Consistency):
            raise ValueError(f"there is no consistency {name[:60]!r}: give one of {_NAMES}")
        consistency = Consistency(name)
        if (staleness is not None) != (consistency is Consistency.BOUNDED):
            raise ValueError(
                f"{MAX_STALENESS} is necessary with the consistency bounded, and can't be used with others"
            )
        token = SessionToken.parse(session) if session else SessionToken(cluster, 0)
        if token.cluster != cluster:
            raise ValueError(
                f"this session belongs to cluster {token.cluster:x}, and this member to {cluster:x}: check the "
                "endpoints, or begin a new session"
            )
        return ReadLevel(consistency, _duration(head, MAX_STALENESS), token.revision, _duration(head, MAX_WAIT))
    except ValueError as error:
        raise CallRefused((Status.INVALID_ARGUMENT, f"ostraka: {error}; nothing was done")) from None


def _duration(head: RequestHead, name: str) -> Duration:
    """A duration in the metadata; 0 if it is missing. Raises ValueError."""
    text = head.metadata.get(name, "0")
    try:
        return parse_duration(text)
    except ValueError as error:
        raise ValueError(f"invalid {name} {text[:60]!r}: {error}") from None
