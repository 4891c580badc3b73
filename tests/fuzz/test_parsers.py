"""Regression tests for the parsers, with the inputs in the fuzzing corpus and with variations of them."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.conftest import copies_replicas, replaces_compiled_code

from .targets import TARGETS

CORPUS = Path(__file__).with_name("corpus")
NEED_SOURCE = {"replicas": copies_replicas, "pieces": replaces_compiled_code}
NAMES = [pytest.param(name, marks=NEED_SOURCE.get(name, ())) for name in TARGETS]
EXAMPLES = int(os.environ.get("OSTRAKA_FUZZ", "60"))


def corpus(name: str) -> list[bytes]:
    return [path.read_bytes() for path in sorted((CORPUS / name).iterdir())]


@pytest.mark.parametrize("name", NAMES)
def test_every_input_in_the_corpus(name: str) -> None:
    inputs = corpus(name)
    assert inputs, f"there is no corpus for {name}: run python -m tests.fuzz {name}"
    for data in inputs:
        TARGETS[name](data)


@pytest.mark.slow
@pytest.mark.parametrize("name", NAMES)
def test_variations_of_the_corpus(name: str) -> None:
    inputs = st.sampled_from(corpus(name))
    offsets = st.integers(0, 4000)

    @settings(max_examples=EXAMPLES, derandomize=EXAMPLES < 1000, database=None)
    @given(inputs, inputs, offsets, offsets, st.binary(max_size=8))
    def check_variation(one: bytes, other: bytes, cut: int, start: int, new: bytes) -> None:
        cut %= len(one) + 1
        TARGETS[name](one[:cut] + new + one[cut + len(new) :])
        TARGETS[name](one[:cut] + other[start % (len(other) + 1) :])

    check_variation()
