"""Translation of the database's replies to responses of etcd's Lease service."""

from __future__ import annotations

from ostraka.api import etcd
from ostraka.api.packing import Packer
from ostraka.database.commands import LeaseGrant, LeaseGranted, LeaseTimeLeft, LeaseTimeToLive


def grant_response(packer: Packer, done: LeaseGranted, command: LeaseGrant) -> bytes:
    """The encoded `etcdserverpb.LeaseGrantResponse`."""
    response = etcd.LeaseGrantResponse(ID=command.id, TTL=done.ttl)
    return packer.header(done.revision) + bytes(response.SerializeToString())


def time_to_live_response(packer: Packer, done: LeaseTimeLeft, command: LeaseTimeToLive) -> bytes:
    """The encoded `etcdserverpb.LeaseTimeToLiveResponse`."""
    response = etcd.LeaseTimeToLiveResponse(ID=command.id, TTL=done.remaining, grantedTTL=done.granted, keys=done.keys)
    return packer.header(done.revision) + bytes(response.SerializeToString())
