"""Bootstrap of a member: its identity at the first start, and at each restart."""

from __future__ import annotations

import asyncio
from pathlib import Path
from random import Random

import msgspec
import pytest

from ostraka.errors import ConfigurationError, Corruption, NewerFormat, Removed, Unavailable, WrongIdentity
from ostraka.harness.cluster import free_ports
from ostraka.model.ids import DEFAULT_GROUP
from ostraka.model.signing import domain
from ostraka.server.basics.config import ServerConfig
from ostraka.server.joining import bootstrap
from ostraka.server.joining.bootstrap import (
    JoinInfo,
    join,
    load_or_create_identity,
    must_join,
    read_keys,
    record_removal,
)
from ostraka.server.process.server import hello_of
from ostraka.storage.birth_record import Birth, read_birth, write_birth
from ostraka.storage.identity import Identity, write_identity
from ostraka.transport.key_file import read_key_file
from ostraka.transport.keys import add_key, make_keys, read_cluster_keys, read_node_key
from ostraka.transport.peers.wire import Roster, RosterMember, roster_statement
from tests.storage.memory_disk import MemoryDisk

URLS = {"n1": ("http://127.0.0.1:1",), "n2": ("http://127.0.0.1:2",)}
NEW = "http://127.0.0.1:9"


def configuration(directory: Path, name: str = "n1", url: str = URLS["n1"][0], **others: object) -> ServerConfig:
    return ServerConfig(
        name=name,
        data_dir=directory,
        initial_advertise_peer_urls=(url,),
        **{"initial_cluster": {**URLS, name: (url,)}, **others},
    )


def started(
    directory: Path, config: ServerConfig, joined: JoinInfo | None = None
) -> tuple[MemoryDisk, Identity, Birth]:
    """The identity after a first start with this configuration."""
    disk = MemoryDisk()
    identity, birth = load_or_create_identity(config, disk, Random(1), joined)
    write_identity(disk, identity)  # The write-ahead log does the same.
    return disk, identity, birth


def test_an_initial_member_takes_its_identity_from_its_flags(tmp_path):
    config = configuration(tmp_path)
    disk, identity, birth = started(tmp_path, config)
    assert (identity.cluster, identity.member) == (config.cluster_id, config.member_id) and identity.disk
    assert birth.voters == tuple(sorted(config.member_ids().values()))
    assert birth.peer_urls[config.member_id] == URLS["n1"]
    assert load_or_create_identity(config, disk, Random(2), None) == (identity, birth)


def test_a_new_member_gets_its_identity_from_the_others(tmp_path):
    config = configuration(tmp_path, "n3", NEW, existing=True)
    joined = JoinInfo(7, (RosterMember(5, "n1", URLS["n1"]), RosterMember(6, "", (NEW,))))
    disk, identity, birth = started(tmp_path, config, joined)
    assert (identity.cluster, identity.member, birth.voters) == (7, 6, ())
    assert bootstrap.initial_addresses(birth) == {5: URLS["n1"][0], 6: NEW}
    assert load_or_create_identity(config, disk, Random(2), None) == (identity, birth), "a restart asks no other member"


@pytest.mark.parametrize(
    ("listed", "said"),
    [
        (RosterMember(6, "", ("http://127.0.0.1:8",)), "add it first, with `ostraka member add n3 --peer-urls http"),
        (RosterMember(6, "n3", (NEW,)), "has been started before, as n3, and .* holds no data"),
    ],
)
def test_a_new_member_that_was_not_added_is_told_what_to_do(tmp_path, listed, said):
    disk = MemoryDisk()
    with pytest.raises(WrongIdentity, match=said):
        load_or_create_identity(
            configuration(tmp_path, "n3", NEW, existing=True), disk, Random(1), JoinInfo(7, (listed,))
        )
    assert disk.names() == []


@pytest.mark.parametrize(
    "others",
    [
        {"url": "http://127.0.0.1:7"},  # The URL has changed,
        {"name": "renamed"},  # or the name,
        {"initial_cluster": {"n1": URLS["n1"]}},  # or the other members are missing,
        {"existing": True, "token": "another"},  # or the flags are those of etcd's scripts after `member add`.
    ],
)
def test_initial_flags_are_ignored_at_a_restart(tmp_path, others):
    disk, identity, birth = started(tmp_path, configuration(tmp_path))
    assert load_or_create_identity(configuration(tmp_path, **others), disk, Random(2), None) == (identity, birth)


@pytest.mark.parametrize(
    ("others", "said"),
    [
        ({"token": "another"}, "belongs to cluster .* began with the token"),
        (
            {"name": "n2", "url": URLS["n2"][0]},
            "belongs to member .*, n1 at .*:1, and the flags are those of n2",
        ),
        ({"name": "n7", "url": NEW}, "belongs to member"),
    ],
)
def test_flags_of_another_member_are_refused(tmp_path, others, said):
    disk, _, _ = started(tmp_path, configuration(tmp_path))
    with pytest.raises(WrongIdentity, match=said):
        load_or_create_identity(configuration(tmp_path, **others), disk, Random(2), None)


def test_a_removed_member_does_not_start_again(tmp_path):
    config = configuration(tmp_path)
    disk, _, _ = started(tmp_path, config)
    record_removal(config, "member 7 (n1) was removed from the cluster")
    with pytest.raises(Removed, match=r"member 7 .* was removed from the cluster, and never comes back.*member add"):
        load_or_create_identity(config, disk, Random(2), None)


@pytest.mark.parametrize(("mine", "other"), [("raft", "multipaxos"), ("multipaxos", "raft")])
def test_a_data_directory_keeps_its_engine(tmp_path, mine, other):
    disk, _, birth = started(tmp_path, configuration(tmp_path, consensus=mine))
    assert birth.consensus == mine
    with pytest.raises(WrongIdentity, match=f"holds the log of consensus {mine}, and --consensus is {other}: give"):
        load_or_create_identity(configuration(tmp_path, consensus=other), disk, Random(2), None)


def test_older_versions_refuse_logs_of_other_engines_than_raft():
    disk = MemoryDisk()
    write_birth(disk, Birth("t", (1,), {1: ("http://a:1",)}, "a"))
    assert disk.read("birth").startswith(b"ostraka birth 1\n")
    write_birth(disk, Birth("t", (1,), {1: ("http://a:1",)}, "a", "multipaxos"))
    assert disk.read("birth").startswith(b"ostraka birth 2\n") and read_birth(disk).consensus == "multipaxos"


def test_a_damaged_birth_record_is_refused():
    disk = MemoryDisk()
    birth = Birth("t", (1, 2**64 - 1), {1: ("http://a:1", "http://b:1"), 2**64 - 1: ()}, "é")
    write_birth(disk, birth)
    assert read_birth(disk) == birth
    data = disk.read("birth")
    for damaged in (data[:-3], data.replace(b"http://a", b"http://x"), b""):
        with pytest.raises(Corruption, match=r"birth, offset 0: missing or damaged.*add it anew"):
            read_birth(holding(damaged))
    newer = data.rpartition(b"crc32c ")[0].replace(b"birth 1", b"birth 9")
    with pytest.raises(NewerFormat, match="birth has format 9"):
        read_birth(holding(newer + b"crc32c %08x\n" % beginning_crc(newer)))


def holding(data: bytes) -> MemoryDisk:
    disk = MemoryDisk()
    file = disk.create("birth")
    file.append(data)
    file.flush("birth.content")
    disk.flush_dir("birth.name")
    return disk


def beginning_crc(data: bytes) -> int:
    import google_crc32c

    return google_crc32c.value(data)


def test_only_a_new_member_asks_the_others(tmp_path):
    config = configuration(tmp_path, existing=True)
    assert must_join(config) and not must_join(msgspec.structs.replace(config, existing=False))
    (tmp_path / "identity").write_text("")
    assert not must_join(config)


def test_a_new_member_asks_until_it_gets_an_answer(tmp_path, monkeypatch, caplog):
    config = configuration(tmp_path, existing=True)
    answers: list[object] = [OSError("no leader"), OSError("no leader"), (hello_of(config, 7, 1, 1), JoinInfo(7, ()))]

    async def ask(url: str, hello: object, credentials: object) -> object:
        answer = answers.pop(0)
        if isinstance(answer, OSError):
            raise answer
        return answer

    monkeypatch.setattr(bootstrap, "ask_roster", ask)
    monkeypatch.setattr(bootstrap, "JOIN_RETRY_INTERVAL", 0.001)
    assert asyncio.run(join(config, hello_of(config))) == JoinInfo(7, ()) and answers == []
    assert caplog.text.count("no leader") == 1, "said once"


def test_a_new_member_stops_asking_after_a_timeout(tmp_path, monkeypatch):
    monkeypatch.setattr(bootstrap, "JOIN_TIMEOUT", 0.05)
    nobody = f"http://127.0.0.1:{free_ports(1)[0]}"
    config = configuration(tmp_path, existing=True, initial_cluster={"n1": URLS["n1"], "n2": (nobody,)})
    with pytest.raises(Unavailable, match=r"no member of the cluster sent the list .*: check --initial-cluster"):
        asyncio.run(join(config, hello_of(config)))
    alone = configuration(tmp_path, existing=True, initial_cluster={"n1": URLS["n1"]})
    with pytest.raises(ConfigurationError, match="names nobody but this member"):
        asyncio.run(join(alone, hello_of(config)))


def keyed(directory: Path, node_key: str = "n1", public: str = "keys") -> ServerConfig:
    """The configuration of the first of four members that sign messages."""
    if not (directory / "keys").exists():
        make_keys(directory / "keys", ["n1", "n2", "n3", "n4"])
        make_keys(directory / "others", ["n1", "x"])
    urls = {f"n{number}": (f"http://127.0.0.1:{number}",) for number in range(1, 5)}
    mine, all_keys = directory / "keys" / f"{node_key}.key", directory / public / "cluster.pub"
    return configuration(directory, consensus="pbft", initial_cluster=urls, node_key=mine, cluster_keys=all_keys)


def test_a_member_cannot_change_its_signing_key(tmp_path):
    config = keyed(tmp_path)
    mine, keys = read_keys(config)
    assert mine is not None and keys[config.member_id] == mine.public and len(keys) == 4
    disk = MemoryDisk()
    identity, birth = load_or_create_identity(config, disk, Random(1), None, keys)
    write_identity(disk, identity)
    assert birth.keys == keys and load_or_create_identity(config, disk, Random(2), None, keys) == (identity, birth)
    with pytest.raises(WrongIdentity, match="keeps its key for life"):
        load_or_create_identity(config, disk, Random(2), None, {**keys, config.member_id: bytes(32)})


@pytest.mark.parametrize("kept", [("n1", "n2", "n3"), ("n2", "n3", "n4"), ()])
def test_a_member_restarts_with_its_old_flags_after_the_file_of_keys_has_changed(tmp_path, kept):
    config = keyed(tmp_path)
    disk = MemoryDisk()
    identity, birth = load_or_create_identity(config, disk, Random(1), None, read_keys(config)[1])
    write_identity(disk, identity)
    (tmp_path / "identity").write_text("")
    keys = read_cluster_keys(config.cluster_keys)
    config.cluster_keys.write_text("".join(f"{name} {keys[name].hex()}\n" for name in kept))
    assert load_or_create_identity(config, disk, Random(2), None, read_keys(config)[1]) == (identity, birth)
    with pytest.raises(WrongIdentity, match="keeps its key for life"):
        load_or_create_identity(config, disk, Random(2), None, read_keys(keyed(tmp_path, "n2"))[1])


def test_wrong_keys_are_refused(tmp_path):
    with pytest.raises(ConfigurationError, match=r"n2\.key is n2's, and this member is n1"):
        read_keys(keyed(tmp_path, "n2"))
    with pytest.raises(ConfigurationError, match=r"is of nobody in.*put the new public key"):
        read_keys(keyed(tmp_path, "../others/n1"))
    with pytest.raises(ConfigurationError, match="has no key for n2, n3, n4"):
        read_keys(keyed(tmp_path, public="others"))


@pytest.mark.parametrize("is_added", [True, False])
def test_a_new_member_trusts_an_answer_signed_by_f_plus_1_members(tmp_path, monkeypatch, is_added):
    """One of the others lies about the initial members, and is asked first. A replacement has only three others."""
    config = msgspec.structs.replace(keyed(tmp_path), existing=True)
    if is_added:
        add_key(tmp_path / "keys", "n5")
    keys = read_cluster_keys(tmp_path / "keys" / "cluster.pub")
    first = tuple((number, keys[f"n{number}"]) for number in range(1, 5))
    listed = tuple(RosterMember(number, f"n{number}", (f"http://127.0.0.1:{number}",)) for number in range(2, 5))
    asked: list[str] = []

    async def ask(url: str, hello: object, credentials: object) -> object:
        port = int(url.rpartition(":")[2])
        asked.append(f"n{port}")
        roster = Roster(listed, first if port != 2 else first[:1])
        statement = domain(7, DEFAULT_GROUP) + roster_statement(roster)
        signature = read_node_key(tmp_path / "keys" / f"n{port}.key").sign(statement)
        return hello_of(config, 7, port, 1), msgspec.structs.replace(roster, signature=signature)

    monkeypatch.setattr(bootstrap, "ask_roster", ask)
    assert asyncio.run(join(config, hello_of(config))) == JoinInfo(7, listed, first)
    assert asked == ["n2", "n3", "n4"]


def test_a_new_pbft_member_follows_signed_changes_from_the_initial_members(tmp_path):
    config = msgspec.structs.replace(keyed(tmp_path), existing=True)
    _, keys = read_keys(config)
    joined = JoinInfo(7, (RosterMember(9, "", config.initial_advertise_peer_urls),), ((2, bytes(32)), (3, b"3" * 32)))
    disk = MemoryDisk()
    identity, birth = load_or_create_identity(config, disk, Random(1), joined, keys)
    write_identity(disk, identity)
    assert birth.voters == (2, 3) and birth.keys == {**dict(joined.first), 9: keys[config.member_id]}
    assert load_or_create_identity(config, disk, Random(2), None, keys) == (identity, birth)


def test_a_founding_file_gives_the_ids_and_the_administrators(tmp_path):
    config = keyed(tmp_path)
    plain = config.cluster_keys.read_text()
    config.cluster_keys.write_text(f"{plain}cluster=ledger\nadministrator=ann {'0a' * 32}\n")
    file, disk = read_key_file(config.cluster_keys), MemoryDisk()
    identity, birth = load_or_create_identity(config, disk, Random(1), None, read_keys(config)[1])
    assert (identity.cluster, identity.member) == (file.cluster_id, file.member_ids()["n1"])
    assert birth.administrators == file.administrators and disk.read("birth").startswith(b"ostraka birth 4\n")
    fewer = msgspec.structs.replace(config, initial_cluster={"n1": URLS["n1"]})
    for wrong in (fewer, keyed(tmp_path, "n2")):
        with pytest.raises(ConfigurationError, match="an initial member needs exactly these names"):
            load_or_create_identity(wrong, MemoryDisk(), Random(1), None, read_keys(wrong)[1])
    config.cluster_keys.write_text(f"{plain}cluster=ledger\nrestored=1f\n")
    with pytest.raises(ConfigurationError, match="bootstraps a cluster from a backup"):
        load_or_create_identity(config, MemoryDisk(), Random(1), None, read_keys(config)[1])


@pytest.mark.parametrize("first, began_with", [("", "a plain list"), ("cluster=ledger\n", "another bootstrap file")])
def test_a_restart_refuses_a_founding_file_that_would_have_no_effect(tmp_path, first, began_with):
    config, disk = keyed(tmp_path), MemoryDisk()
    plain = config.cluster_keys.read_text()
    config.cluster_keys.write_text(plain + first)
    keys = read_keys(config)[1]
    identity, birth = load_or_create_identity(config, disk, Random(1), None, keys)
    write_identity(disk, identity)
    for edit in ("cluster=other\n", f"cluster=ledger\nadministrator=ann {'0a' * 32}\n"):
        config.cluster_keys.write_text(plain + edit)
        with pytest.raises(WrongIdentity, match=f"began with {began_with}"):
            load_or_create_identity(config, disk, Random(2), None, keys)
    config.cluster_keys.write_text(f"# A comment.\n{first}{plain}", encoding="utf-8-sig")
    assert load_or_create_identity(config, disk, Random(2), None, keys) == (identity, birth)
