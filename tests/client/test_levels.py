"""Reads at each consistency level: while all members run, and on the last one of three."""

from __future__ import annotations

import json
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest

from ostraka.api import etcd
from ostraka.cli.commands.data.kv import get
from ostraka.client import AsyncClient, Client, Get
from ostraka.errors import NotExecuted, OutcomeUnknown, Outdated, Refused
from ostraka.harness.cluster import SERVE, Cluster
from tests.conftest import CONSENSUS
from tests.process.conftest import STEADY
from tests.timeouts import WHILE_STARTING
from tests.virtual_by_default import is_real

from .conftest import FAST

pytestmark = pytest.mark.medium


@pytest.fixture
def three(
    request: pytest.FixtureRequest, virtual_time: None, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Cluster]:
    """A running cluster with three nodes."""
    directory: Path = tmp_path_factory.mktemp("levels") / "cluster"
    timing = STEADY if is_real(request.node) else FAST
    with Cluster(directory, 3, consensus=CONSENSUS, command=SERVE, flags=timing) as cluster:
        cluster.start()
        yield cluster


def test_a_session_sees_its_writes_at_every_member(three: Cluster) -> None:
    with Client(three.endpoints) as client, client.session(consistency="session") as session:
        for number in range(60):  # The client sends its calls to the members in turn.
            session.put("counter", str(number))
            found = session.get("counter")
            assert found is not None and found.value == str(number).encode()
        assert session.range(prefix="").staleness is not None or CONSENSUS == "pbft"
        token = session.token
    for endpoint in three.endpoints:
        with Client([endpoint]) as client:  # As after a restart of the application.
            session = client.session(consistency="session", token=token)
            assert session.txn().then(Get("counter")).commit().responses[0].kvs[0].value == b"59"
            assert [pair.value for pair in session.scan(prefix="counter", page=1)] == [b"59"]


@pytest.mark.real("gRPC's own client")
def test_any_grpc_client_can_name_a_level(three: Cluster) -> None:
    """Google's client sends the metadata, and gets the token and the age in the trailers."""

    def call(endpoint: str, method: str, request: Any, **metadata: str) -> tuple[bytes, dict[str, str]]:
        fields = [(f"ostraka-{name}", value) for name, value in metadata.items()]
        with grpc.insecure_channel(endpoint) as channel:
            unary = channel.unary_unary(f"/etcdserverpb.KV/{method}")
            reply, outcome = unary.with_call(request.SerializeToString(), timeout=30, metadata=fields)
        return reply, dict(outcome.trailing_metadata())

    _, trailers = call(three.endpoints[0], "Put", etcd.PutRequest(key=b"g", value=b"new"), consistency="session")
    for endpoint in three.endpoints:
        reply, found = call(endpoint, "Range", etcd.RangeRequest(key=b"g"), session=trailers["ostraka-session"])
        assert etcd.RangeResponse.FromString(reply).kvs[0].value == b"new"
        assert {"ostraka-session", "ostraka-staleness"} <= found.keys()


async def test_levels_on_the_last_member(three: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    *others, last = three.nodes
    async with AsyncClient([last.endpoint], timeout=WHILE_STARTING) as client:
        async with client.session() as session:
            await session.put("k", "v")
            assert await session.get("k") is not None
        for node in others:
            node.kill()
        assert (await client.range("k", consistency="eventual")).kvs[0].value == b"v"
        assert (await client.get("k", max_staleness=3600)) is not None
        async with client.session(consistency="session", token=session.token) as later:
            assert (await later.get("k")) is not None
        with pytest.raises(Outdated, match="and the read allows 1ms; ask another member"):
            await client.get("k", consistency="bounded", max_staleness=0.001, timeout=5)  # It retries until then.
        with pytest.raises(NotExecuted):
            await client.get("k", timeout=0.5)
        with pytest.raises((OutcomeUnknown, NotExecuted)):
            await client.put("k", "new", timeout=0.5)
        with pytest.raises(Refused, match="'nonsense' is not the token of a session"):
            await client.call("/etcdserverpb.KV/Range", Get("k").message(), metadata=[("ostraka-session", "nonsense")])
    assert get(["k", "--consistency", "eventual", "--endpoints", last.endpoint]) == 0
    assert get(["k", "--max-staleness", "1h", "--endpoints", last.endpoint]) == 0
    assert capsys.readouterr().out == "k\nv\n" * 2
    request = urllib.request.Request(
        f"{last.client_url}/v3/kv/range?utf8=1", b'{"key": "k"}', {"Ostraka-Consistency": "eventual"}
    )
    with urllib.request.urlopen(request, timeout=30) as reply:
        assert json.load(reply)["kvs"][0]["value"] == "v"
        assert reply.headers["Ostraka-Session"] == later.token and reply.headers["Ostraka-Staleness"]


async def test_wrong_arguments_are_explained() -> None:
    async with AsyncClient("127.0.0.1:1") as client:
        with pytest.raises(ValueError, match="there is no consistency 'strong': give one of linearizable, bounded"):
            await client.get("k", consistency="strong")
        with pytest.raises(ValueError, match="max_staleness is a positive number of seconds"):
            await client.get("k", consistency="bounded")
        with pytest.raises(ValueError, match=r"use client\.session\(\)"):
            await client.get("k", consistency="session")
        with pytest.raises(ValueError, match="is not the token of a session"):
            client.session(token="nonsense")
