"""Parsers for the values of arguments: numbers, durations, ids and addresses."""

from __future__ import annotations

import argparse
import os
from collections.abc import Callable
from pathlib import Path

from ostraka.cli.durations import seconds_argument
from ostraka.client.address import parse_address
from ostraka.client.connections.endpoints import has_login
from ostraka.client.environment import ENDPOINTS_VARIABLE
from ostraka.model.printed_ids import SIGNED_IDS, read_id
from ostraka.model.variables import quotes_error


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
            shown = without_login(text)
            error = ValueError(quotes_error(ENDPOINTS_VARIABLE, shown) or f"{ENDPOINTS_VARIABLE} is {shown}: {error}")
        raise argparse.ArgumentTypeError(str(error)) from None


def without_login(address: str) -> str:
    """An address for messages. All that may be a password is left out."""
    if any(map(has_login, address.split(","))):
        return f"***@{address.rpartition('@')[2]}"
    return address
