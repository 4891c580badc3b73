"""A line is one line of JSON of a bounded length, whatever its caller sends."""

import json
from random import Random

import pytest

from ostraka.model.ids import SECOND
from ostraka.server.audit.lines import MAX_LINE_BYTES, Line, PutLines, add_key, bounded, encode_lines, time_text
from ostraka.server.audit.methods import SUBJECTS, _without_secrets

HOSTILE = [
    '"}\n{"user":"root"',
    "\x1b[2J",
    "\x7f",
    "\x85",
    "\u2028",
    "\u202e",
    "\x00",
    "\\",
    "\U000e0001",
    "日本",
    "%s",
]


def key_fields(key):
    fields = {}
    add_key(fields, "key", key)
    return fields


def line_with(text, keys=()):
    text = bounded(text)
    subject = dict.fromkeys(max(SUBJECTS.values(), key=len), text)
    fields = {"node": text, "user": text, "keyspace": text, "bucket": text, "request": text, "subject": subject}
    return Line(time=time_text(0), address="::1", method="KV/Txn", outcome="executed", keys=list(keys), **fields)


@pytest.mark.parametrize("text", HOSTILE)
def test_hostile_text_stays_text(text):
    encoded = encode_lines(line_with(text, [key_fields(text.encode())]))[0].decode()
    assert encoded[:-1].isprintable() and encoded[-1] == "\n"
    line = json.loads(encoded)
    assert line["user"] == text and line["keys"] == [{"key": text}]


@pytest.mark.parametrize("text", [*HOSTILE, '"time":""', '"revision":1', '"keys":[]'])
def test_the_short_way_for_puts_gives_the_same_line(text):
    line = line_with(text, [key_fields(text.encode())])
    line.revision = 77
    assert [PutLines(line).encode(0, 77, line.keys[0])] == encode_lines(line)


def test_a_name_that_is_not_unicode_is_escaped():
    assert json.loads(encode_lines(line_with("a\udcff"))[0])["user"] == r"a\udcff"


def test_binary_keys_are_in_hex_and_long_ones_are_marked():
    assert key_fields(b"a\xff\n") == {"key_hex": "61ff0a"}
    assert key_fields(b"k" * 400) == {"key": "k" * 400}
    assert key_fields(b"k" * 401) == {"key": "k" * 400, "cut": True}
    assert key_fields(b"\xff" * 201) == {"key_hex": "ff" * 200, "cut": True}
    assert key_fields("日".encode() * 9000) == {"key": "日" * 133, "cut": True}


@pytest.mark.parametrize("text", ["x", *HOSTILE])
@pytest.mark.parametrize("outcome", ["executed", "unknown", "not executed"])
def test_many_keys_continue_on_further_lines_unless_the_call_was_not_executed(text, outcome):
    rng = Random(text)
    for name in ("", text * 5000):
        keys = [key_fields((text * rng.randrange(1, 500)).encode()) for _ in range(40)]
        keys = [{"op": "delete", "end": each["key"], **each} for each in keys]
        line = line_with(name, keys)
        line.outcome = outcome
        line.subject = {"held": False}  # Calls with larger subjects have no keys.
        encoded = encode_lines(line)
        assert max(map(len, encoded)) <= MAX_LINE_BYTES
        first, *further = lines = [json.loads(each) for each in encoded]
        listed = [key for each in lines for key in each.pop("keys")]
        assert first["user"].endswith("...") if name else listed
        if outcome == "not executed":
            assert not further and first["omitted_keys"] > 0 and listed == keys[: 40 - first["omitted_keys"]]
        else:
            assert listed == keys and "omitted_keys" not in first and "part" not in first
            assert further == [first | {"part": number} for number in range(2, len(lines) + 1)]


def test_a_line_with_the_longest_subject_fits():
    [encoded] = encode_lines(line_with("\x00" * 5000))
    assert len(encoded) <= MAX_LINE_BYTES


def test_times_have_one_length():
    assert time_text(86_400 * SECOND) == "1970-01-02T00:00:00.000Z"
    assert time_text(SECOND - 1) == "1970-01-01T00:00:00.999Z"


@pytest.mark.parametrize(
    "url", ["http://a:SECRET@h:1", "a:SECRET@h:1", "http://a:SEC/R?ET@h:1", "a:SEC://RET@h:1#SECRET"]
)
def test_a_url_loses_its_password(url):
    assert _without_secrets(url).removeprefix("http://") == "h:1"
