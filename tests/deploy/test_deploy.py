"""The files in deploy/: each is checked by its own tool, and members start with the settings in it.

There is no container engine and no Kubernetes here. So the members run as processes with the arguments and variables of
the containers. Each has an address of its own on the loopback device, in the place of its host name. As root, they have
no capabilities, and can write only to their volume.
"""

from __future__ import annotations

import contextlib
import os
import re
import shlex
import shutil
import subprocess
import sys
import urllib.request
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import yaml

from ostraka import __version__
from ostraka.cli.__main__ import main
from ostraka.client import Client
from tests.certificates import Authority
from tests.deploy.shipped import image_command, image_instructions, image_variables
from tests.process.recorder import until
from tests.timeouts import WHILE_STARTING

ROOT = Path(__file__).parent.parent.parent
CHART = ROOT / "deploy" / "helm" / "ostraka"
BIN = Path(sys.executable).parent
COMMAND = (sys.executable, "-P", "-m", "ostraka.cli")
READ_ONLY = (
    'mount --bind "$0" "$0" && mount -o remount,bind,ro / && exec setpriv --bounding-set=-all --no-new-privs "$@"'
)


class Container(NamedTuple):
    """A member in a container file."""

    host: str
    arguments: Sequence[str]
    variables: Mapping[str, str]


def tool(name: str) -> str:
    path = BIN / name
    if not path.exists():
        pytest.skip(f"{name} is not installed")
    return str(path)


def rendered(*settings: str) -> list[Any]:
    command = [tool("helm"), "template", "db", str(CHART), "--namespace", "data", *settings]
    return list(yaml.safe_load_all(subprocess.run(command, capture_output=True, text=True, check=True).stdout))


def pods(*settings: str, of: str = "db") -> list[Container]:
    """The containers of one of the chart's StatefulSets."""
    [found] = [each for each in rendered(*settings) if each["kind"] == "StatefulSet" and each["metadata"]["name"] == of]
    [container] = found["spec"]["template"]["spec"]["containers"]
    names = [f"{found['metadata']['name']}-{number}" for number in range(found["spec"]["replicas"])]
    domain = f"{found['spec']['serviceName']}.data.svc"
    return [
        Container(f"{name}.{domain}", [each.replace("$(POD_NAME)", name) for each in container["args"]], {})
        for name in names
    ]


def test_the_chart_and_its_image_have_the_version_of_the_package() -> None:
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == __version__
    assert re.findall(r"image: \S+:(\S+)", yaml.dump(rendered())) == [__version__]


def composed() -> list[Container]:
    """The services of the compose file."""
    services = yaml.safe_load((ROOT / "deploy" / "compose.yaml").read_text())["services"]
    arguments = image_command()[1:]
    return [Container(name, arguments, image_variables() | each["environment"]) for name, each in services.items()]


class Machines(contextlib.ExitStack):
    """The processes of containers. Each host has an address on the loopback device, and a volume."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self.directory = directory
        self.addresses: dict[str, str] = {}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def address(self, host: str) -> str:
        net = f"127.{1 + os.getpid() % 250}.{1 + os.getpid() // 250 % 250}"
        return self.addresses.setdefault(host, f"{net}.{len(self.addresses) + 1}")

    def local(self, text: str, host: str) -> str:
        """An argument of a container, with the addresses and paths of this machine."""

        def replace(found: re.Match[str]) -> str:
            return f"//{self.address(host if found[1] in ('0.0.0.0', 'localhost') else found[1])}:"

        text = re.sub(r"//([\w.-]+):", replace, text).replace("=/tls/", f"={self.directory}/tls/")
        return text.replace("/data/", f"{self.directory / host}/")

    def start(self, each: Container) -> None:
        volume = self.directory / each.host
        volume.mkdir(exist_ok=True)
        command = [*COMMAND, *(self.local(argument, each.host) for argument in each.arguments)]
        if os.geteuid() == 0 and shutil.which("unshare") and shutil.which("setpriv"):
            command = ["unshare", "--mount", "sh", "-c", READ_ONLY, str(volume), *command]
        variables = {name: self.local(value, each.host) for name, value in each.variables.items()}
        log = self.enter_context(self.log(each).open("wb"))
        process = subprocess.Popen(command, env={**os.environ, **variables}, stdout=log, stderr=log)
        self.processes[each.host] = process
        self.callback(process.wait)
        self.callback(process.kill)

    def stop(self, each: Container) -> None:
        self.processes[each.host].terminate()
        assert self.processes[each.host].wait(30) == 0

    def log(self, each: Container) -> Path:
        return self.directory / f"{each.host}.log"

    def endpoint(self, each: Container) -> str:
        return f"{self.address(each.host)}:2379"

    def await_ready(self, *containers: Container) -> None:
        endpoints = [self.endpoint(each) for each in containers]
        until(lambda: all(map(ready, endpoints)), "\n".join(["all are ready", *map(str, map(self.log, containers))]))


@contextlib.contextmanager
def running(containers: Sequence[Container], directory: Path) -> Iterator[list[str]]:
    """Run these members, and return their endpoints."""
    with Machines(directory) as machines:
        for each in containers:
            machines.start(each)
        machines.await_ready(*containers)
        yield [machines.endpoint(each) for each in containers]


def procedure(title: str) -> list[list[str]]:
    """The commands of the manual's paragraph with this title."""
    text = (ROOT / "docs/operate/deploying.md").read_text().partition(f"**{title}.**")[2].partition("\n**")[0]
    return [shlex.split(line) for line in text.splitlines() if line.startswith("    ")]


def follow(title: str, machines: Machines, containers: list[Container]) -> list[Container]:
    """Run the commands of a procedure, and react as Kubernetes does. Returns the pods afterwards."""
    for words in procedure(title):
        named = {each.host.partition(".")[0]: each for each in containers}
        match words:
            case ["kubectl", "exec", "--namespace", "data", name, "--", "ostraka", *arguments]:
                local = [machines.local(each, named[name].host) for each in arguments]
                assert main([*local, "--endpoints", machines.endpoint(named[name])]) == 0
            case ["kubectl", "delete", "--namespace", "data", claim, pod]:
                each = named[pod.removeprefix("pod/")]
                assert claim == pod.replace("pod/", "pvc/data-")
                machines.stop(each)
                shutil.rmtree(machines.directory / each.host)
                machines.start(each)
                until(lambda each=each: "has been started before" in machines.log(each).read_text(), "the pod waits")
                with urllib.request.urlopen(f"http://{machines.address(each.host)}:2381/livez", timeout=30) as answer:
                    assert answer.status == 200
            case ["helm", "upgrade", "db", "deploy/helm/ostraka", "--namespace", "data", "--reuse-values", *settings]:
                containers = pods(*settings)
                for each in reversed(containers):  # A rolling update waits until each pod is ready.
                    if each.host in machines.processes:
                        machines.stop(each)
                    machines.start(each)
                    machines.await_ready(each)
            case _:
                raise AssertionError(f"an unknown command: {words}")
    machines.await_ready(*containers)
    return containers


def ready(endpoint: str) -> bool:
    with contextlib.suppress(OSError), urllib.request.urlopen(f"http://{endpoint}/readyz", timeout=5) as answer:
        return answer.status == 200
    return False


@pytest.mark.parametrize("containers", [composed, pods], ids=["compose", "helm"])
def test_the_members_form_a_cluster(containers: Any, tmp_path: Path) -> None:
    with running(containers(), tmp_path) as endpoints, Client(endpoints, timeout=WHILE_STARTING) as client:
        client.put("key", "value")
        for endpoint in endpoints:
            with Client([endpoint], timeout=WHILE_STARTING) as one:
                assert one.get("key").value == b"value"
        assert len(client.members()) == 3


@pytest.mark.timeout(150)
@pytest.mark.parametrize(
    ("title", "count", "scheme"), [("A lost volume", 3, "http"), ("More members", 4, "http"), ("TLS", 3, "https")]
)
def test_a_procedure_of_the_manual_works(title: str, count: int, scheme: str, tmp_path: Path) -> None:
    containers = pods()
    with Machines(tmp_path) as machines:
        Authority(tmp_path / "tls" / "peer").issue("tls", [machines.address(each.host) for each in containers])
        for each in containers:
            machines.start(each)
        machines.await_ready(*containers)
        with Client([machines.endpoint(containers[0])], timeout=WHILE_STARTING) as client:
            client.put("key", "value")
        assert procedure(title)
        for each in follow(title, machines, containers):
            with Client([machines.endpoint(each)], timeout=WHILE_STARTING) as client:
                assert client.get("key").value == b"value"
                until(
                    lambda client=client: (
                        [one.peer_urls[0].split(":")[0] for one in client.members()] == [scheme] * count
                    ),
                    "all members have their URLs",
                )


def test_data_nodes_join_by_one_number(tmp_path: Path) -> None:
    settings = "--set", "replicaCount=1,dataNodes=1,settings.corrupt-check-time=1h"
    [member], [node] = pods(*settings), pods(*settings, of="db-data")
    services = {each["metadata"]["name"] for each in rendered(*settings) if each["kind"] == "Service"}
    assert services == {"db", "db-members", "db-data", "db-data-nodes"}
    with Machines(tmp_path) as machines:
        machines.addresses["db.data.svc"] = machines.address(member.host)
        machines.start(node)
        machines.start(member)
        machines.await_ready(member, node)
        with Client([machines.endpoint(node)], timeout=WHILE_STARTING) as client:
            assert [each.name for each in client.members()] == ["db-0"]


def test_the_chart_is_valid() -> None:
    subprocess.run([tool("helm"), "lint", "--strict", str(CHART)], check=True, stdout=subprocess.DEVNULL)


def test_the_chart_uses_tls_and_further_settings() -> None:
    names = ["--set", "tls.clientSecret=clients,tls.peerSecret=peers,replicaCount=1,settings.max-txn-ops=500"]
    [member] = pods(*names)
    assert "--initial-cluster=db-0=https://db-0.db-members.data.svc:2380" in member.arguments
    assert "--advertise-client-urls=https://db-0.db-members.data.svc:2379" in member.arguments
    assert {"--trusted-ca-file=/tls/client/ca.crt", "--peer-trusted-ca-file=/tls/peer/ca.crt"} <= {*member.arguments}
    assert "--max-txn-ops=500" in member.arguments
    assert "https://$(POD_NAME).db-members.data.svc:2379" in str(rendered(*names)), "the endpoint for `kubectl exec`"


def test_large_numbers_are_written_in_full(tmp_path: Path) -> None:
    """Helm reads numbers as floats from files, and from the last release for `--reuse-values`."""
    values = tmp_path / "values.yaml"
    values.write_text("settings: {quota-backend-bytes: 4294967296, cors: '*'}")
    assert {"--quota-backend-bytes=4294967296", "--cors=*"} <= {*pods("--values", str(values))[0].arguments}


def test_the_container_file_is_valid() -> None:
    subprocess.run([tool("hadolint"), "--no-color", str(ROOT / "deploy" / "Containerfile")], check=True)


def test_the_systemd_unit_is_valid(tmp_path: Path) -> None:
    if shutil.which("systemd-analyze") is None:
        pytest.skip("systemd is not installed")
    text = (ROOT / "deploy" / "ostraka.service").read_text()
    [command] = re.findall(r"^ExecStart=(.*)", text, re.MULTILINE)
    program, *arguments = shlex.split(command)
    assert (Path(program).name, arguments) == ("ostraka", ["serve"])
    unit = tmp_path / "ostraka.service"
    unit.write_text(text.replace(program, shlex.quote(sys.executable)))
    found = subprocess.run(["systemd-analyze", "verify", str(unit)], capture_output=True, text=True, check=False)
    assert (found.returncode, found.stderr) == (0, "")


def test_data_nodes_get_zones_in_a_release_of_an_older_chart() -> None:
    """With `--reuse-values`, Helm takes the defaults of the old chart. So a newer setting is absent, as with `null`."""
    assert rendered("--set", "dataNodes=6,zoneField=null,joinSecret=null,rolling=null,zoneKey=null") == rendered(
        "--set", "dataNodes=6"
    )
    assert "OSTRAKA_ZONE" not in str(rendered("--set", "dataNodes=6,zoneField="))


@pytest.mark.parametrize(
    ("settings", "held"),
    [("dataNodes=6", [0, 6]), ("dataNodes=6,rolling=dataNodes", [3, 0]), ("dataNodes=0,rolling=dataNodes", [0])],
)
def test_an_update_restarts_one_ready_pod_at_a_time_and_pods_spread(settings: str, held: list[int]) -> None:
    sets = [each["spec"] for each in rendered("--set", settings) if each["kind"] == "StatefulSet"]
    assert [each["updateStrategy"]["rollingUpdate"] for each in sets] == [{"partition": count} for count in held]
    for pod in [each["template"]["spec"] for each in sets]:
        assert pod["containers"][0]["readinessProbe"]["httpGet"]["path"] == "/readyz"
        assert "topology.kubernetes.io/zone" in [each["topologyKey"] for each in pod["topologySpreadConstraints"]]


def test_only_members_get_the_location_and_the_identity_for_backups() -> None:
    settings = "dataNodes=1,backups.url=s3://b/p,backups.secret=keys,backups.serviceAccountName=saver"
    members, nodes = [
        each["spec"]["template"]["spec"] for each in rendered("--set", settings) if each["kind"] == "StatefulSet"
    ]
    [container] = members["containers"]
    assert "--backup-dir=s3://b/p" in container["args"] and container["envFrom"] == [{"secretRef": {"name": "keys"}}]
    assert members["serviceAccountName"] == "saver" and not re.search("saver|keys|s3:", str(nodes))
    assert rendered("--set", "backups=null") == rendered()


@pytest.mark.parametrize("change", ["backups.url=s3://b/p", "backups.secret=keys", "settings.backup-keep=9"])
def test_an_upgrade_fails_if_no_member_would_get_new_settings_of_backups(tmp_path: Path, change: str) -> None:
    def upgrade(installed: str, settings: str) -> str:
        [running, _] = [each for each in rendered("--set", f"dataNodes=1,{installed}") if each["kind"] == "StatefulSet"]
        (tmp_path / "running.yaml").write_text(yaml.safe_dump({"running": running}))
        command = [tool("helm"), "template", "db", "chart", "-f", "running.yaml", "--set", f"dataNodes=1,{settings}"]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False).stderr

    names = (
        shutil.copytree(CHART, tmp_path / "chart") / "templates/_names.tpl"
    )  # Without Kubernetes, `lookup` is empty.
    names.write_text(re.sub(r":= lookup .*", ":= .Values.running }}", names.read_text()))
    assert "add --set rolling=members" in upgrade("", f"rolling=dataNodes,{change}")
    assert not upgrade("", f"rolling=members,{change}") and not upgrade(change, f"rolling=dataNodes,{change}")


def test_the_directory_of_the_manual_is_writable_for_the_unit_the_image_and_the_chart() -> None:
    [path] = re.findall(r"serve --backup-dir (\S+)", (ROOT / "docs/operate/backup.md").read_text())
    assert f"\nReadWritePaths=-{path}\n" in (ROOT / "deploy" / "ostraka.service").read_text()
    assert path in image_instructions("RUN")[0].split()
    [found] = [each for each in rendered("--set", "backups.claim=shared") if each["kind"] == "StatefulSet"]
    pod = found["spec"]["template"]["spec"]
    assert {"name": "backups", "persistentVolumeClaim": {"claimName": "shared"}} in pod["volumes"]
    assert {"name": "backups", "mountPath": path} in pod["containers"][0]["volumeMounts"]
    assert f"--backup-dir={path}" in pod["containers"][0]["args"]
