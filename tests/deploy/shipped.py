"""Reads commands and variables from the files in deploy/, so that tests have no copies of them."""

from __future__ import annotations

import json
import re
import shlex
import subprocess
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path
from string import Template
from typing import Any, NamedTuple

import pytest
import yaml

ROOT = Path(__file__).parent.parent.parent
CHART = ROOT / "deploy" / "helm" / "ostraka"
BIN = Path(sys.executable).parent


def documented_commands(name: str) -> list[str]:
    """The commands in the first lines of a file."""
    return re.findall(r"^#     (.+)", (ROOT / "deploy" / name).read_text(), re.MULTILINE)


def image_instructions(keyword: str) -> list[str]:
    """The arguments of the instructions with this keyword in the last stage of the Containerfile."""
    stage = (ROOT / "deploy" / "Containerfile").read_text().replace("\\\n", " ").rpartition("\nFROM ")[2]
    return re.findall(rf"^{keyword} (.*)", stage, re.MULTILINE)


def image_variables() -> dict[str, str]:
    return dict(word.split("=", 1) for line in image_instructions("ENV") for word in shlex.split(line))


def image_command() -> list[str]:
    return [word for keyword in ("ENTRYPOINT", "CMD") for word in json.loads(image_instructions(keyword)[0])]


def procedure(title: str) -> list[list[str]]:
    """The commands of the section with this title, in the pages about the chart."""
    pages = "".join((ROOT / "docs" / page).read_text() for page in ("operate/kubernetes.md", "reference/helm-chart.md"))
    text = pages.partition(f"# {title}\n")[2].partition("\n#")[0]
    return list(map(shlex.split, with_dates(line.strip() for line in text.splitlines() if line.startswith("    "))))


def with_dates(lines: Iterable[str]) -> Iterator[str]:
    """The lines as a shell would expand them. It knows only variables of the form `old=PREFIX$(date +FORMAT)`."""
    variables = {}
    for line in lines:
        if match := re.fullmatch(r"(\w+)=(.+)\$\(date \+(.+)\)", line):
            variables[match[1]] = match[2] + datetime.now(UTC).strftime(match[3])
        else:
            yield Template(line).safe_substitute(variables)


def config_map_variables(container, find) -> dict[str, str]:
    """A container's variables from ConfigMaps. `find` returns a ConfigMap by name."""
    variables = {}
    for variable in container.get("env", ()):
        if source := variable.get("valueFrom", {}).get("configMapKeyRef"):
            data = find(source["name"]).get("data", {})
            if source["key"] in data or not source.get("optional"):
                variables[variable["name"]] = data[source["key"]]
    return variables


def with_config_maps(container, find) -> list[str]:
    """A container's arguments, with those variables expanded."""
    arguments = container.get("args", [])
    for name, value in config_map_variables(container, find).items():
        arguments = [each.replace(f"$({name})", value) for each in arguments]
    return arguments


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
    command = [tool("helm"), "template", "db", str(CHART), "--namespace", "data", "--set=open=true", *settings]
    return list(yaml.safe_load_all(subprocess.run(command, capture_output=True, text=True, check=True).stdout))


def pods(*settings: str, of: str = "db") -> list[Container]:
    """The containers of one of the chart's StatefulSets."""
    objects = rendered(*settings)
    [found] = [each for each in objects if each["kind"] == "StatefulSet" and each["metadata"]["name"] == of]
    [container] = found["spec"]["template"]["spec"]["containers"]
    names = [f"{found['metadata']['name']}-{number}" for number in range(found["spec"]["replicas"])]
    variables = {each["name"]: each["value"] for each in container["env"] if "value" in each}
    domain = f"{found['spec']['serviceName']}.data.svc"
    maps = {each["metadata"]["name"]: each for each in objects if each["kind"] == "ConfigMap"}
    arguments = with_config_maps(container, maps.get)
    return [
        Container(f"{name}.{domain}", [each.replace("$(POD_NAME)", name) for each in arguments], variables)
        for name in names
    ]
