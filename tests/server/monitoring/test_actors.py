"""The events that name the actor of a change of users, members or keyspaces."""

import json

import pytest

from ostraka.api import etcd
from ostraka.translation.users import COMMANDS
from tests.server.scripted import World
from tests.server.users import AUTH, READ, administer, enable, grant, log_in
from tests.virtual.cluster import until, virtual_cluster
from tests.virtual.system.world import OWN_ADDRESS


def recorded(world):
    """A list that gets the text of each further event with an actor."""
    texts = []

    def keep(kind, text, warning):
        if "has asked" in text:
            texts.append(text)

    world.host.timeline.names[world.member.id] = "n1"
    world.host.timeline.observers.append(keep)
    return texts


def test_each_change_of_users_names_its_actor_and_no_key_or_password():
    world = World()
    root, texts = enable(world), recorded(world)
    administer(world, "UserAdd", root, name="ada", password="secret")
    administer(world, "UserChangePassword", root, name="ada", password="secret")
    administer(world, "RoleAdd", root, name="app")
    grant(world, "app", READ, b"secret", token=root)
    administer(world, "RoleRevokePermission", root, role="app", key=b"secret")
    administer(world, "UserGrantRole", root, user="ada", role="app")
    administer(world, "UserRevokeRole", root, name="ada", role="app")
    administer(world, "RoleDelete", root, role="app")
    administer(world, "UserDelete", root, name="ada")
    administer(world, "AuthDisable", root)
    administer(world, "AuthEnable", root)
    assert len(texts) == len(COMMANDS)
    assert [each.removeprefix("the user 'root' at local has asked n1 to ") for each in texts] == [
        "add the user 'ada'",
        "change the password of the user 'ada'",
        "add the role 'app'",
        "grant a permission to the role 'app'",
        "revoke a permission from the role 'app'",
        "grant the role 'app' to the user 'ada'",
        "revoke the role 'app' from the user 'ada'",
        "delete the role 'app'",
        "delete the user 'ada'",
        "disable authentication",
        "a client at local has asked n1 to enable authentication",
    ]


def test_a_user_that_deletes_itself_is_named():
    world = World()
    administer(world, "UserGrantRole", enable(world), user="ann", role="root")
    ann, texts = log_in(world, "ann"), recorded(world)
    administer(world, "UserDelete", ann, name="ann")
    assert texts == ["the user 'ann' at local has asked n1 to delete the user 'ann'"]


def test_a_call_that_fails_names_no_actor():
    world = World()
    root, ann, texts = enable(world), log_in(world, "ann"), recorded(world)
    assert world.refused(AUTH + "RoleAdd", etcd.AuthRoleAddRequest(name="ab"), token=root)[0]
    assert world.refused(AUTH + "RoleAdd", etcd.AuthRoleAddRequest(name="new"), token=ann)[0]
    assert texts == []


def test_a_members_own_restore_does_not_pass_for_root():
    world = World()
    enable(world)
    world.member.access.backup_token, texts = "own", recorded(world)
    administer(world, "RoleAdd", "own", name="app")
    assert texts == ["the automatic restore has asked n1 to add the role 'app'"]


@pytest.mark.parametrize(
    ("name", "quoted"),
    [("a\nb\x1b[2J", r"'a\nb\x1b[2J'"), ("x' at y", '"x\' at y"'), ("{0}", "'{0}'"), ("é" * 999, f"'{'é' * 79}...")],
    ids=["controls", "quote", "braces", "long"],
)
def test_names_stay_text(name, quoted):
    world = World()
    root = enable(world)
    administer(world, "UserAdd", root, name=name, password="p")
    administer(world, "UserGrantRole", root, user=name, role="root")
    token, texts = log_in(world, name), recorded(world)
    administer(world, "RoleAdd", token, name=name)
    assert texts == [f"the user {quoted} at local has asked n1 to add the role {quoted}"]


def await_events(cluster, texts, *flags):
    """Wait until the timeline has these texts. Returns all of its texts."""

    def timeline_with_texts():
        printed = cluster.run("events", "--limit=0", "-o", "json", *flags, code=None)
        found = [each["text"] for each in json.JSONDecoder().raw_decode(printed[printed.index("[") :])[0]]
        return found if set(texts) <= set(found) else None

    return until(timeline_with_texts, 15)


@pytest.mark.slow
def test_changes_through_a_data_node_name_the_client(tmp_path):
    with virtual_cluster(tmp_path) as cluster:
        cluster.found(1, "--bcrypt-cost=4")
        data_node, spare = cluster.join(), cluster.join()
        cluster.run("user", "add", "root:secret")
        cluster.run("user", "grant-role", "root", "root")
        cluster.run("auth", "enable")
        flags = "--user=root:secret", f"--endpoints={data_node.endpoint}"
        added = cluster.run("member", "add", "n9", "--learner", "--peer-urls=http://192.0.2.9:2380", *flags).split()[1]
        changes = {
            f"change the peer URLs of {added}": f"member update {added} --peer-urls=http://192.0.2.8:2380",
            f"remove the member {added}": f"member remove {added}",
            "drain the node n3": f"node drain {spare}",
            "stop draining the node n3": f"node drain {spare} --cancel",
            "remove the node n3": f"node remove {spare}",
            "create the keyspace orders": "keyspace create orders --sharded",
            "delete the keyspace orders": "keyspace delete orders --yes",
            "create the bucket visits": "bucket create visits",
            "delete the bucket visits": "bucket delete visits --yes",
        }
        for command in changes.values():
            cluster.run(*command.split(), *flags)
        actor = f"the user 'root' at {OWN_ADDRESS} has asked n1 to"
        expected = [f"{actor} {each}" for each in ("add a member at http://192.0.2.9:2380", *changes)]
        texts = await_events(cluster, [*expected, "the user 'root' was added", "the node n3 was removed"], *flags)
        assert f"a client at {OWN_ADDRESS} has asked n1 to enable authentication" in texts
        assert all(OWN_ADDRESS in each for each in texts if "has asked" in each), "no node is an actor"


@pytest.mark.slow
@pytest.mark.parametrize("removes_leader", [True, False])
def test_a_member_that_removes_itself_names_its_callers(tmp_path, removes_leader):
    with virtual_cluster(tmp_path) as cluster:
        members = cluster.found(3)
        leader = cluster.leader()
        leaving = next(each for each in members if (each is leader) == removes_leader)
        for member in members:  # The timeline must not merge these equal requests.
            cluster.run("role", "add", "app", f"--endpoints={member.endpoint}")
            cluster.run("role", "delete", "app", f"--endpoints={member.endpoint}")
        cluster.run("member", "remove", leaving, f"--endpoints={leaving.endpoint}")
        cluster.nodes.remove(leaving)
        requests = [f"{each} to add the role 'app'" for each in members] + [f"{leaving} to remove the member {leaving}"]
        await_events(cluster, [f"a client at {OWN_ADDRESS} has asked {each}" for each in requests])


@pytest.mark.slow
def test_with_pbft_the_voters_that_have_consented_are_named(tmp_path):
    with virtual_cluster(tmp_path) as cluster:
        keys = tmp_path / "keys"
        cluster.run("keys", "init", keys, "n1", "n2", "n3", "n4")
        keys_flag = f"--cluster-keys={keys}/cluster.pub"
        members = [cluster.add("--consensus=pbft", keys_flag, f"--node-key={keys}/n{each}.key") for each in range(1, 5)]
        for member in members:
            member.flags.append("--initial-cluster=" + ",".join(f"{each}={each.peer_url}" for each in members))
        cluster.start()
        key = cluster.run("keys", "new", keys, "n5").split()[1]
        for voter in members[2:]:
            cluster.run("role", "add", "app", keys_flag, f"--user-key={keys}/{voter}.key", code=None)
            flags = f"--key={key}", "--peer-urls=http://192.0.2.5:2380", f"--endpoints={voter.endpoint}"
            cluster.run("member", "add", "n5", *flags, code=None)
        changes = "add the role 'app'", "add a member at http://192.0.2.5:2380"
        expected = {f"{voter} has consented to {change}" for voter in members[2:] for change in changes}
        texts = await_events(cluster, [*expected, "the role 'app' was added"])
        assert {each for each in texts if "consented" in each} == expected
