"""Users' text stays text in all output, and a file or input means the same in each usual encoding."""

import io
import json
import logging
import re
import subprocess
import sys

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from ostraka.api import etcd
from ostraka.backup import bucket_file
from ostraka.cli.__main__ import main
from ostraka.cli.serve.config_file import read_file
from ostraka.client import Client
from ostraka.harness.cluster import SERVE, Cluster
from ostraka.server.auth import jwt_tokens
from ostraka.server.process import logs
from ostraka.transport import keys

ODD = "a\x1b[2J\nforged\r\x9b\u202e"
ESCAPED = r"a\x1b[2J\nforged\r\x9b\u202e"
CONTROLS = re.compile("[\0-\x08\x0b-\x1f\x7f-\x9f\u202e]|^forged", re.MULTILINE)

SAVED_AS = {
    "mark": lambda text: text.encode("utf-8-sig"),
    "crlf": lambda text: text.replace("\n", "\r\n").encode(),
    "utf-16": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    "utf-16-be-without-mark": lambda text: text.encode("utf-16-be"),
    "utf-32": lambda text: text.encode("utf-32"),
    "empty-lines": lambda text: f"{text}\n \n".encode(),
}
each_form = pytest.mark.parametrize("save", SAVED_AS.values(), ids=SAVED_AS)


@pytest.fixture(scope="module")
def odd_cluster(tmp_path_factory):
    """A member with control characters in a key, a user, a role, a range and a bucket's key."""
    with Cluster(tmp_path_factory.mktemp("odd"), 1, consensus="raft", command=SERVE) as cluster:
        cluster.start()
        with Client(cluster.endpoints) as client:
            client.call("/etcdserverpb.Auth/UserAdd", etcd.AuthUserAddRequest(name=ODD, options={"no_password": True}))
        for words in (
            ["put", ODD, ODD],
            ["role", "add", ODD],
            ["role", "grant-permission", ODD, "read", ODD],
            ["user", "grant-role", ODD, ODD],
            ["keyspace", "create", "orders", "--sharded", "--split", ODD],
            ["bucket", "create", "hits", "--type", "counter"],
            ["bucket", "add", "hits", ODD, "1"],
        ):
            assert main([*words, "--endpoints", cluster.endpoints[0]]) == 0
        yield cluster


@pytest.mark.real("a cluster that the tests share, and a shell")
@pytest.mark.parametrize("output", [[], ["-o", "table"]], ids=["lines", "table"])
@pytest.mark.parametrize(
    "words",
    [
        ["ls"],
        ["user", "list"],
        ["user", "get", ODD],
        ["user", "get", ODD, "--detail"],
        ["role", "list"],
        ["role", "get", ODD],
        ["keyspace", "status", "orders"],
    ],
    ids=lambda words: " ".join(words[:2]),
)
def test_names_and_keys_are_escaped(odd_cluster, words, output, capsys):
    capsys.readouterr()
    assert main([*words, *output, "--endpoints", odd_cluster.endpoints[0]]) == 0
    shown = capsys.readouterr().out
    assert ESCAPED in shown and not CONTROLS.search(shown)


@pytest.mark.real("a cluster that the tests share, and a shell")
def test_values_stay_exact_and_keys_are_escaped_for_a_terminal(odd_cluster, capsys, monkeypatch):
    def shown(*words):
        capsys.readouterr()
        assert main([*words, "--endpoints", odd_cluster.endpoints[0]]) == 0
        return capsys.readouterr().out

    assert shown("get", ODD) == f"{ODD}\n{ODD}\n"
    assert shown("get", ODD, "-o", "table").count(ESCAPED) == 2
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    assert shown("get", ODD) == f"{ESCAPED}\n{ODD}\n"
    assert shown("bucket", "scan", "hits") == f"{ESCAPED} 1\n"


@pytest.mark.real("a cluster that the tests share, and a shell")
def test_a_dump_of_the_log_is_escaped(odd_cluster, capsys):
    assert main(["wal", "dump", str(odd_cluster.nodes[0].data)]) == 0
    shown = capsys.readouterr().out
    assert ESCAPED in shown and not CONTROLS.search(shown)


@pytest.mark.real("a cluster that the tests share, and a shell")
@pytest.mark.parametrize("name", ["b c", "it's; $(true)", ODD], ids=["space", "shell", "controls"])
def test_a_shell_reads_the_flags_of_a_new_member_as_they_are_meant(odd_cluster, name, closed_endpoints, capsys):
    options = ["--endpoints", odd_cluster.endpoints[0]]
    capsys.readouterr()
    assert main(["member", "add", name, "--learner", "--peer-urls", f"http://{closed_endpoints[0]}", *options]) == 0
    first, flags = capsys.readouterr().out.split("\n", 1)
    assert main(["member", "remove", first.split()[1], *options]) == 0
    assert not CONTROLS.search(flags)
    words = subprocess.run(["bash", "-c", rf"printf '%s\0' {flags}"], capture_output=True, check=True).stdout
    assert words.decode().split("\0")[:2] == ["--name", name]
    assert f"{name}=http://{closed_endpoints[0]}" in words.decode()


def test_the_report_of_a_check_is_escaped(tmp_path, capsys):
    events = [("invoke", "read", None), ("ok", "read", ODD)]
    lines = [json.dumps({"type": kind, "process": ODD, "f": f, "value": value}) for kind, f, value in events]
    (tmp_path / "history").write_text("\n".join(lines))
    assert main(["check", str(tmp_path / "history"), "--model", "register"]) == 1
    shown = capsys.readouterr().out
    assert ESCAPED in shown and not CONTROLS.search(shown)


def test_a_message_in_the_log_is_one_line():
    try:
        raise ValueError(ODD)
    except ValueError:
        record = logging.LogRecord("ostraka", logging.ERROR, "", 0, "user %s", (ODD,), sys.exc_info())
    shown = logs.ConsoleFormatter(logs.CONSOLE_FORMAT).format(record)
    assert shown.split("\n")[0].endswith(f"user {ESCAPED}") and not CONTROLS.search(shown)


def give_input(monkeypatch, data):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(data), newline="\n"))


@pytest.mark.real("a cluster that the tests share, and a shell")
@each_form
def test_standard_input_means_the_same_in_each_form(odd_cluster, save, monkeypatch):
    options = ["--endpoints", odd_cluster.endpoints[0]]
    give_input(monkeypatch, save('{"success": [\n{"request_put": {"key": "k", "value": "上ü"}}]}\n'))
    assert main(["txn", *options]) == 0
    with Client(odd_cluster.endpoints) as client:
        assert client.get("k").value == "上ü".encode()
        client.delete("k")
    sent = []
    monkeypatch.setattr(Client, "call", lambda self, path, request, *rest: sent.append(request) or etcd.PutResponse())
    give_input(monkeypatch, save("pä上word\n"))
    assert main(["user", "add", "ann", "--interactive=false", *options]) == 0
    assert sent[-1].password == "pä上word"


@pytest.mark.parametrize("save", [*SAVED_AS.values(), lambda text: text.encode("cp1252")], ids=[*SAVED_AS, "cp1252"])
def test_settings_and_keys_mean_the_same_in_each_form(save, tmp_path):
    def resaved(path, comment="# Grüße\n"):
        path.write_bytes(save(comment + path.read_text()))
        return path

    (tmp_path / "settings").write_text("name: süd\n")
    settings = read_file(str(tmp_path / "settings"))
    assert read_file(str(resaved(tmp_path / "settings"))) == settings

    keys.make_keys(tmp_path, ["a", "b"])
    public = keys.read_cluster_keys(tmp_path / "cluster.pub")
    assert keys.read_cluster_keys(resaved(tmp_path / "cluster.pub")) == public
    assert keys.read_node_key(resaved(tmp_path / "a.key")).public == public["a"]
    added = keys.add_key(tmp_path, "c")
    assert keys.read_cluster_keys(tmp_path / "cluster.pub") == {**public, "c": added}

    key = Ed25519PrivateKey.generate()
    (tmp_path / "jwt.key").write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    loaded = jwt_tokens._load(resaved(tmp_path / "jwt.key"), lambda data: jwt_tokens.load_pem_private_key(data, None))
    assert loaded.public_key() == key.public_key()


@each_form
def test_the_backup_of_a_bucket_means_the_same_in_each_form(save, tmp_path):
    bucket, pair = etcd.Bucket(name="hits", type="counter"), etcd.BucketPair(key=b"home")
    (tmp_path / "hits.jsonl").write_bytes(save(b"".join(bucket_file.lines(bucket, [pair])).decode()))
    settings, pairs = bucket_file.read(tmp_path / "hits.jsonl")
    assert (settings, list(pairs)) == (bucket, [pair])


@pytest.mark.slow
@pytest.mark.parametrize("words", [["serve", "--config-file"], ["bucket", "restore", "--endpoints=unix://none", "b"]])
def test_a_file_that_is_nested_too_deeply_is_refused(words, tmp_path, capsys):
    (tmp_path / "deep").write_text("[" * 100_000)
    assert main([*words, str(tmp_path / "deep")]) in (1, 2)
    assert str(tmp_path / "deep") in capsys.readouterr().err


@pytest.mark.medium
@pytest.mark.parametrize("login", ["--user=\udcff:secret", "--user=ann:secret\udcff", "--auth-jwt-token=secret\r"])
def test_a_login_with_invalid_characters_is_a_usage_error(login, capsys):
    with pytest.raises(SystemExit, match="2"):
        main(["get", "k", "--endpoints=unix://none", login])
    error = capsys.readouterr().err
    assert "invalid characters" in error and "secret" not in error
