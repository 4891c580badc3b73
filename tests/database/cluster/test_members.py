"""Tests of members' addresses and registrations: they follow the configuration, for commands in any order."""

from __future__ import annotations

import pytest

from ostraka.database import commands as c
from ostraka.database import error_messages
from ostraka.database.cluster.members import signer_id
from ostraka.database.commands import MemberAddress, MembershipStatus
from ostraka.database.machine import Database
from ostraka.model.requests import Batch, Entry, Kind, Members, Request, pack
from tests.database.dict_table import DictTable
from tests.database.local_database import LocalDatabase

FIRST = ((1, ("http://a:2380",)), (2, ("http://b:2380",)))
NEW = ("http://c:2380",)


def store(*first: tuple[int, tuple[str, ...]]) -> LocalDatabase:
    driver = LocalDatabase(DictTable())
    driver.do(c.InitialMembers(first))
    return driver


def configure(driver: LocalDatabase, *voters: int, learners: tuple[int, ...] = ()) -> bool:
    """Apply a configuration. Returns True if the machine reports that members or addresses may have changed."""
    driver.index += 1
    entry = Entry(driver.index, 1, 0, Kind.MEMBERS, members=Members(voters, learners))
    return driver.database.apply(entry, driver.table).members_changed


def addresses(driver: LocalDatabase) -> dict[int, MemberAddress]:
    return dict(driver.database.read(c.ListMembers(), driver.table).addresses)


def test_the_first_command_with_initial_members_sets_their_addresses() -> None:
    driver = store(*FIRST)
    driver.do(c.InitialMembers(((1, NEW), (3, NEW))))
    assert addresses(driver) == {
        1: MemberAddress(FIRST[0][1], MembershipStatus.MEMBER),
        2: MemberAddress(FIRST[1][1], MembershipStatus.MEMBER),
        3: MemberAddress(NEW, MembershipStatus.MEMBER),
    }


def test_a_late_command_with_initial_members_does_not_restore_removed_ones() -> None:
    driver = store(*FIRST)
    assert configure(driver, 1)
    assert driver.do(c.InitialMembers(FIRST)) == c.Done()
    assert addresses(driver)[2] == MemberAddress((), MembershipStatus.REMOVED)


def test_initial_addresses_can_follow_a_change_of_the_configuration() -> None:
    driver = LocalDatabase(DictTable())
    configure(driver, 1, 2)
    assert addresses(driver)[1] == MemberAddress((), MembershipStatus.MEMBER)
    driver.do(c.InitialMembers(FIRST))
    assert addresses(driver)[1] == MemberAddress(FIRST[0][1], MembershipStatus.MEMBER)


def test_a_member_is_pending_then_present_then_removed() -> None:
    driver = store(*FIRST)
    for _ in range(2):
        assert driver.do(c.AddMember(3, NEW, True)) == c.Done()
    assert addresses(driver)[3] == MemberAddress(NEW, MembershipStatus.PENDING, True)
    configure(driver, 1, 2, learners=(3,))
    assert addresses(driver)[3] == MemberAddress(NEW, MembershipStatus.MEMBER, True)
    assert driver.do(c.AddMember(3, NEW, True)) == error_messages.MEMBER_EXISTS
    assert driver.do(c.Publish(c.MemberInfo(3, "c", NEW, ()), 7)) == c.Done()
    configure(driver, 1, 2)
    assert addresses(driver)[3] == MemberAddress((), MembershipStatus.REMOVED)
    assert driver.database.read(c.ListMembers(), driver.table).registrations == ()
    assert driver.do(c.AddMember(3, NEW, True)) == error_messages.MEMBER_NOT_FOUND
    assert driver.do(c.Publish(c.MemberInfo(3, "c", NEW, ()), 7)) == error_messages.REMOVED
    assert driver.do(c.AddMember(4, NEW, False)) == c.Done(), "its address is free again"


def test_a_pending_address_survives_other_changes_of_the_configuration() -> None:
    """Another member may have written the address, and may now propose the configuration."""
    driver = store(*FIRST)
    driver.do(c.AddMember(3, NEW, False))
    configure(driver, 1)
    configure(driver, 1, learners=(3,))
    assert addresses(driver)[3] == MemberAddress(NEW, MembershipStatus.MEMBER)


def test_a_member_without_address_can_be_removed() -> None:
    driver = LocalDatabase(DictTable())
    driver.do(c.Publish(c.MemberInfo(5, "e", NEW, ()), 7))
    configure(driver, 1)
    assert addresses(driver)[5] == MemberAddress((), MembershipStatus.REMOVED)


@pytest.mark.parametrize(
    ("command", "reply"),
    [
        (c.AddMember(4, FIRST[0][1], False), error_messages.PEER_URLS_EXIST),
        (c.AddMember(4, ("http://x:1", *FIRST[1][1]), False), error_messages.PEER_URLS_EXIST),
        (c.AddMember(4, NEW, False), c.Done()),
        (c.UpdateMember(1, ("http://x:1",)), c.Done()),
        (c.UpdateMember(1, FIRST[0][1]), c.Done()),
        (c.UpdateMember(1, FIRST[1][1]), error_messages.PEER_URLS_EXIST),
        (c.UpdateMember(1, NEW), error_messages.PEER_URLS_EXIST),
        (c.UpdateMember(3, ("http://x:1",)), error_messages.MEMBER_NOT_FOUND),
        (c.UpdateMember(9, ("http://x:1",)), error_messages.MEMBER_NOT_FOUND),
    ],
)
def test_two_members_can_not_have_the_same_url(command: c.Command, reply: c.Reply) -> None:
    """Two pending members may have the same URL, since only one of them can get into the configuration."""
    driver = store(*FIRST)
    driver.do(c.AddMember(3, NEW, False))
    before = addresses(driver)
    assert driver.do(command) == reply
    assert isinstance(reply, c.Done) or addresses(driver) == before
    if isinstance(command, c.UpdateMember) and isinstance(reply, c.Done):
        assert addresses(driver)[1].peer_urls == command.peer_urls


def test_the_outcome_reports_changed_addresses() -> None:
    driver = store(*FIRST)
    assert configure(driver, 1, 2)
    assert not driver.database.apply(Entry(driver.index + 1, 1, 0), driver.table).members_changed


def replies_to(
    driver: LocalDatabase, by: int, *commands: c.Command, signed: bytes = b"", client: int = 0
) -> list[c.Reply]:
    """The replies to a member's commands in a PBFT cluster."""
    driver.index += 1
    requests = tuple(
        Request(c.encode(each), client, number * bool(client), signature=signed)
        for number, each in enumerate(commands, start=1)
    )
    outcome = driver.database.apply(
        Entry(driver.index, 1, 0, Kind.REQUESTS, (Batch(by, 1, driver.index, pack(requests)),)), driver.table
    )
    return [c.decode_reply(reply) for reply in outcome.replies[0]]


def byzantine() -> LocalDatabase:
    driver = LocalDatabase(DictTable())
    driver.database = Database(driver.table, byzantine=True)
    for node, urls in (*FIRST, (3, ("http://d",)), (4, ("http://e",))):
        assert replies_to(driver, node, c.InitialMembers(((node, urls),))) == [c.Done()]
    return driver


@pytest.mark.parametrize(
    "command",
    [
        c.InitialMembers(FIRST),
        c.InitialMembers(((2, NEW),)),
        c.Publish(c.MemberInfo(2, "n2", NEW, ()), 7),
        c.UpdateMember(2, NEW),
        c.AddMember(9, NEW, False),
        c.AddMember(signer_id(NEW, b"key"), FIRST[0][1], False, b"key"),
        c.AddMember(signer_id(NEW, b"key"), NEW, True, b"key"),
        c.Alarm(2, True),
    ],
)
def test_with_pbft_a_member_can_change_only_its_own_record(command: c.Command) -> None:
    driver = byzantine()
    before = dict(driver.table.rows)
    assert replies_to(driver, 1, command) == [error_messages.NOT_THE_MEMBER_ITSELF]
    assert driver.table.rows == before


def test_a_clients_signed_request_has_no_members_permissions() -> None:
    """The member that proposes a client's request does not become its submitter."""
    driver = byzantine()
    key = bytes(32)
    [begun] = replies_to(driver, 2, c.RegisterSession(1), signed=key)
    assert isinstance(begun, c.SessionBegun)
    asked = c.Publish(c.MemberInfo(2, "n2", NEW, ()), 7)
    assert replies_to(driver, 2, asked, signed=key, client=begun.client) == [error_messages.NOT_THE_MEMBER_ITSELF]
    assert replies_to(driver, 2, asked) == [c.Done()]


def test_a_signing_members_id_depends_on_its_key_and_urls() -> None:
    driver = byzantine()
    key = bytes(range(32))
    assert replies_to(driver, 1, c.AddMember(signer_id(NEW, key), NEW, False, key)) == [c.Done()]
    assert addresses(driver)[signer_id(NEW, key)] == MemberAddress(NEW, MembershipStatus.PENDING)
    assert len({signer_id(NEW, key), signer_id(NEW, bytes(32)), signer_id(("http://x",), key)}) == 3


def test_with_pbft_one_full_member_does_not_stop_puts() -> None:
    driver = byzantine()
    assert replies_to(driver, 1, c.Alarm(1, True), c.Put(b"k", b"v"))[1] == c.PutDone(2, None)
    assert not driver.database.read(c.ReadStatus(), driver.table).puts_refused
    assert replies_to(driver, 2, c.Alarm(2, True), c.Put(b"k", b"v"))[1] == error_messages.NO_SPACE
    assert driver.database.read(c.ReadStatus(), driver.table).puts_refused
