"""The gateway's handlers for health, status, the member list, alarms and defragmentation.

They describe the cluster as a whole, from one read that f + 1 members confirm. Sizes differ between members, so
the status has the medians of their claims.

Evidence: tests/process/pbft/test_pbft_bootstrap.py.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from statistics import median_low
from typing import Any, Final

from google.protobuf.message import DecodeError

from ostraka.api import etcd
from ostraka.api.services import SERVER_VERSION, STORAGE_VERSION
from ostraka.client.bft.quorum_calls import QuorumCalls
from ostraka.client.bft.recipes import parsed, refusal_of
from ostraka.client.bft.trusted_members import call_member
from ostraka.client.connections.channel import now
from ostraka.client.connections.endpoints import Endpoint
from ostraka.consensus.pbft.membership import Configuration
from ostraka.database.access.signed_commands import DescribeCluster
from ostraka.database.cluster.alarms import AlarmKind
from ostraka.database.commands import AlarmSet, ClusterDescription, SetAlarm
from ostraka.errors import OstrakaError, Refused
from ostraka.model.ids import SECOND
from ostraka.model.requests import Members
from ostraka.transport.http2.server import Router, ServerCall

STATUS: Final = "/etcdserverpb.Maintenance/Status"
SIZES_TIMEOUT: Final = 1.0  # Seconds for which the status waits for a silent member.
DEFRAGMENT: Final = "/etcdserverpb.Maintenance/Defragment"
DEFRAGMENT_TIMEOUT: Final = 3600.0  # Seconds, for a call without a deadline.

Handler = Callable[[Any, float], Awaitable[bytes]]
"""A function from a request and a timeout in seconds to the response. Raises OstrakaError."""


class Maintenance:
    """The handlers of one gateway."""

    def __init__(self, calls: QuorumCalls) -> None:
        self.url = ""  # The URL at which the gateway listens.
        self._calls: Final = calls

    def register(self, router: Router) -> None:
        handlers: dict[str, Handler] = {
            "/grpc.health.v1.Health/Check": self._health,
            STATUS: self._status,
            "/etcdserverpb.Cluster/MemberList": self._members,
            "/etcdserverpb.Maintenance/Alarm": self._alarm,
            DEFRAGMENT: self._defragment,
        }
        for path, handler in handlers.items():
            router.unary(path, partial(self._begin, handler))

    def _begin(self, handler: Handler, call: ServerCall, message: bytes) -> None:
        if (request := parsed(call, message)) is not None:
            self._calls.in_background(self._serve(handler, call, request))

    async def _serve(self, handler: Handler, call: ServerCall, request: Any) -> None:
        timeout = DEFRAGMENT_TIMEOUT if call.path == DEFRAGMENT else self._calls.timeout
        if call.deadline is not None:  # End before it, so that the caller receives the reason for a failure.
            timeout = max(0.9 * (call.deadline - now()) / SECOND, 0.001)
        try:
            call.reply(await handler(request, timeout))
        except OstrakaError as error:
            call.fail(*refusal_of(self._calls, error))

    async def _describe(self, timeout: float) -> ClusterDescription:
        reply = await self._calls.administer(DescribeCluster(), timeout)
        assert isinstance(reply, ClusterDescription), "a correct member has signed it"
        return reply

    def _packed(self, revision: int, response: Any) -> bytes:
        return self._calls.packer.header(revision) + bytes(response.SerializeToString())

    async def _health(self, request: etcd.HealthCheckRequest, timeout: float) -> bytes:
        kind = etcd.HealthCheckResponse
        try:
            await self._describe(timeout)
        except OstrakaError:
            return bytes(kind(status=kind.NOT_SERVING).SerializeToString())
        return bytes(kind(status=kind.SERVING).SerializeToString())

    async def _status(self, request: etcd.StatusRequest, timeout: float) -> bytes:
        description, sizes = await asyncio.gather(self._describe(timeout), self._sizes(min(timeout / 2, SIZES_TIMEOUT)))
        voters = Members(tuple([member.id for member in description.members if not member.learner]))
        response = etcd.StatusResponse(
            version=SERVER_VERSION,
            storageVersion=STORAGE_VERSION,
            dbSize=max(median_low(size.dbSize for size in sizes), 1),  # etcdctl divides by it.
            dbSizeInUse=median_low(size.dbSizeInUse for size in sizes),
            dbSizeQuota=median_low(size.dbSizeQuota for size in sizes),
            downgradeInfo=etcd.DowngradeInfo(),
            leader=Configuration(0, 0, voters).primary(description.view),
            raftIndex=description.index,
            raftAppliedIndex=description.index,
            raftTerm=description.view,
            errors=[f"memberID:{member} alarm:{AlarmKind(kind).name} " for kind, member in description.alarms],
        )
        return self._packed(description.revision, response)

    async def _sizes(self, timeout: float) -> list[etcd.StatusResponse]:
        """The members' own statuses; one with zeros if they are so few that faulty members could choose a median."""
        calls, statuses = self._calls, []
        asked = [
            call_member(endpoint, STATUS, b"", timeout, calls.sign_call(STATUS, b"", ()))
            for endpoint in calls.endpoints.each
        ]
        for outcome in await asyncio.gather(*asked):
            if not outcome.status:
                with suppress(DecodeError):
                    statuses.append(etcd.StatusResponse.FromString(outcome.body))
        return statuses if len(statuses) > 2 * calls.faulty else [etcd.StatusResponse()]

    async def _members(self, request: etcd.MemberListRequest, timeout: float) -> bytes:
        """List the members, each with the gateway's URL. With their own URLs, a client would believe a single one."""
        members = [
            etcd.Member(
                ID=member.id,
                name=member.name,
                peerURLs=member.peer_urls,
                clientURLs=[self.url],
                isLearner=member.learner,
            )
            for member in (await self._describe(timeout)).members
        ]
        return self._packed(0, etcd.MemberListResponse(members=members))

    async def _alarm(self, request: etcd.AlarmRequest, timeout: float) -> bytes:
        raises = request.action == etcd.AlarmRequest.ACTIVATE
        if request.action == etcd.AlarmRequest.GET:
            description = await self._describe(timeout)
            revision, alarms = (
                description.revision,
                [alarm for alarm in description.alarms if request.alarm in (0, alarm[0])],
            )
        elif request.alarm not in tuple(AlarmKind) or not (raises or request.action == etcd.AlarmRequest.DEACTIVATE):
            raise Refused("there is no alarm or action of this kind; nothing was done")
        else:
            done = await self._calls.administer(SetAlarm(request.memberID, request.alarm, raises), timeout)
            assert isinstance(done, AlarmSet), "a correct member has signed it"
            revision, alarms = done.revision, [(request.alarm, request.memberID)] if raises or done.found else []
        listed = [etcd.AlarmMember(memberID=member, alarm=kind) for kind, member in alarms]
        return self._packed(revision, etcd.AlarmResponse(alarms=listed))

    async def _defragment(self, request: etcd.DefragmentRequest, timeout: float) -> bytes:
        """Ask all members. They serve meanwhile."""

        async def failure_of(endpoint: Endpoint) -> str:
            token = self._calls.sign_call(DEFRAGMENT, b"", ())
            outcome = await call_member(endpoint, DEFRAGMENT, b"", timeout, token)
            return f"{endpoint.name}: {outcome.message}" if outcome.status else ""

        if failures := [*filter(None, await asyncio.gather(*map(failure_of, self._calls.endpoints.each)))]:
            raise Refused(f"these members may not be defragmented, but all others are: {'; '.join(failures)}")
        return b""
