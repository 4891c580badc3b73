"""etcd's Lease service.

Departs: LeaseKeepAlive and LeaseTimeToLive are ordered like writes, so every member gives the same answer: see
`database.lease` and `leases.renewals`.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from ostraka.api import etcd
from ostraka.api.packing import Packer, varint
from ostraka.api.ttl_leases import key_ttl_of, new_ttl_lease_id
from ostraka.database.commands import (
    Command,
    Failure,
    LeaseGrant,
    LeaseId,
    LeaseRevoke,
    LeaseRevoked,
    LeaseTimeToLive,
    TtlLeaseGrant,
)
from ostraka.database.features import Feature
from ostraka.errors import OstrakaError
from ostraka.model.ids import SECOND, Instant, Rng
from ostraka.server.rpc.calls import Rpc, parse_message, refuse
from ostraka.server.rpc.commands import command_handler, feature_refusal
from ostraka.server.rpc.member import Member
from ostraka.server.rpc.pipeline import Methods
from ostraka.server.rpc.steps import Result, Steps
from ostraka.server.services.leases.renewals import can_wait
from ostraka.sharding.permissions import PermissionsChanged
from ostraka.translation.leases import grant_response, time_to_live_response
from ostraka.translation.refusals import NO_LEADER, Refusal
from ostraka.transport.http2.errors import Status

PATH: Final = "/etcdserverpb.Lease/"
MAX_PENDING_KEEP_ALIVES: Final = 1000
"""Maximum number of unanswered keep-alives of one stream. At this number, the server stops reading the stream."""
MAX_PERMITTED_LEASES: Final = 10_000
"""Maximum number of leases whose permission one stream remembers. Above it, all are checked again."""
MAX_UNREAD_BYTES: Final = 64 << 10
"""Maximum unread bytes of one stream. Above it, the server stops reading the stream."""


class Lease:
    """The Lease service of one member."""

    def __init__(self, member: Member) -> None:
        self.member: Final = member
        # As in etcd, one and a half election timeouts in whole seconds. `leader_timeout` is three election timeouts.
        self._min_ttl: Final = -(-member.leader_timeout // (2 * SECOND))

    def register(self, methods: Methods) -> None:
        methods.unary(f"{PATH}LeaseGrant", command_handler(self._grant, grant_response))
        methods.unary(f"{PATH}LeaseRevoke", command_handler(_revoke, _revoked))
        methods.unary(f"{PATH}LeaseTimeToLive", command_handler(_time_to_live, time_to_live_response))
        methods.unary(f"{PATH}LeaseLeases", self._leases)
        methods.stream(f"{PATH}LeaseKeepAlive", KeepAlives)

    def _grant(self, request: etcd.LeaseGrantRequest) -> Command:
        rng, ttl = self.member.host.rng, max(request.TTL, self._min_ttl)
        if (key_ttl := key_ttl_of(request)) and feature_refusal(self.member, Feature.TTL_LEASES) is None:
            return TtlLeaseGrant(request.ID or new_ttl_lease_id(ttl, rng.getrandbits), ttl, min(key_ttl, ttl))
        return LeaseGrant(request.ID or new_id(rng), ttl)

    def _leases(self, rpc: Rpc, request: etcd.LeaseLeasesRequest) -> Steps[Result]:
        listed = yield from rpc.keyspace.leases(rpc)
        if isinstance(listed, Failure):
            return listed
        response = etcd.LeaseLeasesResponse(leases=[etcd.LeaseStatus(ID=lease) for lease in listed.ids])
        return rpc.keyspace.packer.header(listed.revision) + bytes(response.SerializeToString())


class KeepAlives:
    """One client's stream of keep-alives. Implements `Receiver`.

    The responses for different leases may have another order than the requests.
    """

    def __init__(self, rpc: Rpc) -> None:
        self.rpc: Final = rpc
        self._member: Final = rpc.member
        self._call: Final = rpc.call
        # The version of users and roles at which each lease was permitted. A sharded keyspace asks all its
        # data groups. If each renewal repeated it, an outage of one group would end the leases in all others.
        self._permitted: Final[dict[LeaseId, int]] = {}
        self._answered: Final[dict[LeaseId, tuple[Instant, int]]] = {}  # The time and TTL of each one's last renewal.
        self._pending = 0
        self._half_closed = False
        self._ended = False
        rpc.keyspace.streams[rpc.call] = self.end

    def on_message(self, message: bytes) -> None:
        """Renew a lease."""
        request = parse_message(etcd.LeaseKeepAliveRequest.FromString, message, self.end)
        if request is not None:
            self._pending += 1
            self._check(request.ID)
        if self._is_full():
            self._call.pause()

    def on_half_close(self) -> None:
        """End the stream after the open keep-alives are answered, since the client sends no more."""
        self._half_closed = True
        self._finish_if_done()

    def on_cancel(self) -> None:
        """Close the stream, since the client is gone."""
        if not self._ended:
            self.rpc.stats.handled[Status.CANCELLED] += 1
            self._close()

    def on_drained(self) -> None:
        """Read further keep-alives, since the client has read all answers."""
        self._go_on()

    def end(self, refusal: Refusal, lease: LeaseId = 0) -> None:
        """End the stream with this error. `lease`: the one whose renewal was denied."""
        if not self._ended:
            self.rpc.report_refusal(refusal, etcd.LeaseKeepAliveRequest(ID=lease) if lease else None)
            refuse(self._call, self.rpc.stats, refusal)
            self._close()

    def _check(self, lease: LeaseId, is_current: bool = False) -> None:
        """Renew a lease if that is permitted. `is_current`: this node has just asked the members for their users."""
        access, keyspace = self._member.access, self.rpc.keyspace
        if (refusal := access.command_refusal(self._call, LeaseRevoke(lease), keyspace.name)) is not None:
            self.end(refusal, lease)  # As in etcd, renewing a lease needs the same permission as revoking it.
        elif not keyspace.knows_permissions():
            if is_current:
                self.end(NO_LEADER)
            else:
                self._member.group.read_index(self._call.guarded(lambda _: self._check(lease, True)))
        elif self._permitted.get(lease) == access.state.version:
            self._renew(lease)
        else:
            keyspace.check_renewal(self.rpc, lease, partial(self._checked, lease, access.state.version))

    def _checked(self, lease: LeaseId, version: int, refused: Failure | None, error: OstrakaError | None) -> None:
        if isinstance(error, PermissionsChanged):
            self._check(lease)
        elif error is not None:
            self.end(self._member.refusal(error))
        elif refused is not None:
            self.end((refused.code, refused.message), lease)
        else:
            if len(self._permitted) >= MAX_PERMITTED_LEASES:
                self._permitted.clear()
                self._answered.clear()
            self._permitted[lease] = version
            self._renew(lease)

    def _renew(self, lease: LeaseId) -> None:
        answered, ttl = self._answered.get(lease, (0, 0))
        is_urgent = not can_wait(self._member.host.clock.now() - answered, ttl)
        self.rpc.keyspace.renewals.renew(lease, self._call.guarded(self._renewed), is_urgent)

    def _renewed(self, lease: LeaseId, revision: int, ttl: int, error: OstrakaError | None) -> None:
        self._pending -= 1
        if self._ended:
            return
        if error is not None:
            self.end(self._member.refusal(error))
            return
        if not ttl:  # Another user may grant a lease with this id.
            self._permitted.pop(lease, None)
            self._answered.pop(lease, None)
        else:
            self._answered[lease] = self._member.host.clock.now(), ttl
        packed = b"\x10" + varint(lease) if lease else b""
        self._call.send(self.rpc.keyspace.packer.header(revision) + packed + (b"\x18" + varint(ttl) if ttl else b""))
        self._go_on()

    def _go_on(self) -> None:
        if not self._is_full():
            self._call.resume()
        self._finish_if_done()

    def _is_full(self) -> bool:
        return self._pending >= MAX_PENDING_KEEP_ALIVES or self._call.unsent > MAX_UNREAD_BYTES

    def _finish_if_done(self) -> None:
        if self._half_closed and not self._pending and not self._ended:
            self.rpc.stats.handled[Status.OK] += 1
            self._call.finish()
            self._close()

    def _close(self) -> None:
        self._ended = True
        self.rpc.keyspace.streams.pop(self._call, None)


def new_id(rng: Rng) -> LeaseId:
    """A new lease id: 62 random bits, not 0, so that it is unique. Only the ids of TTL leases have the next bit."""
    while not (drawn := rng.getrandbits(62)):
        pass
    return drawn


def _revoke(request: etcd.LeaseRevokeRequest) -> Command:
    return LeaseRevoke(request.ID)


def _revoked(packer: Packer, done: LeaseRevoked, command: LeaseRevoke) -> bytes:
    return packer.header(done.revision)


def _time_to_live(request: etcd.LeaseTimeToLiveRequest) -> Command:
    return LeaseTimeToLive(request.ID, request.keys)
