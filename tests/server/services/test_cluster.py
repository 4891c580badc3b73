"""Membership changes through etcd's Cluster service: successes, etcd's errors, and retries after unknown outcomes."""

from __future__ import annotations

from typing import Any

import pytest

from ostraka.api import etcd
from ostraka.api.services import METHODS
from ostraka.database.commands import Done, InitialMembers, MemberInfo, Publish, encode
from ostraka.database.features import Feature
from ostraka.errors import (
    MembersChanged,
    NotCaughtUp,
    NotExecuted,
    NotLeader,
    OutcomeUnknown,
    Refused,
    Removed,
    StorageError,
)
from ostraka.model.engine import Settings
from ostraka.model.requests import Members, Request
from ostraka.server.services.cluster.maintenance import NO_CHOICE
from ostraka.server.services.cluster.member_changes import (
    ASK_ANOTHER_MEMBER,
    HANDOVER_TIMEOUT,
    KEY_TAKEN,
    NO_KEY,
    TOO_FEW_VOTERS,
)
from ostraka.server.tasks.member_lifecycle import MemberLifecycle, was_removed
from ostraka.storage.birth_record import Birth
from ostraka.transport.http2.errors import Status
from tests.server.scripted import ME, OTHER, REQUEST_TIMEOUT, World

ADD, REMOVE, UPDATE, PROMOTE, LIST = (
    f"/etcdserverpb.Cluster/Member{name}" for name in ("Add", "Remove", "Update", "Promote", "List")
)
MOVE, STATUS = "/etcdserverpb.Maintenance/MoveLeader", "/etcdserverpb.Maintenance/Status"
RANGE, PUT = "/etcdserverpb.KV/Range", "/etcdserverpb.KV/Put"
THIRD = 0xC3
URLS = {node: (f"http://127.0.0.1:{number}",) for number, node in enumerate((ME, OTHER, THIRD, 0xD4), start=1)}
NEW = etcd.MemberAddRequest(peerURLs=["http://127.0.0.1:9"])
LEARNER = etcd.MemberAddRequest(peerURLs=["http://127.0.0.1:9"], isLearner=True)


def cluster_of(*voters: int, learners: tuple[int, ...] = (), unstarted: tuple[int, ...] = (), **options) -> World:
    """A cluster with these members. All have registered their URLs, and all but `unstarted` their names."""
    world = World(Members(voters, learners), **options)
    group = world.group
    group.propose(Request(encode(InitialMembers(tuple((node, URLS[node]) for node in (*voters, *learners))))), ignore)
    for node in (*voters, *learners):
        if node not in unstarted:
            info = MemberInfo(node, f"n{node:x}", URLS[node], (f"http://client:{node}",))
            group.propose(Request(encode(Publish(info, node))), ignore)
    group.engine.decide()
    return world


def ignore(reply: object, error: object) -> None:
    assert error is None


def ends(world: World, path: str, request: object) -> object:
    """The reply, or status and error text."""
    outcome = world.settled(path, request)
    if outcome.status:
        return outcome.status, outcome.message
    return METHODS[path].response.FromString(outcome.body)


def await_departure(world: World) -> None:
    """Let a removal run until it is proposed. The other members don't answer its notice."""
    world.engine.decide()
    world.clock.pass_time(world.engine.settings.election_timeout)
    world.engine.decide()
    world.engine.commit_requests()  # The record of the member's address.


def listed(world: World) -> list[tuple[int, str, bool]]:
    """Id, first peer URL and learner flag of each member."""
    reply = world.decided(LIST, etcd.MemberListRequest(linearizable=True))
    return [(each.ID, each.peerURLs[0], each.isLearner) for each in reply.members]


def precondition(text: str) -> tuple[int, str]:
    return Status.FAILED_PRECONDITION, f"etcdserver: {text}"


NOT_FOUND = (Status.NOT_FOUND, "etcdserver: member not found")
BAD_URLS = (Status.INVALID_ARGUMENT, "etcdserver: given member URLs are invalid")
NOT_ENOUGH = precondition("re-configuration failed due to not enough started members")
NOT_READY = precondition("can only promote a learner member which is in sync with leader")


def test_an_added_member_is_registered_before_it_becomes_a_learner():
    world = cluster_of(ME, OTHER)
    outcomes = world.call(ADD, NEW)
    world.engine.decide()  # The request has read the present members.
    assert world.engine.proposed and not world.engine.changes, "the URL is registered first"
    world.engine.decide()
    assert not outcomes and world.group.meta.members.learners, "the configuration changes second"
    world.engine.decide()  # The request reads the members again.
    world.deliver()
    reply = etcd.MemberAddResponse.FromString(outcomes[0].body)
    assert list(reply.member.peerURLs) == ["http://127.0.0.1:9"] and not reply.member.isLearner
    assert [each.ID for each in reply.members] == sorted([ME, OTHER, reply.member.ID])
    assert listed(world)[-1][1:] == ("http://127.0.0.1:9", True)


@pytest.mark.parametrize("ask", [NEW, LEARNER])
def test_no_member_is_added_while_one_of_three_is_down_unless_the_check_is_off(ask):
    world = cluster_of(ME, OTHER, THIRD)
    world.host.connected.remove(THIRD)
    assert ends(world, ADD, ask) == (Status.UNAVAILABLE, "etcdserver: unhealthy cluster")
    world.member.checks_additions = False
    assert ends(world, ADD, ask).member.isLearner == ask.isLearner


def test_member_ids_are_never_reused():
    world = cluster_of(ME, OTHER)
    ids = set()
    for _ in range(5):
        added = ends(world, ADD, NEW).member.ID
        assert added not in ids
        ids.add(added)
        assert len(ends(world, REMOVE, etcd.MemberRemoveRequest(ID=added)).members) == 2
        assert ends(world, REMOVE, etcd.MemberRemoveRequest(ID=added)) == NOT_FOUND


@pytest.mark.parametrize(
    ("world", "path", "request_", "expected"),
    [
        (lambda: cluster_of(ME), ADD, etcd.MemberAddRequest(), BAD_URLS),
        (lambda: cluster_of(ME), ADD, etcd.MemberAddRequest(peerURLs=["127.0.0.1:9"]), BAD_URLS),
        (lambda: cluster_of(ME), ADD, etcd.MemberAddRequest(peerURLs=["http://a:1/path"]), BAD_URLS),
        (lambda: cluster_of(ME), UPDATE, etcd.MemberUpdateRequest(ID=ME, peerURLs=["ftp://a:1"]), BAD_URLS),
        (
            lambda: cluster_of(ME, OTHER),
            ADD,
            etcd.MemberAddRequest(peerURLs=["http://b:1", *URLS[OTHER]]),
            precondition("Peer URLs already exists"),
        ),
        (
            lambda: cluster_of(ME, OTHER),
            UPDATE,
            etcd.MemberUpdateRequest(ID=ME, peerURLs=URLS[OTHER]),
            precondition("Peer URLs already exists"),
        ),
        (
            lambda: cluster_of(ME, OTHER, learners=(THIRD,)),
            ADD,
            LEARNER,
            precondition("too many learner members in cluster"),
        ),
        (lambda: cluster_of(ME, OTHER, unstarted=(OTHER,)), ADD, NEW, NOT_ENOUGH),
        (lambda: cluster_of(ME, OTHER, unstarted=(OTHER,)), REMOVE, etcd.MemberRemoveRequest(ID=ME), NOT_ENOUGH),
        (lambda: cluster_of(ME), REMOVE, etcd.MemberRemoveRequest(ID=ME), NOT_ENOUGH),
        (lambda: cluster_of(ME), REMOVE, etcd.MemberRemoveRequest(ID=7), NOT_FOUND),
        (lambda: cluster_of(ME), UPDATE, etcd.MemberUpdateRequest(ID=7, peerURLs=["http://a:1"]), NOT_FOUND),
        (lambda: cluster_of(ME), PROMOTE, etcd.MemberPromoteRequest(ID=7), NOT_FOUND),
        (
            lambda: cluster_of(ME),
            PROMOTE,
            etcd.MemberPromoteRequest(ID=ME),
            precondition("can only promote a learner member"),
        ),
        (
            lambda: cluster_of(ME, learners=(OTHER,), unstarted=(OTHER,)),
            PROMOTE,
            etcd.MemberPromoteRequest(ID=OTHER),
            NOT_READY,
        ),
        (World, ADD, NEW, (Status.UNAVAILABLE, "etcdserver: unhealthy cluster")),
    ],
)
def test_refused_changes_have_etcds_code_and_text_and_no_effect(world, path, request_, expected):
    world = world()
    before = world.group.meta.members
    assert ends(world, path, request_) == expected
    assert world.group.meta.members == before


def test_voters_are_added_only_while_started_members_stay_a_majority():
    world = cluster_of(ME, OTHER, THIRD)
    assert ends(world, ADD, NEW).member.ID
    assert ends(world, ADD, etcd.MemberAddRequest(peerURLs=["http://127.0.0.1:8"])).member.ID
    assert ends(world, ADD, etcd.MemberAddRequest(peerURLs=["http://127.0.0.1:7"])) == NOT_ENOUGH
    learner = etcd.MemberAddRequest(peerURLs=["http://127.0.0.1:7"], isLearner=True)
    assert len(ends(world, ADD, learner).members) == 6, "the limit does not apply to learners"


def test_several_learners_are_allowed_if_configured():
    world = cluster_of(ME, OTHER, learners=(THIRD,))
    world.member.max_learners = 2
    assert len(ends(world, ADD, LEARNER).members) == 4
    other = etcd.MemberAddRequest(peerURLs=["http://127.0.0.1:8"], isLearner=True)
    assert ends(world, ADD, other) == precondition("too many learner members in cluster")


def test_only_voters_that_the_quorum_does_not_need_are_removed():
    world = cluster_of(ME, OTHER, THIRD)
    world.host.connected.intersection_update({OTHER})
    for needed in (ME, OTHER):
        assert ends(world, REMOVE, etcd.MemberRemoveRequest(ID=needed)) == (
            Status.UNAVAILABLE,
            "etcdserver: unhealthy cluster",
        )
    assert len(ends(world, REMOVE, etcd.MemberRemoveRequest(ID=THIRD)).members) == 2


def test_a_learner_is_promoted_when_the_leader_finds_it_in_sync():
    world = cluster_of(ME, learners=(OTHER,))
    outcomes = world.call(PROMOTE, etcd.MemberPromoteRequest(ID=OTHER))
    world.engine.decide()
    [(target, done, base)] = world.engine.changes
    assert (target, base) == (Members((ME, OTHER)), Members((ME,), (OTHER,)))
    done(NotCaughtUp("it lags"))
    world.deliver()
    assert (outcomes[0].status, outcomes[0].message) == NOT_READY
    world.engine.changes.clear()
    assert [each.isLearner for each in ends(world, PROMOTE, etcd.MemberPromoteRequest(ID=OTHER)).members] == [
        False,
        False,
    ]


def test_a_member_gets_new_peer_urls():
    world = cluster_of(ME, OTHER)
    reply = ends(world, UPDATE, etcd.MemberUpdateRequest(ID=OTHER, peerURLs=["http://c:1", "http://b:1"]))
    assert list(reply.members[1].peerURLs) == ["http://b:1", "http://c:1"]


def test_concurrent_changes_are_made_one_after_the_other():
    world = cluster_of(ME, OTHER)
    first, second = world.call(ADD, NEW), world.call(REMOVE, etcd.MemberRemoveRequest(ID=OTHER))
    same = world.call(ADD, NEW)
    for _ in range(20):
        world.engine.decide()
        world.clock.ring()
        world.deliver()
    assert first[0].status == second[0].status == 0
    assert (same[0].status, same[0].message) == precondition("Peer URLs already exists")
    members = world.group.meta.members
    assert members.voters == (ME,) and len(members.learners) == 1


@pytest.mark.parametrize(
    "error", [OutcomeUnknown("?"), MembersChanged("one is under way"), NotLeader("nobody"), NotExecuted("handing over")]
)
def test_a_change_with_an_unknown_outcome_is_checked_and_retried(error):
    """The removal was committed, but the answer got lost. It is then recognized, and not repeated."""
    world = cluster_of(ME, OTHER)
    outcomes = world.call(REMOVE, etcd.MemberRemoveRequest(ID=OTHER))
    await_departure(world)
    [(target, done, _)] = world.engine.changes
    world.engine.changes.clear()
    if isinstance(error, OutcomeUnknown):
        world.engine.configure(target)
    done(error)
    world.deliver()
    assert not outcomes
    world.clock.ring()
    for _ in range(3):  # Read, change, and read again.
        world.engine.decide()
    world.deliver()
    assert outcomes[0].status == 0 and world.group.meta.members == Members((ME,))


def test_a_removal_that_a_keyspace_prevents_is_refused_with_the_reason():
    world = cluster_of(ME, OTHER, THIRD)
    world.group.change_checks.append(lambda members: "" if OTHER in members.voters else "it has the only replica")
    outcomes = world.call(REMOVE, etcd.MemberRemoveRequest(ID=OTHER))
    world.settle()
    world.clock.pass_time(HANDOVER_TIMEOUT)
    world.settle()
    assert (outcomes[0].status, outcomes[0].message) == (Status.FAILED_PRECONDITION, "ostraka: it has the only replica")
    assert OTHER in world.group.meta.members.voters


def test_without_a_leader_a_change_is_refused():
    world = cluster_of(ME, OTHER)
    outcomes = world.call(ADD, NEW)
    world.engine.refuse(NotLeader("nobody"))
    world.deliver()
    assert (outcomes[0].status, outcomes[0].message) == (Status.UNAVAILABLE, "etcdserver: no leader")


def test_a_change_stops_when_its_caller_times_out():
    world = cluster_of(ME, OTHER)
    outcomes = world.call(ADD, NEW)
    world.engine.decide()
    world.member.expire_calls(REQUEST_TIMEOUT)
    world.deliver()
    assert outcomes[0].status == Status.UNAVAILABLE
    world.engine.decide()  # The URL is registered, which does no harm.
    world.engine.decide()
    assert world.engine.proposed == world.engine.reads == []


@pytest.mark.parametrize(("node", "status"), [(ME, 0), (OTHER, Status.UNAVAILABLE)])
def test_a_removed_member_can_only_confirm_its_own_removal(node, status):
    world = cluster_of(ME, OTHER, THIRD)
    outcomes = world.call(REMOVE, etcd.MemberRemoveRequest(ID=node))
    await_departure(world)
    [(_, done, _)] = world.engine.changes
    world.host.failed = Removed("gone")
    done(OutcomeUnknown("this node ended"))
    world.deliver()
    assert outcomes[0].status == status


def test_a_learner_answers_only_serializable_reads():
    world = cluster_of(OTHER, learners=(ME,))
    # Go clients then ask another member. They compare the code, too.
    no = precondition("rpc not supported for learner")
    assert world.decided(STATUS, b"").isLearner
    assert world.settled(RANGE, etcd.RangeRequest(key=b"k", serializable=True)).status == Status.OK
    for path, request in (
        (RANGE, etcd.RangeRequest(key=b"k")),
        (PUT, etcd.PutRequest(key=b"k")),
        (LIST, etcd.MemberListRequest()),
        (ADD, NEW),
        (MOVE, etcd.MoveLeaderRequest(targetID=OTHER)),
        ("/etcdserverpb.KV/Txn", etcd.TxnRequest()),
    ):
        assert world.refused(path, request) == no, path


def test_only_the_leader_transfers_leadership_and_only_to_voters():
    world = cluster_of(ME, OTHER, learners=(THIRD,))
    for target in (THIRD, 7):
        refusal = world.refused(MOVE, etcd.MoveLeaderRequest(targetID=target))
        assert refusal == precondition("bad leader transferee")
    outcomes = world.call(MOVE, etcd.MoveLeaderRequest(targetID=OTHER))
    [(to, done)] = world.engine.transfers
    assert to == OTHER and not outcomes
    done(None)
    world.deliver()
    assert etcd.MoveLeaderResponse.FromString(outcomes[0].body).header.raft_term == 3
    world.group.role = "follower"
    assert world.refused(MOVE, etcd.MoveLeaderRequest(targetID=OTHER)) == precondition("not leader")


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (NotLeader("no"), precondition("not leader")),
        (Refused("no voter"), precondition("bad leader transferee")),
    ],
)
def test_a_failed_transfer_reports_the_reason(error, expected):
    world = cluster_of(ME, OTHER)
    outcomes = world.call(MOVE, etcd.MoveLeaderRequest(targetID=OTHER))
    world.engine.transfers[0][1](error)
    world.deliver()
    assert (outcomes[0].status, outcomes[0].message) == expected


@pytest.mark.parametrize("error", [NotCaughtUp("behind"), OutcomeUnknown("?"), MembersChanged("one is under way")])
def test_a_transfer_is_retried_while_its_caller_waits(error):
    world = cluster_of(ME, OTHER)
    outcomes = world.call(MOVE, etcd.MoveLeaderRequest(targetID=OTHER))
    for _ in range(2):
        world.engine.transfers.pop()[1](error)
        assert not world.engine.transfers and not outcomes
        world.clock.ring()
    world.member.expire_calls(REQUEST_TIMEOUT)
    world.deliver()
    too_long = (Status.UNAVAILABLE, "etcdserver: request timed out, leader transfer took too long")
    assert (outcomes[0].status, outcomes[0].message) == too_long
    world.engine.transfers.pop()[1](error)
    world.clock.ring()
    assert not world.engine.transfers


def test_a_transfer_whose_answer_got_lost_succeeds():
    for leader, status in ((OTHER, 0), (THIRD, Status.UNAVAILABLE)):
        world = cluster_of(ME, OTHER, THIRD)
        outcomes = world.call(MOVE, etcd.MoveLeaderRequest(targetID=OTHER))
        world.engine.transfers[0][1](OutcomeUnknown("?"))
        world.group.leader, world.group.role = leader, "follower"
        world.clock.ring()
        world.deliver()
        assert outcomes[0].status == status


# Tests of MemberLifecycle, which changes members without a request.


def roster(world: World, *first: int) -> MemberLifecycle:
    birth = Birth("token", first, {node: URLS[node] for node in URLS}, "n")
    info = MemberInfo(ME, "n", URLS[ME], ("http://client:1",))
    world.said: list[object] = []
    its = MemberLifecycle(
        world.host,
        world.group,
        birth,
        info,
        Settings(election_timeout=2 * REQUEST_TIMEOUT),
        version=1,  # Members need not announce this one.
        on_registered=world.said.append,
    )
    world.host.links.directory = its.directory
    return its


def test_a_failed_change_of_the_table_format_is_repeated_and_logged_once(caplog, monkeypatch):
    world, attempts = cluster_of(ME), []

    def fail(with_stubs: bool):
        attempts.append(None)
        raise StorageError("no space")

    monkeypatch.setattr(Feature.INDEXED_TABLES, "version", 0)
    monkeypatch.setattr(world.host.store, "use_newest_format", fail)
    lifecycle = roster(world, ME)
    lifecycle.start()
    world.engine.proposed[0][1](None, OutcomeUnknown("?"))
    lifecycle.announce_version()
    world.clock.turn()
    assert len(attempts) >= 2
    (warning,) = caplog.messages
    assert "no space" in warning and "restart this member" in warning


def test_initial_members_register_their_urls_until_it_is_committed():
    world = World()
    roster(world, ME, OTHER).start()
    [(_, answer)] = world.engine.proposed
    world.clock.ring()
    assert len(world.engine.proposed) == 1, "only one proposal at a time"
    world.engine.proposed.clear()
    answer(None, OutcomeUnknown("?"))
    world.clock.ring()
    world.engine.decide()
    assert listed(world) == [(ME, *URLS[ME], False), (OTHER, *URLS[OTHER], False)]
    assert world.host.links.directory.address_of(OTHER) == URLS[OTHER][0]


def test_each_member_publishes_its_name_until_it_is_committed():
    world = cluster_of(ME, OTHER, unstarted=(ME,))
    roster(world, ME, OTHER).start()
    [(_, answer)] = world.engine.proposed
    world.engine.proposed.clear()
    answer(None, NotLeader("nobody"))
    assert world.said == []
    world.clock.ring()
    world.engine.decide()
    assert world.said == [None] and listed(world)[0][0] == ME
    world.clock.ring()
    assert world.engine.proposed == []


def test_a_disk_is_checked_with_a_linearizable_read():
    world = cluster_of(ME, OTHER, THIRD, unstarted=(THIRD,))
    roster(world, ME, OTHER, THIRD)
    found: list[str] = []
    world.host.links.directory.check_disk(OTHER, 5, found.append)
    assert found == [], "the check waits for a linearizable read"
    world.host.links.directory.check_disk(THIRD, 5, found.append)
    world.host.links.directory.check_disk(OTHER, OTHER, found.append)
    world.engine.decide()
    refusal, *others = found
    assert "comes with disk 5" in refusal and others == ["", ""]
    world.host.links.directory.check_disk(THIRD, 5, found.append)
    world.engine.refuse(NotLeader("nobody"))
    assert len(found) == 3, "a member that can't read does not answer"


def test_a_refused_member_is_told_the_reason():
    world = cluster_of(ME, OTHER)
    its = roster(world, ME, OTHER)
    world.group.propose(Request(encode(Publish(MemberInfo(ME, "other", (), ()), 1))), lambda reply, error: None)
    its.start()
    world.engine.decide()
    assert [refused.message[:40] for refused in world.said] == ["ostraka: another disk is registered for "]


def test_a_member_removed_before_it_registered_stops():
    world = cluster_of(ME, OTHER, unstarted=(ME,))
    its = roster(world, ME, OTHER)
    its.start()
    world.engine.configure(Members((OTHER,)))
    world.group.role = "follower"
    world.engine.decide()
    world.clock.turn()
    assert isinstance(world.host.failed, Removed) and world.said == []


def test_an_added_voter_is_promoted_once_it_has_caught_up():
    world = cluster_of(ME, OTHER)
    added = ends(world, ADD, NEW).member.ID
    its = roster(world, ME, OTHER)
    its.start()
    assert world.engine.changes == [], "the new member has not been started"
    world.group.propose(Request(encode(Publish(MemberInfo(added, "new", (), ()), 5))), ignore)
    world.engine.decide()
    world.group.role = "follower"
    world.clock.ring()
    assert world.engine.changes == [], "only the leader promotes"
    world.group.role = "leader"
    world.clock.ring()
    [(_, done, _)] = world.engine.changes
    world.engine.changes.clear()
    done(NotCaughtUp("it lags"))
    world.clock.ring()
    world.engine.decide()
    assert world.group.meta.members == Members(tuple(sorted((ME, OTHER, added))))
    world.clock.ring()
    assert world.engine.changes == []


def test_a_learner_is_not_promoted_without_a_request():
    world = cluster_of(ME, OTHER)
    added = ends(world, ADD, LEARNER).member.ID
    world.group.propose(Request(encode(Publish(MemberInfo(added, "new", (), ()), 5))), ignore)
    world.engine.decide()
    roster(world, ME, OTHER).start()
    assert world.engine.changes == []


def test_a_removed_leader_hands_over_before_it_stops():
    world = cluster_of(ME, OTHER)
    roster(world, ME, OTHER).start()
    world.engine.configure(Members((OTHER,)))
    world.clock.turn()
    assert not isinstance(world.host.failed, Removed)
    world.group.role = "follower"
    world.clock.ring()
    assert isinstance(world.host.failed, Removed)


def test_a_new_member_that_replays_old_entries_does_not_stop():
    world = World()
    roster(world).start()
    world.engine.configure(Members((OTHER,)))
    world.clock.ring()
    assert not isinstance(world.host.failed, Removed)


def test_registered_peer_urls_replace_the_initial_ones():
    world = cluster_of(ME, OTHER)
    roster(world, ME, OTHER)
    assert world.host.links.directory.address_of(THIRD) == URLS[THIRD][0], "the initial address is used"
    ends(world, UPDATE, etcd.MemberUpdateRequest(ID=OTHER, peerURLs=["http://moved:1"]))
    assert (
        world.host.links.directory.address_of(OTHER) == "http://moved:1"
        and world.host.links.directory.address_of(7) is None
    )


# Tests of PBFT clusters, whose members may lie.


def lying(*voters: int, **others: Any) -> World:
    return cluster_of(*voters, **others, byzantine=True)


FOUR = (ME, OTHER, THIRD, 0xD4)
SIGNER = {"ostraka-key": bytes(range(32)).hex()}


def test_a_pbft_change_asked_of_one_member_needs_further_members():
    world = lying(*FOUR)
    outcomes = world.call(ADD, NEW, **SIGNER)
    world.engine.decide()
    [_] = world.engine.proposed
    proposed, world.engine.proposed = world.engine.proposed, []
    proposed[0][1](encode(Done()), None)
    [(target, _, _)] = world.engine.changes
    [added] = target.learners
    assert dict(target.keys)[added] == bytes(range(32))
    world.clock.pass_time(REQUEST_TIMEOUT // 2)
    world.deliver()
    assert (outcomes[0].status, outcomes[0].message) == ASK_ANOTHER_MEMBER


def test_a_removal_that_is_already_done_succeeds():
    world = lying(*FOUR)
    world.engine.configure(Members((*FOUR, 0xE5), keys=world.group.meta.members.keys))
    world.engine.configure(Members(FOUR, keys=world.group.meta.members.keys))
    assert len(ends(world, REMOVE, etcd.MemberRemoveRequest(ID=0xE5)).members) == 4
    assert ends(world, REMOVE, etcd.MemberRemoveRequest(ID=7)) == NOT_FOUND


def test_pbft_changes_need_four_voters_and_a_new_key():
    world = lying(*FOUR)
    assert ends(world, REMOVE, etcd.MemberRemoveRequest(ID=ME)) == TOO_FEW_VOTERS
    assert ends(world, ADD, NEW) == NO_KEY
    [_, (_, another), *_] = world.group.meta.members.keys
    assert world.refused(ADD, NEW, **{"ostraka-key": another.hex()}) == KEY_TAKEN
    assert world.refused(MOVE, etcd.MoveLeaderRequest(targetID=OTHER)) == NO_CHOICE


def test_an_initial_pbft_member_that_was_removed_before_it_registered_ends():
    world = lying(OTHER, THIRD)
    world.group.initial_members = FOUR
    assert was_removed(world.host, world.group, ME) and not was_removed(world.host, world.group, OTHER)
    assert not was_removed(world.host, world.group, 7), "it may be a member that this one does not know yet"
    world.group.role = "follower"
    roster(world, *FOUR).start()
    assert isinstance(world.host.failed, Removed)
