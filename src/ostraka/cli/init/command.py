"""The command line of `ostraka init`, and its calls to the running cluster."""

from __future__ import annotations

import argparse
import os
import re
import sys
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import count
from pathlib import Path, PureWindowsPath
from typing import Any, Final

from ostraka.api import etcd
from ostraka.cli.argument_types import integer
from ostraka.cli.exit_codes import DONE, NOT_DONE, print_error
from ostraka.cli.init import kubernetes, moving, node_keys, users
from ostraka.cli.init.certificates import AUTHORITY_DAYS, hosts_of, read_certificate
from ostraka.cli.init.cluster import connect, endpoints_of, members_of, nodes_of
from ostraka.cli.init.folders import (
    ADMIN,
    CLIENT_FILE,
    JOIN_DAYS,
    MEMBERS_FILE,
    NODE_FILE,
    Address,
    Issuer,
    require_new,
    taken_ports,
    write_file,
    write_folder,
)
from ostraka.cli.init.settings_file import SettingsFile
from ostraka.cli.options import add_keyspace_option
from ostraka.cli.paths import path_argument
from ostraka.cli.serve.command import configure
from ostraka.cli.serve.settings import read_settings
from ostraka.client import Client
from ostraka.errors import ConfigurationError, NotExecuted, OstrakaError
from ostraka.model.paths import CONFIG_DIR, parse_s3_url, without_blanks
from ostraka.server.basics.config import ServerConfig
from ostraka.server.joining import members_file
from ostraka.text import printable, shell_word
from ostraka.transport.urls import endpoint, ip_address

CLIENT_PORT: Final = 2379
PORT_STEP: Final = 100  # The distance between the ports of members on one host.

_DOWN: Final = ("dead", "silent")  # States of nodes.


def run(arguments: Sequence[str]) -> int:
    """Run `ostraka init`. Returns the exit code."""
    options = _parse(arguments)
    undone: list[str] = []
    try:
        if (options.hosts or options.kubernetes) and _is_created(options):
            print(f"{options.dir} has the files of this cluster already; nothing was changed.")
        elif options.hosts:
            _create(options)
        elif options.kubernetes:
            kubernetes.create(options.dir, _new_issuer(options, options.backup_dir or ""), options.kubernetes)
        elif kubernetes.is_used(options.dir):
            undone = _change_pods(options)
        else:
            undone = _change(options, Issuer.read(options.dir / ADMIN, options.days).merged_with(options.dir))
    except OstrakaError as error:
        return print_error(error)
    except OSError as error:
        print(f"ostraka init: {error}; correct that, and repeat the command", file=sys.stderr)
        return NOT_DONE
    for part in undone:
        print(f"ostraka init: {part}", file=sys.stderr)
    return NOT_DONE if undone else DONE


def _change_pods(options: argparse.Namespace) -> list[str]:
    if options.add_member or options.add_data_node or options.move:
        raise ConfigurationError("this cluster runs on Kubernetes: set the chart's replicaCount or dataNodes instead")
    release = kubernetes.release_of(options.dir)
    try:
        return _change(options, Issuer.read(options.dir / ADMIN, options.days).merged_with(options.dir))
    finally:  # A revocation is recorded even if the cluster does not answer.
        kubernetes.update_values(options.dir, release)


def _change(options: argparse.Namespace, issuer: Issuer) -> list[str]:
    """Returns the parts of the job that are not done, each with its next step."""
    if options.renew:
        return _renew(options, issuer)
    if options.move:
        return moving.move(issuer, options.dir, options.move, options.to)
    if options.revoke and (options.dir / options.revoke / node_keys.PEER_CERTIFICATE).exists():
        return node_keys.revoke(issuer, options.dir / options.revoke)
    if options.rotate_key:
        users.rotate(issuer, options.dir, options.rotate_key)
    elif options.finish_rotation:
        users.finish_rotation(issuer, options.dir, options.finish_rotation)
    elif options.add_user:
        users.add(issuer, options.dir, options.add_user, options.prefix or (), options.keyspace)
    elif options.revoke or options.replace_key:
        users.revoke(issuer, options.dir, options.revoke or options.replace_key, replaces=not options.revoke)
    else:
        if options.add_member:  # The cluster must not get a member that can't read its settings.
            _check_settings(options.dir / ADMIN / MEMBERS_FILE)
        with connect(options.dir) as client:
            add = _add_member if options.add_member else _add_data_node
            add(options, users.with_revocations(issuer, options.dir, client), client)
    return []


def _check_settings(path: Path) -> None:
    try:
        read_settings([f"--config-file={path}"], {}, [])
    except ConfigurationError as error:
        raise ConfigurationError(f"no member was added: {str(error).removeprefix('--config-file ')}") from None


def _parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="ostraka init",
        description="Write certificates and configuration files for a cluster with TLS, users and backups: a folder "
        "for each node, and one for the administrator.",
    )
    task = parser.add_mutually_exclusive_group(required=True)
    task.add_argument(
        "hosts",
        nargs="*",
        default=[],
        type=_address,
        metavar="HOST",
        help=f"a member, as HOST or HOST:PORT. Clients use PORT, by default {CLIENT_PORT}, and peers the next port",
    )
    task.add_argument(
        "--kubernetes", type=kubernetes.release_argument, metavar="NAMESPACE/NAME", help="write values for the chart"
    )
    task.add_argument("--add-member", type=_address, metavar="HOST", help="add a member to the running cluster")
    task.add_argument("--add-data-node", type=_address, metavar="HOST", help="write the folder of a data node")
    task.add_argument("--add-user", type=_user, metavar="NAME", help="add a user and a role for an application")
    task.add_argument("--rotate-key", type=_name, metavar="NAME", help="give a user a new key; the old ones still work")
    task.add_argument("--finish-rotation", type=_name, metavar="NAME", help="revoke the keys from before --rotate-key")
    task.add_argument("--replace-key", type=_name, metavar="NAME", help="for a leaked key: do both steps at once")
    task.add_argument("--revoke", type=_user, metavar="NAME", help="revoke all keys of a user, or a removed node's")
    task.add_argument("--move", type=_name, metavar="NODE", help="change a node's files for the address in --to")
    task.add_argument("--renew", action="store_true", help="renew the certificates in all folders; the keys stay")
    parser.add_argument("--dir", type=path_argument, default="cluster", help="parent of the folders; default: cluster")
    parser.add_argument("--days", type=integer(1, AUTHORITY_DAYS), default=730, help="validity; default: 730")
    parser.add_argument("--backup-dir", help="as for `ostraka serve`; default: a directory in each member's folder")
    parser.add_argument(
        "--authority",
        type=path_argument,
        metavar="FOLDER",
        help="the folder admin of another cluster, whose applications can then use this one with the same files",
    )
    parser.add_argument(
        "--service",
        type=_address,
        metavar="HOST",
        help="a DNS name or TCP load balancer by which applications reach the cluster, and later its replacement",
    )
    parser.add_argument("--to", type=_address, metavar="HOST", help="the new address for --move")
    parser.add_argument("--prefix", action="append", help="keys that the new user may read and write; can be repeated")
    add_keyspace_option(parser)
    options = parser.parse_args(arguments)
    if bool(options.move) != bool(options.to):
        parser.error("give --move together with --to")
    if (options.authority or options.service) and not (options.hosts or options.kubernetes):
        parser.error("--authority and --service are for a new cluster: give its hosts")
    if (options.prefix and not options.add_user) or (options.keyspace and not options.prefix):
        parser.error("give --prefix ('' for all keys) only with --add-user, and --keyspace only with both")
    if options.backup_dir and not (options.hosts or options.kubernetes):
        parser.error(f"--backup-dir is for a new cluster: change it in each member's {NODE_FILE}")
    return options


def _address(text: str) -> Address:
    """Parse HOST, HOST:PORT or [IPv6]:PORT. The port is 0 if none is given."""
    if text.startswith("*."):
        raise argparse.ArgumentTypeError("for the wildcard names of pods, give --kubernetes NAMESPACE/NAME instead")
    match = re.fullmatch(r"([\w-][\w.-]*|\[[\da-f:.]+\])(?::([1-9]\d{0,4}))?", text.lower(), re.ASCII)
    host, port = (match[1].strip("[]").rstrip("."), int(match[2] or 0)) if match else (text, 0)
    number = ip_address(host)
    if port >= 65535 or (number.is_unspecified if number else not match or ":" in host):
        raise argparse.ArgumentTypeError(f"{text!r} is no host that others can reach: write db1, 192.0.2.1 or db1:2379")
    return Address(str(number or host), port)


def _name(text: str) -> str:
    if not re.fullmatch(r"\w[\w.@-]{0,63}", text, re.ASCII):
        raise argparse.ArgumentTypeError("give up to 64 letters, digits and characters of _.@-")
    return text


def _user(text: str) -> str:
    if text == "root":
        raise argparse.ArgumentTypeError("root is the administrator: give it a new key with --replace-key root")
    return _name(text)


def _new_issuer(options: argparse.Namespace, backups: str) -> Issuer:
    require_new(options.dir)
    if options.dir.resolve() == Path.cwd():
        raise ConfigurationError("--dir is the working directory: name a new folder")
    if backups:
        _check_backup_dir(backups)
    earlier = None
    if options.authority:
        earlier = users.with_revocations_of_its_cluster(Issuer.read(options.authority, options.days), options.authority)
    return Issuer.create(backups, options.days, _service_url(options), earlier)


def _service_url(options: argparse.Namespace) -> str:
    return Address(options.service.host, options.service.port or CLIENT_PORT).client_url if options.service else ""


def _is_created(options: argparse.Namespace) -> bool:
    """True if the directory has a cluster that began with these members, and has the options that are given."""
    admin = options.dir / ADMIN
    if not (admin / MEMBERS_FILE).is_file():
        return False
    issuer = Issuer.read(admin, options.days)
    if options.backup_dir and ",".join(SettingsFile(admin / MEMBERS_FILE).items("backup-dir")) != options.backup_dir:
        return False
    if options.service and issuer.service != _service_url(options):
        return False
    if options.authority and Issuer.read(options.authority, options.days).clients.name != issuer.clients.name:
        return False
    if kubernetes.is_used(options.dir):
        return bool(kubernetes.release_of(options.dir) == options.kubernetes)
    members = _initial_members(options.hosts)
    for name in members:
        if (path := options.dir / name / NODE_FILE).is_file():  # Unlike the endpoints, its list does not grow.
            peers = {f"{peer}={address.peer_url}" for peer, address in members.items()}
            return peers == set(SettingsFile(path).items("initial-cluster"))
    endpoints = SettingsFile(admin / CLIENT_FILE).items("endpoints")
    return {address.client_url for address in members.values()} == set(endpoints)


def _check_backup_dir(text: str) -> None:
    parse_s3_url(text, "--backup-dir")  # No member would start with an invalid URL.
    if text != without_blanks(text):
        raise ConfigurationError(f"--backup-dir is {text!r}: remove the blanks around it")
    if "://" not in text and not text.startswith(("/", CONFIG_DIR)) and not PureWindowsPath(text).is_absolute():
        raise ConfigurationError(
            f"--backup-dir {text} is relative, and the members run elsewhere: begin it with /, or with '{CONFIG_DIR}' "
            "for each member's folder"
        )


def _initial_members(hosts: Sequence[Address]) -> dict[str, Address]:
    """The addresses with their ports, by the names of the members. Raises ConfigurationError."""
    members: dict[str, Address] = {}
    for number, (host, given) in enumerate(hosts, 1):
        taken = taken_ports(host, members.values())
        port = given or next(candidate for candidate in count(CLIENT_PORT, PORT_STEP) if candidate not in taken)
        if port in taken:
            raise ConfigurationError(f"{host}:{port} is too close to another member: each needs PORT and PORT + 1")
        members[f"n{number}"] = Address(host, port)
    return members


def _create(options: argparse.Namespace) -> None:
    issuer = _new_issuer(options, options.backup_dir or f"{CONFIG_DIR}/backups")
    members = _initial_members(options.hosts)
    peers = [(name, address.peer_url) for name, address in members.items()]
    folders = {name: issuer.member(name, address, peers, "auto") for name, address in members.items()}
    folders[ADMIN] = issuer.administrator(member.client_url for member in members.values())
    write_folder(options.dir, {f"{top}/{name}": data for top, files in folders.items() for name, data in files.items()})
    for name, address in members.items():
        _print_start(options.dir / name, address)
    print(f"Keep {options.dir / ADMIN} private: it has the keys of the CAs. To use the cluster as root:")
    users.print_login(options.dir / ADMIN)


def _add_member(options: argparse.Namespace, issuer: Issuer, client: Client) -> None:
    members, nodes = members_of(client), nodes_of(client)
    if running := _running_at(options.add_member, nodes, is_member=True):
        print(f"{running} runs at this address already; nothing was changed.")
        return
    address = _unused_address(options.add_member, nodes)
    # A member that has never started has no name. It is left from an earlier attempt, with or without a folder.
    if not any(address.peer_url in member.peerURLs and not member.name for member in members):
        request = etcd.MemberAddRequest(peerURLs=[address.peer_url])
        members = client.call("/etcdserverpb.Cluster/MemberAdd", request).members
    elif folder := _folder_at(issuer, options.dir, "n", address, {"initial-cluster-state": ["existing"]}):
        print(f"The member at {address.client_url} is added already, and has not started; nothing was changed.")
        _finish_addition(folder, address, members)
        return
    name = _free_name("n", options.dir, [member.name for member in members])
    peers = [
        (name if url == address.peer_url else member.name or f"{member.ID:x}", url)
        for member in members
        for url in member.peerURLs
    ]
    write_folder(options.dir / name, issuer.member(name, address, peers, "existing"))
    _finish_addition(options.dir / name, address, members)


def _finish_addition(folder: Path, address: Address, members: Sequence[Any]) -> None:
    """The steps after a new member's folder is written. A repetition changes nothing."""
    admin = SettingsFile(folder.parent / ADMIN / CLIENT_FILE)
    write_file(admin.path, admin.with_items("endpoints", [*endpoints_of(members), address.client_url]))
    _print_start(folder, address)
    _record_members(folder.parent, members)
    _warn_about_values(folder / NODE_FILE)


def _folder_at(
    issuer: Issuer, directory: Path, letter: str, address: Address, expected: Mapping[str, list[str]]
) -> Path | None:
    """The newest folder of a node at this address, if it has the expected settings, and its key is not revoked."""
    matches = [re.fullmatch(rf"{letter}(\d+)", name) for name in os.listdir(directory)]
    for number in sorted((int(match[1]) for match in matches if match), reverse=True):
        with suppress(ConfigurationError, OSError):  # Such a folder is of no use.
            folder = directory / f"{letter}{number}"
            settings = SettingsFile(folder / NODE_FILE)
            if settings.items("initial-advertise-peer-urls") == [address.peer_url]:
                fits = all(settings.items(name) == items for name, items in expected.items())
                return folder if fits and not node_keys.is_revoked(issuer, folder) else None
    return None


def _running_at(given: Address, nodes: Sequence[Any], is_member: bool) -> str:
    """The name of the member or data node that runs at this address; "" if there is none."""
    url = Address(given.host, given.port or CLIENT_PORT).client_url
    running = [node for node in nodes if node.member == is_member and node.state not in _DOWN]
    return next((str(node.name) for node in running if url in node.client_urls), "")


def _warn_about_values(path: Path) -> None:
    """A value that is wrong here is no error: the member's machine may have additional files and flags."""
    advice = f"check {path}, and {ADMIN}/{MEMBERS_FILE} for later members"
    try:
        config, _ = configure([f"--config-file={path}"], {})
    except ConfigurationError as error:
        print(printable(f"warning: the member may not start: {error}; {advice}"), file=sys.stderr)
        return
    if config.token == ServerConfig().token:
        print(f"warning: the member lacks the cluster's initial-cluster-token: {advice}", file=sys.stderr)


def _record_members(directory: Path, members: Sequence[Any]) -> None:
    """Tell the members' folders of the growth. One may later be copied to a machine that has lost its disk."""
    urls = [url for member in members for url in member.peerURLs[:1]]
    for config_file in directory.glob(f"[!.]*/{NODE_FILE}"):
        try:
            if token := SettingsFile(config_file).items("initial-cluster-token"):
                members_file.write(members_file.beside(config_file), ",".join(token), urls)
        except (ConfigurationError, OSError) as error:  # The member is added, so the command must not be repeated.
            print(f"ostraka init: {config_file.parent} does not list the new member: {error}", file=sys.stderr)


def _add_data_node(options: argparse.Namespace, issuer: Issuer, client: Client) -> None:
    endpoints, nodes = endpoints_of(members_of(client)), nodes_of(client)
    if running := _running_at(options.add_data_node, nodes, is_member=False):
        print(f"{running} runs at this address already; nothing was changed.")
        return
    address = _unused_address(options.add_data_node, nodes)
    names = [node.name for node in nodes]
    folder = _folder_at(issuer, options.dir, "d", address, {"join": endpoints})
    if folder and folder.name not in names and _can_join(issuer, folder):
        print(f"The data node at {address.client_url} has its folder already; nothing was changed.")
        _print_start(folder, address)
        return
    name = _free_name("d", options.dir, names)
    write_folder(options.dir / name, issuer.data_node(name, address, endpoints))
    _print_start(options.dir / name, address)
    print(f"Its first start must be within {JOIN_DAYS} days.")


def _can_join(issuer: Issuer, folder: Path) -> bool:
    """True if a data node's folder has no data of a removed node, and its certificate for joining is valid."""
    return not (folder / "data").exists() and node_keys.has_key_of_root(issuer, folder)


def _renew(options: argparse.Namespace, issuer: Issuer) -> list[str]:
    renewed = issuer.renewed(options.dir)
    for path, content in renewed.items():
        write_file(path, content)
    print(f"Renewed for {options.days} days: {', '.join(sorted({path.parent.name for path in renewed}))}.")
    members = _missing_members(options.dir, [path for path in renewed if path.stem == "server"])
    print("Copy the *.crt files of each folder to its machine. Nodes need no restart; applications do.")
    if any(path.stem == "join" for path in renewed):
        print(f"With its join.crt and join.key, a data node without data can join within {JOIN_DAYS} days.")
    return [*_missing_certificates(renewed), *members]


def _missing_certificates(renewed: Collection[Path]) -> Iterator[str]:
    """Name each certificate that a node's folder lacks."""
    for folder in sorted({path.parent for path in renewed if path.stem in ("server", "peer")}):
        for path in [folder / f"{stem}.crt" for stem in ("ca", "server", "peer-ca", "peer")]:
            if path not in renewed:
                advice = "copy it from the node's machine, and repeat the command"
                yield f"{path} is missing, so it was not renewed: {advice}"


def _missing_members(directory: Path, renewed: Sequence[Path]) -> list[str]:
    """Name the members whose certificates were not renewed. Raises NotExecuted if no node's was."""
    advice = f"copy the *.crt files of each node from its machine to {directory / 'NODE'}, and repeat the command"
    if not renewed:
        raise NotExecuted(f"no node's certificate was renewed, since {directory} has none: {advice}")
    if kubernetes.is_used(directory):  # All pods share their certificates.
        return []
    unused = [hosts_of(read_certificate(path)) for path in renewed]
    admin, missing = directory / ADMIN / CLIENT_FILE, []
    with suppress(ConfigurationError, OSError):  # The renewal itself does not need this file.
        for url in SettingsFile(admin).items("endpoints"):
            if fitting := [hosts for hosts in unused if endpoint(url)[0] in hosts]:
                unused.remove(fitting[0])
            else:
                missing.append(f"the member at {url} was not renewed: {advice}; if it has left, take it out of {admin}")
    return missing


def _unused_address(given: Address, nodes: Sequence[Any]) -> Address:
    """The address with its port. Raises ConfigurationError if a member or a running data node has one of its ports."""
    address = Address(given.host, given.port or CLIENT_PORT)
    for node in nodes:
        is_replaceable = not node.member and node.state in _DOWN
        if not is_replaceable and address.port in taken_ports(address.host, map(endpoint, node.client_urls)):
            raise ConfigurationError(
                f"{address.client_url} is too close to the node {node.name}, since each needs PORT and PORT + 1: "
                "give another HOST:PORT, or see docs/operate/members.md to replace a lost member"
            )
    return address


def _free_name(letter: str, directory: Path, used: Sequence[str]) -> str:
    """A name with a higher number than all nodes and folders."""
    matches = [re.fullmatch(rf"{letter}(\d+)", name) for name in (*used, *os.listdir(directory))]
    return f"{letter}{1 + max((int(match[1]) for match in matches if match), default=0)}"


def _print_start(folder: Path, address: Address) -> None:
    print(f"Copy {folder} to {address.host}, and start it there:")
    print(f"  ostraka serve --config-file {shell_word(str(folder / NODE_FILE))}")
