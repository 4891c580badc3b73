"""A member without data bootstraps a cluster only if no other member can have data."""

from __future__ import annotations

import asyncio
import shutil
import threading

import msgspec
import pytest

from ostraka.errors import ConfigurationError
from ostraka.harness.cluster import free_ports
from ostraka.server.basics.config import BackupSettings
from ostraka.server.joining import backup_search, bootstrap, discovery, members_file
from ostraka.server.joining.discovery import discover
from ostraka.server.joining.waiting import ports
from ostraka.server.joining.waiting.rule import Search, Tip
from ostraka.server.process.server import hello_of
from ostraka.transport.peers import tcp
from tests.server.machines import Machines, add_member, kill, start, until
from tests.server.ports import TEST_TIMEOUT
from tests.server.running import Run, configuration
from tests.timeouts import WHILE_STARTING


def members(directory, count):
    cluster = {f"n{number}": (f"http://127.0.0.1:{port}",) for number, port in enumerate(free_ports(count))}
    return [
        msgspec.structs.replace(
            configuration(directory / name),
            name=name,
            initial_cluster=cluster,
            listen_peer_urls=urls,
            initial_advertise_peer_urls=urls,
        )
        for name, urls in cluster.items()
    ]


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    monkeypatch.setattr(bootstrap, "JOIN_RETRY_INTERVAL", 0.01)
    monkeypatch.setattr(discovery, "CALL_WAIT", 0)
    monkeypatch.setattr(ports, "WARNING_DELAY", 0)
    monkeypatch.setattr(tcp, "CONNECT_BACK_DELAY", 0.2)


async def test_a_single_member_founds_if_nobody_calls(tmp_path):
    [config] = members(tmp_path, 1)
    assert await discover(config, hello_of(config)) is None


async def test_a_majority_without_data_waits_for_the_last_member(tmp_path, caplog):
    *two, last = members(tmp_path, 3)
    waiting = [asyncio.create_task(discover(each, hello_of(each))) for each in two]
    async with asyncio.timeout(TEST_TIMEOUT):
        await until(lambda: caplog.text.count(f"the members at {last.listen_peer_urls[0]}, which don't answer") == 2)
        assert not any(each.done() for each in waiting)
        async with Run(last):  # It has bootstrapped the cluster, and waits for the others.
            done, rest = await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
            assert done.pop().result() is None
    for each in rest:
        each.cancel()
    await asyncio.gather(*rest, return_exceptions=True)


async def test_a_late_founder_keeps_its_place_in_the_running_cluster(tmp_path):
    first, second, late = members(tmp_path, 3)
    async with Run(first) as run, Run(second), asyncio.timeout(TEST_TIMEOUT):
        await run.published()
        assert await discover(late, hello_of(late)) is None


@pytest.mark.slow
@pytest.mark.parametrize("has_majority", [True, False])
async def test_an_empty_founder_joins_the_members_that_call_it(tmp_path, monkeypatch, caplog, has_majority):
    async with Machines(tmp_path, "--auto-join") as machines:
        [founder], second, third = await machines.found(1), machines.new("b"), machines.new("c")
        for each in (second, third):
            await add_member(founder, each)
        await until(lambda: all(len(each.server.group.meta.members.voters) == 3 for each in (second, third)))
        await founder.kill()
        if not has_majority:
            await third.kill()
        monkeypatch.setattr(discovery, "CALL_WAIT", WHILE_STARTING)
        caplog.clear()
        founder.directory = tmp_path / "empty"
        starting = asyncio.create_task(founder.start())
        if not has_majority:
            await until(lambda: "a leader among the members with data" in caplog.text)
            await third.start()
        await starting
        assert await founder.has()


@pytest.mark.medium
async def test_an_empty_founder_waits_for_the_silent_members_that_it_has_recorded(tmp_path, caplog):
    config_file, record = tmp_path / "ostraka.yaml", tmp_path / "ostraka.yaml.members"
    config_file.write_text("auto-join: true")
    async with Machines(tmp_path, f"--config-file={config_file}") as machines:
        [founder], others = await machines.found(1), [machines.new(name) for name in "bc"]
        for each in others:
            each.flags = ["--auto-join"]
            await add_member(founder, each)
        await until(lambda: all(len(each.server.group.meta.members.voters) == 3 for each in others))
        await until(lambda: len(members_file.read(record, founder.server.config.token).peer_urls) == 3)
        await kill(founder, *others)
        caplog.clear()
        founder.directory = tmp_path / "empty"
        starting = asyncio.create_task(founder.start())
        await until(lambda: "and may have data" in caplog.text or starting.done())
        assert not starting.done() and str(record) in caplog.text
        await start(*others)
        await starting
        assert await founder.has()
    assert not members_file.read(record, "another token").peer_urls


@pytest.mark.parametrize("content", [b"", b"\xff", b"[]", b'{"token": "t", "peer_urls": ["?"]}'])
async def test_a_damaged_record_stops_a_founder_until_it_is_deleted(tmp_path, content):
    config = msgspec.structs.replace(*members(tmp_path, 1), auto_join=True, config_file=tmp_path / "ostraka.yaml")
    record = members_file.beside(config.config_file)
    record.write_bytes(content)
    with pytest.raises(ConfigurationError, match="or delete it"):
        await discover(config, hello_of(config))
    record.unlink()
    assert await discover(config, hello_of(config)) is None


async def test_the_calls_of_a_data_node_do_not_keep_a_founder_waiting(tmp_path, monkeypatch, caplog):
    decide = discovery.EmptyMember.decide

    async def decide_after_call(self):
        await until(lambda: "connection refused: " in caplog.text)
        return await decide(self)

    async with Machines(tmp_path) as machines:
        [founder] = await machines.found(1)
        await machines.join("d", founder)
        await founder.kill()
        monkeypatch.setattr(discovery.EmptyMember, "decide", decide_after_call)
        caplog.clear()
        config = msgspec.structs.replace(founder.server.config, data_dir=tmp_path / "empty")
        assert await asyncio.wait_for(discover(config, hello_of(config)), WHILE_STARTING) is None


@pytest.mark.parametrize("own_host", ["127.0.0.1", "other.invalid"])
async def test_a_member_with_another_cluster_id_counts_only_if_it_calls_this_url(tmp_path, monkeypatch, own_host):
    """A recovered cluster has another id. So has a stranger, whose member had this IP address before."""
    note, asked = discovery.EmptyMember._note_caller, []

    def noted(self, hello):
        note(self, hello)
        asked.append(list(self._inquiry.urls))

    monkeypatch.setattr(discovery.EmptyMember, "_note_caller", noted)
    monkeypatch.setattr(discovery, "CALL_WAIT", WHILE_STARTING)
    caller, config = members(tmp_path, 2)
    urls = (config.listen_peer_urls[0].replace("127.0.0.1", own_host),)
    alone = {"initial_cluster": {config.name: urls}, "initial_advertise_peer_urls": urls, "auto_join": True}
    config = msgspec.structs.replace(config, **alone)
    waiting = asyncio.create_task(discover(config, hello_of(config)))
    async with Run(caller):
        await until(lambda: asked)
        waiting.cancel()
        await asyncio.wait([waiting])
    assert bool(asked[0]) == (own_host == "127.0.0.1")


async def test_a_call_during_the_search_for_backups_counts(tmp_path, monkeypatch, caplog):
    caller, config = members(tmp_path, 2)
    alone = {"initial_cluster": {config.name: config.listen_peer_urls}, "auto_join": True, "auto_restore": True}
    config = msgspec.structs.replace(config, **alone, backups=BackupSettings(directory=tmp_path))
    may_end = threading.Event()
    monkeypatch.setattr(backup_search, "search", lambda config, _: may_end.wait() and Search())
    waiting = asyncio.create_task(discover(config, hello_of(config)))
    async with Run(caller):
        await until(lambda: "has called" in caplog.text)
    await until(lambda: "list of members failed" in caplog.text)
    may_end.set()
    assert not (await asyncio.wait([waiting], timeout=5 * discovery.DECISION_INTERVAL))[0]
    waiting.cancel()
    await asyncio.wait([waiting])


@pytest.mark.parametrize("is_whole", [True, False])
@pytest.mark.real("the times of files")
async def test_a_waiting_member_starts_from_a_late_volume_but_not_from_a_copy_in_progress(tmp_path, caplog, is_whole):
    config, _ = members(tmp_path, 2)
    volume = tmp_path / "volume"
    volume.mkdir()
    config.data_dir.parent.mkdir()
    (volume / "identity").touch()
    waiting = asyncio.create_task(discover(config, hello_of(config)))
    await until(lambda: "don't answer" in caplog.text)
    assert not config.data_dir.exists()
    if is_whole:
        volume.rename(config.data_dir)
        assert await waiting is None
    else:
        await asyncio.sleep(0.05)  # The times of files are coarse.
        shutil.copytree(volume, config.data_dir)
        await until(lambda: "waits for a restart" in caplog.text)
        assert waiting.cancel()
        await asyncio.wait([waiting])


async def test_founders_learn_of_a_replacement_from_the_backup_that_only_the_new_member_has(tmp_path, monkeypatch):
    first, second, removed, new = members(tmp_path, 4)

    def listing(config, *listed):
        cluster = {each.name: each.listen_peer_urls for each in listed}
        flags = {"auto_join": True, "auto_restore": True, "backups": BackupSettings(directory=tmp_path)}
        return msgspec.structs.replace(config, initial_cluster=cluster, existing=config is new, **flags)

    present = [*[listing(each, first, second, removed) for each in (first, second)], listing(new, first, second, new)]
    voters = tuple(each.listen_peer_urls[0] for each in present)
    saved = Search((Tip("backup", 1e9),), is_automatic=True, cluster=f"{present[0].cluster_id:x}", voters=voters)
    monkeypatch.setattr(backup_search, "search", lambda config, _: saved if config.existing else Search())
    waiting = [asyncio.create_task(discover(each, hello_of(each))) for each in present]
    done, _ = await asyncio.wait(waiting, timeout=TEST_TIMEOUT, return_when=asyncio.FIRST_COMPLETED)
    assert {each.peer_urls[0] for each in done.pop().result().members} == {*voters}
    for each in waiting:
        each.cancel()
    await asyncio.wait(waiting)
