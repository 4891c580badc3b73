"""Alarms of clients have the same effects as in a real etcd."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import pytest

from ostraka.api import etcd
from ostraka.client import Client
from ostraka.errors import OstrakaError
from ostraka.harness.cluster import SERVE, Cluster
from tests.process.recorder import until

from .comparison import ETCD

pytestmark = [pytest.mark.medium, pytest.mark.real("etcd's server")]


ALARM = "/etcdserverpb.Maintenance/Alarm"
ACTIVATE, DEACTIVATE = etcd.AlarmRequest.ACTIVATE, etcd.AlarmRequest.DEACTIVATE
NONE, NOSPACE, CORRUPT = range(3)
READ = etcd.RequestOp(request_range=etcd.RangeRequest(key=b"a"))
DELETE = etcd.RequestOp(request_delete_range=etcd.DeleteRangeRequest(key=b"a"))
REQUESTS = (
    ("/etcdserverpb.KV/Put", etcd.PutRequest(key=b"k", value=b"v")),
    ("/etcdserverpb.KV/Range", etcd.RangeRequest(key=b"k")),
    ("/etcdserverpb.KV/DeleteRange", etcd.DeleteRangeRequest(key=b"other")),
    ("/etcdserverpb.KV/Txn", etcd.TxnRequest(success=[READ])),
    ("/etcdserverpb.KV/Txn", etcd.TxnRequest(success=[DELETE])),
    ("/etcdserverpb.KV/Txn", etcd.TxnRequest()),
    ("/etcdserverpb.KV/Compact", etcd.CompactionRequest(revision=99)),
    ("/etcdserverpb.Lease/LeaseGrant", etcd.LeaseGrantRequest(ID=0, TTL=100)),
    ("/etcdserverpb.Lease/LeaseRevoke", etcd.LeaseRevokeRequest(ID=7)),
    ("/etcdserverpb.Maintenance/Status", etcd.StatusRequest()),
)


def result(client: Client, path: str, request: Any) -> str:
    """The reply without fields that differ between clusters, or etcd's error."""
    try:
        reply = client.call(path, request)
    except OstrakaError as error:
        found = re.search("etcdserver: .*", str(error))
        return found[0] if found else str(error)
    if isinstance(reply, etcd.StatusResponse):
        return str(sorted(reply.errors))  # etcd's order is random.
    if isinstance(reply, etcd.AlarmResponse):
        return str(sorted(map(str, reply.alarms)))
    for field in ("header", "ID"):
        if field in reply.DESCRIPTOR.fields_by_name:
            reply.ClearField(field)
    return str(reply)


def results(client: Client) -> list[str]:
    """The results of all requests, without an alarm and with each kind, raised for members that need not exist."""
    found = [result(client, *each) for each in REQUESTS]
    for alarms in ([(NOSPACE, 5)], [(CORRUPT, 5)], [(CORRUPT, 0), (CORRUPT, 6)], [(NONE, 5)]):
        for action in (ACTIVATE, ACTIVATE, DEACTIVATE, DEACTIVATE):
            for kind, member in alarms:
                request = etcd.AlarmRequest(action=action, memberID=member, alarm=kind)
                found.append(result(client, ALARM, request))
                found += [result(client, ALARM, etcd.AlarmRequest(alarm=each)) for each in (NOSPACE, CORRUPT)]
            found += [result(client, *each) for each in REQUESTS]
    return found


def test_alarms_have_the_same_effects(tmp_path: Path) -> None:
    with (
        Cluster(tmp_path / "ours", 1, command=SERVE) as ours,
        Cluster(tmp_path / "etcd", 1, consensus="raft", command=(str(ETCD),)) as theirs,
    ):
        ours.start()
        theirs.start()
        with Client(ours.endpoints) as our_client, Client(theirs.endpoints) as their_client:
            clear = etcd.AlarmRequest(action=ACTIVATE, memberID=1, alarm=NOSPACE)
            until(lambda: "memberID" in result(our_client, ALARM, clear), "the cluster knows the newest commands", ours)
            clear.action = DEACTIVATE
            our_client.call(ALARM, clear)
            mine, real = results(our_client), results(their_client)
        assert mine == real
        assert any("etcdserver: corrupt cluster" in each for each in real)
