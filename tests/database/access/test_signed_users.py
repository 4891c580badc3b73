"""Users of a PBFT cluster are keys, and f + 1 organisations change them together."""

from __future__ import annotations

from random import Random

import pytest
from msgspec import inspect

from ostraka.database import commands as c
from ostraka.database import error_messages as errors
from ostraka.database import sessions
from ostraka.database.access.signed_commands import CloseSession, CommandBatch, OpenSession
from ostraka.database.access.users import ReadAuth, stored_key
from ostraka.database.execution.signed import USER_CONSENT_LIFETIME
from ostraka.database.machine import Database
from tests.database.pbft_database import ANN, LEARNER, STRANGER, Signing, key_of

from .arbitrary_values import any_value


@pytest.fixture
def four():
    four = Signing()
    four.sign(STRANGER, c.LeaseGrant(1, 60))
    four.sign(STRANGER, c.Put(b"other", lease=1))
    four.agree(c.UserAdd("ann", stored_key(key_of(ANN))), c.RoleAdd("app"), c.UserGrantRole("ann", "app"))
    four.agree(c.RoleGrantPermission("app", c.Permission(b"own", kind=2)), c.AuthEnable())
    return four


def test_a_key_has_the_permissions_of_its_user_until_it_is_replaced(four):
    batch = c.Put(b"own"), c.Put(b"other"), c.Range(b"other"), c.LeaseRenew((1,)), c.LeaseRevoke(1), c.Compact(1)
    replies = four.sign(ANN, CommandBatch(tuple(map(c.encode, batch)))).replies
    assert [*map(c.decode_reply, replies)] == [c.PutDone(3), *[errors.PERMISSION_DENIED] * 5]
    assert four.sign(STRANGER, c.Put(b"own")) == four.send(STRANGER, OpenSession(2)) == errors.USER_EMPTY
    four.agree(c.UserChangePassword("ann", stored_key(key_of(STRANGER))))
    assert four.sign(ANN, c.Put(b"own")) == errors.USER_EMPTY and four.sign(STRANGER, c.Put(b"own")) == c.PutDone(4)


def test_no_command_of_one_member_changes_keys_leases_or_users(four):
    def protected():
        return [list(four.table.scan(start, end)) for start, end in ((b"c", b"d"), (b"k", b"m"), (b"u", b"v"))]

    before, rng, commands = protected(), Random(1), inspect.type_info(c.AnyCommand)
    for _ in range(1500):
        four.now += 1
        four.do(3, command := any_value(commands, rng))
        four.sign(3, command)
    assert four.do(3, c.ForUser("root", 99, c.Put(b"own"))) == errors.NOT_WITH_PBFT
    assert protected() == before and four.read(ReadAuth()).enabled
    assert Database(four.table, byzantine=True).digest(four.table) == four.database.digest(four.table)


def test_only_voters_consent_each_once_and_for_a_limited_time():
    four, change = Signing(), c.RoleAdd("app")
    assert four.sign(LEARNER, change) == four.sign(ANN, change) == errors.NEEDS_MEMBER_KEY
    assert four.sign(1, change) == four.sign(1, change) == errors.CONSENT_RECORDED
    four.now += USER_CONSENT_LIFETIME + 1
    assert four.sign(2, change) == errors.CONSENT_RECORDED and four.sign(3, change) == c.AuthDone(1)


def test_a_late_consent_does_not_let_one_member_undo_the_next_change(four):
    grant = c.UserGrantRole("ann", "app")
    assert four.sign(3, grant) == errors.CONSENT_NOT_NEEDED
    four.agree(c.UserRevokeRole("ann", "app"))
    assert four.sign(1, grant) == errors.CONSENT_RECORDED


def test_a_user_needs_a_key_of_its_own(four):
    assert four.sign(1, c.UserAdd("bob", b"$2a$10$")) == errors.NO_PASSWORDS_WITH_PBFT
    assert four.sign(1, c.UserAdd("bob", stored_key(key_of(ANN)))) == errors.KEY_OF_ANOTHER_USER
    assert four.sign(1, c.RoleAdd("x" * 9000)) == errors.USER_CHANGE_TOO_LARGE


def test_sessions_end_and_a_replay_does_not_open_them_again():
    four = Signing()
    four.sign(STRANGER, c.Put(b"k"))
    four.sign(ANN, CloseSession())
    closed = four.sessions[ANN]
    assert four.send(ANN, OpenSession(1)).client == closed and four.sign(ANN, c.Put(b"k")) == errors.SESSION_UNKNOWN
    four.index = 2 * sessions.IDLE_ENTRIES - 1
    four.do(1, c.Sweep())
    four.restart()
    assert four.table.get(sessions.row_key(closed)) is None and not [*four.table.scan(sessions.reply_key(1, 0), b"s")]
    outdated = four.send(ANN, OpenSession(1))
    assert four.send(ANN, OpenSession(1, outdated.index)).client != closed
    assert four.sign(STRANGER, c.Put(b"k")) == c.PutDone(3), "an idle client can continue"


def test_large_replies_do_not_push_out_a_request_that_is_on_its_way():
    four = Signing()
    client = four.send(ANN, c.RegisterSession(1)).client
    for number in range(2, 7):
        assert isinstance(four.send(ANN, c.Put(b"k", bytes(600_000), prev_kv=True), client, number), c.PutDone)
    assert four.send(ANN, c.Put(b"small"), client, 1) == c.PutDone(7)


def test_before_the_version_rises_the_new_commands_are_unknown():
    assert Signing(upgraded=(1, 2, 3)).send(ANN, OpenSession(1)) == errors.UNKNOWN_COMMAND
