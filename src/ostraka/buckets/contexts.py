"""Comparisons and merges of contexts. They are apart from `causality`, whose struct can't be compiled."""

from __future__ import annotations

from collections.abc import Sequence

from ostraka.buckets.causality import Context, Dot


def seen(context: Context, dot: Dot) -> bool:
    """True if the context contains this write."""
    return dot[1] <= context.get(dot[0], 0)


def includes(newer: Context, older: Context) -> bool:
    """True if `newer` contains all writes in `older`."""
    return newer == older or all(number <= newer.get(actor, 0) for actor, number in older.items())


def common(contexts: Sequence[Context]) -> Context:
    """The largest context that all of these contain."""
    return {actor: min([context.get(actor, 0) for context in contexts]) for actor in contexts[0]}


def joined(first: Context, second: Context) -> Context:
    """The smallest context that contains both."""
    both = first.copy()
    for actor, number in second.items():
        if number >= both.get(actor, 0):
            both[actor] = number
    return {actor: both[actor] for actor in sorted(both)}
