"""The command line of a benchmark, and its progress messages."""

from __future__ import annotations

import argparse
import sys


def new_parser(method: str | None) -> argparse.ArgumentParser:
    return argparse.ArgumentParser(sys.argv[0], description=method, formatter_class=argparse.RawTextHelpFormatter)


def positive(text: str) -> float:
    value = float(text)
    if not 0 < value < 3600:
        raise argparse.ArgumentTypeError(f"{text} is not between 0 and 3600 seconds")
    return value


def fraction(text: str) -> float:
    value = float(text)
    if not 0 < value <= 1:
        raise argparse.ArgumentTypeError(f"{text} is not above 0 and at most 1")
    return value


def positive_int(text: str) -> int:
    value = int(text)
    if value < 1:
        raise argparse.ArgumentTypeError(f"{text} is less than 1")
    return value


def progress(text: str) -> None:
    print(text, file=sys.stderr, flush=True)
