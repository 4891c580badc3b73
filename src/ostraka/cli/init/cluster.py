"""The administrator's connection to the running cluster."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

from ostraka.api import etcd
from ostraka.cli.init.folders import ADMIN, CLIENT_FILE
from ostraka.cli.options import DEFAULT_TIMEOUT
from ostraka.cli.request import call_when_ready
from ostraka.client import Client


def connect(directory: Path) -> Client:
    return Client(config=directory / ADMIN / CLIENT_FILE)


def members_of(client: Client) -> Sequence[Any]:
    request = etcd.MemberListRequest(linearizable=True)
    return list(call_when_ready(client, "/etcdserverpb.Cluster/MemberList", request, DEFAULT_TIMEOUT).members)


def nodes_of(client: Client) -> Sequence[Any]:
    """The present members and data nodes. Unlike the list for monitoring, no suspended or lagging node gives it."""
    request = etcd.NodeListRequest(linearizable=True)
    return list(call_when_ready(client, "/ostraka.v1.Nodes/List", request, DEFAULT_TIMEOUT).nodes)


def endpoints_of(members: Sequence[Any]) -> list[str]:
    return sorted(url for member in members for url in member.clientURLs)
