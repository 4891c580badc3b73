"""Probation of a member with an empty disk: it ignores messages until others have checked its disk's registration."""

from __future__ import annotations

from ostraka.consensus.quorum import majority
from ostraka.errors import WrongIdentity
from ostraka.model import events
from ostraka.model.requests import Members
from ostraka.node.divergence.probation import Probation
from ostraka.transport.peers import wire
from tests.node.scripted import Scene, Word

FIVE = Members((1, 2, 3, 4, 5))


def on_probation(checks: int = 1) -> Scene:
    scene = Scene(members=FIVE)
    scene.host.links.directory.probation = Probation(1, majority(FIVE.voters), checks)
    return scene


def say(scene: Scene, sender: int) -> list[int]:
    """Deliver a message from this member, and return the senders of all messages that the engine got."""
    scene.host.links.received(sender, wire.encode_message(1, Word("hello")))
    scene.clock.run()
    return [event.sender for event in scene.happened(events.Receive) if isinstance(event, events.Receive)]


def test_two_of_five_members_must_accept_a_new_disk() -> None:
    scene = on_probation()
    assert say(scene, 2) == say(scene, 2) == []
    assert say(scene, 3) == [3], "two others and the member itself are a majority"
    assert say(scene, 2) == [3, 2]


def test_a_new_member_asks_connected_members_to_check_its_disk() -> None:
    scene = on_probation()
    scene.host.links.ask_to_check_disk()
    assert scene.network.sent == [], "no member is connected yet"
    say(scene, 9)
    scene.host.links.ask_to_check_disk()
    assert [(to, frame) for to, frame, _ in scene.network.sent] == [(9, wire.CheckDisk(1, 100))]
    scene.host.links.received(9, wire.encode(wire.DiskChecked(1, "")))
    assert say(scene, 9) == [9], "member 9 is not one of the five, but has checked the disk"
    scene.host.links.ask_to_check_disk()
    assert len(scene.network.sent) == 1


def test_a_member_with_an_unregistered_disk_stops() -> None:
    scene = on_probation()
    scene.host.links.received(9, wire.encode(wire.DiskChecked(1, "another disk is registered for it")))
    assert isinstance(scene.failures[0], WrongIdentity) and "another disk" in str(scene.failures[0])


def test_with_pbft_one_answer_is_not_enough() -> None:
    scene = on_probation(checks=2)
    scene.host.links.received(8, wire.encode(wire.DiskChecked(1, "")))
    scene.host.links.received(8, wire.encode(wire.DiskChecked(1, "")))
    scene.host.links.received(9, wire.encode(wire.DiskChecked(1, "another disk is registered for it")))
    assert say(scene, 8) == [] and scene.failures == []
    scene.host.links.received(7, wire.encode(wire.DiskChecked(1, "")))
    assert say(scene, 8) == [8]


def test_a_member_checks_the_disk_of_another() -> None:
    scene = Scene()
    scene.host.links.directory.check_disk = lambda member, disk, answer: answer(f"not {disk} of {member}")
    scene.host.links.received(2, wire.encode(wire.CheckDisk(1, 55)))
    assert [(to, frame) for to, frame, _ in scene.network.sent] == [(2, wire.DiskChecked(1, "not 55 of 2"))]
    scene.host.links.received(2, wire.encode(wire.DiskChecked(1, "")))  # This member did not ask.
    assert scene.failures == [] and scene.host.metrics.frames_undecodable == 0


def test_a_disowned_member_stops_with_the_reason() -> None:
    scene = Scene()
    scene.host.links.disowned("another disk is registered for it")
    assert isinstance(scene.failures[0], WrongIdentity) and "another disk" in str(scene.failures[0])
    scene.host.links.disowned("once more")
    assert len(scene.failures) == 1
