"""A command's request to a cluster: the user's confirmation, the call, and the printed reply."""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NamedTuple

from ostraka.api import etcd
from ostraka.cli.connection import open_client
from ostraka.cli.exit_codes import DONE, print_error
from ostraka.cli.printing import Cell, Exact, as_dict, key_cell, print_as
from ostraka.client import Client
from ostraka.client.connections.channel import Metadata
from ostraka.client.connections.tls import CLOSED_IN_HANDSHAKE
from ostraka.errors import NotExecuted, OstrakaError, Refused, TlsError, Unavailable
from ostraka.text import printable

RECONNECT_PAUSE = 0.1  # Seconds between two attempts to connect.
Table = tuple[Sequence[str], Callable[[Any], list[Sequence[object]]]]
"""The column names of a table, and the function that makes its rows from a reply."""


class Goal(NamedTuple):
    """The state that a command should reach. A refused command succeeds if the cluster is in that state already."""

    text: str  # The state in words.
    reply_if_reached: Callable[[Client, OstrakaError], Any]  # Gets the refusal. Returns a reply to print, or None.


def send_request(
    options: argparse.Namespace,
    path: str,
    request: Any,
    plain: Callable[[Any], Sequence[Cell]],
    table: Table,
    goal: Goal | None = None,
) -> int:
    """Make a call, and print the reply in the chosen format. Returns the exit code.

    `path`: the gRPC method. `plain`: makes the lines to print if no format is chosen. The call has the options of
    `add_consistency_options` if the command has them. A write of keys has a session, so it is retried safely.
    """
    level = getattr(options, "level", None)
    metadata = () if level is None else tuple(level.metadata())
    try:
        with open_client(options) as client:
            try:
                if _writes_keys(request):
                    reply = _when_ready(partial(client._write_last, path, request), options.timeout)
                else:
                    reply = call_when_ready(client, path, request, options.timeout, metadata)
            except NotExecuted as refusal:
                if goal is None or (reply := _reply_if_reached(goal, client, refusal)) is None:
                    raise
                print_reply(options, reply, lambda reply: [f"{goal.text}; nothing was changed"], table)
                return DONE
    except OstrakaError as error:
        return print_error(error)
    print_reply(options, reply, plain, table)
    return DONE


def _writes_keys(request: Any) -> bool:
    if isinstance(request, etcd.TxnRequest):
        for operation in (*request.success, *request.failure):
            if (kind := operation.WhichOneof("request")) and _writes_keys(getattr(operation, kind)):
                return True
    return isinstance(request, etcd.PutRequest | etcd.DeleteRangeRequest)


def _reply_if_reached(goal: Goal, client: Client, refusal: NotExecuted) -> Any:
    if isinstance(refusal, Unavailable):  # Further calls would only wait again.
        return None
    try:
        return goal.reply_if_reached(client, refusal)
    except OstrakaError:  # The first error is the one that explains the command's failure.
        return None


def call_when_ready(client: Client, path: str, request: Any, timeout: float, metadata: Metadata = ()) -> Any:
    """Make a call, and return its reply. Retries until the timeout if no server can be reached. Raises OstrakaError."""
    return _when_ready(lambda seconds: client.call(path, request, seconds, metadata), timeout)


def _when_ready(call: Callable[[float], Any], timeout: float) -> Any:
    deadline = time.monotonic() + timeout
    while True:
        try:
            return call(max(deadline - time.monotonic(), RECONNECT_PAUSE))
        except Unavailable as error:  # The request was not sent, so a retry is safe. The server may still be starting.
            # A node that bootstraps its cluster closes the connections that it had while it waited.
            is_persistent = isinstance(error, TlsError) and CLOSED_IN_HANDSHAKE not in str(error)
            if is_persistent or time.monotonic() + RECONNECT_PAUSE >= deadline:
                raise
        time.sleep(RECONNECT_PAUSE)


def print_reply(options: argparse.Namespace, reply: Any, plain: Callable[[Any], Sequence[Cell]], table: Table) -> None:
    """Print a reply in the chosen format."""
    columns, rows = table
    document = as_dict(reply) if options.output else None
    print_as(options.output, plain(reply), columns, rows(reply), document, options.hex)


def confirm(options: argparse.Namespace, question: str) -> None:
    """Ask on the terminal, unless the command has `--yes`. Raises Refused for any other answer than yes, or none."""
    if options.yes:
        return
    if not all(stream is not None and stream.isatty() for stream in (sys.stdin, sys.stdout, sys.stderr)):
        raise Refused(f'there is no terminal to ask "{question}": to confirm, add --yes; nothing was done')
    print(printable(f"{question} [y/N] "), end="", flush=True)
    if sys.stdin.readline().strip().lower() not in ("y", "yes"):
        raise Refused("the answer was not yes; nothing was done")


def key_value_lines(kvs: Sequence[Any]) -> list[Cell]:
    """The output for key-value pairs: each key and each value on a line of its own."""
    return [part for kv in kvs for part in (key_cell(kv.key), Exact(kv.value))]
