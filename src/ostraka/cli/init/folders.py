"""The contents of the folders for nodes, users and the administrator, and writing them whole or not at all."""

from __future__ import annotations

import secrets
import tempfile
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final, NamedTuple, Self

import yaml
from cryptography.exceptions import InvalidSignature

from ostraka.cli.init.certificates import CLIENT, SERVER, Authority, Files, as_pem, read_certificate
from ostraka.errors import ConfigurationError
from ostraka.files import WholeFile, sync_directory
from ostraka.model.paths import CONFIG_DIR
from ostraka.text import decode_text
from ostraka.transport.urls import listen_url

ADMIN: Final = "admin"  # The administrator's folder.
NODE_FILE: Final = "ostraka.yaml"
CLIENT_FILE: Final = "client.yaml"
MEMBERS_FILE: Final = "members.yaml"  # The settings that each new member gets.
JOIN_DAYS: Final = 7  # A data node needs the rights of root only at its first start.


class Address(NamedTuple):
    """A node's host, and its port for clients. Other nodes use the next port."""

    host: str
    port: int

    @property
    def client_url(self) -> str:
        return f"https://[{self.host}]:{self.port}" if ":" in self.host else f"https://{self.host}:{self.port}"

    @property
    def peer_url(self) -> str:
        return Address(self.host, self.port + 1).client_url


class Issuer(NamedTuple):
    """Makes the files of one cluster. Peers have their own CA, so that no client can pose as a node."""

    clients: Authority
    peers: Authority
    member_settings: bytes
    days: int  # The validity of new certificates.

    @classmethod
    def create(cls, backups: str, days: int) -> Self:
        token = secrets.token_hex(8)
        settings = {
            "initial-cluster-token": token,
            "require-users": True,
            "auto-compaction-retention": "auto",
            "backup-dir": backups or f"{CONFIG_DIR}/backups",
        }
        clients, peers = (Authority.create(f"Ostraka {token} {kind}") for kind in ("clients", "peers"))
        return cls(clients, peers, _as_yaml(settings), days)

    @classmethod
    def read(cls, directory: Path, days: int) -> Self:
        """Raises ConfigurationError, OSError."""
        admin = directory / ADMIN
        if not admin.is_dir():
            raise ConfigurationError(f"there is no folder {admin}: give the --dir that `ostraka init` has created")
        settings = decode_text((admin / MEMBERS_FILE).read_bytes()).encode()
        return cls(Authority.read(admin, "ca"), Authority.read(admin, "peer-ca"), settings, days)

    def administrator(self, endpoints: Iterable[str]) -> Files:
        authorities = self.clients.files("ca") | self.peers.files("peer-ca")
        return self.user("root", endpoints) | authorities | {MEMBERS_FILE: self.member_settings}

    def user(self, name: str, endpoints: Iterable[str]) -> Files:
        files = _beside({"cacert": "ca.crt", "cert": "client.crt", "key": "client.key"})
        return {
            CLIENT_FILE: _as_yaml({"endpoints": ",".join(endpoints), **files}),
            "ca.crt": as_pem(self.clients.certificate),
            **self.clients.issue("client", name, self.days, CLIENT),
        }

    def member(self, name: str, address: Address, peers: Iterable[tuple[str, str]], state: str) -> Files:
        """`peers`: name and peer URL of all members."""
        cluster = [f"{each}={url}" for each, url in peers]
        files = self._node(name, address, {"initial-cluster": cluster, "initial-cluster-state": state})
        files[NODE_FILE] += self.member_settings
        return files

    def data_node(self, name: str, address: Address, endpoints: list[str]) -> Files:
        login = _beside({"join-cacert": "ca.crt", "join-cert": "join.crt", "join-key": "join.key"})
        files = self._node(name, address, {"join": endpoints, **login})
        return files | self.clients.issue("join", "root", JOIN_DAYS, CLIENT)

    def _node(self, name: str, address: Address, further: Mapping[str, object]) -> Files:
        def security(own: str, authority: str) -> dict[str, object]:
            files = {"cert-file": f"{own}.crt", "key-file": f"{own}.key", "trusted-ca-file": f"{authority}.crt"}
            return {**_beside(files), "client-cert-auth": True}

        settings = {
            "name": name,
            "data-dir": f"{CONFIG_DIR}/data",
            "listen-client-urls": listen_url(address.client_url),
            "advertise-client-urls": address.client_url,
            "listen-peer-urls": listen_url(address.peer_url),
            "initial-advertise-peer-urls": address.peer_url,
            "client-transport-security": security("server", "ca"),
            "peer-transport-security": security("peer", "peer-ca"),
        }
        return {
            NODE_FILE: _as_yaml({**settings, **further}),
            "ca.crt": as_pem(self.clients.certificate),
            "peer-ca.crt": as_pem(self.peers.certificate),
            **self.clients.issue("server", name, self.days, SERVER, host=address.host),
            **self.peers.issue("peer", name, self.days, SERVER, CLIENT, host=address.host),
        }

    def renewed(self, directory: Path) -> dict[Path, bytes]:
        """New contents for the certificates in all folders. Raises ConfigurationError."""
        found = {}
        for stem in ("ca", "client", "server", "peer-ca", "peer"):
            authority = self.peers if stem.startswith("peer") else self.clients
            for path in directory.glob(f"[!.]*/{stem}.crt"):
                try:
                    found[path] = authority.renew(read_certificate(path), self.days)
                except (ValueError, InvalidSignature):
                    raise ConfigurationError(
                        f"{path} is not from this cluster's CA, and nothing was renewed: move its folder elsewhere"
                    ) from None
        return found


def require_new(folder: Path) -> None:
    """Raise ConfigurationError if the folder has files."""
    if folder.exists() and any(folder.iterdir()):
        raise ConfigurationError(f"{folder} is not empty, and keys are never overwritten: choose another name")


def write_folder(folder: Path, files: Files) -> None:
    """Create a folder that only its owner may read. Raises OSError, also if the folder has files already."""
    folder = folder.resolve()
    folder.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix=".init-", dir=folder.parent) as temporary:
        for name, content in files.items():
            Path(temporary, name).parent.mkdir(mode=0o700, exist_ok=True)
            write_file(Path(temporary, name), content)
        sync_directory(Path(temporary))
        Path(temporary).rename(folder)
    sync_directory(folder.parent)


def write_file(path: Path, content: bytes) -> None:
    with WholeFile(path) as whole:
        whole.file.write(content)
        whole.finish()


def _beside(names: Mapping[str, str]) -> dict[str, str]:
    return {setting: f"{CONFIG_DIR}/{name}" for setting, name in names.items()}


def _as_yaml(settings: Mapping[str, object]) -> bytes:
    return str(yaml.safe_dump(settings, sort_keys=False)).encode()
