"""The contents of the folders for nodes, users and the administrator, and writing them whole or not at all."""

from __future__ import annotations

import secrets
import tempfile
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple, Self

import yaml
from cryptography.exceptions import InvalidSignature

from ostraka.cli.init.certificates import CLIENT, SERVER, Authority, Files, as_pem, generation_of, read_certificate
from ostraka.cli.init.settings_file import merged, read_value
from ostraka.database.access import revocations
from ostraka.database.access.auth import ROOT
from ostraka.errors import ConfigurationError
from ostraka.model.paths import CONFIG_DIR
from ostraka.system.files import replace, sync_directory
from ostraka.system.users import make_private_directory, protect_new_directory
from ostraka.system.whole_files import WholeFile
from ostraka.transport.certificates.revoked_keys import REVOKED_FILE, content_of, merge_revoked, read_revoked
from ostraka.transport.urls import endpoint, listen_url

ADMIN: Final = "admin"  # The administrator's folder.
NODE_FILE: Final = "ostraka.yaml"
CLIENT_FILE: Final = "client.yaml"
MEMBERS_FILE: Final = "members.yaml"  # The settings that each new member gets.
SERVICE_FILE: Final = "service"  # The URL for applications.
JOIN_DAYS: Final = 7  # Validity of a data node's certificate as root, which only a start without data needs.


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


def taken_ports(host: str, others: Iterable[tuple[str, int]]) -> set[int]:
    """The client ports that a new node on `host` can't have beside the nodes at these addresses."""
    local = ("127.0.0.1", "::1")
    names = (host, *local) if host == "localhost" else (host, "localhost") if host in local else (host,)
    return {port + step for name, port in others if name in names for step in (-1, 0, 1)}


class Issuer(NamedTuple):
    """Makes the files of one cluster. Peers have their own CA, so that no client can pose as a node."""

    clients: Authority
    peers: Authority
    member_settings: bytes
    days: int  # The validity of new certificates.
    revoked: revocations.Minimums
    service: str  # The URL at which applications reach whichever cluster serves them; "": they use the members'.

    @classmethod
    def create(cls, backups: str, days: int, service: str, earlier: Issuer | None) -> Self:
        """The issuer of a new cluster. With an `earlier` one, the same keys of users are valid in both clusters."""
        token = secrets.token_hex(8)
        settings = {
            "initial-cluster-token": token,
            "require-users": True,
            "keep-history": "24h",
            **({"backup-dir": backups} if backups else {}),
            "backup-incremental": True,
            "backup-retention": "7d",
            "auto-join": True,
            "await-restore": True,
        }
        if earlier is not None:
            service = service or earlier.service
            return cls(earlier.clients, earlier.peers, _as_yaml(settings), days, earlier.revoked, service)
        clients, peers = (Authority.create(f"Ostraka {token} {kind}") for kind in ("clients", "peers"))
        return cls(clients, peers, _as_yaml(settings), days, {}, service)

    @classmethod
    def read(cls, admin: Path, days: int) -> Self:
        """Read an administrator's folder. Raises ConfigurationError, OSError."""
        if not (admin / MEMBERS_FILE).is_file():
            raise ConfigurationError(f"there is no folder {admin} with {MEMBERS_FILE}: give one of `ostraka init`")
        settings = (admin / MEMBERS_FILE).read_bytes()
        authorities = Authority.read(admin, "ca"), Authority.read(admin, "peer-ca")
        return cls(*authorities, settings, days, read_revoked(admin), read_value(admin / SERVICE_FILE))

    def owner(self, user: str) -> str:
        """The name of a user in `revoked`."""
        return revocations.owner(user, self.clients.name)

    def minimum(self, user: str) -> int:
        """The generation below which a user's keys are revoked."""
        return self.revoked.get(self.owner(user), 0)

    def generation(self, user: str) -> int:
        """The generation of a user's newest keys. During a rotation, it is above the minimum."""
        return max(self.minimum(user), self.revoked.get(revocations.newest(self.owner(user)), 0))

    def knowing(self, records: Iterable[str]) -> Self:
        """An issuer that also knows these revocations."""
        return self._replace(revoked=revocations.merged(self.revoked, records))

    def merged_with(self, directory: Path) -> Self:
        """Merge its revocations with those in the folders of the administrator and the nodes, in both directions."""
        issuer, nodes = self, [path.parent for path in directory.glob(f"[!.]*/{NODE_FILE}")]
        for folder in nodes:
            with suppress(OSError):  # A node that runs here may be another user, and has its own ways to learn them.
                issuer = issuer.knowing(revocations.as_records(read_revoked(folder)))
        issuer = issuer._replace(revoked=merge_revoked(directory / ADMIN, issuer.revoked))
        for folder in nodes:
            with suppress(OSError):
                merge_revoked(folder, issuer.revoked)
        return issuer

    def _revoked_file(self) -> Files:
        return {REVOKED_FILE: content_of(self.revoked)} if self.revoked else {}

    def administrator(self, endpoints: Iterable[str]) -> Files:
        files = self.user(ROOT, endpoints) | self.clients.files("ca") | self.peers.files("peer-ca")
        service = {SERVICE_FILE: self.service.encode()} if self.service else {}
        return files | service | self._revoked_file() | {MEMBERS_FILE: self.member_settings}

    def user(self, name: str, endpoints: Iterable[str]) -> Files:
        files = _beside({"cacert": "ca.crt", "cert": "client.crt", "key": "client.key"})
        urls = [self.service] if self.service and name != ROOT else endpoints
        return {
            CLIENT_FILE: _as_yaml({"endpoints": ",".join(urls), **files}),
            "ca.crt": as_pem(self.clients.certificate),
            **self.login("client", name, self.days),
        }

    def login(self, stem: str, name: str, days: int) -> Files:
        """A new key of a user, and its certificate."""
        minimum = self.minimum(name)
        return self.clients.issue(stem, name, days, CLIENT, generation=self.generation(name), minimum=minimum)

    def member(self, name: str, address: Address, peers: Iterable[tuple[str, str]], state: str) -> Files:
        """The files of a member. `peers`: name and peer URL of all members."""
        cluster = [f"{peer}={url}" for peer, url in peers]
        files = self._node(name, address, {"initial-cluster": cluster, "initial-cluster-state": state})
        files[NODE_FILE] = merged(files[NODE_FILE], self.member_settings)
        return files

    def data_node(self, name: str, address: Address, endpoints: list[str]) -> Files:
        login = _beside({"join-cacert": "ca.crt", "join-cert": "join.crt", "join-key": "join.key"})
        files = self._node(name, address, {"join": endpoints, **login})
        return files | self.login("join", ROOT, JOIN_DAYS)

    def pods(self, name: str, hosts: list[str], services: list[str]) -> Files:
        """The files that all pods share. The chart adds their names and addresses."""
        files = self._server(name, hosts, services, {})
        files[NODE_FILE] = merged(files[NODE_FILE], self.member_settings)
        return files

    def _node(self, name: str, address: Address, additional: Mapping[str, object]) -> Files:
        files = self._server(
            name, [address.host], [], {"name": name, "data-dir": f"{CONFIG_DIR}/data", **_urls(address)}
        )
        files[NODE_FILE] += _as_yaml(additional)
        return files

    def _server(self, name: str, hosts: list[str], services: list[str], member_settings: Mapping[str, object]) -> Files:
        def security(own: str, authority: str) -> dict[str, object]:
            files = {"cert-file": f"{own}.crt", "key-file": f"{own}.key", "trusted-ca-file": f"{authority}.crt"}
            return {**_beside(files), "client-cert-auth": True}

        settings = {
            **member_settings,
            "client-transport-security": security("server", "ca"),
            "peer-transport-security": security("peer", "peer-ca"),
        }
        services = [*services, endpoint(self.service)[0]] if self.service else services
        return {
            NODE_FILE: _as_yaml(settings),
            **self._revoked_file(),
            "ca.crt": as_pem(self.clients.certificate),
            "peer-ca.crt": as_pem(self.peers.certificate),
            **self.clients.issue("server", name, self.days, SERVER, hosts=[*dict.fromkeys(hosts + services)]),
            **self.peers.issue("peer", name, self.days, SERVER, CLIENT, hosts=hosts),
        }

    def certificates_with(self, folder: Path, host: str) -> Files:
        """A node's certificates, valid also for this host. Raises ConfigurationError."""
        files = {}
        for name, authority in (("server.crt", self.clients), ("peer.crt", self.peers)):
            try:
                files[name] = authority.renew(read_certificate(folder / name), self.days, host)
            except (ValueError, InvalidSignature):
                raise ConfigurationError(f"{folder / name} is not from this cluster's CA: check --dir") from None
        return files

    def renewed(self, directory: Path) -> dict[Path, bytes]:
        """New contents for the certificates in all folders. Raises ConfigurationError."""
        files = {}
        for stem in ("ca", "client", "server", "peer-ca", "peer"):
            authority = self.peers if stem.startswith("peer") else self.clients
            for path in directory.glob(f"[!.]*/{stem}.crt"):
                try:
                    files[path] = authority.renew(read_certificate(path), self.days)
                except (ValueError, InvalidSignature):
                    raise ConfigurationError(
                        f"{path} is not from this cluster's CA, and nothing was renewed: move its folder elsewhere"
                    ) from None
        for path in directory.glob("[!.]*/join.crt"):
            files |= {path.with_name(name): content for name, content in self._renewed_join(path).items()}
        return files

    def _renewed_join(self, path: Path) -> Files:
        """The files with which a data node can join again. It gets a new key if root has got one since."""
        with suppress(ConfigurationError, ValueError, InvalidSignature):  # A damaged certificate is replaced, too.
            old = read_certificate(path)
            if generation_of(old) >= self.generation(ROOT) and path.with_suffix(".key").exists():
                return {path.name: self.clients.renew(old, JOIN_DAYS)}
        # The certificate is written last, so that a repeated command does not renew it beside the old key.
        return dict(sorted(self.login("join", ROOT, JOIN_DAYS).items(), reverse=True))


def require_new(folder: Path) -> None:
    """Raise ConfigurationError if the folder has files."""
    if folder.exists() and any(folder.iterdir()):
        raise ConfigurationError(f"{folder} is not empty, and keys are never overwritten: choose another name")


def write_folder(folder: Path, files: Files) -> None:
    """Create a folder that only its owner may read. Raises OSError, also if the folder has files already."""
    folder = folder.resolve()
    folder.parent.mkdir(0o755, parents=True, exist_ok=True)  # Its folders may be given to different users.
    with tempfile.TemporaryDirectory(prefix=".init-", dir=folder.parent) as temporary:
        protect_new_directory(Path(temporary))
        for name, content in files.items():
            make_private_directory(Path(temporary, name).parent)
            write_file(Path(temporary, name), content)
        sync_directory(Path(temporary))
        replace(temporary, folder)
    sync_directory(folder.parent)


def write_file(path: Path, content: bytes) -> None:
    with WholeFile(path) as whole:
        whole.file.write(content)
        whole.finish()


def _urls(address: Address) -> dict[str, str]:
    return {
        "listen-client-urls": listen_url(address.client_url),
        "advertise-client-urls": address.client_url,
        "listen-peer-urls": listen_url(address.peer_url),
        "initial-advertise-peer-urls": address.peer_url,
    }


def _beside(names: Mapping[str, str]) -> dict[str, str]:
    return {setting: f"{CONFIG_DIR}/{name}" for setting, name in names.items()}


def _as_yaml(settings: Mapping[str, object]) -> bytes:
    return str(yaml.safe_dump(settings, sort_keys=False)).encode()
