"""Durations have Go's notation. Each argument that takes seconds also takes one."""

import argparse
from datetime import UTC, datetime, timedelta

import pytest

from ostraka.cli.__main__ import main
from ostraka.cli.times import past_time
from ostraka.model.durations import parse_duration


class Parsed(BaseException):
    """Ends a command before it acts."""


@pytest.mark.parametrize(("text", "seconds"), [("30", 30), ("30s", 30), ("1m30s", 90), ("2000ms", 2), ("+.5m", 30)])
@pytest.mark.parametrize(
    ("words", "name"),
    [
        ("get key --timeout {}", "timeout"),
        ("gateway --bft --timeout {}", "timeout"),
        ("mirror switch --from a:1 --max-pause {}", "max_pause"),
        ("lease grant {}", "ttl"),
        ("lock --ttl {} name", "ttl"),
        ("elect --ttl {} name value", "ttl"),
        ("bench tpcc --seconds {}", "seconds"),
        ("check history.jsonl --model register --seconds {}", "seconds"),
    ],
)
def test_seconds_may_have_units(words, name, text, seconds, monkeypatch):
    def parse_and_stop(parser, *arguments, parse=argparse.ArgumentParser.parse_known_args):
        raise Parsed(parse(parser, *arguments)[0])

    monkeypatch.setattr(argparse.ArgumentParser, "parse_known_args", parse_and_stop)
    with pytest.raises(Parsed) as parsed:
        main(words.format(text).split())
    assert getattr(parsed.value.args[0], name) == seconds


@pytest.mark.parametrize(
    ("texts", "nanoseconds"),
    [
        ("0 +0 -0 0s -0s -.0h 0.9ns", 0),
        (".5s +.5s 0.50s 500ms 500.ms 500000us 500000\u00b5s 500000\u03bcs .25s.25s 100ms.4s 00.5s", 500_000_000),
        ("1m1ms 1ms1m 1.m1000us", 60_001_000_000),
        ("1.001s", 1_001_000_000),  # A float would lose a nanosecond.
        ("2562047h47m16.854775807s 9223372036854775807ns", (1 << 63) - 1),
        ("1.5d 36h", 129_600_000_000_000),
    ],
)
def test_each_form_of_go_is_read_exactly(texts, nanoseconds):
    assert {text: parse_duration(text) for text in texts.split()} == dict.fromkeys(texts.split(), nanoseconds)


@pytest.mark.parametrize(
    "text",
    [
        "",
        " 1s",
        "1s\n",
        *[
            "+",
            "-",
            ".",
            ".s",
            "s",
            "1",
            "00",
            "0.0",
            "1s0",
            "1..5s",
            "1.5.5s",
            "++1s",
            "1m+1s",
            "1m-1s",
            "1S",
            "1e3s",
            "1_0s",
            "1sec",
            "٣s",
            "-1s",
        ],
    ],
)
def test_other_texts_and_negative_durations_are_refused(text):
    with pytest.raises(ValueError, match="such as 10m"):
        parse_duration(text)


@pytest.mark.parametrize("text", [".5h", "1800000000\u00b5s"])
def test_an_age_has_these_forms_too(text):
    before = datetime.now(UTC)
    assert before <= past_time(text) + timedelta(minutes=30) <= datetime.now(UTC)
