"""Reduction of a violation to the few operations that show it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TypeVar

T = TypeVar("T")


class OutOfTime(Exception):
    """The search reached its deadline without a verdict."""


def minimize(
    things: Sequence[T], suffice: Callable[[list[T]], bool], go_on: Callable[[], bool] = lambda: True
) -> list[T]:
    """Reduce the things to a minimal list for which `suffice` is still true (delta debugging).

    When `go_on` returns False, the reduction ends, and the result is the smallest list so far.
    """
    left = list(things)
    size = len(left) // 2 or 1
    while size:
        index = 0
        before = len(left)
        while index < len(left) and go_on():
            fewer = left[:index] + left[index + size :]
            if suffice(fewer):
                left = fewer
            else:
                index += size
        size = size if size == 1 and len(left) < before and go_on() else size // 2
    return left
