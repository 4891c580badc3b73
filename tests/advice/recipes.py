"""The settings with which the recipes of install.md start a node from a folder of `ostraka init`.

They are read from the page, the unit, the Containerfile and the chart. Only their paths are replaced.
"""

import re
from functools import cache
from pathlib import Path
from typing import NamedTuple

from tests.deploy.shipped import ROOT, image_variables, pods

PAGE = (ROOT / "docs/operate/install.md").read_text()
FOLDER = "/var/lib/ostraka"  # The node's folder. A container has it at the same path.
BACKUPS = "/mnt/backups"
IDENTITY = re.compile(r"--(name|join.*|initial-cluster|config-file|.*(client|peer)-urls)=|OSTRAKA_(END|CA|CERT|KEY$)")
"""The chart's settings for names, addresses and certificates. A node takes these from its folder."""


class Settings(NamedTuple):
    flags: list[str]
    variables: dict[str, str]
    data: str = f"{FOLDER}/data"  # The directory in which the node then has its data.

    def at(self, folder):
        """The same settings, with the paths of a test."""
        places = {self.data: folder / "data", FOLDER: folder, "/data": folder / "volume", BACKUPS: Path("backups")}

        def moved(text):
            return re.sub("|".join(places), lambda match: str(places[match[0]].absolute()), text)

        variables = {name: moved(value) for name, value in self.variables.items()}
        return Settings([moved(flag) for flag in self.flags], variables, moved(self.data))


class Recipe(NamedTuple):
    member: Settings
    data_node: Settings
    is_place_in_folder: bool = False  # True: `init` gets the place for backups.


def backup_advice(name):
    """The cell of the page's table that says how this recipe gets a directory for backups."""
    return re.search(rf"(?m)^\| \[?{name}\b.*? \| (.*?) \|", PAGE)[1]


def folder():
    """The usual run: the flag that `init` prints."""
    settings = Settings([f"--config-file={FOLDER}/ostraka.yaml"], {})
    return Recipe(settings, settings, is_place_in_folder=True)


def systemd():
    unit = (ROOT / "deploy/ostraka.service").read_text().replace("%S", "/var/lib")
    lines = re.findall(r"(?m)^Environment=(.*)", unit)
    lines += re.search(r"printf '(.*)\\n' > /etc/ostraka/ostraka.env", PAGE)[1].split(r"\n")
    lines += re.findall(r"Put `(\S+=\S+)` into", backup_advice("systemd"))
    settings = Settings([], dict(line.split("=", 1) for line in lines))
    return Recipe(settings, settings)


def docker():
    config_file = re.search(r"mount the folder, and set `(\w+)` to its `ostraka.yaml`", PAGE)[1]
    place, backups = re.search(r"volume at `(\S+)`, and set `(\w+)` to that path", backup_advice("Docker")).groups()
    settings = Settings([], image_variables() | {config_file: f"{FOLDER}/ostraka.yaml", backups: place})
    return Recipe(settings, settings)


@cache
def chart():
    claim = re.fullmatch(r"Set `(\S+)`", backup_advice("Helm"))[1]

    def settings(statefulset):
        pod, *_ = pods(f"--set={claim}=backups,init.secret=init,dataNodes=1", of=statefulset)
        flags = [flag for flag in pod.arguments[1:] if not IDENTITY.match(flag)]
        variables = {name: value for name, value in pod.variables.items() if not IDENTITY.match(name)}
        [data] = re.findall(r"--data-dir=(\S+)", " ".join(flags))
        return Settings([*flags, f"--config-file={FOLDER}/ostraka.yaml"], image_variables() | variables, data)

    return Recipe(settings("db"), settings("db-data"))


RECIPES = {recipe.__name__: recipe for recipe in (folder, systemd, docker, chart)}
