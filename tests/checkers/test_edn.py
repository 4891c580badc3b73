"""Tests of the readers and writers for histories in EDN and JSON."""

from __future__ import annotations

import contextlib
import re
from math import inf

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ostraka.checkers.formats import edn
from ostraka.checkers.formats.edn import EdnError, Keyword, Symbol, Tagged, read_all, write
from ostraka.checkers.history import (
    Event,
    FrozenMap,
    HistoryError,
    Operation,
    Type,
    from_edn,
    from_json,
    operations,
    to_edn,
    to_json,
)

READ = {
    "": [],
    "1 -2 3N 1.5 2M 1/4": [1, -2, 3, 1.5, 2.0, 0.25],
    "nil true false": [None, True, False],
    ":a/b c-d": [Keyword("a/b"), Symbol("c-d")],
    r'"a\"b\n\u0041"': ['a"b\nA'],
    r"\a \newline \backspace \u0041 \o101 \(": ["a", "\n", "\b", "A", "A", "("],
    "##Inf ##-Inf 0x1F -1.5e3 +2": [inf, -inf, 31, -1500.0, 2],
    "^{:line 1} [^:private x ^String y #^{:a 1} z]": [[Symbol("x"), Symbol("y"), Symbol("z")]],
    '#object[java.lang.Object 0x7a "o"]': [Tagged("object", [Symbol("java.lang.Object"), 0x7A, "o"])],
    "#<Object a b> #'ns/x": [Symbol("#<Object a b>"), Symbol("#'ns/x")],
    "#:a{:b 1}": [Tagged(":a", {Keyword("b"): 1})],
    "[1 [2] (3)]": [[1, [2], (3,)]],
    "{:a 1, :b {}}": [{Keyword("a"): 1, Keyword("b"): {}}],
    "#{1 2}": [frozenset({1, 2})],
    "{[1 2] 3}": [{(1, 2): 3}],
    '#inst "2026" #a.B{:c 1}': [Tagged("inst", "2026"), Tagged("a.B", {Keyword("c"): 1})],
    "1 ; one\n#_ [2 #_ 3] 4": [1, 4],
}
INVALID = {
    "[1 2": "ends within '['",
    "(1]": "has no opening bracket",
    "}": "has no opening bracket",
    "{1}": "without a value",
    "1x": "is not a number",
    '"a': "ends within a string",
    r"\nonsense": "is not a character",
    "{:a 1, :a 2}": "the same key twice",
    "017": "is not a number",
    "1_000": "is not a number",
    r'"\q"': "is not an escape",
    "\n\n]": "line 3",
    "[" * 1000: "nested",
}


@pytest.mark.parametrize("text", READ)
def test_forms_are_read(text: str) -> None:
    assert read_all(text) == READ[text]


@pytest.mark.parametrize("text", INVALID, ids=range(len(INVALID)))
def test_an_invalid_text_is_refused_with_the_reason(text: str) -> None:
    with pytest.raises(EdnError, match=re.escape(INVALID[text])):
        read_all(text)


forms = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text() | st.floats(allow_nan=False, allow_infinity=False),
    lambda inner: (
        st.lists(inner)
        | st.lists(inner).map(tuple)
        | st.dictionaries(st.text(), inner)
        | st.frozensets(st.integers() | st.text())
    ),
    max_leaves=20,
)


@pytest.mark.slow
@given(forms)
def test_a_written_form_is_read_unchanged(form: object) -> None:
    assert read_all(write(form)) == [form]


@pytest.mark.medium
@given(st.text())
def test_any_text_is_read_or_refused_with_an_edn_error(text: str) -> None:
    with contextlib.suppress(EdnError):
        read_all(text)


EVENTS = [
    Event(Type.INVOKE, 0, "write", 1, 10, 0),
    Event(Type.INVOKE, 1, "cas", (1, 2), 11, 1),
    Event(Type.INFO, "nemesis", "start", "partition", 12, 2),
    Event(Type.OK, 0, "write", 1, 13, 3),
    Event(Type.FAIL, 1, "cas", (1, 2), 14, 4, "no match"),
    Event(Type.INVOKE, 2, "txn", (("append", "x", 1), ("r", "y", None)), 15, 5),
    Event(Type.INVOKE, 0, "read", None, 16, 6),
    Event(Type.OK, 0, "read", FrozenMap([("a", 1)]), 17, 7),
]


def test_events_are_written_and_read_unchanged() -> None:
    assert from_json(to_json(EVENTS)) == EVENTS
    assert from_edn(to_edn(EVENTS)) == EVENTS
    assert from_edn("[" + to_edn(EVENTS) + "]") == EVENTS, "as one vector"


def test_invocations_are_paired_with_completions() -> None:
    assert operations(EVENTS) == [
        Operation(0, "write", 1, 1, 0, 3, Type.OK),
        Operation(1, "cas", (1, 2), None, 1, 4, Type.FAIL),
        Operation(2, "txn", (("append", "x", 1), ("r", "y", None)), None, 5, None, Type.INFO),
        Operation(0, "read", None, FrozenMap([("a", 1)]), 6, 7, Type.OK),
    ]


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("{:type :ok, :process 0, :f :read, :value 1}", "without a call"),
        (
            "{:type :invoke, :process 0, :f :read} {:type :invoke, :process 0, :f :read}",
            "before its call in line 1 was answered",
        ),
        ("{:type :invoke, :process 0, :f :read} {:type :ok, :process 0, :f :write}", "answers process 0's call of"),
        ("{:type :maybe, :process 0, :f :read}", "`type` is maybe"),
        ("{:type :ok}", "`f` is missing"),
        ("7", "an event must be a map"),
        ("{:type", "line 1"),
    ],
)
def test_an_invalid_history_is_refused_with_the_reason(text: str, why: str) -> None:
    with pytest.raises(HistoryError, match=why):
        operations(from_edn(text))


def test_an_error_in_json_names_its_line() -> None:
    with pytest.raises(HistoryError, match="line 2"):
        from_json(b'{"type":"invoke","process":0,"f":"read"}\n{"type":"ok"}\n')


def test_writing_an_unknown_type_as_edn_fails() -> None:
    with pytest.raises(TypeError, match="can't be written as EDN"):
        edn.write(object())
