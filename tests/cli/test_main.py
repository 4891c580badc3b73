"""The `ostraka` command: help, documentation, imports and exit codes."""

from __future__ import annotations

import contextlib
import re
import socket
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from ostraka import errors
from ostraka.cli.__main__ import INTERRUPTED, USAGE, main
from ostraka.cli.command_table import TOP_LEVEL, Group
from ostraka.cli.exit_codes import DONE, NOT_DONE, OUTCOME_UNKNOWN, WRONG_USAGE
from ostraka.client.operations import prefix_end
from ostraka.transport.http2 import frames


@pytest.mark.parametrize("word", ["--help", "-h", "help"])
def test_help_names_every_command(capsys, word):
    assert main([word]) == 0
    shown = capsys.readouterr().out
    for name in ("serve", "demo", "put", "get", "del", "ls", "txn", "compaction", "status", "members"):
        assert f"\n  {name} " in shown


PAGE = (Path(__file__).parents[2] / "docs/reference/cli.md").read_text()


@pytest.mark.medium
def test_each_command_has_a_help_text_with_its_name(capsys):
    """tests/cli/test_reference.py checks that the manual lists them all."""
    groups = {name: each for name, each in TOP_LEVEL.commands.items() if isinstance(each, Group)}
    named = [name for name in TOP_LEVEL.commands if name not in groups]
    named += [f"{name} {command}" for name, group in groups.items() for command in group.commands]
    for name in named:
        with contextlib.suppress(SystemExit):
            assert main([*name.split(), "--help"]) == 0
        shown = "members" if name == "member list" else name
        assert f"ostraka {shown}" in capsys.readouterr().out


def test_the_documentation_lists_all_exit_codes():
    codes = {int(code) for code in re.findall(r"^\| (\d+) \|", PAGE, re.MULTILINE)}
    assert codes == {DONE, NOT_DONE, WRONG_USAGE, OUTCOME_UNKNOWN, INTERRUPTED}
    assert {int(code) for code in re.findall(r"(\d+) [a-z]", USAGE.split("Exit codes:")[1])} == codes


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (errors.Refused("wrong"), 1),
        (errors.NotExecuted("no leader"), 1),
        (errors.OutcomeUnknown("timed out"), 3),
        (KeyboardInterrupt(), 130),
        (BrokenPipeError(), 1),
    ],
)
def test_the_exit_code_tells_whether_the_request_was_executed(monkeypatch, error, code):
    def call(*arguments: object) -> None:
        raise error

    monkeypatch.setattr("ostraka.client.Client._write_last", call)
    monkeypatch.setattr("os.dup2", lambda *files: None)
    assert main(["put", "k", "v"]) == code


def test_usage_is_printed_without_a_command(capsys):
    assert main([]) == 2
    assert capsys.readouterr().out.startswith("Usage: ostraka")


def test_the_help_leaves_a_gap_after_the_longest_command(capsys):
    main(["backup", "--help"])
    assert "  start-empty  open" in capsys.readouterr().out


def test_version(capsys):
    assert main(["--version"]) == 0
    assert capsys.readouterr().out.startswith("ostraka 0.")


@pytest.mark.parametrize(
    ("words", "advice"),
    [
        ("sevre", "did you mean `ostraka serve`"),
        ("GET", "did you mean `ostraka get`"),
        ("passwd", "did you mean `ostraka user passwd`?"),
        ("lease grnat", "did you mean `ostraka lease grant`?"),
        ("set", "did you mean `ostraka put`?"),
        ("start", "did you mean `ostraka serve`?"),
        ("rm", "did you mean `ostraka del`?"),
        ("member delete", "did you mean `ostraka member remove`?"),
        ("zzz", "see ostraka --help"),
    ],
)
def test_an_unknown_command_gets_a_suggestion(capsys, words, advice):
    assert main(words.split()) == 2
    assert f"no command {words.split()[-1]!r}; {advice}" in capsys.readouterr().err


def test_each_command_is_below_a_heading():
    sections = USAGE.split("\n\n")[1:-1]
    assert [each.partition(":\n")[0] for each in sections] == list(TOP_LEVEL.headings.values())


def test_the_help_of_serve_lists_the_supported_flags(capsys):
    assert main(["serve", "--name", "x", "--help"]) == 0
    shown = capsys.readouterr().out
    assert "--initial-cluster 'default=http://localhost:2380'" in shown and "OSTRAKA_<FLAG>" in shown
    common, *others = [section for section in shown.split("\n\n") if "\n  --" in section]
    assert common.startswith("Common flags:\n  --name ") and "--data-dir" in common
    assert max(section.count("\n  --") for section in (common, *others)) <= 15, "split the longest section"


def test_serve_with_a_wrong_flag_ends_with_2(capsys):
    assert main(["serve", "--nmae", "x"]) == 2
    assert "did you mean --name" in capsys.readouterr().err


@pytest.mark.medium
@pytest.mark.real("the imports of a new interpreter")
def test_help_imports_no_server():
    """Slow imports are done only by the commands that need them."""
    program = (
        "import sys; from ostraka.cli.__main__ import main; main(['--help']); main(['serve', '--help']);"
        "slow = {'asyncio', 'uvicorn', 'starlette', 'rocksdict', 'prometheus_client', 'google.protobuf', 'rich'};"
        "sys.exit(str(sorted(slow & set(sys.modules))) if slow & set(sys.modules) else 0)"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


@pytest.mark.medium
@pytest.mark.parametrize(
    ("command", "needed", "needless"),
    [
        ("restore", "backup.restoring.restore", "backup.recovery.salvage.users"),
        ("status", "backup.etcd_file.contents", "backup.restoring.restore"),
    ],
)
def test_a_snapshot_command_imports_no_code_of_other_commands(command, needed, needless):
    program = (
        "import atexit, sys; from ostraka.cli.__main__ import main; atexit.register(lambda: print(*sys.modules));"
        f"main(['snapshot', '{command}', '--help'])"
    )
    imported = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert f"ostraka.{needed}" in imported
    for name in (needless, "backup.recovery.survivors", "client.bft.quorum_calls"):
        assert f"ostraka.{name}" not in imported


def test_an_unreachable_server_is_reported_with_the_next_step(unreachable, capsys):
    for words in (["put", "k", "v"], ["get", "k"], ["members"], ["status"]):
        assert main([words[0], "--endpoints", unreachable, *words[1:]]) == 1
        shown = capsys.readouterr().err
        assert f"{unreachable}: connection refused" in shown and "ostraka serve" in shown


def test_no_request_is_sent_to_a_server_that_does_not_speak_http2(virtual_time, capsys):
    with socket.create_server(("127.0.0.1", 0)) as sock:
        endpoint = f"127.0.0.1:{sock.getsockname()[1]}"
        assert main(["put", "--endpoints", endpoint, "--timeout", "0.01", "k", "v"]) == 1
        assert "no answer yet" in capsys.readouterr().err


def test_on_a_hanging_server_a_write_has_an_unknown_outcome_and_a_read_fails(virtual_time, capsys):
    def greet_and_hang():
        while True:
            connection, _ = server.accept()
            connection.sendall(frames.settings({}))

    with socket.create_server(("127.0.0.1", 0)) as server:
        threading.Thread(target=greet_and_hang).start()  # It ends with the virtual time.
        options = ["--endpoints", f"127.0.0.1:{server.getsockname()[1]}", "--timeout", "2"]
        assert main(["compaction", *options, "1"]) == 3
        assert "it may have been executed or not" in capsys.readouterr().err
        assert main(["put", *options, "k", "v"]) == 1  # It waits for its session.
        assert "the write was not sent" in capsys.readouterr().err
        assert main(["get", *options, "k"]) == 1
        assert "no answer in time" in capsys.readouterr().err


@pytest.mark.parametrize("endpoints", ["localhost", "localhost:x", "localhost:99999"])
def test_a_wrong_endpoint_is_a_usage_error(capsys, endpoints):
    with pytest.raises(SystemExit) as caught:
        main(["get", "--endpoints", endpoints, "k"])
    assert caught.value.code == 2
    assert "is not an endpoint: give host:port" in capsys.readouterr().err


def test_endpoints_can_come_from_the_environment(unreachable, capsys, monkeypatch):
    monkeypatch.setenv("OSTRAKA_ENDPOINTS", f"http://{unreachable}")
    assert main(["get", "k"]) == 1
    assert f"{unreachable}: connection refused" in capsys.readouterr().err


def test_the_end_of_a_prefix_range():
    assert (prefix_end(b"a"), prefix_end(b"a\xff"), prefix_end(b"\xff"), prefix_end(b"")) == (b"b", b"b", b"\0", b"\0")


@pytest.mark.parametrize(
    ("key", "why"),
    [("n5.key", "'n5.key' is not 64 hexadecimal digits"), ("00" * 32, "no Ed25519"), ("02" + "00" * 31, "no Ed25519")],
)
def test_an_invalid_public_key_is_a_usage_error(capsys, key, why):
    with pytest.raises(SystemExit) as ended:
        main(["member", "add", "n5", "--peer-urls", "http://a:1", "--key", key])
    assert ended.value.code == 2 and why in capsys.readouterr().err
