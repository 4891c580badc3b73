"""A removed node starts anew only with another `--rejoin-id`, and keeps its former files."""

import asyncio
import shutil

import pytest
from msgspec.structs import replace

from ostraka.errors import ConfigurationError
from ostraka.server.basics.config import ServerConfig
from ostraka.server.joining import bootstrap
from ostraka.server.joining.rejoining import REJOIN_FILE, set_aside_if_wanted_back
from tests.server.machines import Machines, until

MEMBERS = {"n1": ("http://127.0.0.1:1",), "n2": ("http://127.0.0.1:2",)}


@pytest.fixture
def config(tmp_path):
    directories = {"data_dir": tmp_path / "data", "wal_dir": tmp_path / "log"}
    return ServerConfig(name="n2", initial_cluster=MEMBERS, auto_join=True, rejoin_id="new", **directories)


def fill(config, is_removed=True):
    for each in config.directories:
        each.mkdir()
        (each / "identity").touch()
    (config.data_dir / REJOIN_FILE).write_text("old")
    if is_removed:
        bootstrap.record_removal(config, "it was removed")


def test_each_return_keeps_both_directories_even_after_a_crash_between_them(config, tmp_path):
    fill(config)
    config.wal_dir.rename(tmp_path / "log.removed-1")
    set_aside_if_wanted_back(config)
    fill(config)
    set_aside_if_wanted_back(config)
    kept = {each.parent.name for each in tmp_path.glob("*/identity")}
    assert kept == {"data.removed-1", "data.removed-2", "log.removed-1", "log.removed-2"}


@pytest.mark.parametrize("change", [{}, {"rejoin_id": "old"}, {"rejoin_id": ""}, {"auto_join": False}, {"process": 2}])
def test_the_directory_stays_without_a_removal_or_a_new_id(config, change):
    fill(config, is_removed=bool(change))
    set_aside_if_wanted_back(replace(config, **change))
    assert not bootstrap.is_new(config)


def test_a_removed_member_founds_no_cluster_of_its_own(config):
    fill(config)
    with pytest.raises(ConfigurationError, match="would bootstrap an empty cluster"):
        set_aside_if_wanted_back(replace(config, initial_cluster={"n2": MEMBERS["n2"]}))
    assert not bootstrap.is_new(config)


@pytest.mark.medium
def test_a_node_that_learns_of_its_removal_under_the_new_id_still_comes_back(tmp_path):
    async def scene():
        async with Machines(tmp_path) as machines:
            [member] = await machines.found(1)
            node = await machines.join("node", member, "--rejoin-id=old")
            await until((node.directory / REJOIN_FILE).exists)
            await node.kill()
            await member.command("node", "remove", "node")
            node.flags.append("--rejoin-id=new")
            assert "was removed" in await node.refusal()
            set_aside_if_wanted_back(node.server.config)
            await node.start()
            shutil.rmtree(tmp_path / "node.removed-1")
            assert await node.has()

    asyncio.run(scene())
