"""The blocking versions of `client.buckets`, for threads."""

from __future__ import annotations

from typing import Self

from ostraka.client.buckets import (
    AnyValue,
    AsyncBucket,
    AsyncBucketScan,
    AsyncCounter,
    AsyncFlag,
    AsyncMap,
    AsyncRegister,
    AsyncSet,
    AsyncValue,
    Plain,
)
from ostraka.client.operations import Key
from ostraka.client.threads import BlockingWrapper, blocking


class Value(BlockingWrapper[AnyValue]):
    """The blocking version of `AsyncValue`."""

    delete = blocking(AsyncValue.delete)

    @property
    def owners(self) -> int | None:
        """See `AsyncValue.owners`."""
        return self._wrapped.owners


class Counter(Value[AsyncCounter]):
    """The blocking version of `AsyncCounter`."""

    add = blocking(AsyncCounter.add)
    value = blocking(AsyncCounter.value)


class Flag(Value[AsyncFlag]):
    """The blocking version of `AsyncFlag`."""

    enable = blocking(AsyncFlag.enable)
    disable = blocking(AsyncFlag.disable)
    value = blocking(AsyncFlag.value)


class Set(Value[AsyncSet]):
    """The blocking version of `AsyncSet`."""

    add = blocking(AsyncSet.add)
    remove = blocking(AsyncSet.remove)
    insert = blocking(AsyncSet.insert)
    discard = blocking(AsyncSet.discard)
    value = blocking(AsyncSet.value)


class Register(Value[AsyncRegister]):
    """The blocking version of `AsyncRegister`."""

    assign = blocking(AsyncRegister.assign)
    siblings = blocking(AsyncRegister.siblings)
    value = blocking(AsyncRegister.value)


class Map(Value[AsyncMap]):
    """The blocking version of `AsyncMap`."""

    value = blocking(AsyncMap.value)

    def counter(self, name: Key, kind: str = "counter") -> Counter:
        """The counter in a field. `kind`: its type."""
        return Counter(self._wrapped.counter(name, kind), self._thread)

    def flag(self, name: Key, kind: str = "flag") -> Flag:
        """The flag in a field."""
        return Flag(self._wrapped.flag(name, kind), self._thread)

    def set(self, name: Key, kind: str = "set") -> Set:
        """The set in a field."""
        return Set(self._wrapped.set(name, kind), self._thread)

    def register(self, name: Key, kind: str = "register") -> Register:
        """The register in a field."""
        return Register(self._wrapped.register(name, kind), self._thread)

    def map(self, name: Key) -> Map:
        """The map in a field."""
        return Map(self._wrapped.map(name), self._thread)


class BucketScan(BlockingWrapper[AsyncBucketScan]):
    """The blocking version of `AsyncBucketScan`: iterate over it with `for`."""

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> tuple[bytes, Plain]:
        return self._wrapped._pop() or self._run(self._wrapped.__anext__())


class Bucket(BlockingWrapper[AsyncBucket]):
    """The blocking version of `AsyncBucket`."""

    def counter(self, key: Key) -> Counter:
        """The counter with this key."""
        return Counter(self._wrapped.counter(key), self._thread)

    def flag(self, key: Key) -> Flag:
        """The flag with this key."""
        return Flag(self._wrapped.flag(key), self._thread)

    def set(self, key: Key) -> Set:
        """The set with this key."""
        return Set(self._wrapped.set(key), self._thread)

    def register(self, key: Key) -> Register:
        """The register with this key."""
        return Register(self._wrapped.register(key), self._thread)

    def map(self, key: Key) -> Map:
        """The map with this key."""
        return Map(self._wrapped.map(key), self._thread)

    read = blocking(AsyncBucket.read)
    change = blocking(AsyncBucket.change)

    def scan(self) -> BucketScan:
        """All keys with their values, in no particular order: iterate over it with `for`."""
        return BucketScan(self._wrapped.scan(), self._thread)
