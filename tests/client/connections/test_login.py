"""Logins of the client: with scripted servers, and with a real cluster that restarts."""

from __future__ import annotations

import asyncio
import contextlib
import traceback
from collections.abc import Iterator

import pytest

from ostraka.api import etcd
from ostraka.client import AsyncClient, Client
from ostraka.consensus.engines import ENGINES
from ostraka.errors import NotExecuted, OstrakaError, OutcomeUnknown, PermissionDenied, Unauthenticated
from ostraka.harness.cluster import Cluster
from ostraka.transport.http2 import ErrorCode, Status
from ostraka.transport.http2.server import ServerCall
from tests.client.conftest import ALONE, COMMANDS, ETCD
from tests.client.scripted import Server, after, fails, put_done
from tests.conftest import CONSENSUS
from tests.timeouts import DURING_FAULTS, FOR_HASHING

AUTH = "/etcdserverpb.Auth/"
PASSWORD = "correct horse"


class Guard:
    """A scripted server that requires the token of its last login."""

    def __init__(self) -> None:
        self.logins = 0
        self.enabled = True  # False: like a cluster without users.
        self.refusal = fails(Status.UNAUTHENTICATED, "etcdserver: invalid auth token")
        self.server = Server(put=self.put)
        self.server.router.unary(f"{AUTH}Authenticate", self.authenticate)

    def authenticate(self, call: ServerCall, message: bytes) -> None:
        if not self.enabled:
            call.fail(Status.FAILED_PRECONDITION, "etcdserver: authentication is not enabled")
            return
        if etcd.AuthenticateRequest.FromString(message).password != PASSWORD:
            call.fail(Status.INVALID_ARGUMENT, "etcdserver: authentication failed, invalid user ID or password")
            return
        self.logins += 1
        call.reply(etcd.AuthenticateResponse(token=f"token{self.logins}").SerializeToString())

    def put(self, call: ServerCall, message: bytes) -> None:
        valid = not self.enabled or (self.logins and call.metadata.get("token") == f"token{self.logins}")
        (put_done if valid else self.refusal)(call, message)


async def test_parallel_calls_share_one_login_and_one_renewal() -> None:
    guard = Guard()
    async with guard.server as server, AsyncClient([server.endpoint], user="ada", password=PASSWORD) as client:
        await asyncio.gather(*(client.put(str(number)) for number in range(20)))
        assert guard.logins == 1 and len(server.calls) == 20
        guard.logins = 7  # The server has forgotten the token.
        await asyncio.gather(*(client.put(str(number)) for number in range(20)))
        assert guard.logins == 8 and len(server.calls) == 60


@pytest.mark.parametrize(
    ("status", "text"),
    [
        (Status.UNAUTHENTICATED, "etcdserver: invalid auth token"),
        (Status.INVALID_ARGUMENT, "etcdserver: revision of auth store is old"),
        (Status.UNKNOWN, "auth: revision in header is old"),
    ],
)
async def test_a_write_that_was_refused_for_its_token_is_repeated(status: Status, text: str) -> None:
    guard = Guard()
    guard.refusal = fails(status, text)
    async with guard.server as server, AsyncClient([server.endpoint], user="ada", password=PASSWORD) as client:
        await client.put("k")
        guard.logins += 1
        await client.put("k")
        assert guard.logins == 3


async def test_a_timeout_after_a_renewal_does_not_blame_the_token() -> None:
    guard = Guard()
    guard.server.range = after(1, guard.refusal, lambda call, message: None)
    async with guard.server as server, AsyncClient([server.endpoint], user="ada", password=PASSWORD) as client:
        with pytest.raises(OstrakaError) as found:
            await client.get("k", timeout=0.5)
        assert not isinstance(found.value, Unauthenticated)
        await client.put("k")
        assert guard.logins == 2, "the new token is still valid"


async def test_a_write_with_an_unknown_outcome_is_not_repeated() -> None:
    guard = Guard()

    def hang_up(call: ServerCall, message: bytes) -> None:
        call.connection.close(ErrorCode.INTERNAL_ERROR, "dies")

    async with guard.server as server, AsyncClient([server.endpoint], user="ada", password=PASSWORD) as client:
        await client.put("k")
        server.put = hang_up
        with pytest.raises(OutcomeUnknown):
            await client.put("k")
        assert len(server.calls) == 2


async def test_a_refused_login_has_its_reason_and_never_the_password() -> None:
    guard = Guard()
    wrong = "wrong battery"
    async with guard.server as server, AsyncClient([server.endpoint], user="ada", password=wrong) as client:
        refused = await asyncio.gather(*(client.put("k") for _ in range(3)), return_exceptions=True)
        assert not server.calls
        assert wrong not in repr(client._calls.login)
    for error in refused:
        assert isinstance(error, Unauthenticated)
        assert "login of the user 'ada' failed" in str(error) and "invalid user ID or password" in str(error)
        shown = traceback.TracebackException.from_exception(error, capture_locals=True)
        assert wrong not in "".join(shown.format())


async def test_a_cluster_without_users_needs_no_login_until_it_has_some() -> None:
    guard = Guard()
    guard.enabled = False
    async with guard.server as server, AsyncClient([server.endpoint], user="ada", password=PASSWORD) as client:
        await client.put("k")
        assert "token" not in server.calls[-1].metadata
        server.put = guard.refusal = fails(Status.INVALID_ARGUMENT, "etcdserver: user name is empty")
        with pytest.raises(Unauthenticated, match="user name is empty"):  # Authentication is still disabled.
            await client.put("k")
        guard.enabled, server.put = True, guard.put
        await client.put("k")
        assert server.calls[-1].metadata["token"] == "token1"


async def test_a_given_token_is_sent_and_not_renewed() -> None:
    guard = Guard()
    guard.logins = 1
    async with guard.server as server, AsyncClient([server.endpoint], token="token1") as client:
        await client.put("k")
        guard.logins = 2
        with pytest.raises(Unauthenticated, match="give a new one"):
            await client.put("k")
        assert guard.logins == 2


async def test_a_login_without_an_answer_ends_with_the_timeout() -> None:
    server = Server(put=put_done)
    server.router.unary(f"{AUTH}Authenticate", lambda call, message: None)
    async with server, AsyncClient([server.endpoint], user="ada", password=PASSWORD, timeout=0.2) as client:
        with pytest.raises(NotExecuted, match="login of the user 'ada'"):
            await client.put("k")
        assert not server.calls


@pytest.mark.parametrize(
    "arguments",
    [{"password": "p"}, {"token": "t", "user": "u"}, {"token": "t", "password": "p"}, {"token": "t\n"}],
)
def test_contradictory_arguments_are_refused(arguments: dict[str, str]) -> None:
    with pytest.raises(ValueError, match="token"):
        AsyncClient(["h:1"], **arguments)


@pytest.fixture(scope="module", params=COMMANDS)
def guarded(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A cluster with authentication, and the users root and ada. ada may read and write keys that begin with `a`."""
    engine = CONSENSUS if request.param == "ostraka" else "raft"
    if ENGINES[engine].signs:
        pytest.skip("PBFT clusters have no passwords")
    directory = tmp_path_factory.mktemp("guarded")
    with Cluster(directory, 1, consensus=engine, command=COMMANDS[request.param], flags=ALONE) as cluster:
        cluster.start()
        with Client(cluster.endpoints, timeout=FOR_HASHING) as client:
            for name in ("root", "ada"):
                client.call(f"{AUTH}UserAdd", etcd.AuthUserAddRequest(name=name, password=PASSWORD))
                client.call(f"{AUTH}RoleAdd", etcd.AuthRoleAddRequest(name=name))
                client.call(f"{AUTH}UserGrantRole", etcd.AuthUserGrantRoleRequest(user=name, role=name))
            permission = {"permType": "READWRITE", "key": b"a", "range_end": b"b"}
            client.call(f"{AUTH}RoleGrantPermission", etcd.AuthRoleGrantPermissionRequest(name="ada", perm=permission))
            client.call(f"{AUTH}AuthEnable", etcd.AuthEnableRequest())
        yield cluster


@pytest.mark.medium
@pytest.mark.real("etcd's server, and ours beside it")
def test_errors_name_the_missing_permission_or_login(guarded: Cluster) -> None:
    with Client(guarded.endpoints, user="ada", password=PASSWORD) as client:
        client.delete(prefix="a")
        client.put("a", "1")
        with pytest.raises(PermissionDenied, match=r"no permission for UserList, .* it needs the role root"):
            client.call(f"{AUTH}UserList", etcd.AuthUserListRequest())
        for call in (client.put, client.get, client.watch):
            with pytest.raises(PermissionDenied, match=r"the user 'ada' has no permission for .* 'secret'"):
                call("secret")
        assert [pair.key for pair in client.range("a", "b").kvs] == [b"a"]
    root = Client(guarded.endpoints, user="root", password=PASSWORD)
    with root as client, pytest.raises(NotExecuted, match="user name is empty"):  # The timeout of the request.
        client.call(f"{AUTH}UserAdd", etcd.AuthUserAddRequest(password="p"), 60)
    with Client(guarded.endpoints) as client:
        for call in (client.put, client.get):
            with pytest.raises(Unauthenticated, match="requires a login"):
                call("a")


@pytest.mark.real("etcd's server, and ours beside it")
async def test_a_watch_ends_when_its_user_loses_the_permission(guarded: Cluster) -> None:
    """In etcd, the watch continues. A new password revokes all tokens of the user."""
    if guarded.command == ETCD:
        pytest.skip("etcd checks the permission only once")
    async with (
        AsyncClient(guarded.endpoints, user="root", password=PASSWORD, timeout=DURING_FAULTS) as root,
        AsyncClient(guarded.endpoints, user="ada", password=PASSWORD, timeout=DURING_FAULTS) as client,
        client.watch("a-watched") as watch,
    ):
        await root.call(f"{AUTH}UserChangePassword", etcd.AuthUserChangePasswordRequest(name="ada", password=PASSWORD))
        await client.put("a-watched", "seen")
        assert (await anext(watch)).value == b"seen"
        await root.call(f"{AUTH}UserRevokeRole", etcd.AuthUserRevokeRoleRequest(name="ada", role="ada"))
        with pytest.raises(PermissionDenied, match="the user 'ada' has no permission for Watch 'a-watched'"):
            await anext(watch)
        await root.call(f"{AUTH}UserGrantRole", etcd.AuthUserGrantRoleRequest(user="ada", role="ada"))


@pytest.mark.slow
@pytest.mark.real("etcd's server, and ours beside it")
async def test_everything_continues_after_the_server_has_forgotten_the_token(guarded: Cluster) -> None:
    """Watch, lease, lock and leadership. The restart also ends all connections."""
    node = guarded.nodes[0]
    async with AsyncClient(guarded.endpoints, user="ada", password=PASSWORD, timeout=DURING_FAULTS) as client:
        lease, lock = client.lease(60), client.lock("a-lock", ttl=60)
        leadership = client.election("a-election", ttl=60).campaign("me")
        async with lease, lock, leadership, client.watch("a-watched") as watch:
            for number in range(3):
                await client.put("a-watched", str(number))
            node.kill()
            guarded.launch(node)
            while True:
                with contextlib.suppress(OstrakaError):  # The server does not listen yet.
                    await client.get("a")
                    break
                await asyncio.sleep(0.05)
            await client.put("a-watched", "3")
            await leadership.proclaim("still me")
            assert [(await anext(watch)).value for _ in range(4)] == [b"0", b"1", b"2", b"3"]
            assert await lease._renew()
            assert not lease.lost.is_set() and not lock.lost.is_set() and not leadership.lost.is_set()
