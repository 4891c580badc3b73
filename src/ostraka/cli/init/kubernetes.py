"""`ostraka init --kubernetes`: one folder for all pods, and its files as values of the chart. (docs/decisions/0079)"""

from __future__ import annotations

import argparse
import re
from pathlib import Path
from typing import Final, NamedTuple

import yaml

from ostraka.cli.init.folders import ADMIN, NODE_FILE, Issuer, write_file, write_folder
from ostraka.cli.init.settings_file import read_value
from ostraka.errors import ConfigurationError
from ostraka.text import decode_yaml, read_text, shell_word

PODS: Final = "pods"  # The folder of all nodes.
VALUES_FILE: Final = "values.yaml"
RELEASE_FILE: Final = "kubernetes"  # In the administrator's folder. It has NAMESPACE/NAME.
FORWARDED_URL: Final = "https://localhost:2379"  # The address of `kubectl port-forward`.

_ROOT_FILES: Final = "client.crt", "client.key"


class Release(NamedTuple):
    """An installation of the chart."""

    namespace: str
    name: str

    @property
    def url(self) -> str:
        return f"https://{self.name}.{self.namespace}.svc:2379"

    def hosts(self, *patterns: str) -> list[str]:
        return [f"{pattern.format(self.name)}.{self.namespace}.svc" for pattern in patterns]


def release_argument(text: str) -> Release:
    """Parse NAMESPACE/NAME. The chart would shorten a longer name."""
    match = re.fullmatch(r"([a-z0-9][a-z0-9-]{0,62})(?<!-)/([a-z][a-z0-9-]{0,44})(?<!-)", text)
    if match is None:
        raise argparse.ArgumentTypeError("give the namespace, and a release name of up to 45 characters, as data/db")
    return Release(match[1], match[2])


def create(directory: Path, issuer: Issuer, release: Release) -> None:
    """Write all files of a new cluster."""
    issuer = issuer._replace(service=issuer.service or release.url)
    admin = issuer.administrator([FORWARDED_URL, release.url]) | {RELEASE_FILE: "/".join(release).encode()}
    nodes, services = release.hosts("*.{}-members", "*.{}-data-nodes"), release.hosts("{}", "{}-data")
    # The short forms, which a pod's search path completes, and the long form in the usual domain.
    aliases = [
        name for service in services for name in (service.split(".")[0], service[:-4], f"{service}.cluster.local")
    ]
    pods = issuer.pods(release.name, nodes, [*services, *aliases, "localhost", "127.0.0.1"])
    pods |= {name: admin[name] for name in _ROOT_FILES}
    files = {f"{top}/{name}": data for top, folder in ((ADMIN, admin), (PODS, pods)) for name, data in folder.items()}
    values = _values("/".join(release), {name: data.decode() for name, data in pods.items()})
    write_folder(directory, files | {VALUES_FILE: values})
    print(f"Keep {directory} private: it has the keys of the CAs and of root. Install the chart:")
    _print_helm("install", directory, release, "--create-namespace")
    print("For commands on this machine, such as --add-user, run:")
    print(f"  kubectl port-forward --namespace {release.namespace} service/{release.name} 2379")


def is_used(directory: Path) -> bool:
    return (directory / ADMIN / RELEASE_FILE).exists()


def release_of(directory: Path) -> Release:
    """Raises ConfigurationError, OSError."""
    path = directory / ADMIN / RELEASE_FILE
    try:
        return release_argument(read_value(path))
    except argparse.ArgumentTypeError as error:
        raise ConfigurationError(f"{path} is invalid: {error}; nothing was done") from None


def update_values(directory: Path, release: Release) -> None:
    """Carry renewals, revocations and root's current key into the values. Raises ConfigurationError, OSError."""
    if not (directory / PODS / NODE_FILE).exists():  # The new values would take the pods' own files from them.
        raise ConfigurationError(
            f"the pods got no new files, since {directory / PODS} lacks theirs: write each of `init.files` in the "
            "output of `helm get values` to this folder, and repeat the command"
        )
    for name in _ROOT_FILES:
        write_file(directory / PODS / name, (directory / ADMIN / name).read_bytes())
    path = directory / VALUES_FILE
    files = {file.name: read_text(file, decode_yaml) for file in (directory / PODS).glob("[!.]*") if file.is_file()}
    values = _values("/".join(release), files)
    if not path.exists() or path.read_bytes() != values:
        write_file(path, values)
        print("Give the pods their new files:")
        _print_helm("upgrade", directory, release, "--reuse-values")


def _values(release: str, files: dict[str, str]) -> bytes:
    values = {
        "init": {"release": release, "files": files},
        "global": {"ostrakaInit": release},  # It reaches a subchart, which can then tell that it lacks `init`.
    }
    return f"# `ostraka init` rewrites this file from the folder {PODS}.\n{yaml.safe_dump(values)}".encode()


def _print_helm(verb: str, directory: Path, release: Release, option: str) -> None:
    values = shell_word(str(directory / VALUES_FILE))
    print(f"  helm {verb} {release.name} deploy/helm/ostraka --namespace {release.namespace} {option} -f {values}")
