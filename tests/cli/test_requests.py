"""Commands that send one request to a running cluster: requests, output and exit codes."""

from __future__ import annotations

import io
import json
from pathlib import Path
from unittest import mock

import msgspec
import pytest

from ostraka import __version__
from ostraka.api import etcd
from ostraka.cli.__main__ import main
from ostraka.cli.commands.data import json_lines, ls
from ostraka.cli.commands.data.ls import group_by_path
from ostraka.cli.commands.data.txn import parse_txn
from ostraka.client.connections import inline
from ostraka.consensus.engines import ENGINES
from ostraka.harness.cluster import SERVE, Cluster
from tests.timeouts import WHILE_STARTING

from .conftest import FLAGS, Run


@pytest.mark.parametrize(
    ("prefix", "depth", "expected"),
    [
        (b"", 1, {b"a": 1, b"a/": 3, b"b/": 1}),
        (b"", 2, {b"a": 1, b"a/b/": 2, b"a/c": 1, b"b/c/": 1}),
        (b"", 0, {b"a": 1, b"a/b/1": 1, b"a/b/2": 1, b"a/c": 1, b"b/c/d": 1}),
        (b"a", 1, {b"a": 1, b"a/b/": 2, b"a/c": 1}),
        (b"a/", 1, {b"a/b/": 2, b"a/c": 1}),
        (b"a/", 2, {b"a/b/1": 1, b"a/b/2": 1, b"a/c": 1}),
    ],
)
def test_deep_keys_are_combined_into_one_line(prefix: bytes, depth: int, expected: dict[bytes, int]) -> None:
    keys = [key for key in (b"a", b"a/b/1", b"a/b/2", b"a/c", b"b/c/d") if key.startswith(prefix)]
    assert group_by_path(keys, prefix, depth) == expected


def test_keys_in_a_transaction_are_plain_text_or_base64() -> None:
    plain = '{"compare": [{"key": "k", "target": "VALUE", "value": "é"}], "success": [{"request_put": {"key": "k"}}]}'
    expected = etcd.TxnRequest(
        compare=[etcd.Compare(key=b"k", target="VALUE", value="é".encode())],
        success=[etcd.RequestOp(request_put=etcd.PutRequest(key=b"k"))],
    )
    assert parse_txn(plain) == expected
    coded = '{"compare": [{"key": "aw==", "target": 3, "value": "w6k="}], "success": [{"requestPut": {"key": "aw=="}}]}'
    assert parse_txn(coded, in_base64=True) == expected


@pytest.mark.parametrize(
    ("document", "message"),
    [
        ("{", "not valid JSON"),
        ("[]", "not a JSON object"),
        ('{"sucess": []}', "sucess"),
        ('{"success": [{"request_put": {"key": 1}}]}', "key"),
        ('{"compare": [{"key": "k", "target": "NAME"}]}', "NAME"),
        ("[" * 100_000, "too deeply"),
        ('{"success":[{"request_txn":' * 200 + "{}" + "}]}" * 200, "not a valid transaction"),
    ],
)
def test_an_invalid_transaction_is_reported_without_a_request(document: str, message: str, capsys) -> None:
    assert main(["txn", "--endpoints", "127.0.0.1:1", document]) == 2
    shown = capsys.readouterr().err
    assert message in shown and "ostraka txn --help" in shown


def test_keys_are_put_read_and_deleted(run: Run) -> None:
    for key in ("a", "b", "c"):
        assert run("put", key, f"value of {key}") == (0, "OK\n")
    assert run("get", "a", "c") == (0, "a\nvalue of a\nb\nvalue of b\n")
    at = json.loads(run("get", "a", "-o", "json")[1])["header"]["revision"]
    assert run("del", "a") == (0, "1\n")
    assert run("get", "a") == (0, "")
    assert run("get", "a", "--rev", at) == (0, "a\nvalue of a\n")
    assert run("del", "--prefix", "", "--yes", "--prev-kv") == (0, "2\nb\nvalue of b\nc\nvalue of c\n")
    assert run("del", "a") == (0, "0\n")
    assert run("del", "a", "-o", "table")[1].split()[:3] == ["deleted", "revision", "0"]
    assert run("del", "") == (1, run("del", "")[1]) and "key is not provided" in run("del", "")[1]


def test_all_output_formats_have_the_same_content(run: Run) -> None:
    run("put", "k", "v")
    as_json = json.loads(run("get", "k", "-o", "json")[1])
    assert msgspec.yaml.decode(run("get", "k", "-o", "yaml")[1]) == as_json
    assert as_json["kvs"][0]["key"] == "aw==" and as_json["count"] == "1"
    assert run("get", "k", "-o", "table")[1].splitlines()[1].split()[:2] == ["k", "v"]
    for command in ("status", "members"):
        assert msgspec.yaml.decode(run(command, "-o", "yaml")[1])


def test_a_transaction_from_an_argument_and_from_standard_input(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    document = json.dumps(
        {
            "compare": [{"key": "lock", "target": "CREATE", "create_revision": 0}],
            "success": [{"request_put": {"key": "lock", "value": "me", "prev_kv": True}}],
            "failure": [
                {"request_range": {"key": "lock"}},
                {"request_delete_range": {"key": "none"}},
                {"request_txn": {"failure": [], "success": [{"request_put": {"key": "seen", "value": "1"}}]}},
            ],
        }
    )
    assert run("txn", document) == (0, "SUCCESS\n\nOK\n")
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(document.encode())))
    assert run("txn") == (0, "FAILURE\n\nlock\nme\n\n0\n\nSUCCESS\n\nOK\n")
    rows = [line.split() for line in run("txn", document, "-o", "table")[1].splitlines()]
    assert [row[:2] for row in rows[1:]] == [
        ["-", "txn"],
        ["1", "range"],
        ["2", "delete"],
        ["3", "txn"],
        ["3.1", "put"],
    ]
    assert "succeeded" not in json.loads(run("txn", document, "-o", "json")[1])
    code, output = run("txn", json.dumps({"success": [{"request_range": {"key": "k"}}] * 6}))
    assert code == 1 and "too many operations in txn request (a list of 6 " in output and "at most 5 are" in output
    code, output = run("txn", json.dumps({"success": [{"request_put": {"key": "k"}}] * 2}))
    assert code == 1 and "duplicate key given in txn request (key b'k')" in output


def test_compaction_deletes_old_revisions(run: Run) -> None:
    for value in ("1", "2", "3"):
        run("put", "k", value)
    now = int(json.loads(run("get", "k", "-o", "json")[1])["header"]["revision"])
    assert run("compaction", "--physical", str(now - 1)) == (0, f"compacted revision {now - 1}\n")
    assert run("get", "k", "--rev", str(now - 1)) == (0, "k\n2\n")
    for words in (("get", "k", "--rev", str(now - 2)), ("compaction", str(now - 1))):
        code, output = run(*words)
        assert code == 1 and "required revision has been compacted" in output
    code, output = run("compaction", str(now + 1))
    assert code == 1 and "future revision" in output
    assert run("compaction", str(now), "-o", "table") == (0, f"revision\n{now}\n")


def test_keys_are_listed_page_by_page(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ls, "PAGE", 2)
    for key in ("top", "dir/a", "dir/b", "dir/sub/c", "dir/sub/d"):
        run("put", key, "")
    assert run("ls") == (0, "dir/\ntop\n")
    assert run("ls", "dir", "--depth", "1") == (0, "dir/a\ndir/b\ndir/sub/\n")
    assert run("ls", "--depth", "0")[1].splitlines() == ["dir/a", "dir/b", "dir/sub/c", "dir/sub/d", "top"]
    assert json.loads(run("ls", "-o", "json")[1]) == [{"name": "dir/", "keys": 4}, {"name": "top", "keys": 1}]
    assert run("ls", "none") == (0, "")


def test_commands_fail_without_a_server(unreachable: str, capsys: pytest.CaptureFixture[str]) -> None:
    for words in (["ls"], ["del", "k"], ["txn", "{}"], ["compaction", "1"]):
        assert main([words[0], "--endpoints", unreachable, *words[1:]]) == 1
        assert "is a server running there?" in capsys.readouterr().err


def test_a_command_waits_for_a_server_that_is_starting(
    virtual_time, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with Cluster(tmp_path, 1, command=SERVE, flags=FLAGS) as cluster:
        cluster.launch(cluster.nodes[0])
        assert (
            main(["put", "--endpoints", cluster.nodes[0].endpoint, f"--timeout={WHILE_STARTING}", "hello", "world"])
            == 0
        )
        assert capsys.readouterr().out == "OK\n"


def test_put_reads_the_exact_bytes_of_standard_input(run, monkeypatch):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"\xff\xfe\r\n")))
    assert run("put", "k") == run("put", "l", "--timeout", "30", "v") == (0, "OK\n")
    assert run("get", "k", "--print-value-only", "--hex") == (0, "\\xff\\xfe\\x0d\\x0a\n")
    assert run("get", "l", "--print-value-only") == (0, "v\n")
    with pytest.raises(SystemExit):  # The input is empty now.
        run("put", "k")


def test_status_names_the_member_its_engine_and_its_version(run):
    [found] = json.loads(run("status", "-o", "json")[1])
    assert found["name"] == json.loads(run("members", "-o", "json")[1])["members"][0]["name"]
    assert found["engine"] in ENGINES and found["status"]["dbSize"].isdigit()
    _, name, _, engine, version, _, unit, *_ = run("status")[1].splitlines()[1].split()
    assert (name, engine, version) == (found["name"], found["engine"], __version__) and unit in ("bytes", "kB", "MB")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_exported_keys_are_imported_again(run, monkeypatch, encoding):
    lines = "".join(f'{{"key":"{number}","value":"é\u2028\\r\\n"}}\n' for number in range(100, 400))
    lines += '{"key":"empty","value":""}\n{"key_base64":"/w==","value_base64":"gAA="}\n'
    run("lease", "grant", "600", "--id", "e1")
    run("put", "lock", "", "--lease", "e1")
    given = run("export")[1] + '{"key": "100", "value": "replaced"}\n\n' + lines
    run("lease", "revoke", "e1")
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(given.replace("\n", "\r\n").encode(encoding))))
    code, shown = run("import")
    assert code == 1 and "303 keys are imported, without the 1 skipped" in shown and "skipped b'lock'" in shown
    assert run("export") == (0, lines)
    assert run("export", "em") == (0, '{"key":"empty","value":""}\n')


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        (b'{"key": "b"}', "either `value` or"),
        (b'{"key": "", "value": ""}', "the key is empty"),
        (b'{"key": "b", "value": 1}', "got `int`"),
        (b'{"key": "Yg==", "value": "MQ==", "mod_revision": 2}', "unknown field"),
        (b'{"key": "b", "value_base64": "?"}', "base64"),
        (b'{"key": "b", "value": "\xe9"}', "save it as UTF-8"),
        ('{"key": "b", "value": ""}'.encode("utf-16-le"), "save it as UTF-8"),
        (b'{"key": "b", "val', "truncated"),
    ],
)
def test_an_import_with_a_wrong_line_writes_nothing(run, tmp_path, line, cause):
    (tmp_path / "file").write_bytes(b'{"key": "a", "value": "%s"}\n' % (b"v" * 200_000) * 2 + line)
    code, shown = run("import", str(tmp_path / "file"))
    assert code == 1 and "line 3: " in shown and cause in shown
    assert run("ls") == (0, "")


def test_an_import_parses_each_line_once_and_needs_no_call_for_each_key(run, tmp_path):
    lines = "".join(f'{{"key":"{number}","value":"v"}}\n' for number in range(100, 600))
    (tmp_path / "file").write_text(lines)
    with (
        mock.patch.object(json_lines, "read_lines", wraps=json_lines.read_lines) as read,
        mock.patch.object(inline, "begin", wraps=inline.begin) as begin,
    ):
        assert run("import", str(tmp_path / "file")) == (0, "500 keys are imported\n")
    assert read.call_count == 1 and begin.call_count < 10
    assert run("export") == (0, lines)


@pytest.mark.parametrize(
    ("step", "outcome", "is_written"),
    [
        ("in_batches", "nothing was written", False),
        ("put_all", "some keys may have been written: import the file again", True),
        ("write_plan", "some keys may have been written: import the file again", True),
    ],
)
def test_an_interrupted_import_says_if_it_may_have_written(run, tmp_path, monkeypatch, step, outcome, is_written):
    function = getattr(json_lines, step)

    def interrupted(*arguments):
        if step == "put_all":
            next(function(*arguments))  # The batch is written, but not counted.
        raise KeyboardInterrupt

    (tmp_path / "file").write_text('{"key": "a", "value": ""}')
    monkeypatch.setattr(json_lines, step, interrupted)
    assert run("import", str(tmp_path / "file")) == (130, f"ostraka: the import was interrupted; {outcome}\n")
    assert run("ls") == (0, "a\n" * is_written)


@pytest.mark.medium
def test_an_import_that_fails_later_says_what_it_has_written(run, tmp_path):
    (tmp_path / "file").write_text('{"key": "a", "value": ""}\n' + json.dumps({"key": "b", "value": "v" * 1_600_000}))
    code, shown = run("import", str(tmp_path / "file"))
    assert code == 3 and "too large" in shown and "1 keys were imported before" in shown and "key b'b'" in shown
