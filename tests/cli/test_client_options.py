"""Each command obeys the common options, and accepts the ids that other commands print."""

import argparse
import json

import pytest

from ostraka.api import etcd
from ostraka.cli.__main__ import main
from ostraka.cli.command_table import TOP_LEVEL, Group
from ostraka.client import Client
from ostraka.model.printed_ids import UNSIGNED_IDS, read_id
from tests.conftest import CONSENSUS
from tests.process.recorder import until

WITHOUT_CLIENT = {
    *("init", "serve", "demo", "recover", "wal", "keys", "evidence", "check", "simulate", "completion"),
    *("lab", "learn"),
    *("backup list", "backup retire", "backup verify", "snapshot status", "snapshot restore"),
}
not_with_pbft = pytest.mark.skipif(CONSENSUS == "pbft", reason="PBFT clusters have no buckets and no placement")


def commands(group=TOP_LEVEL):
    for name, command in group.commands.items():
        yield from [f"{name} {each}" for each in commands(command)] if isinstance(command, Group) else [name]


class Parsed(Exception):
    """Ends a command before it connects."""


@pytest.mark.parametrize("command", [each for each in commands() if not {each, each.split()[0]} & WITHOUT_CLIENT])
def test_each_command_reads_the_file_of_a_client(command, tmp_path, monkeypatch, unreachable):
    config = tmp_path / "client.yaml"
    config.write_text(f"endpoints: {unreachable}\ncacert: ca.pem\nmember_keys: cluster.pub\n")
    monkeypatch.setenv("OSTRAKA_ENDPOINTS", f"unix://{tmp_path}/none")

    def stop(parser, options):
        raise Parsed(options.endpoints, options.cacert)

    def require_nothing(parser, *arguments, **named):
        for each in (*parser._actions, *parser._mutually_exclusive_groups):
            each.required = False
        return parse(parser, *arguments, **named)

    monkeypatch.setattr("ostraka.cli.options.complete_tls", stop)
    monkeypatch.setattr("ostraka.cli.commands.admin.gateway.complete_tls", stop)
    parse = argparse.ArgumentParser._parse_known_args
    monkeypatch.setattr(argparse.ArgumentParser, "_parse_known_args", require_nothing)
    with pytest.raises(Parsed) as parsed:
        main([*command.split(), "--config", str(config)])
    assert parsed.value.args == ([unreachable], "ca.pem")


@pytest.fixture
def as_json(node, tmp_path, capsys, monkeypatch, unreachable):
    """Runs a command that knows its server only from a file, and returns its parsed output."""
    config = tmp_path / "client.yaml"
    config.write_text(f"endpoints: {node}\n")
    monkeypatch.setenv("OSTRAKA_ENDPOINTS", unreachable)

    def run(*words):
        assert main([*map(str, words), "--config", str(config), "-o", "json"]) == 0
        return json.loads(capsys.readouterr().out)

    return run


@pytest.mark.medium
@not_with_pbft
def test_commands_with_a_short_result_print_json(as_json, tmp_path):
    assert as_json("saga") == []
    as_json("del", "--prefix", "", "--yes")
    (tmp_path / "lines").write_text('{"key":"a","value":"1"}\n')
    assert as_json("import", tmp_path / "lines") == {"keys": 1, "skipped": 0}
    as_json("snapshot", "save", tmp_path / "keys", "--keyspace", "default")
    as_json("keyspace", "create", "copy", "--sharded")
    assert as_json("keyspace", "restore", "copy", tmp_path / "keys") == {"keys": 1}
    as_json("bucket", "create", "cart", "--type", "set")
    as_json("bucket", "add", "cart", "ann", "apple")
    assert as_json("bucket", "save", "cart", tmp_path / "cart") == {"keys": 1}
    assert as_json("bucket", "restore", "other", tmp_path / "cart") == {"keys": 1}


@pytest.mark.medium
@not_with_pbft
@pytest.mark.parametrize("spelling", ["d", "x", "#018X"])
def test_the_ids_of_nodes_and_clusters_are_accepted(as_json, node, spelling, tmp_path, capsys):
    until(lambda: main(["node", "drain", "n1", "--cancel", "--endpoints", node]) == 0, "the command version has risen")
    capsys.readouterr()
    listed = as_json("members")
    [member] = listed["members"]
    text = format(int(member["ID"]), spelling)
    assert as_json("node", "drain", text, "--cancel")["id"] == member["ID"]
    as_json("member", "update", text, "--peer-urls", member["peerURLs"][0])
    as_json("backup", "save", tmp_path / "backup")
    cluster = format(int(listed["header"]["cluster_id"]), spelling)
    assert main(["backup", "verify", str(tmp_path / "backup"), "--from-cluster", cluster]) == 0


@pytest.mark.parametrize("lease", [0x694D7A1C00000001, -(1 << 62)])
def test_the_ids_of_leases_are_accepted(as_json, node, lease):
    with Client([node]) as client:
        client.call("/etcdserverpb.Lease/LeaseGrant", etcd.LeaseGrantRequest(ID=lease, TTL=600))
    for text in (f"{lease:016x}", str(lease)):
        assert as_json("lease", "timetolive", text)["grantedTTL"] == "600"


def test_an_id_is_decimal_only_if_it_can_not_be_hexadecimal():
    assert read_id("77", UNSIGNED_IDS) == read_id("77", {77, 0x77}) == 0x77
    assert read_id("77", {77}) == 77
    assert [read_id(text, UNSIGNED_IDS) for text in ("", "n1", "-1", str(1 << 64), "9" * 5000)] == [None] * 5
