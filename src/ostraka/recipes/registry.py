"""Service registries: the addresses of the running instances of a service.

Follows:  `naming/endpoints` of etcd's Go client, with the same keys and values, so that gRPC's resolver in Go finds the
          instances, and instances in Go can be found.
Evidence: tests/client/recipes/test_recipes.py, tests/simulation/programs/test_recipes.py.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import Any, Final

import msgspec

from ostraka.client import AsyncClient, KeyValue
from ostraka.client.durations import Seconds
from ostraka.client.handles import MustBeEntered
from ostraka.client.layers import calls_of
from ostraka.client.locks import AsyncQueuedKey
from ostraka.client.operations import Key, as_bytes
from ostraka.errors import OstrakaError
from ostraka.recipes.base import WAIT_TIMEOUT
from ostraka.recipes.mirror import AsyncMirror, OnChange, log
from ostraka.transport import clocks

REGISTER_PAUSE: Final = 0.5  # Seconds before a failed registration is repeated.


class Instance(msgspec.Struct, frozen=True):
    """A running instance of a service."""

    address: str = msgspec.field(name="Addr")
    metadata: Any = msgspec.field(name="Metadata", default=None)


class _Update(Instance, frozen=True):
    """The value of a key, in Go's format."""

    operation: int = msgspec.field(name="Op", default=0)  # 0: add.


class AsyncRegistration(AsyncQueuedKey, MustBeEntered):
    """The registration of an instance, while its context is entered.

    It is `lost` if its lease ends, or its key is deleted. Then it registers again, with a new `key` and `lost`.
    """

    _keeping: asyncio.Task[None] | None = None

    def _after_fork(self) -> None:
        super()._after_fork()
        self._keeping = None

    async def __aenter__(self) -> AsyncRegistration:
        self._mark_entered()
        await self._acquire()
        self._keeping = self._calls.in_background(self._keep())
        return self

    async def __aexit__(self, *exception: object) -> None:
        try:
            if self._keeping is not None:
                self._keeping.cancel()
                await asyncio.wait([self._keeping])
        finally:
            await self._release()

    async def _keep(self) -> None:
        """Register again after each loss."""
        while True:
            await self.lost.wait()
            self.lost.set(self.lost.reason)
            log.warning("the registration at %r is lost, and will be repeated: %s", self.name, self.lost.reason)
            await self._release()
            reported = None
            while True:
                try:
                    await self._acquire()
                    break
                except (OstrakaError, TimeoutError) as error:
                    if type(error) is not reported:
                        reported = type(error)
                        log.warning("the registration at %r has failed, and will be repeated: %s", self.name, error)
                await clocks.sleep(REGISTER_PAUSE)
            log.warning("this instance is registered at %r again", self.name)

    async def _await_turn(self) -> int:
        """Return at once: all instances are equal."""
        return self.token


class AsyncRegistry(AsyncMirror):
    """The running instances of a service. Entering the context reads them, and then follows their changes.

    async with AsyncRegistry(client, "mail").register("192.0.2.7:25"): ...     # In each instance

    async with AsyncRegistry(client, "mail") as mail:                         # In its clients
        address = random.choice(mail.instances()).address
    """

    def __init__(
        self,
        client: AsyncClient,
        service: Key,
        on_change: OnChange | None = None,
        *,
        timeout: Seconds | None = WAIT_TIMEOUT,
    ) -> None:
        """`on_change`: called for each change, one at a time. If it raises, the error is logged."""
        super().__init__(client, as_bytes(service) + b"/", on_change, timeout)
        self.service: Final = as_bytes(service)

    def register(self, address: str, metadata: Any = None, *, ttl: Seconds = 10) -> AsyncRegistration:
        """Register an instance while the returned context is entered. It needs no entered registry.

        `metadata`: data that JSON can represent. `ttl`: seconds after the death of the instance until it disappears.
        """
        value = msgspec.json.encode(_Update(address, metadata))
        registration = AsyncRegistration(calls_of(self._client), self.service, ttl, None, value)
        registration._timeout = self._timeout
        registration._warn_unless_entered(f"nothing was registered at {self.service!r}", "register(...)")
        return registration

    def _belongs(self, pair: KeyValue) -> bool:
        """False for an instance of a longer name, such as `mail/eu`. Its key ends with its lease or its address."""
        endings = [b"/%x" % pair.lease]
        with contextlib.suppress(msgspec.DecodeError, UnicodeDecodeError):
            endings.append(b"/" + _decode(pair.value).address.encode())
        services = [pair.key.removesuffix(ending) for ending in endings if pair.key.endswith(ending)]
        return not services or any(len(service) <= len(self.service) for service in services)

    def instances(self) -> list[Instance]:
        """The instances, the oldest first. An instance that has restarted is returned once."""
        instances = {}
        for pair in sorted(self._contents().copy().values(), key=lambda pair: pair.create_revision):
            with contextlib.suppress(msgspec.DecodeError, UnicodeDecodeError):  # The value has another format.
                instance = _decode(pair.value)
                instances[instance.address] = instance
        return list(instances.values())


_decode: Final = msgspec.json.Decoder(Instance).decode
