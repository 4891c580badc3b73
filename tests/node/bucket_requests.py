"""A bucket in an `InspectedCluster`, and requests to it."""

from __future__ import annotations

from functools import partial

from ostraka.buckets.operations import Add
from ostraka.buckets.requests import Change, Changed
from ostraka.database import commands as c
from ostraka.model.buckets import ValueType
from ostraka.model.ids import DEFAULT_GROUP


def with_bucket(cluster, quorum=2):
    """A cluster with a bucket of counters, which all nodes have opened."""
    quorums = 3, quorum, quorum, quorum
    cluster.do(c.CreateBucket("hits", ValueType.COUNTER, *quorums, True, (1, 2, 3)))
    cluster.until(lambda: all(node.buckets.get("hits") for node in cluster.nodes.values()))
    return cluster


def ask(cluster, node, request):
    """The reply to a request, or its error."""
    reply, error = cluster.result(partial(cluster.nodes[node].buckets.ask, request))
    return error or reply


def add(cluster, node, key, amount=1):
    done = ask(cluster, node, Change(1, key, Add(amount)))
    assert isinstance(done, Changed), done
    return done.value


def ring(cluster):
    return cluster.until(lambda: cluster.leader(DEFAULT_GROUP)).buckets.known().ring
