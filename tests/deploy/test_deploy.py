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

from ostraka.client import Client
from tests.deploy.shipped import image_command, image_variables
from tests.process.recorder import until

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


def pods(*settings: str) -> list[Container]:
    """The containers of the chart's StatefulSet."""
    [found] = [each for each in rendered(*settings) if each["kind"] == "StatefulSet"]
    [container] = found["spec"]["template"]["spec"]["containers"]
    names = [f"{found['metadata']['name']}-{number}" for number in range(found["spec"]["replicas"])]
    domain = f"{found['spec']['serviceName']}.data.svc"
    return [
        Container(f"{name}.{domain}", [each.replace("$(POD_NAME)", name) for each in container["args"]], {})
        for name in names
    ]


def composed() -> list[Container]:
    """The services of the compose file."""
    services = yaml.safe_load((ROOT / "deploy" / "compose.yaml").read_text())["services"]
    arguments = image_command()[1:]
    return [Container(name, arguments, image_variables() | each["environment"]) for name, each in services.items()]


@contextlib.contextmanager
def running(containers: Sequence[Container], directory: Path) -> Iterator[list[str]]:
    """Run these members, and return their endpoints."""
    net = f"127.{1 + os.getpid() % 250}.{1 + os.getpid() // 250 % 250}"
    addresses = {each.host: f"{net}.{number}" for number, each in enumerate(containers, 1)}

    def local(text: str, own: str, volume: Path) -> str:
        text = re.sub(r"//([\w.-]+):", lambda found: f"//{addresses.get(found[1], own)}:", text)
        return text.replace("/data/", f"{volume}/")

    with contextlib.ExitStack() as processes:
        for each in containers:
            own, volume = addresses[each.host], directory / each.host
            volume.mkdir()
            command = [*COMMAND, *(local(argument, own, volume) for argument in each.arguments)]
            if os.geteuid() == 0 and shutil.which("unshare") and shutil.which("setpriv"):
                command = ["unshare", "--mount", "sh", "-c", READ_ONLY, str(volume), *command]
            variables = {name: local(value, own, volume) for name, value in each.variables.items()}
            log = processes.enter_context((directory / f"{each.host}.log").open("wb"))
            process = subprocess.Popen(command, env={**os.environ, **variables}, stdout=log, stderr=log)
            processes.callback(process.wait)
            processes.callback(process.kill)
        endpoints = [f"{address}:2379" for address in addresses.values()]
        logs = [directory / f"{each.host}.log" for each in containers]
        until(lambda: all(map(ready, endpoints)), "\n".join(["all are ready", *map(str, logs)]))
        yield endpoints


def ready(endpoint: str) -> bool:
    with contextlib.suppress(OSError), urllib.request.urlopen(f"http://{endpoint}/readyz", timeout=5) as answer:
        return answer.status == 200
    return False


@pytest.mark.parametrize("containers", [composed, pods], ids=["compose", "helm"])
def test_the_members_form_a_cluster(containers: Any, tmp_path: Path) -> None:
    with running(containers(), tmp_path) as endpoints, Client(endpoints, timeout=60) as client:
        client.put("key", "value")
        for endpoint in endpoints:
            with Client([endpoint], timeout=60) as one:
                assert one.get("key").value == b"value"
        assert len(client.members()) == 3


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
