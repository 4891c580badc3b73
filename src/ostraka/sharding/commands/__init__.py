"""Commands, queries and replies of a sharded keyspace's groups: one ledger, and data groups.

The ledger holds the clock, the outcome of every transaction, and the range map. A data group holds keys. A transaction
prepares its reads and writes in each data group that it touches (`Prepare`), then the ledger decides it and gives it
its timestamp (`Decide`), and then the data groups turn its writes into versions (`Resolve`). If the ledger is also a
data group, it does all three steps for its own keys at once (`PrepareAndDecide`).

As in `database.commands`, a command is the payload of a `Request`, and a msgpack array that begins with an integer tag.
Tags and the order of fields never change. Each command is idempotent: after `OutcomeUnknown`, propose it again.

Each module has one subject. Import their names from this package, whose decoders know all their classes.
"""

from collections.abc import Callable
from typing import Final

import msgspec

from ostraka.database.commands import (
    Command,
    CompareStates,
    DropReplies,
    Failure,
    LeaseRenewed,
    MarkBootClock,
    MarkClock,
    MarkTime,
    MirrorStep,
    RepliesDropped,
    Reply,
    ReportHash,
    ReportHashOfCopy,
    ReserveKeys,
    SessionBegun,
    TimeFound,
    union_of,
)
from ostraka.sharding.commands.base import *
from ostraka.sharding.commands.data_queries import *
from ostraka.sharding.commands.decisions import *
from ostraka.sharding.commands.history import *
from ostraka.sharding.commands.leases import *
from ostraka.sharding.commands.ledger_queries import *
from ostraka.sharding.commands.locks import *
from ostraka.sharding.commands.ranges import *
from ostraka.sharding.commands.replies import *

# Sharded keyspaces share these with the default one.
_SharedCommand = (
    ReserveKeys | MirrorStep | MarkTime | MarkClock | MarkBootClock | CompareStates | ReportHash | ReportHashOfCopy
) | DropReplies
_SharedReply = Failure | LeaseRenewed | RepliesDropped | SessionBegun | TimeFound

AnyCommand: Final = union_of(Command, __name__) | _SharedCommand

encode: Final = msgspec.msgpack.Encoder().encode
"""Encodes a command or reply."""

decode_command: Final[Callable[[bytes], Command]] = msgspec.msgpack.Decoder(AnyCommand).decode
"""Decodes a command of the ledger or of a data group. Raises as `database.commands.decode_command` does."""

decode_reply: Final[Callable[[bytes], Reply]] = msgspec.msgpack.Decoder(union_of(Reply, __name__) | _SharedReply).decode
"""Decodes a reply."""
