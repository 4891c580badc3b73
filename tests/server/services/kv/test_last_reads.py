"""A session stores a `txn`'s reply without the reads that follow its commit. Each retry answers them again."""

from __future__ import annotations

import pytest

from ostraka.api import etcd
from ostraka.client.connections.outcomes import error_of, is_retryable
from ostraka.client.given_up_writes import no_change
from ostraka.database.commands import COMMAND_VERSION, decode_reply
from ostraka.database.features import Feature
from ostraka.database.sessions import Sessions
from ostraka.errors import OutcomeUnknown
from ostraka.transport.http2.errors import Status
from tests.server.sharded import ORDERS, ShardedWorld
from tests.server.users import READWRITE, administer, enable, log_in

pytestmark = pytest.mark.medium

KV = "/etcdserverpb.KV/"
OLDEST = {"limit": 1, "sort_order": "ASCEND", "sort_target": "CREATE"}
each_kind = pytest.mark.parametrize(
    ("where", "options"),
    [({}, OLDEST), (ORDERS, OLDEST), (ORDERS, {"count_only": True})],
    ids=["Mutex", "sharded Mutex", "sharded count"],
)


def put_and_read(options, name=b"a"):
    read = {"request_range": {"key": name + b"/", "range_end": name + b"0", **options}}
    return etcd.TxnRequest(success=[{"request_put": {"key": name + b"/new"}}, read], failure=[read])


def in_session(world, where):
    client = world.decided("/ostraka.v1.Sessions/Register", etcd.RegisterRequest(nonce=1), **where).client
    return where | {"ostraka-client": str(client), "ostraka-request": "1", "ostraka-acked": "0"}


def put(world, key, where):
    return world.decided(KV + "Put", etcd.PutRequest(key=key), **where).header.revision


@each_kind
@pytest.mark.parametrize("version", [COMMAND_VERSION, Feature.LAST_READS_IN_SESSIONS.version - 1])
def test_a_retry_gets_the_first_reply_and_older_members_would_find_all_of_it(where, options, version, monkeypatch):
    world, stored, keep = ShardedWorld(version), [], Sessions.keep_reply
    put(world, b"a/first", where)
    session = in_session(world, where)
    monkeypatch.setattr(Sessions, "keep_reply", lambda *arguments: stored.append(arguments[2]) or keep(*arguments))
    first = world.decided(KV + "Txn", put_and_read(options), **session)
    put(world, b"a/later", where)
    world.decided(KV + "DeleteRange", etcd.DeleteRangeRequest(key=b"a/first"), **where)

    assert world.decided(KV + "Txn", put_and_read(options), **session) == first
    assert first.responses[1].response_range.count == 2
    assert [len(decode_reply(reply).responses) for reply in stored] == [1 if version == COMMAND_VERSION else 2]


@each_kind
def test_a_member_that_does_not_know_the_new_version_yet_completes_a_stored_reply(where, options, monkeypatch):
    world = ShardedWorld()
    session = in_session(world, where)
    first = world.decided(KV + "Txn", put_and_read(options), **session)
    monkeypatch.setattr(Feature.LAST_READS_IN_SESSIONS, "version", COMMAND_VERSION + 1)
    assert world.decided(KV + "Txn", put_and_read(options), **session) == first


@each_kind
def test_a_retry_after_a_compaction_says_that_it_was_executed(where, options):
    world = ShardedWorld()
    session = in_session(world, where)
    world.decided(KV + "Txn", put_and_read(options), **session)
    world.decided(KV + "Compact", etcd.CompactionRequest(revision=put(world, b"a/later", where)), **where)
    outcome = world.finish(world.call(KV + "Txn", put_and_read(options), **session))
    error = error_of("n1", outcome, writes=True)
    assert outcome.status == Status.UNAVAILABLE and "was executed" in str(error)
    assert isinstance(error, OutcomeUnknown) and not is_retryable(error)  # Each further retry would end the same way.


@each_kind
def test_a_stored_reply_lets_no_user_read_without_a_permission(where, options):
    world = ShardedWorld()
    root = enable(world)
    perm = {"permType": READWRITE, "key": b"a", "range_end": b"c"}
    request = etcd.AuthRoleGrantPermissionRequest(name="ab", perm=perm)
    world.decided("/etcdserverpb.Auth/RoleGrantPermission", request, token=root, **where)
    session = in_session(world, where | {"token": log_in(world, "ann")})
    world.decided(KV + "Txn", put_and_read(options), **session)

    other_range = world.finish(world.call(KV + "Txn", put_and_read(options, b"secret"), **session))
    administer(world, "UserRevokeRole", root, name="ann", role="ab")
    session["token"] = log_in(world, "ann")
    no_role = world.finish(world.call(KV + "Txn", put_and_read(options), **session))

    for outcome in (other_range, no_role):
        assert outcome.status == Status.UNAVAILABLE and "was executed" in repr(outcome)


@each_kind
def test_the_reply_of_a_fence_is_not_completed(where, options):
    world = ShardedWorld()
    session = in_session(world, where)
    world.decided(KV + "Txn", no_change(b"a"), **session)
    assert not world.decided(KV + "Txn", put_and_read(options), **session).responses
