"""Users, roles and permissions: their rules are those of etcd.

`test_auth_against_etcd` compares random commands with a real etcd.
"""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from ostraka.database import commands as c
from ostraka.database import error_messages as errors
from ostraka.database.access import tokens
from ostraka.database.access.auth import AuthState
from ostraka.database.access.tokens import token_digest
from ostraka.database.access.users import NOBODY, Caller, ReadAuth, Role, Token, User
from ostraka.database.digest import TrackedTable, digest_of
from ostraka.database.etcd_enums import PermissionKind
from ostraka.database.machine import Database
from ostraka.model.ids import SECOND
from ostraka.model.requests import Request
from ostraka.simulation.oracles.replay import Replay
from ostraka.simulation.workloads.permissions import USERS, draw_auth_command
from tests.database.dict_table import DictTable
from tests.database.execution.random_entries import random_command
from tests.database.local_database import LocalDatabase, entry

READ, WRITE, BOTH = PermissionKind
GRANTS = (
    ("r1", c.Permission(b"a", b"c", READ)),
    ("r2", c.Permission(b"c", b"e", READ)),
    ("r2", c.Permission(b"w", kind=WRITE)),
    ("r2", c.Permission(b"x", kind=BOTH)),
)


class Store(LocalDatabase):
    """A store with auth. The user `u` may read [a, e), write w, and do both with x."""

    def __init__(self) -> None:
        super().__init__(DictTable())
        setup: list[c.Command] = [c.ClusterVersion(11), c.UserAdd("root", b"hash"), c.UserGrantRole("root", "root")]
        setup += [c.RoleAdd("r1"), c.RoleAdd("r2"), c.UserAdd("u", b"hash")]
        setup += [c.RoleGrantPermission(role, permission) for role, permission in GRANTS]
        setup += [c.UserGrantRole("u", "r1"), c.UserGrantRole("u", "r2"), c.AuthEnable()]
        for command in setup:
            assert not isinstance(self.do(command), c.Failure), command

    @property
    def auth(self) -> AuthState:
        auth = self.database.read(ReadAuth(), self.table)
        assert isinstance(auth, AuthState)
        return auth

    def as_user(self, user: str, command: Any) -> Any:
        """Execute a command for a user who has just been identified."""
        return self.do(c.ForUser(user, self.auth.revision, command))


PERMITTED: dict[c.Command, bool] = {
    c.Range(b"a", b"e"): True,
    c.Range(b"a", b"f"): False,
    c.Range(b"a", b"\0"): False,
    c.Range(b"w"): False,
    c.Range(b"b", b"b"): True,
    c.Range(b"d", b"a"): True,
    c.Put(b"w"): True,
    c.Put(b"w", prev_kv=True): False,
    c.Put(b"a"): False,
    c.Put(b"w", lease=1): False,
    c.DeleteRange(b"w", prev_kv=True): False,
    c.DeleteRange(b"w"): True,
    c.Txn((c.Compare(b"e"),)): False,
    c.Txn((c.Compare(b"a"),), (c.Range(b"a"),), (c.Put(b"a"),)): False,
    c.Txn((), (c.Txn((), (), (c.Range(b"w"),)),)): False,
    c.Txn((c.Compare(b"a"),), (c.Txn((), (c.Put(b"x", prev_kv=True),)),)): True,
    c.Txn(): True,
    c.Compact(1): False,
    c.LeaseRevoke(1): False,
    c.LeaseTimeToLive(1): True,
    c.LeaseTimeToLive(1, keys=True): False,
    c.LeaseGrant(2, 100): True,
    c.UserAdd("q"): False,
    c.AuthDisable(): False,
}
"""True if the user `u` may execute the command. The values are those of etcd 3.7.4."""


@pytest.mark.parametrize("command", PERMITTED, ids=lambda command: type(command).__name__)
def test_permissions_of_commands(command: c.Command) -> None:
    store = Store()
    store.as_user("root", c.LeaseGrant(1, 100))
    store.as_user("root", c.Put(b"z", b"v", 1))
    assert (store.as_user("u", command) != errors.PERMISSION_DENIED) == PERMITTED[command]
    if command != c.Txn():
        assert store.do(command) == errors.USER_EMPTY, "a member accepted it before it knew that auth is enabled"
    assert store.as_user("root", command) != errors.PERMISSION_DENIED


def test_other_keys_of_a_lease_protect_it() -> None:
    """A user may revoke a lease, or add a key to it, only with write permission for all its keys."""
    store = Store()
    store.as_user("u", c.LeaseGrant(1, 100))
    for key in (b"w", b"x"):
        assert isinstance(store.as_user("u", c.Put(key, lease=1)), c.PutDone)
    store.as_user("root", c.Put(b"z", lease=1))
    assert store.as_user("u", c.Put(b"w", lease=1)) == errors.PERMISSION_DENIED
    assert store.as_user("u", c.LeaseRevoke(1)) == errors.PERMISSION_DENIED
    store.as_user("root", c.DeleteRange(b"z"))
    assert isinstance(store.as_user("u", c.LeaseRevoke(1)), c.LeaseRevoked)
    assert store.as_user("u", c.LeaseRevoke(9)) == errors.LEASE_NOT_FOUND


def test_an_outdated_caller_is_refused_unless_it_is_root() -> None:
    store = Store()
    before = store.auth.revision
    store.as_user("root", c.RoleAdd("new"))
    assert store.do(c.ForUser("u", before, c.Put(b"w"))) == errors.AUTH_OLD_REVISION
    assert store.do(c.ForUser("root", before, c.Put(b"w"))) == errors.AUTH_OLD_REVISION
    assert isinstance(store.do(c.ForUser("root", before, c.RoleDelete("new"))), c.AuthDone)
    assert store.as_user("gone", c.Put(b"w")) == errors.PERMISSION_DENIED
    assert store.as_user("gone", c.RoleAdd("w")) == errors.USER_NOT_FOUND
    assert store.auth.root_error(Caller("", before)) == errors.USER_EMPTY, "a certificate without a name"
    assert store.auth.read_error(Caller("", 99), b"a") == errors.PERMISSION_DENIED
    assert store.auth.identity_error(Caller("", 99)) is None
    assert store.auth.identity_error(NOBODY) == errors.USER_EMPTY


def test_the_members_own_commands_need_no_user() -> None:
    store = Store()
    store.as_user("root", c.LeaseGrant(1, 1))
    store.as_user("root", c.Put(b"z", lease=1))
    store.now += 5 * SECOND
    assert store.do(c.LeaseRenew((1,))).ttls == (1,)
    store.now += 5 * SECOND
    assert store.do(c.LeaseExpire((1,))).expired == (1,)
    assert store.do(c.Compact(2)) == errors.USER_EMPTY
    assert store.do(c.ForServer(c.Compact(2))) == c.CompactDone(3)


def test_permissions_are_checked_before_space() -> None:
    store = Store()
    store.do(c.Alarm(1, True))
    assert store.as_user("u", c.Put(b"a")) == errors.PERMISSION_DENIED
    assert store.as_user("u", c.Put(b"w")) == errors.NO_SPACE


def test_a_role_has_separate_permissions_for_each_keyspace() -> None:
    store = Store()
    grant = c.InKeyspace("orders", c.RoleGrantPermission("r1", c.Permission(b"k", b"m", BOTH)))
    assert store.as_user("u", grant) == errors.PERMISSION_DENIED
    assert store.as_user("root", grant).code == c.Code.NOT_FOUND, "there is no such keyspace"
    store.do(c.InitialMembers(((1, ("u",)),)))
    for name in ("orders", "logs"):
        store.do(c.CreateKeyspace(name, 1, (), (1,)))
    before = store.table.get(b"urr1")
    assert isinstance(store.as_user("root", grant), c.AuthDone)

    def refusals(keyspace: str, command: Any) -> c.Failure | None:
        return store.auth.command_error(Caller("u", store.auth.revision), command, keyspace)

    inside = c.Txn((c.Compare(b"k"),), (c.Put(b"l", prev_kv=True),), (c.DeleteRange(b"k", b"m"),))
    for command, keyspaces in ((inside, {"orders"}), (c.Range(b"a", b"e"), {""}), (c.Range(b"k", b"n"), set())):
        assert {each for each in ("", "orders", "logs") if refusals(each, command) is None} == keyspaces
    caller = Caller("u", store.auth.revision)
    assert store.auth.keyspace_error(caller, "orders") is None
    assert store.auth.keyspace_error(caller, "logs") == store.auth.keyspace_error(caller, "typo")
    assert AuthState(TrackedTable(store.table)).roles() == store.auth.roles()

    revoke = c.InKeyspace("orders", c.RoleRevokePermission("r1", b"k", b"m"))
    assert isinstance(store.as_user("root", revoke), c.AuthDone)
    assert store.as_user("root", revoke) == errors.PERMISSION_NOT_GRANTED
    assert refusals("orders", inside) == errors.PERMISSION_DENIED
    assert store.table.get(b"urr1") == before, "an older version can read the row of a role without such permissions"


def test_a_deeply_nested_transaction_is_refused_before_its_permissions_are_read() -> None:
    command: Any = c.Txn()
    for _ in range(200):
        command = c.Txn((), (command,))
    assert Store().as_user("u", command) == errors.UNKNOWN_COMMAND


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(12))
def test_random_commands_equal_the_reference_model(seed: int) -> None:
    """Random commands of random users, with changes of permissions between them. Some repeat an earlier request."""
    rng, store, replay = Random(seed), LocalDatabase(DictTable()), Replay()
    requests = [
        Request(c.encode(command)) for command in (c.RegisterSession(1), c.ClusterVersion(11), c.UserAdd("root"))
    ]
    sessions, seen = [0, 0], set[str]()
    refusals = (errors.PERMISSION_DENIED, errors.AUTH_OLD_REVISION, errors.USER_EMPTY, errors.REPLY_OF_ANOTHER_USER)
    must_see = {"PutDone", *(failure.message for failure in refusals)}
    for index in range(1, 2500):
        if index >= 250 and must_see <= seen:  # Some seeds enable the users late.
            break
        outcome = store.database.apply(entry(index, tuple(requests), stamp=index * SECOND // 3), store.table)
        replay.entry(entry(index, tuple(requests), stamp=index * SECOND // 3), outcome)
        replies = [c.decode_reply(reply) for reply in outcome.replies[0]]
        sessions += [reply.client for reply in replies if isinstance(reply, c.SessionBegun)]
        seen |= {reply.message if isinstance(reply, c.Failure) else type(reply).__name__ for reply in replies}
        auth: AuthState = store.database.read(ReadAuth(), store.table)
        requests = []
        for _ in range(3):
            command = draw_auth_command(rng) if rng.randrange(2) else random_command(rng)
            if isinstance(command, c.ClientCommand) and (auth.enabled or rng.randrange(3) == 0) and rng.randrange(9):
                name, age = rng.choice(("root", *USERS)), rng.randrange(8) == 0
                command = c.ForUser(name, auth.revision - age, command)
            session = rng.choice(sessions)
            requests.append(Request(c.encode(command), session, rng.randrange(1, 60) if session else 0))
    assert digest_of(store.table) == store.database.digest(store.table)
    again = AuthState(TrackedTable(store.table))
    assert (again.users(), again.roles(), again.revision) == (auth.users(), auth.roles(), auth.revision)
    assert must_see <= seen


# ---- Repeated requests -----------------------------------------------------------------------------------------------


def test_a_stored_reply_is_shown_only_to_its_user() -> None:
    store = Store()
    client = store.session()
    revision = store.auth.revision

    def ask(number: int, command: c.Command) -> Any:
        return store.submit(Request(c.encode(command), client, number))[0]

    read = c.ForUser("root", revision, c.Put(b"a", b"secret", prev_kv=True))
    first = ask(1, read)
    assert isinstance(first, c.PutDone) and ask(1, read) == first
    assert ask(1, c.ForUser("u", revision, c.Put(b"w"))) == errors.REPLY_OF_ANOTHER_USER
    assert ask(1, c.Put(b"w")) == errors.REPLY_OF_ANOTHER_USER
    store.as_user("root", c.AuthDisable())
    assert ask(1, c.Put(b"w")) == first, "without auth, everybody may read everything"
    without_user = ask(2, c.Put(b"a", b"new", prev_kv=True))
    store.do(c.AuthEnable())
    assert ask(2, c.ForUser("u", revision + 1, c.Put(b"w"))) == errors.REPLY_OF_ANOTHER_USER
    assert without_user.previous.value == b"secret"


def test_a_request_that_was_refused_before_a_login_is_repeated_under_its_number() -> None:
    store = Store()
    client, revision, put = store.session(), store.auth.revision, c.Put(b"a", b"new")

    def ask(command: c.Command) -> Any:
        return store.submit(Request(c.encode(command), client, 1))[0]

    assert ask(put) == errors.USER_EMPTY
    assert ask(c.ForUser("root", revision - 1, put)) == errors.AUTH_OLD_REVISION
    assert isinstance(ask(c.ForUser("root", revision, put)), c.PutDone)


# ---- Tokens ----------------------------------------------------------------------------------------------------------


def log_in(store: Store, user: str, letters: str, ttl: int = 10) -> str:
    """Create a token and return it."""
    done = store.do(c.TokenCreate(user, token_digest(letters), ttl, store.auth.revision))
    assert isinstance(done, c.TokenCreated), done
    return f"{letters}.{done.index}"


def test_a_token_lasts_until_its_time_is_over() -> None:
    store = Store()
    token, digest = log_in(store, "u", "letters"), token_digest("letters")
    assert store.auth.token(token) == Token("u", store.index, 10, 10 * SECOND)
    assert store.auth.token("letters.1") is store.auth.token("letters") is store.auth.token("other.14") is None
    assert not any(b"letters" in row for pair in store.table.rows.items() for row in pair), "only the digest is stored"
    store.now = 9 * SECOND
    store.do(c.TokenRenew((digest, b"unknown")))
    store.now = 18 * SECOND
    store.do(c.TokenExpire((digest,)))
    assert store.auth.token(token) and not store.auth.due_tokens(store.now, 9)
    store.database = Database(store.table)
    store.now = 19 * SECOND
    assert store.auth.due_tokens(store.now, 9) == store.auth.due_tokens(store.now, 9) == (digest,)
    store.do(c.TokenExpire((digest,)))
    assert store.auth.token(token) is None and not store.auth.due_tokens(store.now, 9)


def test_tokens_end_with_password_user_and_auth() -> None:
    store = Store()
    root, first = log_in(store, "root", "a"), log_in(store, "u", "b")
    store.as_user("root", c.UserChangePassword("u", b"new"))
    assert store.auth.token(root) and not store.auth.token(first)
    second = log_in(store, "u", "c")
    store.as_user("root", c.UserDelete("u"))
    assert store.auth.token(root) and not store.auth.token(second)
    revision = store.auth.revision
    store.as_user("root", c.AuthDisable())
    assert not store.auth.token(root)
    assert store.do(c.TokenCreate("root", b"d", 1, revision)) == errors.AUTH_NOT_ENABLED
    store.do(c.AuthEnable())
    assert store.do(c.TokenCreate("root", b"d", 1, revision)) == errors.AUTH_OLD_REVISION, "the password may be old"


def test_a_user_has_a_limited_number_of_tokens(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tokens, "MAX_TOKENS_PER_USER", 3)
    store = Store()
    other, *own = log_in(store, "root", "z"), *(log_in(store, "u", letters) for letters in "abc")
    store.now = SECOND
    store.do(c.TokenRenew((token_digest("a"), token_digest("c"))))
    own.append(log_in(store, "u", "d"))
    assert [bool(store.auth.token(each)) for each in (other, *own)] == [True, True, False, True, True]


@pytest.mark.medium
def test_a_restarted_replica_evicts_the_same_tokens(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tokens, "MAX_TOKENS_PER_USER", 3)
    running, restarted, rng = Store(), Store(), Random(1)
    create = c.TokenCreate("u", b"", 1, running.auth.revision)
    assert (
        running.do(c.TokenCreateUpTo(create, 5)) == restarted.do(c.TokenCreateUpTo(create, 5)) == errors.UNKNOWN_COMMAND
    )
    for store in (running, restarted):
        store.do(c.ClusterVersion(15))
    for step in range(500):
        digest = bytes([rng.randrange(20)])
        create = c.TokenCreate(rng.choice(("u", "root")), digest, rng.randint(1, 9), running.auth.revision)
        command = rng.choice((create, c.TokenCreateUpTo(create, 5), c.TokenRenew((digest,)), c.TokenExpire((digest,))))
        running.now = restarted.now = step // 5 * SECOND
        restarted.database.load(restarted.table)
        assert running.do(command) == restarted.do(command) != errors.UNKNOWN_COMMAND
        assert running.table.rows == restarted.table.rows
        assert len(list(running.table.scan(b"ut", b"uu"))) <= 10


def test_one_token_is_found_without_reading_all() -> None:
    store = Store()
    token = log_in(store, "u", "a")
    store.database.load(store.table)
    assert store.auth.token(token) and not store.auth.token("b.1") and not store.auth.tokens._is_loaded


# ---- Versions and backups --------------------------------------------------------------------------------------------


def test_older_members_would_not_know_the_commands() -> None:
    """Below cluster version 11, the commands are refused as unknown, like by a member of version 1."""
    store = LocalDatabase(DictTable())
    grant = c.InKeyspace("orders", c.RoleGrantPermission("r1", c.Permission(b"k")))
    assert store.do(grant) == store.do(c.DeleteKeyspace("orders")) == errors.UNKNOWN_COMMAND
    for command in (c.UserAdd("root"), c.ForUser("", 0, c.Put(b"k")), c.ForServer(c.Compact(1)), c.TokenExpire(())):
        assert store.do(command) == errors.UNKNOWN_COMMAND
    assert not store.table.rows
    auth: AuthState = store.database.read(ReadAuth(), store.table)
    assert auth.unavailable == errors.NO_USERS_YET
    store.do(c.ClusterVersion(11))
    assert auth.unavailable is None and store.do(c.UserAdd("root")) == c.AuthDone(1)


def test_users_of_a_backup_are_restored() -> None:
    store, table = Store(), DictTable()
    source = store.auth
    AuthState(TrackedTable(table)).restore(source.users(), source.roles(), source.enabled, source.revision)
    restored = AuthState(TrackedTable(table))
    assert (restored.enabled, restored.revision) == (True, source.revision)
    assert restored.users() == [User("root", b"hash", ("root",)), User("u", b"hash", ("r1", "r2"))]
    assert restored.roles() == [Role("r1", (GRANTS[0][1],)), Role("r2", tuple(each for _, each in GRANTS[1:]))]


def test_the_reference_model_counts_permissions_in_a_sharded_keyspace() -> None:
    """They raise the auth revision, too, so the model must expect the refusal of a put with the older one."""
    store, replay, indexes = LocalDatabase(DictTable()), Replay(), iter(range(1, 20))

    def execute(*commands: c.Command) -> c.Reply:
        decided = entry(next(indexes), tuple(Request(c.encode(each)) for each in commands))
        outcome = store.database.apply(decided, store.table)
        replay.entry(decided, outcome)
        return c.decode_reply(outcome.replies[0][-1])

    execute(c.InitialMembers(((1, ("u",)),)), c.ClusterVersion(c.COMMAND_VERSION))
    execute(c.CreateKeyspace("orders", 1, (), (1,)), c.RoleAdd("clerk"))
    execute(c.UserAdd("root"), c.RoleAdd("root"), c.UserGrantRole("root", "root"), c.AuthEnable())
    before = store.database.read(ReadAuth(), store.table).revision
    execute(c.ForUser("root", before, c.InKeyspace("orders", c.RoleGrantPermission("clerk", c.Permission(b"k")))))
    assert execute(c.ForUser("root", before, c.Put(b"k", b"v"))) == errors.AUTH_OLD_REVISION
