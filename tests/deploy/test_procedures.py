"""The documented commands of the image and of the systemd unit, and the switch to TLS, with real processes.

Only paths are replaced. Members with fixed ports run in a network namespace of their own.
"""

from __future__ import annotations

import argparse
import os
import re
import shlex
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from ostraka.api import etcd
from ostraka.api.services import MIRROR_STATUS
from ostraka.cli.__main__ import main
from ostraka.cli.command_table import TOP_LEVEL, Group
from ostraka.cli.serve.command import configure
from ostraka.client import Client
from ostraka.errors import ConfigurationError
from ostraka.harness.cluster import Cluster
from tests.certificates import Authority
from tests.deploy.shipped import ROOT, documented_commands, image_command, image_instructions, image_variables
from tests.process.conftest import STEADY
from tests.process.recorder import until
from tests.process.security.tls_settings import ETCDCTL
from tests.timeouts import WHILE_STARTING

pytestmark = pytest.mark.real("the manual's commands")

BIN = Path(sys.executable).parent
ISOLATED = ("unshare", "--map-root-user", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh")


@contextmanager
def isolated(command: Sequence[str], variables: Mapping[str, str], log: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Run a member with only these variables. It must end with the exit code 0 after SIGTERM."""
    if subprocess.run(["env", *ISOLATED, "true"], capture_output=True, check=False).returncode:
        pytest.skip("this user can't make a network namespace")
    path = {"PATH": f"{BIN}:{os.environ['PATH']}"}
    with log.open("wb") as output:
        process = subprocess.Popen([*ISOLATED, *command], env={**path, **variables}, stdout=output, stderr=output)
    try:
        until(lambda: process.poll() is not None or "ready to serve" in log.read_text(), "the member is ready")
        assert process.poll() is None, log.read_text()
        yield process
        process.terminate()
        assert process.wait() == 0, log.read_text()
    finally:
        process.kill()
        process.wait()


def beside(member: subprocess.Popen[bytes], *words: str) -> str:
    """The output of `ostraka` in the network of this member."""
    enter = ("nsenter", "--target", str(member.pid), "--user", "--net", "--preserve-credentials")
    return subprocess.run([*enter, BIN / "ostraka", *words], stdout=subprocess.PIPE, text=True, check=True).stdout


@pytest.mark.slow
def test_the_image_starts_with_its_documented_command_and_keeps_its_data(tmp_path: Path) -> None:
    build, run = map(shlex.split, documented_commands("Containerfile"))
    docker = argparse.ArgumentParser()  # It refuses options that this test does not imitate.
    docker.add_argument("--read-only", action="store_true")
    for name in ("-v", "-p", "image"):
        docker.add_argument(name)
    options = docker.parse_args(run[2:])
    assert build == ["docker", "build", "-f", "deploy/Containerfile", "-t", options.image, "-t", build[-2], "."]
    assert options.p.startswith("127.0.0.1:"), "the node has neither TLS nor users"
    volume, port = options.v.partition(":")[2], options.p.rpartition(":")[2]
    assert [volume, "/tmp"] == image_instructions("VOLUME")
    variables = {name: value.replace(volume, str(tmp_path / "volume")) for name, value in image_variables().items()}
    published = f"127.0.0.2:{port}"  # A published port reaches a container at another address than localhost.
    with isolated(image_command(), variables, tmp_path / "log") as member:
        assert beside(member, "put", "key", "value", "--endpoints", published) == "OK\n"
    assert (tmp_path / "volume").is_dir()
    with isolated(image_command(), variables, tmp_path / "log") as member:
        assert beside(member, "get", "key") == "key\nvalue\n"


@pytest.mark.parametrize("prefix", ["ETCD", "OSTRAKA"])
def test_the_variables_of_a_container_replace_the_urls_of_the_image(prefix: str) -> None:
    own = {f"{prefix}_{name}_CLIENT_URLS": "https://127.0.0.1:1" for name in ("LISTEN", "ADVERTISE")}
    config, warnings = configure(["--auto-tls"], image_variables() | own)
    assert config.listen_client_urls == config.advertise_client_urls == ("https://127.0.0.1:1",) and not warnings


@pytest.mark.parametrize("source", ["ETCD_DATA_DIR", "ETCD_CONFIG_FILE", "OSTRAKA_DATA_DIR"])
def test_data_is_where_the_user_put_it_unless_an_earlier_image_has_overridden_that(source: str, tmp_path: Path) -> None:
    own, default, file = tmp_path / "own", tmp_path / "default", tmp_path / "file"
    file.write_text(f"data-dir: {own}")
    variables = image_variables() | {"OSTRAKA_DEFAULT_DATA_DIR": str(default)}
    variables[source] = str(file if "FILE" in source else own)
    assert configure([], variables)[0].data_dir == own
    default.mkdir()
    (default / "identity").touch()
    assert configure([], variables)[0].data_dir == (own if source == "OSTRAKA_DATA_DIR" else default)
    own.symlink_to(default)
    assert configure([], variables)[0].data_dir == own


@pytest.mark.parametrize("source", ["ETCD_DATA_DIR", "OSTRAKA_DATA_DIR"])
def test_a_node_does_not_start_empty_above_the_data_of_a_remounted_volume(source: str, tmp_path: Path) -> None:
    variables = image_variables() | {"OSTRAKA_DEFAULT_DATA_DIR": str(tmp_path / "data/member"), source: str(tmp_path)}
    (nested := tmp_path / "member").mkdir()
    (nested / "identity").touch()
    with pytest.raises(ConfigurationError, match="has no data, but"):
        configure([], variables)
    assert configure([], variables | {"OSTRAKA_DATA_DIR": str(nested)})[0].data_dir == nested
    (tmp_path / "identity").touch()
    assert configure([], variables)[0].data_dir == tmp_path


@pytest.mark.slow
def test_the_data_of_an_earlier_image_is_found_and_moved_as_the_doctor_says(tmp_path: Path) -> None:
    own, default, log = tmp_path / "own", tmp_path / "default", tmp_path / "log"
    variables = image_variables() | {"OSTRAKA_DEFAULT_DATA_DIR": str(default), "ETCD_DATA_DIR": str(own)}
    script, installed = image_instructions("COPY")[-1].split()
    with isolated([str(ROOT / script)], variables | {"ETCD_DATA_DIR": str(default)}, log) as member:
        beside(member, "put", "key", "value")
    with isolated([image_command()[0], installed], variables, log) as member:
        until(lambda: f"copy all files of {default} into {own}" in beside(member, "nodes"), "there is a finding")
    shutil.copytree(default, own)
    with pytest.raises(ConfigurationError, match="both have data"):
        configure([], variables)
    with isolated(image_command(), variables | {"OSTRAKA_DATA_DIR": str(own)}, log) as member:
        assert beside(member, "get", "key") == "key\nvalue\n"


@pytest.mark.medium
def test_the_image_has_each_command_that_a_finding_names() -> None:
    texts = [path.read_text() for path in (ROOT / "src/ostraka").rglob("*.py")]
    advice = "".join(text for text in texts if re.search(r"\b(Problem|Finding)\(", text))
    assert not re.findall(r"`etcd[cu]tl .*", advice) and "`ostraka defrag`" in advice
    for name, word in re.findall(r"`ostraka ([a-z-]+) ?([a-z-]*)", advice):
        command = TOP_LEVEL.commands[name]
        assert not isinstance(command, Group) or word in ("", *command.commands)


@pytest.mark.medium
def test_alarms_are_cleared_and_nodes_defragmented_without_etcdctl(tmp_path: Path, capsys) -> None:
    with Cluster(tmp_path, 1, flags=STEADY) as cluster:
        cluster.start()
        options = f"--endpoints={cluster.endpoints[0]}", f"--timeout={WHILE_STARTING}"
        with Client(cluster.endpoints, timeout=WHILE_STARTING) as client:
            until(lambda: client.call(MIRROR_STATUS, etcd.MirrorStatusRequest()).command_version > 1, "it has alarms")
            alarm = etcd.AlarmRequest(action="ACTIVATE", memberID=10, alarm="CORRUPT")
            client.call("/etcdserverpb.Maintenance/Alarm", alarm)
        for command in ("alarm list", "alarm disarm", "alarm list", "defrag"):
            assert main([*command.split(), *options]) == 0
        assert capsys.readouterr().out == 2 * "member a: CORRUPT\n" + f"{cluster.endpoints[0]} is defragmented\n"


@pytest.mark.slow
def test_the_unit_is_installed_and_started_as_its_first_lines_say(tmp_path: Path) -> None:
    """`make test-wheels` tests the installation of the package."""
    install, copy, enable, *_ = documented_commands("ostraka.service")
    (tmp_path / "etc/systemd/system").mkdir(parents=True)
    subprocess.run(copy.replace(" /etc/", f" {tmp_path}/etc/"), shell=True, cwd=ROOT, check=True)
    unit = (tmp_path / f"etc/systemd/system/{enable.split()[-1]}.service").read_text()
    settings = dict(re.findall(r"^(\w+)=(.*)", unit.replace("%S", str(tmp_path)), re.MULTILINE))
    environment = re.search(r"-m venv (\S+)", install)[1]
    command = shlex.split(settings["ExecStart"].replace(f"{environment}/bin", shlex.quote(str(BIN))))
    file, example = re.search(r"Settings go to (\S+), one in each line: (\S+)\.", unit).groups()
    assert settings["EnvironmentFile"] == f"-{file}" and settings["Type"] == "notify"
    variables = dict(line.split("=", 1) for line in (settings["Environment"], example))
    variables |= {"NOTIFY_SOCKET": f"{tmp_path}/n", "WATCHDOG_USEC": f"{settings['WatchdogSec']}000000"}
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(variables["NOTIFY_SOCKET"])
        with isolated(command, variables, tmp_path / "log") as member:
            assert {systemd.recv(100), systemd.recv(100)} == {b"WATCHDOG=1", b"READY=1"}
            assert example.partition("=")[2] in beside(member, "members").split()
    assert any((tmp_path / settings["StateDirectory"]).iterdir())


@pytest.mark.slow
def test_the_members_of_a_running_cluster_switch_to_tls(tmp_path: Path) -> None:
    page = (ROOT / "docs/operate/tls.md").read_text().partition("take two rounds:")[2].strip().partition("\n\n")[0]
    first, second = (re.findall(r"`([^`]+)`", step) for step in re.split(r"^\d\. ", page, flags=re.MULTILINE)[1:])
    authority = Authority(tmp_path)
    cert, key = authority.issue("member", ["127.0.0.1"])
    files = {"--peer-cert-file": cert, "--peer-key-file": key, "--peer-trusted-ca-file": authority.ca_file}
    tls = [f"{flag}={files[flag]}" for flag in first]
    with Cluster(tmp_path / "cluster", 3, flags=STEADY) as cluster:
        cluster.start()

        def restart(node, flags: Sequence[str]) -> None:
            node.kill()
            cluster.launch(node, flags)
            cluster.await_ready()
            with Client([node.endpoint], timeout=WHILE_STARTING) as client:
                client.put(node.name, "value")

        for node in cluster.nodes:
            restart(node, tls)
        with Client(cluster.endpoints) as client:
            ids = {member.name: member.id for member in client.members()}
        for node in cluster.nodes:
            url = node.peer_url.replace("http:", "https:")
            update = second[0].replace("ID", f"{ids[node.name]:x}").replace("https://HOST:2380", url).split()
            subprocess.run([ETCDCTL, f"--endpoints={node.endpoint}", *update[1:]], check=True, capture_output=True)
            initial = ",".join(f"{each.name}={url if each is node else each.peer_url}" for each in cluster.nodes)
            restart(node, [*tls, *(f"{flag}={initial if flag == '--initial-cluster' else url}" for flag in second[1:])])
        with Client(cluster.endpoints) as client:
            assert all(member.peer_urls[0].startswith("https://") for member in client.members())
