"""The manual's examples of probes, passwords, settings, limits and installations. tests/advice has the procedures."""

import io
import re
from contextlib import closing
from pathlib import Path

import pytest

from ostraka.cli.__main__ import main
from ostraka.cli.serve.command import configure
from ostraka.client import Put
from ostraka.errors import OstrakaError
from ostraka.harness.cluster import SERVE, free_ports
from tests.conftest import CONSENSUS
from tests.deploy.manual import PAGES, REFERENCE, Manual, commands_of, shell
from tests.deploy.shipped import ROOT
from tests.process.recorder import until
from tests.process.security.secured import Nodes, address, client_at, url_of
from tests.timeouts import WHILE_STARTING

pytestmark = pytest.mark.medium


@pytest.mark.real("the manual's commands")
@pytest.mark.skipif(CONSENSUS != "raft", reason="the page shows the default engine")
@pytest.mark.timeout(300)
def test_a_member_has_the_documented_limits_and_answers_the_probe(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    with closing(Nodes(saves_backups=False)) as nodes:
        manual = Manual(nodes, capsys)
        manual.do(f"init {address()}")
        nodes.start("cluster/n1")
        check_the_size_limits()
        probe = manual.text("cluster: curl", ("https://db1.example.com:2379", url_of("cluster/n1")))
        until(lambda: shell(f"no_proxy='*' {probe}").strip() == "ok", "it is ready")


def check_the_size_limits():
    """The first table of limits.md."""
    limit = 3 << 19
    with client_at("cluster/n1", timeout=WHILE_STARTING) as client:
        client.put("big", bytes(limit - 20))
        with pytest.raises(OstrakaError) as refusal:
            client.put("big", bytes(limit))
        [shown] = re.findall(r"etcdserver: request is too large.*", (REFERENCE / "limits.md").read_text())
        assert shown in str(refusal.value)

        puts = [Put(str(number), "") for number in range(129)]
        client.txn().then(*puts[:128]).otherwise(*puts[:128]).commit()
        with pytest.raises(OstrakaError, match="too many operations in txn request"):
            client.txn().then(*puts).commit()

        @client.transactional
        def put_many(transaction, size):
            for number in range(1024):
                transaction.put(str(number), bytes(size))

        put_many(1)
        with pytest.raises(OstrakaError, match="too large"):
            put_many(limit // 1024)


@pytest.mark.real("the manual's commands")
@pytest.mark.skipif(CONSENSUS != "raft", reason="the page shows the default engine")
def test_a_forgotten_root_password_is_reset(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    client, peer = (f"127.0.0.1:{port}" for port in free_ports(2))
    usual = f"--listen-client-urls http://{client} --advertise-client-urls http://{client}"
    usual += f" --listen-peer-urls http://{peer}"

    def run(command):
        return main([*command.split(), f"--timeout={WHILE_STARTING}"])

    def restart(command):
        nodes.close()
        nodes.spawn("member", *SERVE[:-1], *command.split())

    with closing(Nodes()) as nodes:
        steps = Manual(nodes, capsys).texts("users: (openssl|serve …|user passwd root) ")
        certificate, serve, passwd = (step.replace("127.0.0.1:2379", client) for step in steps)
        restart(f"serve {usual}")
        for command in ("user add root:forgotten", "auth enable"):
            assert run(f"{command} --endpoints {client}") == 0

        shell(certificate)
        restart(serve.replace("…", usual))
        with monkeypatch.context() as patch:
            patch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"new\n")))
            assert run(f"{passwd} --interactive=false") == 0

        restart(f"serve {usual}")
        assert run(f"user list --endpoints {client} --user root:new") == 0
        assert run(f"user list --endpoints {client} --user root:forgotten") == 1


@pytest.mark.parametrize("page", ["reference/configuration.md", "operate/monitoring.md"])
def test_the_server_accepts_the_examples_of_settings(page, tmp_path):
    examples = re.findall(r"```yaml\n(.*?)```", (ROOT / "docs" / page).read_text(), re.DOTALL)
    assert examples
    file = Path(tmp_path, "ostraka.yaml")
    file.write_text("name: default")
    default, _ = configure([f"--config-file={file}"], {})
    for example in examples:
        file.write_text(example)
        config, _ = configure([f"--config-file={file}"], {})
        assert config != default, example


def test_the_commands_for_installing_are_those_in_the_shipped_files():
    files = "".join(
        (ROOT / "deploy" / name).read_text() for name in ("ostraka.service", "Containerfile", "compose.yaml")
    )
    files += (ROOT / ".github/workflows/scheduled.yaml").read_text()  # It runs those for Windows.
    commands = commands_of(PAGES / "install.md") + commands_of(REFERENCE / "platforms.md")
    assert commands and not [each for each in commands if each not in files]
