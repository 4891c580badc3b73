"""Tests of history files: all common variants are read, and others are refused with the line and a fix."""

from __future__ import annotations

import bz2
import contextlib
import gzip
import json
import lzma

import pytest
from hypothesis import given, seed, settings
from hypothesis import strategies as st
from tests.seeds import share

from ostraka.checkers.formats.values import freeze, show
from ostraka.checkers.history import Event, FrozenMap, HistoryError, Operation, Type, operations, parse, to_edn, to_json

EVENTS = [
    {"type": "invoke", "process": 0, "f": "write", "value": "é1", "time": 10, "index": 0},
    {"type": "invoke", "process": 1, "f": "read", "value": None, "time": 20, "index": 1},
    {"type": "ok", "process": 0, "f": "write", "value": "é1", "time": 30, "index": 2},
    {"type": "ok", "process": 1, "f": "read", "value": None, "time": 40, "index": 3},
]
READ = [
    Operation(0, "write", "é1", "é1", 0, 2),
    Operation(1, "read", None, None, 1, 3),
]
LINES = "".join(json.dumps(event, ensure_ascii=False) + "\n" for event in EVENTS)
EDN = """\
{:type :invoke, :process 0, :f :write, :value "é1", :time 10, :index 0}
{:type :invoke, :process 1, :f :read, :value nil, :time 20, :index 1}
{:type :ok, :process 0, :f :write, :value "é1", :time 30, :index 2}
{:type :ok, :process 1, :f :read, :value nil, :time 40, :index 3}
"""


def changed(**fields: object) -> str:
    """The events in JSON, with these fields added or replaced."""
    return "".join(json.dumps({**event, **fields}) + "\n" for event in EVENTS)


VARIANTS: dict[str, str | bytes] = {
    "UTF-8 with a byte-order mark": "\ufeff" + LINES,
    "gzip": gzip.compress(LINES.encode()),
    "concatenated gzip files": gzip.compress(LINES[:200].encode()) + gzip.compress(LINES[200:].encode()),
    "bzip2": bz2.compress(LINES.encode()),
    "xz": lzma.compress(LINES.encode()),
    "CRLF": LINES.replace("\n", "\r\n"),
    "CR": LINES.replace("\n", "\r"),
    "empty lines, and no line end at the end": "\n\n" + LINES.replace("\n", "\n  \n").rstrip(),
    "concatenated files with byte-order marks": "".join(f"\ufeff{line}\n" for line in LINES.splitlines()),
    "times as floats": changed(time=1.5),
    "times as strings": changed(time="2026-01-02T03:04:05Z", index="7"),
    "processes as floats": LINES.replace('"process": 0', '"process": 0.0').replace('"process": 1', '"process": 1.0'),
    "indented objects one after another": "\n".join(json.dumps(event, indent=2) for event in EVENTS),
    "an indented array": json.dumps(EVENTS, indent=4),
    "several arrays": json.dumps(EVENTS[:2]) + json.dumps(EVENTS[2:]),
    "all on one line": LINES.replace("\n", " "),
    "an empty array between others": json.dumps(EVENTS[:2]) + " [ ] " + json.dumps(EVENTS[2:]),
    "JSON text sequences": "".join(f"\x1e{line}\n" for line in LINES.splitlines()),
    "field names in capitals": changed()
    .replace('"type"', '"Type"')
    .replace('"f"', '"F"')
    .replace('"value"', '"Value"'),
    "types in capitals": LINES.replace('"invoke"', '"INVOKE"').replace('"ok"', '"Ok"'),
    "a heading": "The second run\n\n" + LINES,
    "a heading in JSON": '{"run": 2, "database": "etcd"}\n' + LINES,
    "completions that omit a nil value": LINES.replace('"value": null, ', ""),
    "completions that omit a nil value, in EDN": EDN.replace(":value nil, ", ""),
    "a NUL in an EDN string": EDN.replace(":time 10", ':error "\0"'),
    "unknown fields": changed(node="n1", latency=0.1),
    "spaces around names": LINES.replace('"invoke"', '" invoke "').replace('"value"', '" value"'),
    "printed Python dicts": "".join(f"{event}\n" for event in EVENTS),
    "a printed list of Python dicts": str(EVENTS),
    "EDN in a vector": f"[{EDN}]",
    "EDN in a list": f"({EDN})",
    "EDN with CRLF": EDN.replace("\n", "\r\n"),
    "EDN records": EDN.replace("{:type", "#jepsen.history.Op{:type"),
    "EDN metadata": "^{:run 1} [" + EDN.replace("{:type", "^:op {:type") + "]",
    "EDN comments": ";; a run\n#_{:type :old}\n" + EDN.replace("\n", " ; yes\n"),
    "maps with a namespace": EDN.replace("{:type", "#:jepsen{:type"),
    "keywords with a namespace": EDN.replace("{:", "{:op/").replace(", :", ", :op/"),
    "unreadable objects in errors": EDN.replace(
        ":time 10",
        ':time 10, :error [:timeout #object[java.net.SocketException 0x7a3f "a: \\"b\\""] #<E a: b c>], :x ##NaN',
    ),
    "events of the nemesis": EDN.replace("\n", "\n{:type :info, :f :start, :process :nemesis, :value #{\\a}}\n", 1),
    "Jepsen's history.txt": '0\t:invoke\t:write\t"é1"\n1\t:invoke\t:read\tnil\n'
    '0\t:ok\t:write\t"é1"\n1\t:ok\t:read\tnil\n',
    "Jepsen's log": 'INFO [2026-01-02] jepsen.core - Running\nINFO  jepsen.util - 0\t:invoke\t:write\t"é1"\n'
    "INFO  jepsen.util - 1\t:invoke\t:read\tnil\nINFO  jepsen.util - :nemesis\t:info\t:start\tnil\n"
    'INFO  jepsen.util - 0 \t:ok :write \t"é1" \t:hint 2\nINFO  jepsen.util - 1\t:ok\t:read\tnil\n',
}
FILES = {name: text.encode() if isinstance(text, str) else text for name, text in VARIANTS.items()}


@pytest.mark.parametrize("name", FILES)
def test_a_variant_is_read_as_the_same_history(name: str) -> None:
    found = operations(parse(FILES[name]))
    assert [(each.process, each.f, each.argument, each.result, each.type) for each in found] == [
        (each.process, each.f, each.argument, each.result, each.type) for each in READ
    ]


NOT_TEXT = "this is not text in UTF-8: save it as UTF-8"
REFUSED: dict[str, tuple[str | bytes, str]] = {
    "a misspelt type": (
        LINES.replace('"type": "ok"', '"tpye": "ok"', 1),
        "line 3: `type` is missing; the event has tpye",
    ),
    "a misspelt value in all events": (
        LINES.replace('"value"', '"vaule"'),
        "line 1: `value` is missing: an event of type invoke and f 'write'",
    ),
    "a misspelt value in one read": (
        LINES[: LINES.rindex('"value"')] + '"vaule": 1}',
        "line 4: `value` is missing: an event of type ok and f 'read'",
    ),
    "a missing process": (LINES.replace('"process": 1, ', "", 1), "line 2: `process` is missing"),
    "a misspelt key": (
        changed(key="x").replace('"key": "x"', '"kye": "x"', 1) + changed(key="x"),
        "line 1: `key` is missing",
    ),
    "two fields with the same name": (
        LINES.replace('"value"', '"Value"').replace('"time"', '"VALUE"'),
        "line 1: `value` occurs twice",
    ),
    "a process that is a list": (changed(process=[1]), "line 1: `process` is [1]"),
    "a truncated file": (LINES[:-5], "line 4: "),
    "an array without its end": (json.dumps(EVENTS)[:-1], "line 1: Expecting ',' delimiter"),
    "an array without commas": (f"[{LINES}]", "line 2: Expecting ',' delimiter"),
    "a comma after each line": (LINES.replace("\n", ",\n"), "line 1: Expecting value"),
    "a trailing comma": (LINES.replace("3}", "3,}"), "line 4: "),
    "a line feed in a string": (LINES.replace("é", "\n"), "line 1: Invalid control character"),
    "a wrong item of an array": (json.dumps([*EVENTS, 7], indent=0), "line 34: an event must be an object"),
    "two lines before the events": ("A run\nof etcd\n" + LINES, "it begins with 'A run'"),
    "an answer without a call": (LINES.split("\n", 1)[1], "line 2: process 0 has an answer"),
    "a second call before the answer": (
        LINES + LINES.splitlines()[0] + "\n" + LINES.splitlines()[0],
        "line 6: process 0 calls 'write'",
    ),
    "an indented event without f": (json.dumps(EVENTS, indent=1).replace('"f"', '"g"', 1), "line 2: `f` is missing"),
    "a line that is no event": (LINES.replace("\n", "\nhello\n", 1), "line 2: "),
    "numbers instead of events": ("[1, 2]", "an event must be a map"),
    "an EDN event without f": (EDN.replace(":f :read", ":g :read", 1), "line 2: `f` is missing"),
    "an unreadable object without a clear end": (
        EDN.replace(":index 0", ":error #<A #<B c>>"),
        "line 1: it is not clear where #<A ends",
    ),
    "an unknown type in history.txt": (
        "0\t:invoke\t:read\tnil\n0\t:okay\t:read\tnil\n",
        "line 2: this is not an event",
    ),
    "a file in Latin-1": (LINES.encode("latin-1"), f"line 1: {NOT_TEXT}"),
    "UTF-16": (LINES.encode("utf-16"), f"line 1: {NOT_TEXT}"),
    "UTF-16 without a byte-order mark": (changed().encode("utf-16-le"), f"line 1: {NOT_TEXT}"),
    "gzip of UTF-16": (gzip.compress(EDN.encode("utf-16")), f"line 1: {NOT_TEXT}"),
    "zeros after a crash": (EDN + "\0" * 100, f"line 5: {NOT_TEXT}"),
    "a truncated gzip file": (gzip.compress(LINES.encode())[:-20], "damaged or cut short"),
    "a printed Python object": (str(EVENTS[0]).replace("10", "datetime(1)"), "line 1: this line is not a Python dict"),
    "a deeply nested value": (changed(value=1).replace("1,", "[" * 2000 + "]" * 2000 + ",", 1), "nested too deep"),
    "a ZIP archive": (b"PK\x03\x04rest", "this is compressed as ZIP: unpack it first"),
}


@pytest.mark.parametrize("name", REFUSED)
def test_an_invalid_file_is_refused_with_the_reason(name: str) -> None:
    text, why = REFUSED[name]
    with pytest.raises(HistoryError) as refused:
        operations(parse(text.encode() if isinstance(text, str) else text))
    assert why in str(refused.value)


def test_the_caller_gives_the_function_of_events_without_f() -> None:
    text = b'{"type": "invoke", "value": [["r", 1, null]]}\n{"type": "ok", "value": [["r", 1, [2]]]}'
    with pytest.raises(HistoryError, match="`f` is missing"):
        parse(text)
    assert [each.f for each in parse(text, f="txn")] == ["txn", "txn"]


def test_without_processes_an_answer_belongs_to_the_matching_call() -> None:
    calls = "".join(f"{{:type :invoke, :f {call}}}" for call in (":read", ":write, :value 1", ":write, :value 2"))
    found = operations(parse(f"{calls} {{:type :ok, :f :write, :value 2}} {{:type :ok, :f :read, :value 2}}".encode()))
    assert [(each.f, each.result, each.answered) for each in found] == [
        ("read", 2, 4),
        ("write", None, None),
        ("write", 2, 3),
    ]
    assert len({each.process for each in found}) == 3
    with pytest.raises(HistoryError, match="not clear which one this answers: name the `process`"):
        operations(parse(f"{calls.replace('2', '1')} {{:type :ok, :f :write, :value 1}}".encode()))


def test_a_key_field_becomes_part_of_the_value() -> None:
    text = b"""{"type": "invoke", "process": 0, "f": "get", "key": "x"}
        {"type": "ok", "process": 0, "f": "get", "value": [1, 2]}"""
    assert operations(parse(text)) == [Operation(0, "get", ("x", None), ("x", (1, 2)), 0, 1)]


# Values.


def value(text: str) -> object:
    """The value that is read from this JSON text."""
    event = '{"type": "ok", "process": 0, "f": "read", "value": %s}'
    return parse((event % text).encode())[0].value


def edn_value(text: str) -> object:
    """The value that is read from this EDN text."""
    return parse(f"{{:type :ok, :process 0, :f :read, :value {text}}}".encode())[0].value


def test_true_is_not_one() -> None:
    for read in (value, edn_value):
        assert read("true") != read("1")
        assert read("false") != read("0")
        assert read("true") == read("true") != read("false")
        assert read("[1 true]" if read is edn_value else "[1, true]") != read(
            "[1 1]" if read is edn_value else "[1, 1]"
        )
        assert str(read("true")) == "true"
        assert bool(read("true"))
    assert edn_value("#{1 true}") == frozenset({1, freeze(True)})
    assert len(edn_value("#{1 true 1.0}")) == 3  # type: ignore[arg-type]


def test_1_and_1_0_are_different_only_in_edn() -> None:
    assert value("1") == value("1.0")
    assert edn_value("1") == edn_value("1N") != edn_value("1.0")
    assert edn_value("1.5M") == edn_value("1.5")
    assert edn_value("0.12345678901234567890M") != edn_value("0.12345678901234567891M")


def test_maps_are_equal_in_any_order() -> None:
    assert value('{"a": 1, "b": 2}') == value('{"b": 2, "a": 1}') != value('{"a": 1, "b": 3}')
    assert hash(value('{"a": 1, "b": 2}')) == hash(value('{"b": 2, "a": 1}'))
    assert value('{"a": 1}') != value('[["a", 1]]')


values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | st.text(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(), inner, max_size=3),
    max_leaves=6,
)


@pytest.mark.medium
@seed(13)
@settings(max_examples=50)
@given(st.lists(values, max_size=5))
def test_any_value_is_written_and_read_unchanged(found: list[object]) -> None:
    events = [Event(Type.OK, 0, "read", freeze(each), None, number) for number, each in enumerate(found)]
    if events:
        assert parse(to_json(events)) == events
        assert parse(to_edn(events).encode()) == parse(to_edn(parse(to_edn(events).encode())).encode())


@seed(13)
@settings(max_examples=share(200))
@given(st.sampled_from(sorted(FILES)), st.integers(0), st.integers(0), st.binary(max_size=3))
def test_a_damaged_file_is_read_or_refused_with_a_history_error(name: str, at: int, length: int, put: bytes) -> None:
    data = FILES[name]
    at %= len(data)
    with contextlib.suppress(HistoryError):
        operations(parse(data[:at] + put + data[at + length % 20 :]))


def test_an_unpaired_surrogate_can_be_shown() -> None:
    assert show(value(r'"\udc80"')) == r"\udc80"  # type: ignore[arg-type]


def test_a_dict_becomes_an_immutable_map() -> None:
    assert freeze({"a": [True]}) == FrozenMap([("a", (True,))])
