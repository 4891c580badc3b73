"""The commands that only signed requests can carry, since command version 13. `execution.signed` executes them."""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

from ostraka.database.commands import Command, LeaseTimeToLive, Range, Txn, Unsigned

MAX_BATCH_COMMANDS: Final = 256


class OpenSession(Command, frozen=True, tag=140):
    """Begin a session for the request's key. Unlike `RegisterSession`, a replay of it begins no second one.

    `index`: that of a `SessionOutdated`, which shows that the request is recent.
    """

    nonce: Unsigned
    index: Unsigned = 0


class CloseSession(Command, frozen=True, tag=141):
    """End the request's session, and discard its replies."""


class CommandBatch(Command, frozen=True, tag=142):
    """Execute these encoded commands, which share a signature and a number. Each one succeeds or fails alone."""

    payloads: Annotated[tuple[bytes, ...], msgspec.Meta(max_length=MAX_BATCH_COMMANDS)]


class DescribeCluster(Command, frozen=True, tag=201):
    """Read the members and the alarms. Since version 14."""


class ListConsents(Command, frozen=True, tag=202):
    """Read the consents that wait for others. Since version 14."""


class WithdrawConsent(Command, frozen=True, tag=203):
    """Withdraw a consent of the voter whose key has signed the request. Since version 14."""

    id: str


def is_read(command: Command | None) -> bool:
    if isinstance(command, Txn):
        return all(map(is_read, command.success + command.failure))
    return isinstance(command, Range | LeaseTimeToLive | DescribeCluster | ListConsents)
