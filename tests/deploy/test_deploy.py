"""The files in deploy/: each is checked by its own tool, and members start with the settings in it.

There is no container engine and no Kubernetes here. So the members run as processes with the arguments and variables of
the containers. Each has an address of its own on the loopback device, in the place of its host name. As root, they have
no capabilities, and can write only to their volume.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import urllib.request
from base64 import b64decode
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any
from urllib.error import HTTPError

import pytest
import yaml

from ostraka import __version__
from ostraka.cli.__main__ import main
from ostraka.cli.serve.command import configure
from ostraka.client import Client
from tests.certificates import Authority
from tests.deploy.shipped import (
    CHART,
    Container,
    config_map_variables,
    image_command,
    image_instructions,
    image_variables,
    pods,
    procedure,
    rendered,
    tool,
)
from tests.process.recorder import until
from tests.timeouts import WHILE_STARTING

pytestmark = [pytest.mark.medium, pytest.mark.real("Helm, and the processes of its chart")]


ROOT = Path(__file__).parent.parent.parent
COMMAND = (sys.executable, "-P", "-m", "ostraka.cli")
READ_ONLY = (
    'mount --bind "$0" "$0" && mount -o remount,bind,ro / && exec setpriv --bounding-set=-all --no-new-privs "$@"'
)


def test_the_chart_and_its_image_have_the_version_of_the_package() -> None:
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == __version__
    assert re.findall(r"image: \S+:(\S+)", yaml.dump(rendered())) == [__version__] * 2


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


def follow(title: str, machines: Machines, containers: list[Container]) -> list[Container]:
    """Run the commands of a procedure, and react as Kubernetes does. Returns the pods afterwards."""
    for words in procedure(title):
        named = {each.host.partition(".")[0]: each for each in containers}
        match words:
            case ["kubectl", "delete", "--namespace", "data", "--wait=false", claim, pod]:
                each = named[pod.removeprefix("pod/")]
                assert claim == pod.replace("pod/", "pvc/data-")
                machines.stop(each)
                shutil.rmtree(machines.directory / each.host)
                machines.start(each)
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
    with contextlib.suppress(OSError):
        try:
            with urllib.request.urlopen(f"http://{endpoint}/readyz", timeout=5) as answer:
                return answer.status == 200
        except HTTPError as error:
            error.close()
    return False


@pytest.mark.slow
@pytest.mark.parametrize("containers", [composed, pods], ids=["compose", "helm"])
def test_the_members_form_a_cluster(containers: Any, tmp_path: Path) -> None:
    with running(containers(), tmp_path) as endpoints, Client(endpoints, timeout=WHILE_STARTING) as client:
        with client.session() as session:  # A stall of the machine may cause an election.
            session.put("key", "value")
        for endpoint in endpoints:
            with Client([endpoint], timeout=WHILE_STARTING) as one:
                assert one.get("key").value == b"value"
        assert len(client.members()) == 3
        if containers is pods:
            trim = ["node", "trim", "db=1", f"--endpoints={endpoints[0]}", f"--timeout={WHILE_STARTING}"]
            until(lambda: main(trim) == 0, "two members are removed")
            with Client(endpoints[0], timeout=WHILE_STARTING) as last:  # A removed member may end during a call.
                assert [each.name for each in last.members()] == ["db-0"] and last.put("key", "alone")


@pytest.mark.slow
@pytest.mark.timeout(150)
@pytest.mark.parametrize(
    ("title", "count", "scheme"),
    [
        ("Replace a lost volume", 3, "http"),
        ("Add members", 4, "http"),
        ("Your own certificates, or cert-manager", 3, "https"),
    ],
)
def test_a_procedure_of_the_manual_works(title: str, count: int, scheme: str, tmp_path: Path) -> None:
    containers = pods()
    with Machines(tmp_path) as machines:
        Authority(tmp_path / "tls" / "peer").issue("tls", [machines.address(each.host) for each in containers])
        for each in containers:
            machines.start(each)
        machines.await_ready(*containers)
        with Client([machines.endpoint(containers[0])], timeout=WHILE_STARTING) as client, client.session() as session:
            session.put("key", "value")  # A stall of the machine may cause an election.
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


@pytest.mark.slow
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
        options = f"--endpoints={machines.endpoint(member)}", f"--timeout={WHILE_STARTING}"
        assert main(["node", "trim", "db=0", *options]) == 1
        assert main(["node", "trim", "db=1", "db-data=0", *options]) == 0 == machines.processes[node.host].wait()


def test_the_chart_is_valid() -> None:
    subprocess.run(
        [tool("helm"), "lint", "--strict", "--set=open=true", str(CHART)], check=True, stdout=subprocess.DEVNULL
    )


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


@pytest.fixture
def upgrade(tmp_path: Path) -> Any:
    """Renders the chart over an installed release. Returns the objects by kind and name, or the error."""
    chart = shutil.copytree(CHART, tmp_path / "chart")
    file = chart / "templates/_upgrade.tpl"  # Without Kubernetes, `lookup` is empty.
    file.write_text(re.sub(r'lookup "\S+" "\w+" \S+', "index $.Values.global", file.read_text()))

    def run(installed: str, settings: str, *claims: str, ready: int = 3) -> Any:
        found = {
            each["metadata"]["name"]: each for each in rendered("--set", installed) if each["kind"] == "StatefulSet"
        }
        found["db"]["status"] = {"updatedReplicas": 3, "readyReplicas": ready}
        objects = {"db-data": {}} | found | dict.fromkeys(claims, True)
        (tmp_path / "installed.yaml").write_text(yaml.safe_dump({"global": objects}))
        command = [tool("helm"), "template", "db", "chart", "-n", "data", "-f", "installed.yaml", "--set", settings]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
        return done.stderr or {
            (each["kind"], each["metadata"]["name"]): each for each in yaml.safe_load_all(done.stdout)
        }

    return run


@pytest.mark.slow
@pytest.mark.parametrize("change", ["backups.url=s3://b/p", "backups.secret=keys", "settings.max-txn-ops=9"])
def test_a_change_reaches_the_members_first_unless_this_upgrade_chooses(upgrade: Any, change: str) -> None:
    def held(installed: str, rolling: str = "dataNodes", **status: int) -> list[int]:
        found = upgrade(f"dataNodes=1,{installed}", f"dataNodes=1,rolling={rolling},{change}", **status)
        sets = [found["StatefulSet", name]["spec"] for name in ("db", "db-data")]
        return [each["updateStrategy"]["rollingUpdate"]["partition"] for each in sets]

    assert held("") == held(change, ready=2) == [0, 1] and held(change) == [3, 0]
    assert held("rolling=dataNodes") == held(change, "members") == [0, 1]
    assert held("rolling=members") == held(change, "") == [3, 0]


@pytest.mark.slow
def test_an_upgrade_removes_nodes_first_and_refuses_what_would_not_start(upgrade: Any) -> None:
    for settings, shrinks in (("replicaCount=1,dataNodes=1", True), ("dataNodes=0", True), ("dataNodes=2", False)):
        job = str(upgrade("dataNodes=1", settings)["Job", "db-trim"])
        assert ("pre-upgrade" in job) == shrinks != ("--if-resolves" in job) and "pre-rollback" in job
    assert upgrade("replicaCount=1", "replicaCount=3", "data-db-2")["StatefulSet", "db"]["spec"]["replicas"] == 3
    assert ("StatefulSet", "db-data") in upgrade("dataNodes=0", "dataNodes=1", "data-db-data-0")
    assert "would bootstrap another cluster" in upgrade("replicaCount=1", "initialClusterState=new")
    assert "other values of `ostraka init`" in upgrade("init.secret=files", "replicaCount=3")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("setting", "reason"),
    [
        ("backup.url=s3://b/p", '["backup"] are unknown'),
        ("tls.enabled=true", '["tls.enabled"] are unknown'),
        ("settings.data-dir=/tmp/x", "must be below /data"),
        ("backups.url=bucket/x", "must be s3://"),
        ("open=null", "any pod could read"),
        ("open=false,tls.clientSecret=clients", "any pod could read"),
        ("open=false,tls.peerSecret=peers", "any pod could read"),
        ("recover=db-3", "is no pod"),
        ("keyspacePorts.a=2479,keyspacePorts.b=2479", "the same port"),
        ("replicaCount=null", "replicaCount"),
        ("replicaCount=0", "replicaCount"),
        ("keyspacePorts.orders=2380", "keyspacePorts"),
        ("settings.require-users=true", "root logs in with a certificate"),
        ("init.release=other/db", "certificates are for other/db"),
    ],
)
def test_a_wrong_value_is_reported(setting: str, reason: str) -> None:
    with pytest.raises(subprocess.CalledProcessError) as failure:
        rendered("--set", setting)
    assert reason in failure.value.stderr


def only(kind: str, settings: str) -> Any:
    [found] = [each for each in rendered("--set", settings) if each["kind"] == kind]
    return found


def test_a_changed_job_has_another_name() -> None:
    changes = "", "image.tag=next", "replicaCount=1", "userId=7", f"fullnameOverride={'x' * 60}"
    names = {only("Job", each)["metadata"]["name"] for each in changes}
    assert len(names) == len(changes) and max(map(len, names)) <= 63


def test_the_hook_passes_before_any_other_object_exists(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    pod = only("Job", "init.secret=files,joinSecret=login")["spec"]["template"]["spec"]
    [container] = pod["containers"]
    sources = [source for each in container["env"] for source in each.get("valueFrom", {}).values()]
    sources += [each["secret"] for each in pod["volumes"] if "secret" in each]
    assert [each["optional"] for each in sources] == [True] * 4
    for has_surplus_pod in (False, True):
        monkeypatch.setattr("ostraka.cli.commands.admin.trim._resolves", lambda _, found=has_surplus_pod: found)
        assert bool(main([*container["args"], f"--cacert={tmp_path}/missing"])) == has_surplus_pod


@pytest.mark.parametrize(
    ("applied", "trims"),
    [
        ("replicaCount=3", False),
        ("replicaCount=1", False),
        ("replicaCount=11", True),
        ("dataNodes=1", True),
        ("", True),
    ],
)
def test_the_job_removes_nodes_only_before_lower_numbers_are_applied(applied: str, trims: bool, tmp_path: Path) -> None:
    [container] = only("Job", "replicaCount=3")["spec"]["template"]["spec"]["containers"]
    config_map = only("ConfigMap", applied) if applied else {}
    (tmp_path / "ostraka").symlink_to("/bin/echo")
    variables = config_map_variables(container, lambda _: config_map) | {"PATH": f"{tmp_path}:{os.defpath}"}
    printed = subprocess.check_output(container["command"] + container["args"], env=variables, text=True)
    assert printed.startswith("node trim db=3 db-data=0") == trims


def test_compose_builds_one_image_for_all_members() -> None:
    services = yaml.safe_load((ROOT / "deploy" / "compose.yaml").read_text())["services"].values()
    assert sum("build" in each for each in services) == 1
    assert {(each["image"], each["pull_policy"]) for each in services} == {("ostraka", "never")}


def test_null_removes_an_unknown_value() -> None:
    assert (
        rendered("--set", "backup.url=s3://b/p,tls.enabled=true", "--set", "backup=null,tls.enabled=null") == rendered()
    )


@pytest.mark.parametrize("setting", ["init.secret=files", "tls.clientSecret=clients,tls.peerSecret=peers"])
def test_a_secure_release_needs_no_consent(setting: str) -> None:
    assert rendered("--set", f"open=false,{setting}") == rendered("--set", setting)


@pytest.mark.slow
def test_an_upgrade_keeps_an_open_release_but_opens_no_secure_one(upgrade: Any) -> None:
    for installed in ("replicaCount=3", "tls.clientSecret=clients"):
        assert upgrade(installed, installed)["StatefulSet", "db"]
    assert "any pod could read" in upgrade("tls.clientSecret=clients,tls.peerSecret=peers", "replicaCount=3")


def test_a_parent_chart_chooses_names_user_and_ports(tmp_path: Path) -> None:
    shutil.copytree(CHART, tmp_path / "charts/ostraka")
    own = {"fullnameOverride": "{{ .Release.Name }}-db", "userId": "", "keyspacePorts": {"orders": 2479}}
    (tmp_path / "Chart.yaml").write_text("{apiVersion: v2, name: shop, version: 1.0.0}")
    (tmp_path / "values.yaml").write_text(
        yaml.safe_dump({"global": {"a": 1}, "ostraka": own | {"dataNodes": 1, "open": True}})
    )
    text = subprocess.check_output([tool("helm"), "template", "shop", tmp_path], text=True)
    assert all(each["metadata"]["name"].startswith("shop-db") for each in yaml.safe_load_all(text))
    assert "runAsUser" not in text and text.count(" port: 2479") == 4 and "urls=orders=http://0.0.0.0:2479" in text
    assert main(["init", "--kubernetes=default/shop-db", f"--dir={tmp_path / 'cluster'}"]) == 0
    command = [tool("helm"), "template", "shop", tmp_path, "-f", tmp_path / "cluster/values.yaml"]
    assert "would be open to all" in subprocess.run(command, capture_output=True, text=True, check=False).stderr


def test_a_new_number_of_members_restarts_no_pod() -> None:
    objects = [*rendered(), *rendered("--set", "replicaCount=1")]
    three, one = [each["spec"]["template"] for each in objects if each["kind"] == "StatefulSet"]
    assert three == one


def test_null_unsets_a_setting_and_numbers_become_text(tmp_path: Path) -> None:
    (tmp_path / "values").write_text("{settings: {max-txn-ops: null}, image: {tag: 20270101}, podAnnotations: {a: 1}}")
    text = str(rendered("-f", str(tmp_path / "values")))
    assert "max-txn-ops" not in text and "ostraka:20270101" in text and "'a': '1'" in text


def test_pods_get_the_output_of_init_and_its_renewal(tmp_path: Path) -> None:
    directory, seen = tmp_path / "cluster", set()
    values = "-f", str(directory / "values.yaml")
    for words in ("--kubernetes=data/db", "--renew"):
        assert main(["init", words, f"--dir={directory}"]) == 0
        [secret] = [each["data"] for each in rendered(*values) if each["kind"] == "Secret"]
        files = {each.name: each.read_bytes() for each in (directory / "pods").iterdir()}
        assert {name: b64decode(text) for name, text in secret.items()} == files and "ca.key" not in files
        seen.add(files["server.crt"])
    flags = [each.replace("/tls/init", str(directory / "pods")) for each in pods(*values)[0].arguments[1:]]
    config, warnings = configure(flags, image_variables())
    assert config.requires_users and config.peer_tls.client_cert_auth and not warnings and len(seen) == 2
    assert main(["init", "--add-member=db4", f"--dir={directory}"]) == 2


@pytest.mark.parametrize("setting", ["", "settings.consensus=pbft", "initialClusterState=new"])
def test_pods_join_and_restore_by_themselves_where_they_can(setting: str) -> None:
    member = pods("--set", f"backups.claim=shared,{setting}")[0]
    variables = member.variables
    assert variables.get("OSTRAKA_AWAIT_RESTORE") == (None if setting else "true")
    if "pbft" not in setting:  # That needs keys.
        assert configure(member.arguments[1:], variables)[0].restores_backups
    assert variables.get("OSTRAKA_AUTO_RESTORE", "false") == "false"
    variables = pods("--set", f"backups.claim=shared,backups.autoRestore=true,{setting}")[0].variables
    assert variables["OSTRAKA_AUTO_JOIN"] == variables["OSTRAKA_AUTO_RESTORE"] == ("false" if setting else "true")


@pytest.mark.parametrize("restores", ["true", "false"])
def test_an_installed_release_never_opens_empty_beside_backups(tmp_path, monkeypatch, restores):
    installed = {"OSTRAKA_AUTO_JOIN": "true", "OSTRAKA_AWAIT_RESTORE": "false", "OSTRAKA_AUTO_RESTORE": restores}
    listed = [{"name": name, "value": value} for name, value in installed.items()]
    answer_lookups(tmp_path, monkeypatch, {"args": ["--backup-dir=/mnt"], "env": listed})
    variables = pods("--set", "backups.claim=shared")[0].variables
    assert (variables["OSTRAKA_AWAIT_RESTORE"], variables["OSTRAKA_AUTO_RESTORE"]) == ("true", restores)


@pytest.mark.parametrize(
    ("installed", "setting", "schedule"),
    [
        ({"args": ["serve"]}, "", (True, 60, 1440, 7)),
        ({"args": ["serve"]}, "settings.backup-incremental=false", (False, 3600, 24, 7)),
        ({"args": ["serve"]}, "settings.backup-keep=48", (False, 3600, 48, 0)),
        ({"args": ["--backup-dir=/mnt"]}, "", (False, 3600, 24, 0)),
        (
            {"args": ["--backup-dir=/mnt"], "env": [{"name": "OSTRAKA_DEFAULT_BACKUP_INCREMENTAL", "value": "true"}]},
            "settings.backup-interval=5m",
            (True, 300, 288, 0),
        ),
        (
            {"args": ["--backup-dir=/mnt"], "env": [{"name": "OSTRAKA_DEFAULT_BACKUP_RETENTION", "value": "7d"}]},
            "",
            (False, 3600, 24, 7),
        ),
    ],
)
def test_only_new_backups_become_incremental(tmp_path, monkeypatch, installed, setting, schedule):
    answer_lookups(tmp_path, monkeypatch, installed)
    member = pods("--set", f"backups.claim=shared,{setting}")[0]
    variables = {name: value for name, value in member.variables.items() if "BACKUP" in name}
    backups = configure(member.arguments[1:], variables)[0].backups
    assert (backups.is_incremental, backups.interval / 1e9, backups.keep, backups.period / 86400e9) == schedule


def answer_lookups(tmp_path, monkeypatch, installed):
    """Use a copy of the chart that finds this container in Kubernetes. None: the release is new."""
    chart = shutil.copytree(CHART, tmp_path / "chart")
    monkeypatch.setattr("tests.deploy.shipped.CHART", chart)
    spec = {"replicas": 3, "template": {"spec": {"containers": [installed]}}}
    found = json.dumps({"spec": spec} if installed else {})
    for name, lookup, result in ("upgrade", r"{{ lookup .* toJson }}", found), ("pod", r'\(lookup [^)]* ""\)', "true"):
        path = chart / f"templates/_{name}.tpl"
        path.write_text(re.sub(lookup, result, path.read_text()))


@pytest.mark.parametrize(
    ("variable", "setting", "hours"),
    [
        (None, "", 24),
        (None, "settings.keep-history=7d", 168),
        (None, "settings.auto-compaction-retention=auto", 0),
        ("POD_NAME", "", 0),
        ("OSTRAKA_DEFAULT_KEEP_HISTORY", "", 24),
    ],
)
def test_only_a_new_release_limits_its_history(tmp_path, monkeypatch, variable, setting, hours):
    answer_lookups(tmp_path, monkeypatch, variable and {"args": ["serve"], "env": [{"name": variable, "value": "24h"}]})
    member = pods("--set", setting)[0]
    variables = {name: value for name, value in member.variables.items() if "HISTORY" in name}
    assert configure(member.arguments[1:], variables)[0].retention.max_age == hours * 3600e9


def test_users_can_be_required_with_certificates_of_another_ca() -> None:
    member = pods("--set", "tls.clientSecret=a,tls.rootSecret=b,settings.require-users=true")[0]
    assert configure(member.arguments[1:], {})[0].requires_users
    assert member.variables["OSTRAKA_CERT"] == "/tls/root/tls.crt"


def test_the_directory_of_the_manual_is_writable_for_the_unit_the_image_and_the_chart() -> None:
    [path] = re.findall(r"serve --backup-dir (\S+)", (ROOT / "docs/operate/backup.md").read_text())
    assert f"\nReadWritePaths=-{path}\n" in (ROOT / "deploy" / "ostraka.service").read_text()
    assert path in image_instructions("RUN")[0].split()
    [found] = [each for each in rendered("--set", "backups.claim=shared") if each["kind"] == "StatefulSet"]
    pod = found["spec"]["template"]["spec"]
    assert {"name": "backups", "persistentVolumeClaim": {"claimName": "shared"}} in pod["volumes"]
    assert {"name": "backups", "mountPath": path} in pod["containers"][0]["volumeMounts"]
    assert f"--backup-dir={path}" in pod["containers"][0]["args"]
