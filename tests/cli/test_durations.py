"""Each argument that takes seconds also takes a duration with units."""

import argparse

import pytest

from ostraka.cli.__main__ import main


class Parsed(BaseException):
    """Ends a command before it acts."""


@pytest.mark.parametrize(("text", "seconds"), [("30", 30), ("30s", 30), ("1m30s", 90), ("2000ms", 2)])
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
