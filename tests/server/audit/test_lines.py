"""A line is one line of JSON of a bounded length, whatever its caller sends."""

import json
from random import Random

import pytest

from ostraka.model.ids import SECOND
from ostraka.server.audit.lines import MAX_LINE_BYTES, Line, PutLines, add_key, bounded, encode_line, time_text
from ostraka.server.audit.methods import LISTED, _without_secrets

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
    subject = dict.fromkeys(max(LISTED.values(), key=len), text)
    fields = {"node": text, "user": text, "keyspace": text, "bucket": text, "request": text, "subject": subject}
    return Line(time=time_text(0), address="::1", method="KV/Txn", outcome="executed", keys=list(keys), **fields)


@pytest.mark.parametrize("text", HOSTILE)
def test_hostile_text_stays_text(text):
    encoded = encode_line(line_with(text, [key_fields(text.encode())])).decode()
    assert encoded[:-1].isprintable() and encoded[-1] == "\n"
    line = json.loads(encoded)
    assert line["user"] == text and line["keys"] == [{"key": text}]


@pytest.mark.parametrize("text", [*HOSTILE, '"time":""', '"revision":1', '"keys":[]'])
def test_the_short_way_for_puts_gives_the_same_line(text):
    line = line_with(text, [key_fields(text.encode())])
    line.revision = 77
    assert PutLines(line).encode(0, 77, line.keys[0]) == encode_line(line)


def test_a_name_that_is_not_unicode_is_escaped():
    assert json.loads(encode_line(line_with("a\udcff")))["user"] == r"a\udcff"


def test_binary_keys_are_in_hex_and_long_ones_are_marked():
    assert key_fields(b"a\xff\n") == {"key_hex": "61ff0a"}
    assert key_fields(b"k" * 400) == {"key": "k" * 400}
    assert key_fields(b"k" * 401) == {"key": "k" * 400, "cut": True}
    assert key_fields(b"\xff" * 201) == {"key_hex": "ff" * 200, "cut": True}
    assert key_fields("日".encode() * 9000) == {"key": "日" * 133, "cut": True}


@pytest.mark.parametrize("text", ["x", *HOSTILE])
def test_a_long_line_counts_the_keys_that_it_omits(text):
    dice = Random(text)
    for name in ("", text * 5000):
        keys = [key_fields((text * dice.randrange(1, 500)).encode()) for _ in range(40)]
        encoded = encode_line(line_with(name, keys))
        line = json.loads(encoded)
        assert len(encoded) <= MAX_LINE_BYTES and line["omitted_keys"] == 40 - len(line["keys"]) > 0
        assert line["keys"] == keys[: len(line["keys"])]
        assert line["user"].endswith("...") if name else line["keys"]


def test_times_have_one_length():
    assert time_text(86_400 * SECOND) == "1970-01-02T00:00:00.000Z"
    assert time_text(SECOND - 1) == "1970-01-01T00:00:00.999Z"


@pytest.mark.parametrize(
    "url", ["http://a:SECRET@h:1", "a:SECRET@h:1", "http://a:SEC/R?ET@h:1", "a:SEC://RET@h:1#SECRET"]
)
def test_a_url_loses_its_password(url):
    assert _without_secrets(url).removeprefix("http://") == "h:1"
