"""The argument parser of the commands that connect to a cluster, and the options that they share."""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, NoReturn

from ostraka.cli.argument_types import database_address, keyspace_name, positive_seconds, without_login
from ostraka.cli.connection import (
    KEY_OPTIONS,
    SECRET_OPTIONS,
    add_login_options,
    add_tls_options,
    complete_login,
    complete_tls,
)
from ostraka.cli.directories import LOADING_COMMANDS, open_directory
from ostraka.cli.durations import duration_argument
from ostraka.cli.exit_codes import print_error
from ostraka.cli.paths import path_text
from ostraka.cli.printing import FORMATS
from ostraka.client.environment import CONFIG_VARIABLE, DEFAULT_ENDPOINTS, ENDPOINTS_VARIABLE, defaults
from ostraka.client.levels import Level
from ostraka.client.operations import prefix_end
from ostraka.errors import ConfigurationError, OstrakaError
from ostraka.model.consistency import Consistency
from ostraka.model.ids import SECOND
from ostraka.text import shell_word
from ostraka.under_pytest import note_address

DEFAULT_TIMEOUT = 5.0  # Seconds to wait for a reply.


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
    escaped = without_login(default).replace("%", "%%")  # argparse formats the help text with %.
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
