"""The database's commands, queries and replies.

Commands and replies are sent between members and stored. A command is the payload of a `Request`. A reply contains
nothing that differs between replicas, so that replies can be compared. Both are msgpack arrays that begin with an
integer tag: tags and the order of fields never change, and a new kind of command is proposed only once the cluster
version allows it. Tests compare the encoded bytes with stored ones.

Each module has one subject. Import their names from this package, whose decoders know all their classes.
"""

from collections.abc import Callable
from typing import Final

import msgspec

from ostraka.database.commands.alarms import *
from ostraka.database.commands.backups import *
from ostraka.database.commands.base import *
from ostraka.database.commands.base import Command, Reply, union_of
from ostraka.database.commands.buckets import *
from ostraka.database.commands.callers import *
from ostraka.database.commands.keys import *
from ostraka.database.commands.keyspaces import *
from ostraka.database.commands.leases import *
from ostraka.database.commands.members import *
from ostraka.database.commands.nodes import *
from ostraka.database.commands.objects import *
from ostraka.database.commands.objects import AnnounceCode
from ostraka.database.commands.queries import *
from ostraka.database.commands.revisions import *
from ostraka.database.commands.users import *
from ostraka.database.commands.versions import *

AnyCommand: Final = union_of(Command, __name__)

encode: Final = msgspec.msgpack.Encoder().encode
"""Encodes a command or reply."""

decode_strictly: Final[Callable[[bytes], Command]] = msgspec.msgpack.Decoder(AnyCommand).decode
_decode_fields: Final[Callable[[bytes], list[msgspec.Raw]]] = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode


def decode_command(payload: bytes) -> Command:
    """Decode a command. Raises `msgspec.DecodeError` or `UnicodeDecodeError` for invalid bytes.

    Raises `RecursionError` for transactions that are nested far deeper than `txn` allows. The exact depth depends on
    the caller's own stack.
    """
    try:
        return decode_strictly(payload)
    except (msgspec.DecodeError, UnicodeDecodeError):
        # Version 15 has skipped all but three fields of a fingerprint, so its logs may have any others.
        # Other fields from a Byzantine node must not make members disagree.
        fields = _decode_fields(payload)
        if len(fields) < 3 or msgspec.msgpack.decode(fields[0], type=int) != AnnounceCode.__struct_config__.tag:
            raise
    fields[2] = msgspec.Raw(encode(_decode_fields(bytes(fields[2]))[:3]))
    return decode_strictly(encode(fields))


decode_reply: Final[Callable[[bytes], Reply]] = msgspec.msgpack.Decoder(union_of(Reply, __name__)).decode
"""Decodes a reply."""
