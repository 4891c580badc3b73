"""Reads commands and variables from the files in deploy/, so that tests have no copies of them."""

from __future__ import annotations

import json
import re
import shlex
from pathlib import Path

ROOT = Path(__file__).parent.parent.parent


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
    return [shlex.split(line) for line in text.splitlines() if line.startswith("    ")]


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
