"""Messages of Ostraka's Buckets service, to and from the operations and values of buckets."""

from __future__ import annotations

from base64 import b64decode, b64encode
from hashlib import blake2b
from hmac import compare_digest
from typing import Any, Final

import msgspec

from ostraka.api import etcd
from ostraka.api.packing import varint
from ostraka.buckets.operations import Add, AnyOperation, Assign, ChangeMap, ChangeSet, Delete, SetFlag
from ostraka.errors import Refused
from ostraka.model.buckets import Bucket, ValueType
from ostraka.model.ids import MILLISECOND

COUNTERS: Final = (ValueType.COUNTER, ValueType.GROW_ONLY_COUNTER, ValueType.BOUNDED_COUNTER)
FLAGS: Final = (ValueType.ENABLE_WINS_FLAG, ValueType.DISABLE_WINS_FLAG)
SETS: Final = (ValueType.ADD_WINS_SET, ValueType.REMOVE_WINS_SET)
REGISTERS: Final = (ValueType.MULTI_VALUE_REGISTER, ValueType.LAST_WRITER_WINS_REGISTER)

_VERSION: Final = 1  # The version of the tokens that clients keep.
_SIGNED_VERSION: Final = 2  # The version of those that end with a signature.
_SIGNATURE_BYTES: Final = 16
_encode: Final = msgspec.msgpack.Encoder().encode


def type_named(name: str) -> ValueType:
    """The type of this name. Raises Refused."""
    try:
        return ValueType(name)
    except ValueError:
        raise Refused(
            f"there is no value type {name[:80]!r}: the types are {', '.join(ValueType)}; nothing was done"
        ) from None


def operation_of(request: etcd.BucketOperation) -> AnyOperation:
    """The operation of a `BucketOperation`. Raises Refused."""
    match request.WhichOneof("operation"):
        case "add":
            return Add(request.add)
        case "set_flag":
            return SetFlag(request.set_flag)
        case "change_set":
            return ChangeSet(tuple(request.change_set.add), tuple(request.change_set.remove))
        case "assign":
            return Assign(request.assign)
        case "change_map":
            change = request.change_map
            return ChangeMap(
                tuple(
                    [
                        (update.field.name, type_named(update.field.type), operation_of(update.operation))
                        for update in change.update
                    ]
                ),
                tuple([(field.name, type_named(field.type)) for field in change.remove]),
            )
        case "delete" if request.delete:
            return Delete()
    raise Refused("the request has no operation: set one, such as add or assign; nothing was done")


def value_message(kind: ValueType, value: Any) -> Any:
    """The `BucketValue` of a value in its plain form; None if the key does not exist."""
    if value is None:
        return None
    if kind in COUNTERS:
        return etcd.BucketValue(type=kind, counter=value)
    if kind in FLAGS:
        return etcd.BucketValue(type=kind, flag=value)
    if kind in SETS:
        return etcd.BucketValue(type=kind, elements=value)
    if kind is ValueType.MAP:
        fields = [
            etcd.BucketField(name=name, value=value_message(ValueType(of), part))
            for (name, of), part in sorted(value.items())
        ]
        return etcd.BucketValue(type=kind, fields=fields)
    return etcd.BucketValue(type=kind, siblings=[value] if isinstance(value, bytes) else value)


def pack_found(kind: ValueType, value: Any, context: bytes, session: bytes, owners: int | None) -> bytes:
    """Pack a `BucketGetResponse` or `BucketChangeResponse` without its header, in the way of `api.packing`."""
    tokens = _field(3, context) + _field(4, session)
    if owners is not None:
        tokens += varint(5 << 3) + varint(owners)
    if value is None:
        return tokens
    if kind not in REGISTERS:
        return _field(2, value_message(kind, value).SerializeToString()) + tokens
    siblings = [_field(5, sibling) for sibling in ([value] if isinstance(value, bytes) else value)]
    return _field(2, _field(1, kind.encode()) + b"".join(siblings)) + tokens


def _field(number: int, content: bytes) -> bytes:
    return b"".join((varint(number << 3 | 2), varint(len(content)), content))


def bucket_message(bucket: Bucket) -> Any:
    """The `Bucket` message with a bucket's settings."""
    return etcd.Bucket(
        name=bucket.name,
        id=bucket.number,
        type=bucket.type,
        replicas=bucket.replicas,
        read=bucket.read,
        write=bucket.write,
        durable_write=bucket.durable_write,
        strict=not bucket.sloppy,
        available=bucket.available,
        ttl_ms=bucket.ttl // MILLISECOND,
        wanted_replicas=bucket.wanted_replicas,
    )


class Tokens:
    """Encodes what clients keep between requests: sessions, and the contexts of values. Clients don't read them.

    Sessions are signed, because a row passes the session of its writer on to its readers. Otherwise, a user who may
    write one key could give its readers a session with writes that don't exist, which no member could serve.
    """

    def __init__(self, cluster: int, what: str, kind: Any) -> None:
        """`what`: the name of the request's field. `kind`: the type of the content."""
        self._cluster: Final = cluster
        self._what: Final = what
        self._decode: Final = msgspec.msgpack.Decoder(tuple[int, int, int, kind]).decode

    def pack(self, content: Any, bucket: int = 0, key: bytes = b"") -> bytes:
        """Encode a token. `bucket`: the number of the bucket that it belongs to; 0: to all. `key`: signs the token."""
        version = _SIGNED_VERSION if key else _VERSION
        token = _encode((version, self._cluster, bucket, content))
        return token + _signature(token, key) if key else token

    def is_signed(self, token: bytes) -> bool:
        """False if a token is empty, or older than the key."""
        return _binary(token)[1:2] == bytes([_SIGNED_VERSION])

    def unpack(self, token: bytes, bucket: int = 0, key: bytes = b"") -> Any:
        """Decode a token; None if it is empty. Raises Refused.

        `key`: checks the signature, unless the token is older than the key.
        """
        if not token:
            return None
        token = _binary(token)
        is_signed = self.is_signed(token)
        content, signature = (token[:-_SIGNATURE_BYTES], token[-_SIGNATURE_BYTES:]) if is_signed else (token, b"")
        try:
            version, cluster, number, found = self._decode(content)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            version, cluster, number, found = 0, 0, 0, None
        if version not in (_VERSION, _SIGNED_VERSION):
            raise Refused(
                f"the field {self._what} has no {self._what} of this version: send it as it was in the last response, "
                "or leave it empty; nothing was done"
            )
        if cluster != self._cluster:
            raise Refused(
                f"this {self._what} belongs to cluster {cluster:x}, and this is cluster {self._cluster:x}: leave it "
                "empty to begin again; nothing was done"
            )
        if is_signed and key and not compare_digest(signature, _signature(content, key)):
            raise Refused(
                f"this {self._what} was changed: send it as it was in the last response, or leave it empty to begin "
                "again; nothing was done"
            )
        if number != bucket:
            raise Refused(
                f"this {self._what} belongs to another bucket, maybe a deleted one of the same name: read the key "
                "again; nothing was done"
            )
        return found


def make_tokens_text(response: Any) -> None:
    """Encode the tokens of a response in base64. Otherwise `?utf8=1` gives lone surrogates, which `jq` destroys."""
    if isinstance(response, etcd.BucketScanResponse):
        response.session = b64encode(response.session)
        for pair in response.pairs:
            pair.context = b64encode(pair.context)
    elif isinstance(response, (etcd.BucketGetResponse, etcd.BucketChangeResponse)):
        response.session = b64encode(response.session)
        response.context = b64encode(response.context)


def _binary(token: bytes) -> bytes:
    """Undo `make_tokens_text`. The first byte of a binary token is never ASCII."""
    try:
        return b64decode(token, validate=True) if token.isascii() else token
    except ValueError:
        return token


def _signature(token: bytes, key: bytes) -> bytes:
    return blake2b(token, key=key, digest_size=_SIGNATURE_BYTES).digest()
