"""Calls on buckets: what a member answers by itself, without a real replica."""

from __future__ import annotations

from functools import partial

import pytest

from ostraka import errors
from ostraka.api import etcd
from ostraka.buckets.causality import Seen
from ostraka.buckets.requests import Announce, Changed, ClientRequest, Found, Session
from ostraka.buckets.sessions import RECEIPTS
from ostraka.client.connections.outcomes import error_of
from ostraka.database.commands import ClusterVersion, CreateBucket, InitialMembers, SetSessionKey, encode
from ostraka.model.buckets import Bucket, ValueType
from ostraka.model.requests import Request
from ostraka.server.services.buckets import MAX_STATE_WAIT, OPENING_PAUSE
from ostraka.translation.buckets import Tokens, make_tokens_text
from ostraka.transport.http2.errors import Status
from tests.server.scripted import CLUSTER, ME, OTHER, REQUEST_TIMEOUT, URLS, World
from tests.server.users import READ, READWRITE, enable, grant, log_in

CREATE, CHANGE, GET, SCAN, LIST = (
    f"/ostraka.v1.Buckets/{name}" for name in ("Create", "Change", "Get", "Scan", "List")
)
CART = Bucket("cart", 1, ValueType.ADD_WINS_SET, 3, 2, 2, 2)
ADD = etcd.BucketChangeRequest(
    bucket="cart", key=b"k", operation=etcd.BucketOperation(change_set=etcd.BucketSetChange(add=[b"x"]))
)
DELETE = etcd.BucketChangeRequest(bucket="cart", key=b"k", operation=etcd.BucketOperation(delete=True))


class BucketWorld(World):
    """A member whose replica of the buckets answers when the test says so."""

    def __init__(self):
        super().__init__()
        peers = tuple((node, (url,)) for node, url in URLS.items())
        self.execute(InitialMembers(peers), ClusterVersion(11))
        self.asked = []  # The requests to the replica, each with a function that answers it.
        call_soon = self.clock.call_soon
        self.clock.call_soon = lambda callback: call_soon(partial(self._take_requests, callback))

    def create(self, name):
        self.execute(CreateBucket(name, CART.type, 2, 1, 1, 1, True, (ME, OTHER)), SetSessionKey(b"k" * 32))

    def open_replica(self):
        self.settle()
        self.node.buckets.driver.replica.knowledge(1, 0).seen[7] = 9

    def deliver(self):
        super().deliver()
        if self.node.buckets.driver is not None:
            self.clock.run()
            super().deliver()

    def _take_requests(self, then):
        """Take the requests out of the replica's inbox before its turn. A compiled replica can't be replaced."""
        if (driver := self.node.buckets.driver) is not None:
            asks = [each for each in driver.inbox if isinstance(each, ClientRequest)]
            driver.inbox = [each for each in driver.inbox if not isinstance(each, ClientRequest)]
            self.asked += [(each.request, partial(self._answer, each.token)) for each in asks]
        then()

    def _answer(self, token, reply, error):
        self.node.buckets.driver._callbacks.pop(token)(reply, error)
        self.clock.run()


@pytest.fixture
def world():
    world = BucketWorld()
    world.create("cart")
    world.open_replica()
    return world


def end(world, path, request, **metadata):
    """Status and text of a call that the replica does not get."""
    outcomes = world.call(path, request, **metadata)
    world.settle()
    return outcomes[0].status, outcomes[0].message


def test_pbft_refuses_buckets_with_the_reason():
    world = World(byzantine=True)
    status, text = end(world, CREATE, etcd.BucketCreateRequest(name="hits"))
    assert status == Status.UNIMPLEMENTED and "replicas trust each other, so one faulty member could change" in text


@pytest.mark.parametrize(
    ("error", "status"),
    [
        (errors.TooFewReplicas("W = 2 can't be reached: nothing was written"), Status.UNAVAILABLE),
        (errors.PartlyWritten("1 owner has it"), Status.UNAVAILABLE),
        (errors.OutcomeUnknown("no answer"), Status.UNAVAILABLE),
        (errors.Overloaded("too many requests"), Status.RESOURCE_EXHAUSTED),
        (errors.Conflict("it has changed"), Status.ABORTED),
        (errors.Refused("wrong type"), Status.FAILED_PRECONDITION),
    ],
)
def test_the_client_raises_the_error_of_the_replica(world, error, status):
    outcomes = world.call(CHANGE, ADD)
    world.asked[0][1](None, error)
    world.deliver()
    assert outcomes[0].status == status
    raised = error_of("one", outcomes[0], writes=True)
    assert type(raised) is type(error) and str(error) in str(raised)


def test_a_member_that_is_cut_off_serves_the_buckets_that_it_knows(world):
    world.group.leader = 0
    outcomes = world.call(CHANGE, ADD)
    world.asked[0][1](Changed((b"x",), Seen({7: 1}), Session()), None)
    world.deliver()
    assert list(etcd.BucketChangeResponse.FromString(outcomes[0].body).value.elements) == [b"x"]
    outcomes = world.call(GET, etcd.BucketGetRequest(bucket="other", key=b"k"))
    world.engine.refuse(errors.NotLeader("no leader"))
    world.clock.turn()
    world.deliver()
    assert outcomes[0].status == Status.UNAVAILABLE
    assert "knows no bucket 'other', and can't reach a leader" in outcomes[0].message


def test_the_list_is_the_newest_one_or_without_a_leader_the_last_one(world):
    for settle in (world.engine.decide, lambda: world.engine.refuse(errors.NotLeader("no leader"))):
        outcomes = world.call(LIST, etcd.BucketListRequest())
        assert not outcomes
        settle()
        world.deliver()
        assert outcomes[0].status == Status.OK
    outcomes = world.call(LIST, etcd.BucketListRequest())
    world.member.expire_calls(world.now + REQUEST_TIMEOUT)
    world.deliver()
    assert outcomes[0].status == Status.OK
    world.group.leader = 0
    assert world.call(LIST, etcd.BucketListRequest())[0].status == Status.OK


def test_a_call_without_an_answer_says_that_it_may_have_been_executed(world):
    outcomes = world.call(CHANGE, ADD)
    world.member.expire_calls(world.now + REQUEST_TIMEOUT)
    world.deliver()
    assert outcomes[0].message == "ostraka: the replicas have not answered in time: it may have been executed"
    assert type(error_of("one", outcomes[0], writes=True)) is errors.OutcomeUnknown
    world.asked[0][1](None, errors.TooFewReplicas("late"))  # This answer has no effect.


def test_without_space_only_deletions_and_removals_are_accepted(world):
    world.member.space.full_members = (ME,)
    status, text = end(world, CHANGE, ADD)
    assert status == Status.RESOURCE_EXHAUSTED and "no space left" in text and "etcdctl defrag" in text
    remove = etcd.BucketOperation(change_set=etcd.BucketSetChange(remove=[b"x"]))
    world.call(CHANGE, DELETE)
    world.call(CHANGE, etcd.BucketChangeRequest(bucket="cart", key=b"k", operation=remove))
    assert len(world.asked) == 2


def test_a_key_has_the_permissions_of_its_path(world):
    root = enable(world)
    ann, path = log_in(world, "ann"), b"/buckets/cart/"
    scan = etcd.BucketScanRequest(bucket="cart")
    read = etcd.BucketGetRequest(bucket="cart", key=b"k")
    for kind, permitted in ((None, []), (READ, [GET, SCAN]), (READWRITE, [GET, SCAN, CHANGE])):
        if kind is not None:
            grant(world, "ab", kind, path, b"/buckets/cart0", token=root)
        for method, request in ((GET, read), (SCAN, scan), (CHANGE, ADD)):
            world.asked.clear()
            outcomes = world.call(method, request, token=ann)
            world.settle()
            assert [each.status for each in outcomes] == ([] if method in permitted else [Status.PERMISSION_DENIED])
            assert len(world.asked) == (method in permitted)
    assert end(world, CREATE, etcd.BucketCreateRequest(name="hits"), token=ann)[0] == Status.PERMISSION_DENIED
    assert end(world, CHANGE, ADD) == (Status.INVALID_ARGUMENT, "etcdserver: user name is empty")


def test_a_deletion_is_acknowledged_when_the_other_members_know_it(world):
    world.group.propose(Request(encode(CreateBucket("new", CART.type, 2, 1, 1, 1, True, (ME, OTHER)))), print)
    world.engine.decide()
    outcomes = world.call("/ostraka.v1.Buckets/Delete", etcd.BucketDeleteRequest(name="new"))
    world.settle()
    [(announcement, answer)] = world.asked
    assert announcement == Announce(2) and not outcomes
    answer(None, None)
    world.deliver()
    assert outcomes[0].status == Status.OK


def test_users_list_only_buckets_of_which_they_may_read_a_key(world):
    for name in ("car", "cart", "cart-2"):
        command = CreateBucket(name, CART.type, 2, 1, 1, 1, True, (ME, OTHER))
        world.group.propose(Request(encode(command)), lambda reply, error: None)
    world.engine.decide()
    root = enable(world)
    ann = log_in(world, "ann")

    def listed(token):
        outcomes = world.call(LIST, etcd.BucketListRequest(), token=token)
        world.settle()
        return [each.name for each in etcd.BucketListResponse.FromString(outcomes[0].body).buckets]

    assert listed(ann) == []
    grant(world, "ab", READ, b"/buckets/cart/alice", b"", token=root)
    assert (listed(ann), listed(root)) == (["cart"], ["car", "cart", "cart-2"])


def test_only_root_may_exceed_the_limits_of_values(world):
    root = enable(world)
    ann = log_in(world, "ann")
    grant(world, "ab", READWRITE, b"/buckets/cart/", b"/buckets/cart0", token=root)
    request = etcd.BucketChangeRequest(bucket="cart", key=b"k", operation=ADD.operation, restores=True)
    assert end(world, CHANGE, request, token=ann)[0] == Status.PERMISSION_DENIED
    world.call(CHANGE, request, token=root)
    assert world.asked[0][0].restores


@pytest.mark.parametrize(
    "fields",
    [
        {"age_ms": 1 << 45, "request": bytes(16)},
        {"age_ms": (1 << 64) - 1},
        {"session": Tokens(CLUSTER, "", Session).pack(Session(((1, (1 << 64) - 1, {7: 1}),)))},
        {"session": Tokens(CLUSTER, "", Session).pack(Session(((1 << 40, 0, {7: 1}),)))},
        {"context": b"\x94\x01\x01\x01\x93\x80\xc0" + b"\x91" * 100_000 + b"\x00"},
        {"observed": b"nonsense"},
    ],
    ids=lambda fields: next(iter(fields)),
)
def test_odd_numbers_and_tokens_are_refused_or_fit_into_a_frame(world, fields):
    outcomes = world.call(CHANGE, etcd.BucketChangeRequest(bucket="cart", key=b"k", operation=ADD.operation, **fields))
    if outcomes:
        assert outcomes[0].status == Status.INVALID_ARGUMENT
    else:
        [(request, _)] = world.asked
        assert request.age < 1 << 62 and request.session is None


def test_a_domain_and_a_name_have_a_limited_length(world):
    world.group.propose(Request(encode(CreateBucket("new", CART.type, 2, 1, 1, 1, True, (ME, OTHER)))), print)
    world.engine.decide()
    request = etcd.BucketChangeRingRequest(member=ME, domain="x" * 100_000)
    assert end(world, "/ostraka.v1.Buckets/ChangeRing", request)[0] == Status.INVALID_ARGUMENT
    assert end(world, CREATE, etcd.BucketCreateRequest(name="x" * 100_000))[0] == Status.INVALID_ARGUMENT


def test_the_largest_element_can_be_removed_with_a_context(world):
    change = etcd.BucketSetChange(remove=[bytes(world.member.max_request_bytes - 24)])
    request = etcd.BucketChangeRequest(bucket="cart", key=b"k", operation=etcd.BucketOperation(change_set=change))
    assert request.ByteSize() <= world.member.max_request_bytes
    request.context = Tokens(CLUSTER, "", Seen).pack(Seen({1 << 60: 1 << 50}), 1)
    assert not world.call(CHANGE, request) and world.asked


def test_a_client_can_not_invent_a_session(world):
    """Readers of a row get the session of its writer. With a forged one, they wait for writes that don't exist."""
    seen, tokens = Session(((1, 0, {7: 1 << 60}),)), Tokens(CLUSTER, "session", Session)
    old, signed, forged = (tokens.pack(seen, 0, key) for key in (b"", b"k" * 32, b"x" * 32))
    known = Session(((1, 0, {7: 9}),))
    with_receipts = Session(((1, ~RECEIPTS, {}), (1, RECEIPTS, {ME: 5})))
    changed, foreign = signed[:-1] + b"?", Tokens(CLUSTER + 1, "session", Session).pack(seen, 0, b"k" * 32)

    def outcome(token, user):
        world.asked.clear()
        found = world.call(GET, etcd.BucketGetRequest(bucket="cart", key=b"k", session=token), token=user)
        return world.asked[0][0].session if world.asked else found[0].message

    assert outcome(old, "") == outcome(signed, "") == seen, "without users, older sessions continue"
    root = enable(world)
    assert outcome(signed, root) == seen
    assert outcome(tokens.pack(with_receipts, 0, b"k" * 32), root) == with_receipts
    assert outcome(tokens.pack(known), root) == known, "older sessions continue if their writes exist"
    for token, reason in (
        (old, "is older than the upgrade of the cluster"),
        (forged, "this session was changed: send it as it was in the last response"),
        (changed, "this session was changed"),
        (foreign, f"this session belongs to cluster {CLUSTER + 1:x}, and this is cluster {CLUSTER:x}: leave it empty"),
        (b"nonsense", "the field session has no session of this version"),
    ):
        assert reason in outcome(token, root)
    outcomes = world.call(GET, etcd.BucketGetRequest(bucket="cart", key=b"k", begin_session=True), token=root)
    world.asked[-1][1](Found(None, Seen({}), seen), None)
    world.deliver()
    assert etcd.BucketGetResponse.FromString(outcomes[0].body).session == signed


def test_a_member_that_is_cut_off_uses_the_last_permissions(world):
    root = enable(world)
    ann = log_in(world, "ann")
    grant(world, "ab", READWRITE, b"/buckets/cart/", b"/buckets/cart0", token=root)
    world.group.leader = 0
    world.call(CHANGE, ADD, token=ann)
    assert len(world.asked) == 1
    outcomes = world.call(GET, etcd.BucketGetRequest(bucket="other", key=b"k"), token=ann)
    world.engine.refuse(errors.NotLeader("no leader"))
    world.deliver()
    assert [each.status for each in outcomes] == [Status.PERMISSION_DENIED]
    outcomes = world.call(GET, etcd.BucketGetRequest(bucket="other", key=b"k"), token=ann)
    world.clock.pass_time(MAX_STATE_WAIT)  # The group has no answer yet.
    world.deliver()
    assert [each.status for each in outcomes] == [Status.PERMISSION_DENIED], "the client should not wait any longer"


def test_a_call_waits_while_the_member_opens_its_first_bucket():
    world, flushes = BucketWorld(), []
    world.store.flush = flushes.append
    world.create("new")
    outcomes = world.call(GET, etcd.BucketGetRequest(bucket="new", key=b"k"))
    world.settle()
    assert not outcomes and not world.asked
    flushes[0](None)
    world.open_replica()
    world.clock.pass_time(OPENING_PAUSE)
    world.deliver()
    assert len(world.asked) == 1


@pytest.mark.parametrize("meanwhile", [enable, lambda world: world.server.lost("the client is gone")])
def test_a_change_that_has_waited_for_its_bucket_needs_a_permitted_caller(meanwhile):
    world, flushes = BucketWorld(), []
    world.store.flush = flushes.append
    world.create("cart")
    world.settle()
    world.call(CHANGE, ADD)
    meanwhile(world)
    flushes[0](None)
    world.open_replica()
    world.clock.pass_time(OPENING_PAUSE)
    world.settle()
    assert not world.asked and not world.member.pending_calls


def test_a_request_id_is_claimed_unless_its_retries_have_an_age(world):
    world.execute(ClusterVersion(16))
    for fields in ({"request": bytes(16)}, {"request": bytes(16), "retries_have_age": True}, {}):
        world.call(CHANGE, etcd.BucketChangeRequest(bucket="cart", key=b"k", operation=ADD.operation, **fields))
    assert [request.may_be_retry for request, _ in world.asked] == [True, False, False]


def test_tokens_can_be_text():
    tokens = Tokens(1, "session", int)
    response = etcd.BucketScanResponse(session=tokens.pack(7, 0, b"key"), pairs=[{"context": tokens.pack(8)}])
    make_tokens_text(response)
    session, context = response.session, response.pairs[0].context
    assert (session + context).isascii() and tokens.is_signed(session)
    assert (tokens.unpack(session, 0, b"key"), tokens.unpack(context)) == (7, 8)
