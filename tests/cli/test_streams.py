"""Piped input with invisible characters, and an output that can't be written, get a clear error."""

import io
import os
import subprocess
import sys

import pytest

from ostraka.cli.__main__ import main

NOWHERE = "--endpoints=unix://none"
needs_shell = pytest.mark.skipif(not os.path.exists("/dev/full"), reason="it needs /dev/full and a shell")


def refusal(command, text, monkeypatch, capsys):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(text.encode()), newline="\n"))
    try:
        assert main([*command.split(), NOWHERE]) != 0
    except SystemExit as usage:
        assert usage.code == 2
    return capsys.readouterr().err


@pytest.mark.parametrize("command", ["user add ann", "user passwd ann"])
@pytest.mark.parametrize("text", ["secret \r\n", " secret\n", "secret\t", "secret\xa0\n", "\u200bsecret\n"])
def test_a_password_with_an_invisible_end_is_refused(command, text, monkeypatch, capsys):
    error = refusal(f"{command} --interactive=false", text, monkeypatch, capsys)
    assert "begins or ends with an invisible character" in error and "secret" not in error


@pytest.mark.parametrize("text", ["\n", " \r\n", "\ufeff\r\n", "\xa0"])
def test_a_value_of_only_invisible_characters_is_refused(text, monkeypatch, capsys):
    """`echo "$UNSET" | ostraka put KEY` must not overwrite the key."""
    assert "only invisible characters" in refusal("put key", text, monkeypatch, capsys)


@pytest.mark.parametrize(
    ("command", "text"), [("txn", '{"success":\xa0[]}'), ("import", '{"key": "a",\xa0"value": "1"}\n')]
)
def test_an_invisible_character_in_json_is_named(command, text, monkeypatch, capsys):
    assert "the invisible character U+00A0" in refusal(command, text, monkeypatch, capsys)


@pytest.mark.parametrize("event", ['{"type":\xa0"invoke"}', "{:type\u200b :invoke}", '\u200b{"type": "invoke"}'])
def test_an_invisible_character_in_a_history_is_named(event, monkeypatch, capsys):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(event.encode())))
    assert main(["check", "-", "--model=register"]) == 2
    assert "the invisible character U+" in capsys.readouterr().err


def in_shell(command, **variables):
    line = f'"$0" -m ostraka.cli {command}'
    return subprocess.run(
        ["sh", "-c", line, sys.executable], env=os.environ | variables, capture_output=True, text=True, check=False
    )


@needs_shell
@pytest.mark.medium
@pytest.mark.real("the standard streams of a process")
@pytest.mark.parametrize("unbuffered", ["", "1"])
@pytest.mark.parametrize("output", ["> /dev/full", ">&-"])
def test_an_output_that_can_not_be_written_is_reported(output, unbuffered):
    done = in_shell(f"version {output}", PYTHONUNBUFFERED=unbuffered)
    assert done.returncode == 3 and done.stderr.startswith("ostraka: the output can't be written: ")
    assert done.stderr.count("\n") == 1


@needs_shell
@pytest.mark.medium
@pytest.mark.real("the standard streams of a process")
def test_a_failed_output_does_not_deny_a_change(tmp_path):
    done = in_shell('keys new "$KEYS" ann > /dev/full', KEYS=str(tmp_path), PYTHONUNBUFFERED="1")
    assert done.returncode == 3 and "no usable key" not in done.stderr and (tmp_path / "ann.key").exists()


@needs_shell
@pytest.mark.medium
@pytest.mark.real("the standard streams of a process")
def test_a_closed_input_is_empty():
    done = in_shell(f"txn {NOWHERE} <&-")
    assert done.returncode == 2 and "not valid JSON" in done.stderr


@needs_shell
def test_a_page_that_can_not_be_written_is_no_violation(tmp_path, capsys):
    history = tmp_path / "history.edn"
    history.write_text("{:process 0 :type :invoke :f :write :value 1}\n{:process 0 :type :ok :f :write :value 1}\n")
    (tmp_path / "page.html").symlink_to("/dev/full")
    assert main(["check", str(history), "--model=register", "--html", str(tmp_path / "page.html")]) == 2
    assert "page.html can't be written" in capsys.readouterr().err
