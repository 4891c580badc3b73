"""Users' text stays text in all output, and input in another encoding is refused instead of misread."""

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
from ostraka.cli.commands.data.txn import parse_txn
from ostraka.cli.serve.config_file import read_file
from ostraka.client import Client
from ostraka.client.environment import defaults
from ostraka.errors import ConfigurationError, Refused
from ostraka.harness.cluster import SERVE, Cluster
from ostraka.server.auth import jwt_tokens
from ostraka.server.basics import logs
from ostraka.server.joining import members_file
from ostraka.simulation.tools.shrink import from_file
from ostraka.transport import keys
from ostraka.transport.certificates import pem
from ostraka.transport.certificates.revoked_keys import read_revoked

ODD = "a\x1b[2J\nforged\r\x9b\u202e"
ESCAPED = r"a\x1b[2J\nforged\r\x9b\u202e"
CONTROLS = re.compile("[\0-\x08\x0b-\x1f\x7f-\x9f\u202e]|^forged", re.MULTILINE)

SAVED_AS = {
    "mark": lambda text: text.encode("utf-8-sig"),
    "crlf": lambda text: text.replace("\n", "\r\n").encode(),
    "empty-lines": lambda text: f"{text}\n \n".encode(),
}
each_form = pytest.mark.parametrize("save", SAVED_AS.values(), ids=SAVED_AS)

SECRET = "пароль"
WIDE = ("utf-16", "utf-16-le", "utf-16-be", "utf-32")
NOT_TEXT = "this is not text in UTF-8: save it as UTF-8"
WRONG_FORMS = {  # For two lines, of which the first is ASCII: how they are saved, and the first wrong line.
    "windows-1251": (lambda text: text.encode("cp1251"), 2),
    "windows-1251-crlf": (lambda text: text.replace("\n", "\r\n").encode("cp1251"), 2),
    "utf-16-le-without-mark": (lambda text: text.encode("utf-16-le"), 1),
    "utf-16-be-without-mark": (lambda text: text.encode("utf-16-be"), 1),
    "utf-16-appended": (lambda text: text.encode() + text.encode("utf-16-le"), 3),
    "utf-16-cut": (lambda text: text.encode("utf-16")[:-1], 1),
    "utf-32": (lambda text: text.encode("utf-32"), 1),
    "zeros": (lambda text: text.encode() + bytes(100), 3),
}
YAML_READERS = {
    "settings": lambda path: read_file(str(path)),
    "client": lambda path: defaults(str(path)),
    "scenario": from_file,
}
TEXT_READERS = {
    "cluster-keys": keys.read_cluster_keys,
    "revoked-keys": lambda path: read_revoked(path.parent),
    "members": lambda path: members_file.read(path, "token"),
    "bucket": lambda path: list(bucket_file.read(path)[1]),
}
PEM_READERS = {
    "certificate": lambda path: pem.read_certificates("--flag", path),
    "private-key": lambda path: pem.read_private_key("--flag", path),
    "revocations": lambda path: pem.read_revoked("--flag", path),
    "node-key": keys.read_node_key,
    "jwt-key": lambda path: jwt_tokens._load(path, jwt_tokens._public_key),
}
READERS = YAML_READERS | TEXT_READERS | PEM_READERS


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


@pytest.mark.parametrize(
    ("password", "encoding"),
    [
        *[(SECRET + end, "cp1251") for end in ("", "\n")],
        *[(word + end, name) for word in (SECRET, "secret") for end in ("", "\n", "\r\n") for name in WIDE],
        ("ぱす\n", "utf-16-le"),  # Its bytes are q0Y0, and only the line feed has a NUL.
        ("sec\0ret\n", "utf-8"),
    ],
)
def test_a_password_in_another_encoding_is_refused(password, encoding, monkeypatch, capsys):
    give_input(monkeypatch, password.encode(encoding))
    with pytest.raises(SystemExit, match="2"):
        main(["user", "add", "ann", "--interactive=false", "--endpoints=unix://none"])
    assert re.search(f"error: standard input, line [12]: {NOT_TEXT}; nothing was changed$", capsys.readouterr().err)


def test_a_transaction_is_read_in_the_encodings_of_json(monkeypatch, capsys):
    document = f'{{"success": [\n{{"request_put": {{"key": "k", "value": "{SECRET}"}}}}]}}'
    for encoding in ("utf-8-sig", *WIDE):
        assert parse_txn(document.encode(encoding)).success[0].request_put.value == SECRET.encode()
    give_input(monkeypatch, document.encode("cp1251"))
    assert main(["txn", "--endpoints=unix://none"]) == 2
    assert f"standard input, line 2: {NOT_TEXT}" in capsys.readouterr().err


def refusal(reader, data, tmp_path):
    path = tmp_path / reader
    path.write_bytes(data)
    with pytest.raises((ConfigurationError, Refused, ValueError)) as error:
        READERS[reader](path)
    assert str(path) in str(error.value)
    return str(error.value)


@pytest.mark.parametrize(
    ("reader", "form"),
    # A comment in a PEM file may have any encoding in which ASCII stays the same.
    [(reader, form) for reader in READERS for form in WRONG_FORMS if reader not in PEM_READERS or "1251" not in form],
)
def test_a_file_in_another_encoding_is_refused_with_its_line_but_not_its_text(reader, form, tmp_path):
    save, line = WRONG_FORMS[form]
    second = json.dumps({"ostraka_bucket_backup": 1, "bucket": {}, "password": f"secret {SECRET}"}, ensure_ascii=False)
    error = refusal(reader, save(f" \n{second}\n"), tmp_path)
    assert f"line {line}: {NOT_TEXT}" in error and "secret" not in error.replace(str(tmp_path), "")


@pytest.mark.parametrize("reader", TEXT_READERS | PEM_READERS)
def test_only_yaml_may_be_utf_16(reader, tmp_path):
    assert f"line 1: {NOT_TEXT}" in refusal(reader, "text\n".encode("utf-16"), tmp_path)


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be"])
def test_yaml_may_be_utf_16_with_a_mark(encoding, tmp_path):
    (tmp_path / "file").write_bytes(f"\ufeff# 上\r\npassword: {SECRET}\r\n".encode(encoding))
    assert defaults(str(tmp_path / "file"))["password"] == SECRET


@pytest.mark.parametrize("reader", YAML_READERS)
def test_a_control_character_in_yaml_is_refused_with_its_line(reader, tmp_path):
    assert f"line 2: {NOT_TEXT}" in refusal(reader, f"# {SECRET * 9}\nname: \x1b\n\n".encode(), tmp_path)


@pytest.mark.parametrize("reader", ["settings", "client"])
@pytest.mark.parametrize("value", ["secret: x", "*secret", "@secret"])
def test_invalid_yaml_is_refused_with_its_line_but_not_its_text(reader, value, tmp_path):
    error = refusal(reader, f"name: a\npassword: {value}\n".encode(), tmp_path).replace(str(tmp_path), "")
    assert "invalid YAML in line 2" in error and "secret" not in error


@each_form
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
