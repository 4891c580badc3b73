"""Watches, locks and elections of clients that trust no single member, while one member of a cluster lies or dies."""

from __future__ import annotations

import asyncio
import json
import subprocess
import threading
from base64 import b64decode
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from types import SimpleNamespace
from typing import Any

import grpc
import pytest

from ostraka.api import etcd
from ostraka.api.services import METHODS
from ostraka.checkers.watch import Request, check
from ostraka.client import AsyncClient, Client
from ostraka.transport.keys import CLUSTER_KEYS_FILE
from tests.process.conftest import FAST
from tests.process.failures.watchers import EVERYTHING, Listening, Watcher
from tests.process.pbft.pbft_programs import ETCDCTL, TWO_FACED, etcdctl, gateway
from tests.process.recorder import until
from tests.timeouts import DURING_FAULTS

pytestmark = pytest.mark.slow


@contextmanager
def etcdctl_watch(endpoint: str, *words: str) -> Iterator[list[Any]]:
    """Run `etcdctl watch`, and collect the events that it prints."""
    command = [str(ETCDCTL), f"--endpoints={endpoint}", "watch", "--write-out=json", *words]
    events: list[Any] = []
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        lines = process.stdout

        def read() -> None:
            for line in lines:
                events.extend(json.loads(line).get("Events", ()))

        reader = threading.Thread(target=read)
        reader.start()
        try:
            yield events
        finally:
            process.terminate()
            reader.join()


def test_watches_miss_no_event_while_a_member_lies_or_dies(start) -> None:
    """Watches of etcdctl and grpc get each event exactly once, and are checked against the full history."""
    cluster = start(4, "pbft")
    values = []

    def put(endpoint: str, times: int) -> None:
        for _ in range(times):
            values.append(str(len(values)))
            etcdctl(endpoint, "put", f"w/{len(values) % 3}", values[-1])

    with gateway(cluster) as endpoint, etcdctl_watch(endpoint, "--prefix", "w/", "--rev=1") as events:
        at_gateway = SimpleNamespace(endpoint=endpoint, name="the gateway")
        watchers = [Watcher([at_gateway], request) for request in (EVERYTHING, Request(b"w/1", start=2, prev_kv=True))]
        put(endpoint, 10)
        liar = cluster.nodes[1]
        liar.kill()
        put(endpoint, 10)
        liar.launch([*TWO_FACED, *cluster.node_flags(liar), *cluster.flags])
        until(liar.healthy, "the liar serves", cluster)
        put(endpoint, 20)
        etcdctl(endpoint, "del", "--prefix", "w/")
        put(endpoint, 1)
        until(lambda: len(events) >= len(values) + 3, "etcdctl has seen all", cluster)
        revision = json.loads(etcdctl(endpoint, "get", "w/", "--write-out=json"))["header"]["revision"]
        until(partial(all_told, watchers, revision), "all watches were told all", cluster)
        for watcher in watchers:
            watcher.stop()
    puts = [b64decode(event["kv"]["value"]).decode() for event in events if not event.get("type")]
    assert puts == values and len(events) == len(values) + 3
    honest = Watcher([cluster.nodes[0]], EVERYTHING)
    until(partial(all_told, [honest], revision), "a member that doesn't lie has told all", cluster)
    honest.stop()
    truth = [event for watch in honest.records for each in watch.responses for event in each.events]
    assert len(truth) == len(values) + 3
    for watcher in watchers:
        assert watcher.breaks == 0, "the gateway goes on by itself"
        for record in watcher.records:
            violation = check(record, truth, complete_to=revision)
            assert violation is None, violation


def all_told(watchers: list[Watcher], revision: int) -> bool:
    for watcher in watchers:
        watcher.ask_for_progress()
    return all(watcher.reached >= revision for watcher in watchers)


def test_a_watch_that_requires_a_leader_ends_without_one(start) -> None:
    """A member ends such a stream, too. Other streams continue once there is a leader again."""
    cluster = start(4, "pbft", FAST)
    with gateway(cluster) as endpoint, grpc.insecure_channel(endpoint) as channel:
        strict, lenient = Listening(channel, ("hasleader", "true")), Listening(channel)
        until(lambda: strict.heard and lenient.heard, "both are told that they are created", cluster)
        for node in cluster.nodes[:2]:
            node.kill()
        until(lambda: strict.error is not None, "the stream ends", cluster)
        assert (strict.error.code(), strict.error.details()) == (grpc.StatusCode.UNAVAILABLE, "etcdserver: no leader")
        for node in cluster.nodes[:2]:
            cluster.launch(node)
        cluster.await_ready()
        etcdctl(endpoint, "put", "k", "v")
        until(lambda: len(lenient.heard) > 1, "the other one goes on", cluster)
        lenient.stop()


def ask(channel: grpc.Channel, path: str, request: Any) -> Any:
    """Call without waiting, and return a future."""
    method = METHODS[path]
    call = channel.unary_unary(path, method.request.SerializeToString, method.response.FromString)
    return call.future(request, timeout=60)


def test_locks_and_elections_work_through_a_gateway(start) -> None:
    cluster = start(4, "pbft", FAST)
    with gateway(cluster) as endpoint, grpc.insecure_channel(endpoint) as channel:
        grant = "/etcdserverpb.Lease/LeaseGrant"
        one, other = (ask(channel, grant, etcd.LeaseGrantRequest(TTL=60)).result().ID for _ in range(2))
        cluster.nodes[2].kill()

        lock = "/v3lockpb.Lock/Lock"
        held = ask(channel, lock, etcd.LockRequest(name=b"l", lease=one))
        first = held.result()
        assert first.key == b"l/%x" % one
        waiting = ask(channel, lock, etcd.LockRequest(name=b"l", lease=other))
        impatient = ask(channel, lock, etcd.LockRequest(name=b"l"))
        until(lambda: len(etcdctl(endpoint, "get", "--prefix", "l/", "--keys-only").split()) == 3, "all queue", cluster)
        impatient.cancel()
        until(lambda: len(etcdctl(endpoint, "get", "--prefix", "l/", "--keys-only").split()) == 2, "one left", cluster)
        assert not waiting.done()
        ask(channel, "/v3lockpb.Lock/Unlock", etcd.UnlockRequest(key=first.key)).result()
        assert waiting.result().key == b"l/%x" % other
        tokens = [int(dict(each.trailing_metadata())["ostraka-fencing-token"]) for each in (held, waiting)]
        assert tokens == sorted(set(tokens))

        observe = METHODS["/v3electionpb.Election/Observe"]
        call = channel.unary_stream(observe.path, observe.request.SerializeToString, observe.response.FromString)
        leaders = call(etcd.LeaderRequest(name=b"e"), timeout=60)
        campaign = "/v3electionpb.Election/Campaign"
        led = ask(channel, campaign, etcd.CampaignRequest(name=b"e", lease=one, value=b"1")).result().leader
        assert next(leaders).kv.value == b"1"
        after = ask(channel, campaign, etcd.CampaignRequest(name=b"e", lease=other, value=b"3"))
        until(lambda: len(etcdctl(endpoint, "get", "--prefix", "e/", "--keys-only").split()) == 2, "it waits", cluster)
        proclaim = etcd.ProclaimRequest(leader=led, value=b"2")
        ask(channel, "/v3electionpb.Election/Proclaim", proclaim).result()
        assert next(leaders).kv.value == b"2"
        ask(channel, "/v3electionpb.Election/Resign", etcd.ResignRequest(leader=led)).result()
        assert after.result().leader.rev > led.rev
        assert next(leaders).kv.value == b"3"
        assert ask(channel, "/v3electionpb.Election/Leader", etcd.LeaderRequest(name=b"e")).result().kv.value == b"3"
        leaders.cancel()


def test_watches_and_locks_of_our_client_work_while_a_member_lies(start) -> None:
    cluster = start(4, "pbft", FAST)
    keys = cluster.directory / "keys" / CLUSTER_KEYS_FILE

    async def in_a_loop() -> None:
        async with AsyncClient(cluster.endpoints, cluster_keys=keys, timeout=DURING_FAULTS) as client:
            changes = client.watch("created")
            await client.put("created", "before")
            assert (await anext(changes)).value == b"before"

    asyncio.run(in_a_loop())
    with Client(cluster.endpoints, cluster_keys=keys, timeout=DURING_FAULTS) as client:
        created = client.watch("created")
        client.put("created", "again")
        assert next(created).value == b"again"
        with client.watch(prefix="k", prev_kv=True) as changes:
            client.put("k", "1")
            cluster.nodes[1].kill()
            client.put("k", "2")
            client.delete("k")
            told = [next(changes) for _ in range(3)]
        assert [(event.kind.name, event.value, event.previous and event.previous.value) for event in told] == [
            ("PUT", b"1", None),
            ("PUT", b"2", b"1"),
            ("DELETE", b"", b"2"),
        ]
        with client.lock("l") as lock:
            second = client.lock("l")
            holding = threading.Thread(target=second.acquire)
            holding.start()
            until(lambda: len(client.get_prefix("l/").kvs) == 2, "the second one waits", cluster)
        holding.join(30)
        assert not holding.is_alive() and second.token > lock.token
        second.release()
