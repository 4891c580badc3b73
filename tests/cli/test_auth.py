"""Users, roles and logins on the command line, with a real etcd that requires TLS."""

from __future__ import annotations

import contextlib
import io
import json
import os
import pty
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from ostraka.cli.__main__ import main
from ostraka.harness.cluster import HOST, Cluster, free_ports
from tests.certificates import Authority
from tests.client.conftest import ETCD

pytestmark = [pytest.mark.medium, pytest.mark.real("etcd's server and tools")]


ETCDCTL = Path(ETCD[0]).with_name("etcdctl")
FAST = ("--heartbeat-interval", "50", "--election-timeout", "300", "--log-level", "error")
Command = Callable[..., tuple[int, str]]


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[str]]:
    """The options for a connection to a server that requires client certificates."""
    directory = tmp_path_factory.mktemp("secured")
    ca = Authority(directory)
    (cert, key), (own_cert, own_key) = ca.issue("server", [HOST]), ca.issue("client")
    with Cluster(directory / "cluster", 1, consensus="raft", command=ETCD, flags=FAST) as cluster:
        [node], [port] = cluster.nodes, free_ports(1)
        urls = f"{node.client_url},https://{HOST}:{port}"
        files = ("--cert-file", cert, "--key-file", key, "--trusted-ca-file", ca.ca_file)
        cluster.launch(node, ("--listen-client-urls", urls, *map(str, files), "--client-cert-auth"))
        cluster.await_ready()
        yield [f"--endpoints={HOST}:{port}", f"--cacert={ca.ca_file}", f"--cert={own_cert}", f"--key={own_key}"]


@pytest.fixture
def ours(secured: list[str], capsys: pytest.CaptureFixture[str]) -> Command:
    """Runs an `ostraka` command, and returns its exit code and output."""

    def run(*words: str) -> tuple[int, str]:
        place = 2 if words[0] in ("user", "role", "auth", "member", "lease", "snapshot") else 1
        code = main([*words[:place], *secured, *words[place:]])
        shown = capsys.readouterr()
        return code, shown.out + shown.err

    return run


COMMANDS = """
user add root:pw
user add ada --new-user-password a:b
user add bob --no-password
role add reader
role grant-permission reader read a
role grant-permission reader readwrite b c
role grant-permission reader write p/ --prefix
role grant-permission reader read z --from-key
role get reader
role revoke-permission reader a
role revoke-permission reader b c
role revoke-permission reader z --from-key
user grant-role ada reader
user get ada
user get ada --detail
role list
user revoke-role ada reader
auth enable
auth status --user root:pw
user delete ada --user root:pw
role delete reader --user root:pw
user delete bob --user root:pw
auth disable --user root:pw
role delete root
user delete root
"""


@pytest.mark.slow
def test_the_output_is_that_of_etcdctl(secured: list[str], ours: Command) -> None:
    """The commands delete everything that they create, so they can run twice."""
    commands = COMMANDS.strip().splitlines()
    etcdctl = [ETCDCTL, "--command-timeout=60s", "--dial-timeout=60s", *secured]
    theirs = [
        subprocess.run([*etcdctl, *command.split()], capture_output=True, text=True, timeout=60, check=True)
        for command in commands
    ]
    for command, done in zip(commands, theirs, strict=True):
        code, shown = ours(*command.split())
        revision = re.compile(r"AuthRevision: \d+")
        assert (code, revision.sub("", shown)) == (0, revision.sub("", done.stdout)), command


@pytest.fixture
def guarded(ours: Command) -> Iterator[Command]:
    """As `ours`, but the server requires a login. The password of the users root and ada is `pw`."""
    for command in ("user add root:pw", "user add ada:pw", "auth enable"):
        assert ours(*command.split())[0] == 0
    yield ours
    for command in ("auth disable --user root:pw", "user delete root", "user delete ada", "role delete root"):
        assert ours(*command.split())[0] == 0


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")  # The threads are those of the tests.
def test_all_commands_log_in(guarded: Command, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    code, shown = guarded("get", "k")
    assert code == 1 and "this client's user has no permission for Range 'k'" in shown  # The user of the certificate.
    code, shown = guarded("get", "k", "--user", "ada:wrong")
    assert code == 1 and "the login of the user 'ada' failed" in shown and "wrong" not in shown
    code, shown = guarded("get", "k", "--user", "ada:pw")
    assert code == 1 and "permission denied: the user 'ada' has no permission for Range 'k'" in shown
    monkeypatch.setenv("OSTRAKA_USER", "root")
    monkeypatch.setenv("OSTRAKA_PASSWORD", "pw")
    assert guarded("put", "k", "v") == (0, "OK\n")
    assert guarded("watch", "k", "--rev", "1", "--count", "1") == (0, "PUT\nk\nv\n")
    assert guarded("lock", "a-lock", "true") == (0, "")
    for command in ("status", "members", "member list", "ls", "lease list", f"snapshot save {tmp_path}/backup"):
        code, shown = guarded(*command.split())
        assert code == 0, shown
    shown = guarded("doctor")[1]  # The disk of this machine may be slow.
    assert "leads" in shown and "request failed" not in shown and "can't be read" not in shown
    assert json.loads(guarded("user", "list", "-o", "json")[1])["users"] == ["ada", "root"]


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")  # The threads are those of the tests.
def test_the_password_is_asked_for_on_the_terminal(secured: list[str], guarded: Command) -> None:
    """The terminal does not show the password, and standard input is not read."""
    process, terminal = pty.fork()
    if not process:
        os.execv(sys.executable, [sys.executable, "-m", "ostraka.cli", "put", *secured, "--user=root", "k", "v"])
    shown = b""
    with open(terminal, "r+b", buffering=0) as screen, contextlib.suppress(OSError):  # OSError: the process has ended.
        while read := screen.read(1000):
            shown += read
            if shown == b"Password: ":
                screen.write(b"pw\n")
    assert os.waitstatus_to_exitcode(os.waitpid(process, 0)[1]) == 0
    assert shown.split() == [b"Password:", b"OK"]


def test_a_new_password_can_come_from_standard_input(ours: Command, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"two words\n")))
    assert ours("user", "add", "eve", "--interactive=false") == (0, "User eve created\n")
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"\n")))
    with pytest.raises(SystemExit):
        ours("user", "passwd", "eve", "--interactive=false")
    assert ours("user", "delete", "eve")[0] == 0


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("get k --key x", "--key needs --cert"),
        ("role grant-permission r read k --prefix --from-key", "only one of END, --prefix and --from-key"),
        ("role grant-permission r all k", "invalid choice"),
        ("user add :pw", "the name of the user must have"),
        ("put k -Xmx2g --user=root:secret", "put -- before it"),
    ],
)
def test_usage_errors(capsys: pytest.CaptureFixture[str], command: str, message: str) -> None:
    with pytest.raises(SystemExit) as ended:
        main(command.split())
    shown = capsys.readouterr().err
    assert ended.value.code == 2 and message in shown and "secret" not in shown


def test_a_missing_file_is_a_usage_error(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["get", "k", "--cacert", "/missing.crt"]) == 2
    assert "/missing.crt can't be read: No such file" in capsys.readouterr().err
