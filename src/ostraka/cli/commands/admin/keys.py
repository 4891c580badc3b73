"""`ostraka keys`: creates the signing keys of a PBFT cluster."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence
from pathlib import Path

from ostraka.cli.exit_codes import DONE, NOT_DONE, WRONG_USAGE, Subcommand
from ostraka.cli.paths import path_argument
from ostraka.errors import ConfigurationError
from ostraka.model.faults import faulty
from ostraka.system.users import make_private_directory
from ostraka.text import shell_word
from ostraka.transport.keys import CLUSTER_KEYS_FILE, add_key, make_keys, new_key, read_cluster_keys, read_node_key


def run(path: str, command: Subcommand, arguments: Sequence[str]) -> int:
    """Run the command `path`, and report its errors. Returns the exit code."""
    try:
        return command(arguments)
    except ConfigurationError as error:
        print(f"{path}: {error}", file=sys.stderr)
        return WRONG_USAGE
    except OSError as error:
        print(
            f"{path}: {error.filename}: {error.strerror}; no usable key was written",
            file=sys.stderr,
        )
        return NOT_DONE


def init(arguments: Sequence[str]) -> int:
    """Run `ostraka keys init DIR NAME…`. Raises ConfigurationError, OSError."""
    parser = argparse.ArgumentParser(
        prog="ostraka keys init",
        description="Create the keys for `ostraka serve --consensus pbft`: a private key NAME.key for each member, and "
        f"{CLUSTER_KEYS_FILE} with the public keys of all members.",
    )
    parser.add_argument("directory", type=path_argument, metavar="DIR", help="directory for the new files")
    parser.add_argument("names", nargs="+", metavar="NAME", help="names of the members, as in --initial-cluster")
    options = parser.parse_args(arguments)
    members, tolerated = len(options.names), faulty(len(options.names))
    public = options.directory / CLUSTER_KEYS_FILE
    # The private keys may have moved to their members, and `keys add` may have appended names.
    if public.exists() and sorted([*read_cluster_keys(public)][:members]) == sorted(options.names):
        print(f"{public} has these keys already; nothing was changed", file=sys.stderr)
    else:
        make_keys(options.directory, options.names)
    print(f"Give each member its own NAME.key and {public}. NAME.key is private: keep no other copy of it.")
    advice = "" if tolerated else "; for 1, it needs 4 members"
    print(f"The cluster tolerates {tolerated} faulty of {members} members{advice}.")
    return DONE


def add(arguments: Sequence[str]) -> int:
    """Run `ostraka keys add DIR NAME`. Raises ConfigurationError, OSError."""
    parser = argparse.ArgumentParser(
        prog="ostraka keys add",
        description=f"Create NAME.key for a new member, and add its public key to DIR/{CLUSTER_KEYS_FILE}.",
    )
    parser.add_argument("directory", type=path_argument, metavar="DIR", help=f"directory with {CLUSTER_KEYS_FILE}")
    parser.add_argument("name", metavar="NAME", help="name of the new member")
    options = parser.parse_args(arguments)
    if key := _added_key(options.directory, options.name):
        print(f"{options.directory} has this key already; nothing was changed", file=sys.stderr)
    else:
        key = add_key(options.directory, options.name)
    print(f"Add the member with `ostraka member add {shell_word(options.name)} --key {key.hex()} --peer-urls URL`.")
    print(
        f"Copy {options.directory / options.name}.key to it, and {options.directory / CLUSTER_KEYS_FILE} to it "
        "and to all clients."
    )
    return DONE


def _added_key(directory: Path, name: str) -> bytes:
    """A member's public key if the directory lists it, and still has its private key; otherwise empty."""
    try:
        key = read_cluster_keys(directory / CLUSTER_KEYS_FILE).get(name)
        return key if key and key == read_node_key(directory / f"{name}.key").public else b""
    except ConfigurationError:
        return b""


def new(arguments: Sequence[str]) -> int:
    """Run `ostraka keys new DIR NAME`. Raises ConfigurationError, OSError."""
    parser = argparse.ArgumentParser(
        prog="ostraka keys new",
        description="Create the private key NAME.key for your own member, or for a user. Prints the name and the "
        f"public key. The lines of all members together are the file {CLUSTER_KEYS_FILE}.",
    )
    parser.add_argument("directory", type=path_argument, metavar="DIR", help="directory for the new file")
    parser.add_argument("name", metavar="NAME", help="name of the member or the user")
    options = parser.parse_args(arguments)
    make_private_directory(options.directory, parents=True)
    print(options.name, new_key(options.directory, options.name).hex())
    return DONE
