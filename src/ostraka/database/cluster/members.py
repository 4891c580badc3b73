"""Members: each member's peer URLs, published attributes, disk and command version.

Rows: `m` and a member's id hold its `MemberAddress`, `n` and the id its `Registration`, `zv` and the id its version.

A member is added in two steps: its address is written first, then the configuration changes. So every member of a
configuration has a known address. If the second step fails, the address remains as an unused row.

With PBFT, a member may change only its own address and disk. f + 1 members must request a new configuration. They
confirm only ids, so the id of an added member is a hash of its key and URLs. See also `member_changes`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from hashlib import blake2b
from typing import Final

import msgspec

from ostraka.database import error_messages, layout
from ostraka.database.commands import (
    AddMember,
    Done,
    Failure,
    InitialMembers,
    KnownMembers,
    MemberAddress,
    MemberInfo,
    MembershipStatus,
    MemberVersion,
    Publish,
    Registration,
    UpdateMember,
)
from ostraka.database.digest import TrackedTable
from ostraka.database.features import Feature
from ostraka.model.faults import faulty
from ostraka.model.machine import Table
from ostraka.model.requests import Members as Configuration

_VERSION_URL: Final = re.compile(r"version:([0-9]{1,9})")  # See `with_version`.
_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Callable[[bytes], Registration] = msgspec.msgpack.Decoder(Registration).decode
_decode_address: Callable[[bytes], MemberAddress] = msgspec.msgpack.Decoder(MemberAddress).decode


def registration_key(member_id: int) -> bytes:
    return layout.REGISTRATIONS + member_id.to_bytes(8, "big")


def address_key(member_id: int) -> bytes:
    return layout.MEMBER_ADDRESSES + member_id.to_bytes(8, "big")


def version_key(member_id: int) -> bytes:
    return layout.MEMBER_VERSIONS + member_id.to_bytes(8, "big")


def address_of(table: Table, member_id: int) -> MemberAddress | None:
    """The member's address, or None if it is unknown."""
    row = table.get(address_key(member_id))
    return None if row is None else _decode_address(row)


def known_members(table: Table) -> KnownMembers:
    """All registrations, addresses and versions, in the order of ids."""
    address_rows = table.scan(*layout.span(layout.MEMBER_ADDRESSES))
    addresses = tuple((int.from_bytes(key[1:], "big"), _decode_address(row)) for key, row in address_rows)
    version_rows = table.scan(*layout.span(layout.MEMBER_VERSIONS))
    versions = {int.from_bytes(key[2:], "big"): int(row) for key, row in version_rows}
    registrations = [_decode(row) for _, row in table.scan(*layout.span(layout.REGISTRATIONS))]
    for at, registration in enumerate(registrations):
        urls = registration.member.peer_urls
        if urls and (match := _VERSION_URL.fullmatch(urls[-1])):
            versions[registration.member.id] = int(match[1])
            registrations[at] = Registration(
                msgspec.structs.replace(registration.member, peer_urls=urls[:-1]), registration.disk
            )
    return KnownMembers(tuple(registrations), addresses, tuple(sorted(versions.items())))


def max_faulty(table: Table) -> int:
    """The number of faulty members that PBFT tolerates: f of 3f + 1."""
    return faulty(sum(address.status is MembershipStatus.MEMBER for _, address in known_members(table).addresses))


def former_members(table: Table) -> frozenset[int]:
    """The ids of all members that were removed."""
    removed = MembershipStatus.REMOVED
    return frozenset([member_id for member_id, address in known_members(table).addresses if address.status is removed])


def publish(table: TrackedTable, command: Publish) -> Done | Failure:
    """Register a member's attributes and disk.

    Another disk than the registered one is refused, because it lacks the record of the votes that the member has given.
    """
    address = address_of(table.table, command.member.id)
    if address is not None and address.status is MembershipStatus.REMOVED:
        return error_messages.REMOVED
    key = registration_key(command.member.id)
    row = table.get(key)
    if row is not None and _decode(row).disk != command.disk:
        return error_messages.WRONG_DISK
    table.put(key, _encode(Registration(command.member, command.disk)))
    return Done()


def set_version(table: TrackedTable, command: MemberVersion) -> Done | Failure:
    """Record the command version that a member knows."""
    address = address_of(table.table, command.member)
    if address is None or address.status is not MembershipStatus.MEMBER:
        return error_messages.MEMBER_NOT_FOUND
    table.put(version_key(command.member), b"%d" % command.version)
    return Done()


def with_version(info: MemberInfo, version: int) -> MemberInfo:
    """The attributes that a member of a PBFT cluster publishes. They announce its command version.

    PBFT has refused `MemberVersion` since the first release, so stored logs have the version in two unused fields.
    """
    urls = (*info.peer_urls, f"version:{version}") if Feature.CONSENT.is_in(version) else info.peer_urls
    return msgspec.structs.replace(info, peer_urls=urls, learner=Feature.TRANSACTIONS.is_in(version))


def all_know_version_12(table: Table) -> bool:
    """True if each member of a PBFT cluster has announced version 12 at its last start: see `with_version`."""
    return all(registration.member.learner for registration in known_members(table).registrations)


def set_initial(table: TrackedTable, command: InitialMembers) -> Done:
    """Record the initial members' peer URLs. URLs that are already known stay."""
    for member_id, peer_urls in command.peers:
        address = address_of(table.table, member_id)
        if address is None or (address.status is MembershipStatus.MEMBER and not address.peer_urls):
            _put_address(table, member_id, MemberAddress(peer_urls, MembershipStatus.MEMBER))
    return Done()


def add(table: TrackedTable, command: AddMember, may_share_urls: bool = False) -> Done | Failure:
    """Record the address of a member that is about to be added. Repeating the command has no further effect.

    `may_share_urls`: it may have the URLs of a current member, which it replaces.
    """
    address = address_of(table.table, command.id)
    if address is not None and address.status is MembershipStatus.REMOVED:
        return error_messages.MEMBER_NOT_FOUND  # As in etcd: an id is never used again.
    if address is not None and address.status is MembershipStatus.MEMBER:
        return error_messages.MEMBER_EXISTS
    if not may_share_urls and _has_url_of_another(table, command.id, command.peer_urls, (MembershipStatus.MEMBER,)):
        return error_messages.PEER_URLS_EXIST
    _put_address(table, command.id, MemberAddress(command.peer_urls, MembershipStatus.PENDING, command.promote))
    return Done()


def signer_id(peer_urls: Iterable[str], key: bytes) -> int:
    """The id of a member that is added with its public key. Ids are never used again, since keys are not."""
    return int.from_bytes(blake2b(key + _encode(sorted(peer_urls)), digest_size=8).digest(), "big") or 1


def update(table: TrackedTable, command: UpdateMember) -> Done | Failure:
    """Change a member's peer URLs. URLs of other members, current or pending, are refused."""
    address = address_of(table.table, command.id)
    if address is None or address.status is not MembershipStatus.MEMBER:
        return error_messages.MEMBER_NOT_FOUND
    if _has_url_of_another(table, command.id, command.peer_urls, (MembershipStatus.MEMBER, MembershipStatus.PENDING)):
        return error_messages.PEER_URLS_EXIST
    _put_address(table, command.id, msgspec.structs.replace(address, peer_urls=command.peer_urls))
    return Done()


def apply_configuration(table: TrackedTable, configuration: Configuration) -> None:
    """Update the addresses after a change of the configuration. Former members stay recorded as removed."""
    current = configuration.everyone()
    for member_id in current:
        address = address_of(table.table, member_id)
        if address is None or address.status is not MembershipStatus.MEMBER:
            _put_address(
                table,
                member_id,
                MemberAddress(() if address is None else address.peer_urls, MembershipStatus.MEMBER, _promote(address)),
            )
    known = known_members(table.table)
    recorded = {member_id for member_id, address in known.addresses if address.status is MembershipStatus.MEMBER}
    recorded |= {registration.member.id for registration in known.registrations}
    for member_id in sorted(recorded.difference(current)):
        _put_address(table, member_id, MemberAddress((), MembershipStatus.REMOVED))
        for key in (registration_key(member_id), version_key(member_id)):
            if table.get(key) is not None:
                table.delete(key)


def _promote(address: MemberAddress | None) -> bool:
    return address is not None and address.promote


def _has_url_of_another(
    table: TrackedTable, member_id: int, peer_urls: Iterable[str], statuses: tuple[MembershipStatus, ...]
) -> bool:
    """True if another member with one of these statuses has one of these URLs."""
    urls = set(peer_urls)
    return any(
        other != member_id and address.status in statuses and not urls.isdisjoint(address.peer_urls)
        for other, address in known_members(table.table).addresses
    )


def _put_address(table: TrackedTable, member_id: int, address: MemberAddress) -> None:
    table.put(address_key(member_id), _encode(address))
