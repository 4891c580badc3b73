"""The base classes of commands and replies, and the types that all of them share."""

from __future__ import annotations

import sys
from enum import IntEnum
from functools import reduce
from operator import or_
from typing import Annotated, Any

import msgspec

Unsigned = Annotated[int, msgspec.Meta(ge=0)]
"""An id or a counter, up to 64 bits."""

LeaseId = Annotated[int, msgspec.Meta(ge=-(1 << 63), le=(1 << 63) - 1)]
"""A lease's id. 0 means no lease."""


class Code(IntEnum):
    """The gRPC status codes that the database uses."""

    INVALID_ARGUMENT = 3
    NOT_FOUND = 5
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    UNAVAILABLE = 14
    DATA_LOSS = 15


class Command(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    """A command, executed in the order of the log."""


class Reply(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    """The result of a command."""


class Failure(Reply, frozen=True, tag=0):
    """An error: gRPC's code and etcd's exact message, which clients compare.

    `outcome_unknown`: the request may have been executed before (`errors.OutcomeUnknown`). Without it, the request was
    not executed and never will be.
    """

    code: int
    message: str
    outcome_unknown: bool = False


class Done(Reply, frozen=True, tag=3):
    """The result of a command that returns no data."""


def union_of(base: type[Command | Reply], package: str) -> Any:
    """The union of the subclasses of `base` that the modules of a package define. A decoder refuses a repeated tag."""
    classes = [value for value in vars(sys.modules[package]).values() if isinstance(value, type)]
    own = [kind for kind in classes if kind.__module__.startswith(package)]
    return reduce(or_, [kind for kind in own if issubclass(kind, base) and kind is not base])
