"""Links of a node to other members: they follow the configuration, and end when the node is removed."""

from __future__ import annotations

from ostraka.errors import OstrakaError, OutcomeUnknown, Removed
from ostraka.model import effects
from ostraka.model.engine import Consensus, Settings
from ostraka.model.ids import SECOND
from ostraka.model.requests import Members

from .scripted import Echo, Note, Scene, Word, entry


def test_links_to_removed_members_end_once_the_change_is_final() -> None:
    scene = Scene()
    everyone = dict(scene.network.members)
    assert sorted(everyone) == [1, 2, 3]
    scene.engine.members, scene.engine.configured = Members((1, 3), (4,)), 8
    scene.host.links.directory.address_of = {3: "http://moved", 4: "http://four"}.get
    scene.does(effects.RoleChanged("follower", 1, 2), effects.MembersActive(scene.engine.members, 8))
    assert scene.network.members == {1: everyone[1], 2: everyone[2], 3: "http://moved", 4: "http://four"}
    assert scene.network.configured == 8
    scene.engine.everyone = (1, 2, 3, 4)
    scene.does(effects.RoleChanged("follower", 2, 3))
    assert sorted(scene.network.members) == [1, 2, 3, 4], "the removal of the second member may still be rolled back"
    scene.engine.everyone = ()
    scene.does(effects.MembersActive(scene.engine.members, 9))
    assert sorted(scene.network.members) == [1, 3, 4]


def test_a_new_member_keeps_its_initial_links_until_its_log_names_it() -> None:
    scene = Scene()
    scene.engine.members, scene.engine.configured = Members((5, 6)), 3  # The configuration of an old log entry.
    scene.host.links.directory.address_of = {5: "http://five"}.get
    scene.does(effects.MembersActive(scene.engine.members, 3))
    assert sorted(scene.network.members) == [1, 2, 3, 5, 6]
    assert scene.network.members[6] == "", "the address of member 6 is not known yet"
    scene.engine.members = Members((1, 5))
    scene.does(effects.MembersActive(scene.engine.members, 4))
    assert sorted(scene.network.members) == [1, 5]


def test_the_network_uses_a_members_new_address() -> None:
    scene = Scene()
    scene.group.machine.moves = True  # type: ignore[attr-defined]
    scene.host.links.directory.address_of = {1: "http://one", 2: "http://moved", 3: "http://three"}.get
    scene.does(effects.Commit((entry(1, b"x"),)))
    assert scene.network.members[2] == "http://moved"


def test_a_removed_node_stops_and_ends_its_calls() -> None:
    scene = Scene()
    ends: list[OstrakaError | None] = []
    scene.group.transfer_leadership(2, ends.append)
    scene.clock.run()
    scene.host.links.expelled()
    assert [type(end) for end in ends] == [OutcomeUnknown] and scene.host.stopped
    assert [type(failure) for failure in scene.failures] == [Removed]
    scene.host.links.expelled()
    assert len(scene.failures) == 1


def test_a_removed_node_stays_while_a_group_of_a_keyspace_has_a_leader() -> None:
    """Two removed members that are connected only to each other have no leader, so both must stop."""
    scene = Scene()
    consensus = Consensus("scripted", Word, Note, scene._restore, True)
    group = scene.host.open_group(2, consensus, Echo, Members((1, 2, 3)), Settings())

    def changes_leader(leader: int) -> None:
        scene.engine.script.append([effects.RoleChanged("follower", 1, leader)])
        scene.host.turns.schedule(group)
        scene.clock.run()

    scene.host.links.link_up(2)
    changes_leader(2)
    scene.host.links.expelled()
    scene.clock.advance(20 * SECOND)
    assert not scene.host.stopped, "the group needs the vote of this member"
    changes_leader(0)
    scene.clock.advance(30 * SECOND)
    assert [type(failure) for failure in scene.failures] == [Removed]
