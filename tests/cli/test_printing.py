"""Output of keys and values with any terminal encoding, and errors about the command line."""

from __future__ import annotations

import io
import os
import shlex
import subprocess
import sys
from collections.abc import Iterator

import pytest

from ostraka.api import etcd
from ostraka.cli.__main__ import main
from ostraka.cli.command_table import TOP_LEVEL
from ostraka.cli.commands.data.kv import delete, get, put
from ostraka.cli.options import command_parser
from ostraka.cli.serve.command import configure
from ostraka.cli.symbols import spell_missing_symbols
from ostraka.client import Client
from ostraka.errors import ConfigurationError

pytestmark = pytest.mark.medium


OSTRAKA = (sys.executable, "-m", "ostraka.cli")
KEY, VALUE = b"bin/\xff\xc3\xa9", bytes(range(256))
HEX_KEY = rb"\x62\x69\x6e\x2f\xff\xc3\xa9"
ENCODINGS = [
    {"LC_ALL": "C", "PYTHONCOERCECLOCALE": "0", "PYTHONUTF8": "0"},
    {"PYTHONIOENCODING": "ascii"},
    {"PYTHONIOENCODING": "latin-1"},
]
needs_server = pytest.mark.real("the encodings of a real process")


def run(node: str, *words: str | bytes, variables: dict[str, str] | None = None, stdin: bytes = b"") -> bytes:
    """The output of a command."""
    position = 2 if words[0] == "lease" else 1
    command = [*OSTRAKA, *words[:position], "--endpoints", node, *words[position:]]
    environment = {**os.environ, **(variables or {})}
    done = subprocess.run(command, env=environment, input=stdin, capture_output=True, check=False, timeout=60)
    assert b"Traceback" not in done.stderr and done.returncode == 0, done.stderr
    return done.stdout


@pytest.fixture(autouse=True)
def no_default_server(closed_endpoints: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    """Commands without --endpoints reach no server."""
    monkeypatch.setenv("OSTRAKA_ENDPOINTS", closed_endpoints[0])


@pytest.fixture
def binary(node: str) -> Iterator[int]:
    """Puts a key and a value that are not UTF-8, and yields the revision."""
    with Client([node]) as client:
        client.call("/etcdserverpb.Lease/LeaseGrant", etcd.LeaseGrantRequest(TTL=1000, ID=0xB1))
        yield client.put(KEY, VALUE, lease=0xB1).revision
        client.call("/etcdserverpb.Lease/LeaseRevoke", etcd.LeaseRevokeRequest(ID=0xB1))


TXN = b'{"success": [{"request_range": {"key": "bin/", "range_end": "bin0"}}]}'


@pytest.mark.slow
@needs_server
@pytest.mark.parametrize("variables", ENCODINGS, ids=str)
def test_plain_output_has_the_exact_bytes_of_keys_and_values(node: str, binary: int, variables: dict[str, str]) -> None:
    pair = KEY + b"\n" + VALUE + b"\n"
    assert run(node, "get", KEY, variables=variables) == pair
    assert run(node, "txn", variables=variables, stdin=TXN) == b"SUCCESS\n\n" + pair
    assert run(node, "ls", "bin", "--depth", "0", variables=variables) == KEY + b"\n"
    seen = run(node, "watch", "--prefix", "bin", "--rev", str(binary), "--count", "1", variables=variables)
    assert seen == b"PUT\n" + pair
    assert b"attached keys([" + KEY + b"])\n" in run(node, "lease", "timetolive", "b1", "--keys", variables=variables)
    for words in (["get", KEY], ["get", KEY, "-o", "table"], ["ls", "-o", "table"], ["ls", "-o", "yaml"]):
        assert run(node, *words, variables=variables)
    assert run(node, "del", "--prev-kv", KEY, variables=variables) == b"1\n" + pair


@pytest.mark.slow
@needs_server
def test_hex_prints_keys_and_values_as_hexadecimal_digits(node: str, binary: int) -> None:
    hex_value = "".join(f"\\x{byte:02x}" for byte in VALUE).encode()
    assert run(node, "get", "--hex", KEY) == HEX_KEY + b"\n" + hex_value + b"\n"
    assert HEX_KEY in run(node, "get", "--hex", "-o", "table", KEY)
    assert run(node, "ls", "--hex", "--depth", "0") == HEX_KEY + b"\n"
    assert HEX_KEY in run(node, "txn", "--hex", TXN)
    assert HEX_KEY in run(node, "watch", "--hex", "--prefix", "bin", "--rev", str(binary), "--count", "1")
    assert b"([" + HEX_KEY + b"])" in run(node, "lease", "timetolive", "--hex", "b1", "--keys")


@pytest.mark.slow
@needs_server
def test_a_transaction_is_always_read_as_utf_8(node: str) -> None:
    document = '{"success": [{"request_put": {"key": "bin/é", "value": "ü"}}, {"request_range": {"key": "bin/é"}}]}'
    for variables in ENCODINGS:
        for words, stdin in (([document.encode()], b""), ([], document.encode())):
            found = run(node, "txn", *words, variables=variables, stdin=stdin)
            assert found == "SUCCESS\n\nOK\n\nbin/é\nü\n".encode()
    run(node, "del", "--prefix", "bin/")


@pytest.mark.slow
@needs_server
@pytest.mark.parametrize("variables", ENCODINGS, ids=str)
def test_help_works_with_any_encoding_and_with_a_closed_pipe(variables: dict[str, str]) -> None:
    """All commands run in one process, because each start takes time."""
    program = f"""if True:
        import os, sys
        from ostraka.cli.__main__ import main
        for name in {sorted(TOP_LEVEL.commands)}:
            try:
                main([name, "--help"])
            except SystemExit:
                pass
        reads, writes = os.pipe()
        os.close(reads)
        os.dup2(writes, 1)
        sys.exit(main(["--help"]))
    """
    environment = {**os.environ, **variables}
    done = subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, check=False)
    assert (done.returncode, done.stderr) == (1, b"")
    assert done.stdout.count(b"sage: ostraka") >= len(TOP_LEVEL.commands) - 1


@pytest.mark.parametrize(
    "words",
    [
        ["put", "k", "-Xmx2g"],
        ["put", "k", "-hello"],
        ["put", "k", "-h is for help"],
        ["del", "-hidden"],
        ["saga", "-hotel"],
        ["member", "add", "-host", "--peer-urls", "http://a:1"],
        ["put", "k", "--lease"],
        ["put", "-k", "v"],
        ["put", "k", "--output", "json", "--flag=a"],
        ["get", "-key"],
        ["get", "k", "-key"],
        ["del", "--key"],
        ["watch", "-key"],
        ["ls", "-key"],
        ["txn", "-{}"],
        ["lock", "-name"],
        ["elect", "name", "-value"],
        ["member", "add", "-name", "--peer-urls", "http://a:1"],
    ],
    ids=" ".join,
)
def test_arguments_with_a_leading_dash_need_two_dashes_before_them(
    words: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as ended:
        main(words)
    said = capsys.readouterr().err
    dashed = next(word for word in reversed(words) if word.startswith("-") and not word.startswith(("--o", "--p")))
    assert ended.value.code == 2
    assert f"{dashed} was read as an option. If it is a key or a value, put -- before it: ostraka {words[0]}" in said


def test_the_suggested_command_with_two_dashes_works(capsys: pytest.CaptureFixture[str], monkeypatch) -> None:
    requests = []
    monkeypatch.setattr(
        "ostraka.cli.commands.data.kv.send_request", lambda options, path, request, *_: requests.append(request) or 0
    )
    for command, words in ((put, ["k", "-Xmx2g"]), (put, ["-k", "-v w"]), (get, ["-k"]), (delete, ["k", "--end"])):
        with pytest.raises(SystemExit):
            command(words)
        suggested = capsys.readouterr().err.partition("put -- before it: ")[2]
        command(shlex.split(suggested)[2:])
        request = requests.pop()
        assert [request.key.decode(), (request.value if command is put else request.range_end).decode()] == (
            words if len(words) > 1 else [*words, ""]
        )


def test_errors_without_a_leading_dash_do_not_suggest_two_dashes(capsys: pytest.CaptureFixture[str]) -> None:
    for words in (
        ["put", "k"],
        ["put", "k", "v", "--lease", "-0"],
        ["lock", "name", "--ttl", "5"],
        ["undo", "k", "--to", "10", "--dry-run"],
        ["undo", "k", "--to=10"],
        ["get", "--", "-a"] * 2,
    ):
        with pytest.raises(SystemExit):
            main(words)
        assert "put -- before it" not in capsys.readouterr().err


ADVICE = "remove the quotes (`docker --env-file` takes them as part of the value)"


@pytest.mark.parametrize("quote", ["'", '"'])
def test_quotes_in_the_endpoints_variable_are_reported(quote: str, closed_endpoints, monkeypatch, capsys) -> None:
    value = quote + ",".join(closed_endpoints) + quote
    monkeypatch.setenv("OSTRAKA_ENDPOINTS", value)
    for words in (["get", "k"], ["lease", "list"]):
        with pytest.raises(SystemExit):
            main(words)
        assert f"OSTRAKA_ENDPOINTS is {value}: {ADVICE}" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("variable", "value"),
    [("ETCD_NAME", '"n1"'), ("OSTRAKA_LISTEN_CLIENT_URLS", "'http://h:1'"), ("OSTRAKA_MAX_REQUEST_BYTES", '"5"')],
)
def test_quotes_in_the_variables_of_serve_are_reported(variable: str, value: str) -> None:
    with pytest.raises(ConfigurationError) as raised:
        configure([], {variable: value})
    assert str(raised.value) == f"{variable} is {value}: {ADVICE}"
    configure([], {"ETCD_LOGGER": '"zap"'})  # ETCD_LOGGER is ignored.


def test_an_invalid_endpoints_variable_is_reported_unless_the_flag_is_given(
    monkeypatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("OSTRAKA_ENDPOINTS", "no%where")
    with pytest.raises(SystemExit):
        command_parser("get", "").parse_args([])
    assert "OSTRAKA_ENDPOINTS is no%where: 'no%where' is not an endpoint" in capsys.readouterr().err
    assert command_parser("get", "").parse_args(["--endpoints", "a:1"]).endpoints == ["a:1"]
    assert "now no%where" in " ".join(command_parser("get", "").format_help().split())


@pytest.mark.parametrize("address", ["http://app:secret@host:2379", "'app:secret,secret@host:2379'"])
def test_a_password_in_the_endpoints_variable_is_never_printed(address, monkeypatch, capsys):
    monkeypatch.setenv("OSTRAKA_ENDPOINTS", address)
    with pytest.raises(SystemExit):
        command_parser("get", "").parse_args([])
    printed = capsys.readouterr().err
    assert "OSTRAKA_ENDPOINTS is ***@host:2379" in printed
    assert "secret" not in printed + command_parser("get", "").format_help()


def test_a_command_leaves_out_an_endpoint_with_a_password(monkeypatch, caplog):
    monkeypatch.setenv("OSTRAKA_ENDPOINTS", "http://app:secret@host:2379,other:2379")
    parser = command_parser("get", "")
    assert parser.parse_args([]).endpoints == ["other:2379"]
    assert "is ignored" in caplog.text and "secret" not in caplog.text + parser.format_help()


@pytest.mark.parametrize(("encoding", "expected"), [("cp1252", "ë -> × \\u6771"), ("utf-8", "ë → × 東")])
def test_symbols_that_an_encoding_lacks_are_spelled(monkeypatch, encoding, expected):
    output = io.TextIOWrapper(io.BytesIO(), encoding, write_through=True)
    monkeypatch.setattr("sys.stdout", output)
    spell_missing_symbols()
    print("ë → × 東", end="")
    assert output.buffer.getvalue().decode(encoding) == expected
