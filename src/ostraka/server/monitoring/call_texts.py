"""Names, addresses and keys of calls, as texts that are safe for logs and terminals. They never contain a value.

`loggable_part` and `login_name` decide what is secret, both for the server's log and for the audit log.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from ostraka.api.monitoring import MAX_TEXT_LENGTH
from ostraka.database.access.auth import AuthState
from ostraka.text import printable
from ostraka.translation.named_ranges import NamedRange, loggable_part

MAX_SHOWN_LENGTH: Final = 80  # Characters of a name or a key.
MAX_SHOWN_RANGES: Final = 3


def login_name(state: AuthState, name: str) -> str:
    """The name of a login if a log may show it, or else "". An unknown name may be a password in the wrong field."""
    return "" if state.user(name) is None else name


def shown(text: str) -> str:
    """A client's text, short and on one line."""
    text = printable(text[: MAX_SHOWN_LENGTH + 1]).encode(errors="backslashreplace").decode()
    return text if len(text) <= MAX_SHOWN_LENGTH else f"{text[:MAX_SHOWN_LENGTH]}..."


def shown_address(address: str) -> str:
    """Unix sockets and calls within the process have no address."""
    return shown(address.removeprefix("::ffff:")) or "local"


def shown_keys(ranges: Sequence[NamedRange], location: str) -> str:
    """The first keys, with ranges before single keys. `location`: their sharded keyspace or bucket, if any."""
    distinct = sorted(dict.fromkeys((named.key, named.end) for named in ranges), key=lambda bounds: not bounds[1])
    parts = [f"[{_quoted(key)}, {_quoted(end)})" if end else _quoted(key) for key, end in distinct[:MAX_SHOWN_RANGES]]
    if len(distinct) > MAX_SHOWN_RANGES:
        parts.append("and more")
    if location:
        parts.append(f"in {shown(location)}")
    return " ".join(parts)[:MAX_TEXT_LENGTH]


def _quoted(key: bytes) -> str:
    public = loggable_part(key)
    return shown(repr(public[:MAX_SHOWN_LENGTH])[1:] + ("" if public == key else "..."))
