"""`ostraka init --move`: a node's new address in its settings, its certificates and all other folders."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from ostraka.cli.init.folders import ADMIN, CLIENT_FILE, NODE_FILE, Address, Issuer, taken_ports, write_file
from ostraka.cli.init.settings_file import SettingsFile
from ostraka.errors import ConfigurationError
from ostraka.server.connections.sockets import ALL_ADDRESSES
from ostraka.text import shell_word
from ostraka.transport.urls import endpoint, is_loopback, is_valid, listen_url

CLIENT_URLS: Final = "advertise-client-urls"
PEER_URLS: Final = "initial-advertise-peer-urls"
_OTHER_URLS: Final = "listen-client-http-urls", "listen-metrics-urls", "listen-keyspace-urls"

Replacements = dict[str, str]


def move(issuer: Issuer, directory: Path, name: str, given: Address) -> list[str]:
    """Rewrite the files, and print the next steps. Returns the edits that are left for the user.

    Raises ConfigurationError, OSError.
    """
    folder = directory / name
    if not (folder / NODE_FILE).is_file():
        raise ConfigurationError(f"{folder} has no {NODE_FILE}: give a node's name, as n2")
    node = SettingsFile(folder / NODE_FILE)
    others, undone = _other_files(folder)
    undone += [
        f"{directory} has no settings of the member {absent}: change the address of {name} in its {NODE_FILE} yourself"
        for absent in _absent_members(node, others)
    ]
    old_peer = _main_address(node, PEER_URLS)
    old = _main_address(node, CLIENT_URLS, old_peer.host)
    new = Address(given.host, given.port or old.port)
    _warn_if_taken(new, others)
    changes = _changes(node, CLIENT_URLS, "listen-client-urls", old, new)
    changes |= _changes(node, PEER_URLS, "listen-peer-urls", old_peer, Address(new.host, new.port + 1))
    member = ",".join(node.items("name")) or name
    changes["initial-cluster"] = _references(_entries(node, member), changes[PEER_URLS])
    files = issuer.certificates_with(folder, new.host) | {NODE_FILE: node.edited(changes)}
    referring = _with_references(others, member, changes[CLIENT_URLS], changes[PEER_URLS])
    # The node's settings are written last: a repeated command reads the old address from them.
    for path, content in referring.items():
        write_file(path, content)
    for file, content in files.items():
        write_file(folder / file, content)
    for setting in (CLIENT_URLS, "listen-client-urls", PEER_URLS, "listen-peer-urls", *_OTHER_URLS):
        if kept := [url for url in node.items(setting) if url not in changes.get(setting, ())]:
            print(f"{setting} keeps {', '.join(kept)}: check that this fits the new address.")
    peer_urls = ",".join(changes[PEER_URLS].get(url, url) for url in node.items(PEER_URLS))
    print("Tell the cluster:")
    print(f"  ostraka node update {name} --peer-urls {shell_word(peer_urls)}")
    print(f"Then stop {name}, and move its folder and data to {new.host}. Copy these files into it, and start it:")
    print(f"  {' '.join(shell_word(str(folder / file)) for file in files)}")
    if copies := [shell_word(str(path)) for path in referring if path.parent.name != ADMIN]:
        print("These files name the new address, too. Copy them to their machines; nodes need no restart:")
        print(f"  {' '.join(copies)}")
    return undone


def _other_files(folder: Path) -> tuple[list[SettingsFile], list[str]]:
    """The settings of the administrator, then those in the other folders; and advice for each unreadable file."""
    directory = folder.parent
    files = [SettingsFile(directory / ADMIN / CLIENT_FILE)]
    unreadable = []
    for path in sorted([*directory.glob(f"[!.]*/{NODE_FILE}"), *directory.glob(f"[!.]*/{CLIENT_FILE}")]):
        if path.parent.name not in (ADMIN, folder.name):
            try:
                files.append(SettingsFile(path))
            except (ConfigurationError, OSError) as error:  # It may belong to another user.
                unreadable.append(f"change the address of {folder.name} in {path} yourself: {error}")
    return files, unreadable


def _absent_members(node: SettingsFile, others: Sequence[SettingsFile]) -> list[str]:
    """The node's initial members without settings here. One that has left is not in the administrator's file."""
    present = {address for file in (node, *others) for address in _addresses(file.items(PEER_URLS)).values()}
    listed = {Address(host, port + 1) for host, port in _addresses(others[0].items("endpoints")).values()}
    entries = [entry.partition("=") for entry in node.items("initial-cluster")]
    return [name.strip() for name, _, url in entries if _address(url.strip()) in listed - present]


def _warn_if_taken(new: Address, others: Sequence[SettingsFile]) -> None:
    """Another folder with these ports is no error, since its node may be gone."""
    for file in others:
        if new.port in taken_ports(new.host, _addresses(file.items(CLIENT_URLS)).values()):
            print(
                f"warning: {new.client_url} is too close to the node of {file.path}, since each needs PORT and PORT + "
                "1: unless that node is gone, repeat this with another HOST:PORT, and check the clients' endpoints",
                file=sys.stderr,
            )


def _with_references(
    files: Sequence[SettingsFile], member: str, clients: Replacements, peers: Replacements
) -> dict[Path, bytes]:
    """New contents for the files that name the moved URLs.

    Members with data ignore `initial-cluster`. But after the loss of all disks, they need equal lists to start again.
    """
    contents = {}
    for file in files:
        changes = {setting: _references(file.items(setting), clients) for setting in ("endpoints", "join")}
        changes["initial-cluster"] = _references(_entries(file, member), peers)
        if any(changes.values()):
            contents[file.path] = file.edited(changes)
    return contents


def _entries(file: SettingsFile, member: str) -> list[str]:
    """A member's items in `initial-cluster`. Another member may have had the same URL."""
    return [entry for entry in file.items("initial-cluster") if entry.partition("=")[0].strip() == member]


def _address(url: str) -> Address | None:
    """The address of a URL with TLS. Others never move, since that could open them to a wider network."""
    url = url if "://" in url else f"https://{url}"
    return Address(*endpoint(url)) if url.lower().startswith("https://") and is_valid(url) else None


def _addresses(urls: Sequence[str]) -> dict[str, Address]:
    return {url: address for url in urls if (address := _address(url))}


def _main_address(node: SettingsFile, setting: str, host: str = "") -> Address:
    """The setting's first address at this host, or else the first one that other machines can reach."""
    addresses = _addresses(node.items(setting)).values()
    if not addresses:
        raise ConfigurationError(f"{node.path} has no https://HOST:PORT in {setting}: add the node's present URL")
    return min(addresses, key=lambda address: (address.host != host, is_loopback(address.host)))


def _changes(node: SettingsFile, advertise: str, listen: str, old: Address, new: Address) -> dict[str, Replacements]:
    """The changes of the two settings of one port. Additional URLs at the old host keep their ports."""

    def moved(setting: str) -> Replacements:
        return {
            url: (new if address == old else Address(new.host, address.port)).client_url
            for url, address in _addresses(node.items(setting)).items()
            if address == old or (address.host == old.host and not is_loopback(old.host))
        }

    listening = {url: listen_url(replacement) for url, replacement in moved(listen).items()}
    bound = _addresses(node.items(listen))
    if bound and old not in bound.values():  # The node listens at all addresses, or at the IP address of its name.
        url = min(bound, key=lambda candidate: (bound[candidate].port != old.port, is_loopback(bound[candidate].host)))
        # Additional names may lead to any address of the machine.
        is_open_on_purpose = url != listen_url(old.client_url) or len(node.items(advertise)) > 1
        host = bound[url].host if bound[url].host in ALL_ADDRESSES and is_open_on_purpose else new.host
        listening[url] = listen_url(Address(host, new.port).client_url)
    return {advertise: moved(advertise), listen: listening}


def _references(items: Sequence[str], urls: Replacements) -> Replacements:
    """The replacements of items of the form URL or NAME=URL, in any spelling of the moved URLs."""
    moved = {_address(url): replacement for url, replacement in urls.items()}
    replacements = {}
    for item in items:
        name, sign, url = item.rpartition("=")
        if replacement := moved.get(_address(url.strip())):
            replacements[item] = name + sign + replacement
    return replacements
