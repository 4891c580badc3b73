"""Common code of the commands that send a request to a cluster: options, the call, output, and exit codes."""

from __future__ import annotations

import argparse
import os
import sys
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple, NoReturn

from ostraka.cli.connection import (
    KEY_OPTIONS,
    SECRET_OPTIONS,
    add_login_options,
    add_tls_options,
    complete_login,
    complete_tls,
    open_client,
)
from ostraka.cli.directories import LOADING_COMMANDS, open_directory
from ostraka.cli.paths import path_text
from ostraka.cli.printing import FORMATS, Cell, Exact, as_dict, key_cell, print_as
from ostraka.cli.serve.settings import duration_argument, quotes_error, seconds_argument
from ostraka.client import Client
from ostraka.client.address import parse_address
from ostraka.client.connections.channel import Metadata
from ostraka.client.connections.endpoints import has_login
from ostraka.client.connections.tls import CLOSED_IN_HANDSHAKE
from ostraka.client.environment import CONFIG_VARIABLE, DEFAULT_ENDPOINTS, ENDPOINTS_VARIABLE, defaults
from ostraka.client.levels import Level
from ostraka.client.operations import prefix_end
from ostraka.connecting import note_address
from ostraka.errors import ConfigurationError, NotExecuted, OstrakaError, OutcomeUnknown, Refused, TlsError, Unavailable
from ostraka.model.consistency import Consistency
from ostraka.model.ids import SECOND
from ostraka.model.printed_ids import SIGNED_IDS, read_id
from ostraka.text import printable, shell_word

DEFAULT_TIMEOUT = 5.0  # Seconds to wait for a reply.
RECONNECT_PAUSE = 0.1  # Seconds between two attempts to connect.
DONE, NOT_DONE, WRONG_USAGE, OUTCOME_UNKNOWN = 0, 1, 2, 3  # Exit codes.

Subcommand = Callable[[Sequence[str]], int]
"""Runs a command with its arguments, and returns the exit code."""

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
    `add_consistency_options` if the command has them.
    """
    level = getattr(options, "level", None)
    metadata = () if level is None else tuple(level.metadata())
    try:
        with open_client(options) as client:
            try:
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


def _reply_if_reached(goal: Goal, client: Client, refusal: NotExecuted) -> Any:
    if isinstance(refusal, Unavailable):  # Further calls would only wait again.
        return None
    try:
        return goal.reply_if_reached(client, refusal)
    except OstrakaError:  # The first error is the one that explains the command's failure.
        return None


def call_when_ready(client: Client, path: str, request: Any, timeout: float, metadata: Metadata = ()) -> Any:
    """Make a call, and return its reply. Retries until the timeout if no server can be reached. Raises OstrakaError."""
    deadline = time.monotonic() + timeout
    while True:
        try:
            return client.call(path, request, max(deadline - time.monotonic(), RECONNECT_PAUSE), metadata)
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


def print_error(error: OstrakaError) -> int:
    """Print an error. Returns the exit code."""
    print(printable(f"ostraka: {error}"), file=sys.stderr)
    if isinstance(error, ConfigurationError):
        return WRONG_USAGE
    return OUTCOME_UNKNOWN if isinstance(error, OutcomeUnknown) else NOT_DONE


def key_value_lines(kvs: Sequence[Any]) -> list[Cell]:
    """The output for key-value pairs: each key and each value on a line of its own."""
    return [part for kv in kvs for part in (key_cell(kv.key), Exact(kv.value))]


# Parsing of the command line.


class Parser(argparse.ArgumentParser):
    """The argument parser of a command that connects to a cluster.

    Its errors explain how to pass keys and values that begin with a dash.
    """

    _arguments: Sequence[str] = ()

    def parse_args(self, args: Any = None, namespace: Any = None) -> Any:
        """Parse the arguments, and ask for a missing password."""
        return self._complete(partial(super().parse_args, args, namespace))

    def parse_intermixed_args(self, args: Any = None, namespace: Any = None) -> Any:
        """As `parse_args`, but options may stand between optional positional arguments."""
        self._keep(args)  # In later Pythons, this does not call `parse_known_args`.
        return self._complete(partial(super().parse_intermixed_args, args, namespace))

    def _complete(self, parse: Callable[[], argparse.Namespace]) -> argparse.Namespace:
        """Parse the arguments, add those of the client's file, and check the common options."""
        options = parse()
        use_config_file(self, options.config, getattr(options, "has_address", False))
        if options.config or os.environ.get(CONFIG_VARIABLE):
            options = parse()
        note_address(options.endpoints)
        options.directory = None
        if isinstance(options.endpoints, Path):
            options.directory = options.endpoints
            options.endpoints = []
        complete_tls(self, options)
        complete_login(self, options)
        if hasattr(options, "consistency"):
            try:
                options.level = Level(options.consistency, options.max_staleness / SECOND)
            except ValueError:
                self.error("--max-staleness is necessary for --consistency bounded, and can't be used with others")
        options.command_name = self.prog.removeprefix("ostraka ")
        if options.directory is not None and options.command_name not in LOADING_COMMANDS:
            try:
                options.endpoints = open_directory(options.directory, options.command_name)
            except OstrakaError as error:
                self.exit(print_error(error))
        return options

    def parse_known_args(self, args: Any = None, namespace: Any = None) -> Any:
        """Parse the arguments, and keep them for `error`."""
        self._keep(args)
        return super().parse_known_args(args, namespace)

    def _keep(self, args: Any) -> None:
        self._arguments = sys.argv[1:] if args is None else list(args)

    def print_help(self, file: Any = None) -> None:
        """Print the help, if a whole argument asks for it.

        Later Pythons also find `-h` in a value such as `-hello`. The command would do nothing, and exit with 0.
        """
        if not any(text == "-h" or (text.startswith("--h") and "--help".startswith(text)) for text in self._arguments):
            self.error("-h must stand alone")
        super().print_help(file)

    def error(self, message: str) -> NoReturn:
        """Print a usage error, and exit."""
        arguments = self._arguments
        for index, text in enumerate(arguments):
            if text == "--":
                break
            name = text.partition("=")[0]
            action = self._option_string_actions.get(name)
            is_known = action is not None and (action.nargs == 0 or "=" in text or index < len(arguments) - 1)
            if text.startswith("-") and text != "-" and not text[1].isdigit() and not is_known:
                command = " ".join([self.prog, *map(shell_word, [*arguments[:index], "--", *arguments[index:]])])
                shown = name if name in SECRET_OPTIONS else text
                message += f"\n{shown} was read as an option. If it is a key or a value, put -- before it"
                if not any(argument.partition("=")[0] in SECRET_OPTIONS for argument in arguments):
                    message += f": {command}"
                break
        super().error(message)


class _OwnAddress(argparse.Action):
    """Stores `--endpoints`, and notes that the address does not come from the environment."""

    def __call__(self, parser: Any, namespace: argparse.Namespace, values: Any, option_string: Any = None) -> None:
        namespace.endpoints, namespace.has_address = values, True


def use_config_file(parser: argparse.ArgumentParser, file: str | None, has_address: bool = False) -> None:
    """Make the settings in a client's file the defaults of the options. Exits if it or a variable can't be used."""
    try:
        settings = defaults(file, has_address)
    except ConfigurationError as error:
        parser.exit(print_error(error))
    if file or os.environ.get(CONFIG_VARIABLE):
        parser.set_defaults(**settings)


def command_parser(name: str, description: str, key_options: Sequence[str] = KEY_OPTIONS) -> argparse.ArgumentParser:
    """A parser for the command `name`, with the options that all requests have in common.

    `key_options`: the names of the option for the key of a client certificate.
    """
    parser = Parser(prog=f"ostraka {name}", description=description)
    default = os.environ.get(ENDPOINTS_VARIABLE) or DEFAULT_ENDPOINTS
    escaped = _without_login(default).replace("%", "%%")  # argparse formats the help text with %.
    parser.add_argument(
        "--endpoints",
        action=_OwnAddress,
        type=database_address,
        default=default,
        help=f"comma-separated host:port or unix://path of the members, or a data directory as ./PATH or /PATH; "
        f"default: ${ENDPOINTS_VARIABLE}, or {DEFAULT_ENDPOINTS}; now {escaped}. https:// before an endpoint: use TLS",
    )
    parser.add_argument(
        "--config",
        type=path_text,
        metavar="FILE",
        help=f"file with endpoints, certificates and login, as from `ostraka init`; default: ${CONFIG_VARIABLE}",
    )
    parser.add_argument("-o", "--output", choices=FORMATS, help="output format; default: plain lines")
    parser.add_argument("--hex", action="store_true", help="print keys and values as hexadecimal digits")
    parser.add_argument(
        "--timeout",
        type=positive_seconds,
        default=DEFAULT_TIMEOUT,
        metavar="SECONDS",
        help="maximum time to wait for the reply, such as 30, 30s or 2m; default: %(default)g",
    )
    add_tls_options(parser, key_options)
    add_login_options(parser)
    return parser


def add_keyspace_option(parser: argparse.ArgumentParser) -> None:
    """Add the option for a sharded keyspace, which `open_client` uses."""
    parser.add_argument(
        "--keyspace",
        type=keyspace_name,
        default="",
        metavar="NAME",
        help="use this sharded keyspace: see ostraka keyspace --help",
    )


def add_consistency_options(parser: argparse.ArgumentParser) -> None:
    """Add the options for the consistency level of a read."""
    parser.add_argument(
        "--consistency",
        choices=[level.value for level in Consistency if level is not Consistency.SESSION],
        default="",
        help="how new the data must be; default: linearizable. The other levels are faster, and also work while the "
        "members can't reach each other",
    )
    parser.add_argument(
        "--max-staleness",
        type=duration_argument,
        default=0,
        metavar="DURATION",
        help="maximum age of the data, such as 500ms, for --consistency bounded",
    )


def add_range_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments for a key or a range of keys."""
    parser.add_argument("key")
    parser.add_argument("end", nargs="?", default="", help="the first key after the range")
    parser.add_argument("--prefix", action="store_true", help="select all keys that begin with KEY")


def selected_range(options: argparse.Namespace) -> tuple[bytes, bytes]:
    """`key` and `range_end` of etcd's messages, from the arguments."""
    key, end = os.fsencode(options.key), os.fsencode(options.end)
    return (key or b"\0", prefix_end(key)) if options.prefix else (key, end)


def integer(minimum: int, maximum: int = (1 << 63) - 1) -> Callable[[str], int]:
    """A parser for integers within these bounds."""

    def read(text: str) -> int:
        try:
            number = int(text)
        except ValueError:
            number = minimum - 1
        if not minimum <= number <= maximum:
            raise argparse.ArgumentTypeError(f"{text!r} is not an integer from {minimum} to {maximum}")
        return number

    return read


def lease_id(text: str) -> int:
    """Parse the id of a lease."""
    if not (lease := read_id(text, SIGNED_IDS)):
        raise argparse.ArgumentTypeError(
            f"{text!r} is not the id of a lease: give up to 16 hexadecimal digits, not all zero"
        )
    return lease


def keyspace_name(text: str) -> str:
    if not text.isascii() or not text.isprintable():
        raise argparse.ArgumentTypeError(f"{text!r} is not the name of a keyspace: see ostraka keyspace list")
    return text


def positive_seconds(text: str) -> float:
    """Parse a positive number of seconds, or a duration with units."""
    seconds = seconds_argument(text)
    if not 0 < seconds < 1e9:
        raise argparse.ArgumentTypeError(f"{text!r} is not a positive number of seconds")
    return seconds


def whole_seconds(maximum: int = (1 << 63) - 1) -> Callable[[str], int]:
    """A parser for 1 to `maximum` seconds, as an integer or as a duration with units."""

    def read(text: str) -> int:
        try:
            seconds = seconds_argument(text)
        except argparse.ArgumentTypeError:
            seconds = 0.0
        if not (1 <= seconds <= maximum and seconds.is_integer()):
            raise argparse.ArgumentTypeError(
                f"{text!r} is not an integer from 1 to {maximum}: give whole seconds, such as 90, 90s or 2m"
            )
        return int(seconds)

    return read


def endpoint_list(text: str) -> list[str]:
    """Parse endpoints with commas between them."""
    address = database_address(text)
    if isinstance(address, Path):
        raise argparse.ArgumentTypeError(f"{text!r} is not an endpoint: give host:port, such as 127.0.0.1:2379")
    return address


def database_address(text: str) -> Path | list[str]:
    """Parse the path of a directory, or endpoints."""
    try:
        return parse_address(text)
    except ValueError as error:
        if text == os.environ.get(ENDPOINTS_VARIABLE):
            shown = _without_login(text)
            error = ValueError(quotes_error(ENDPOINTS_VARIABLE, shown) or f"{ENDPOINTS_VARIABLE} is {shown}: {error}")
        raise argparse.ArgumentTypeError(str(error)) from None


def _without_login(address: str) -> str:
    """An address for messages. All that may be a password is left out."""
    if any(map(has_login, address.split(","))):
        return f"***@{address.rpartition('@')[2]}"
    return address
