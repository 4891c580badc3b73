"""`ostraka bucket save` and `restore`: backups of one bucket. `backup.bucket_file` has their format."""

from __future__ import annotations

import shutil
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Any, Final

from ostraka.api import etcd
from ostraka.backup import bucket_file
from ostraka.cli.connection import open_client
from ostraka.cli.paths import path_argument
from ostraka.cli.request import DONE, NOT_DONE, command_parser, integer, print_error
from ostraka.client import Client
from ostraka.client.buckets import PARTS, SCAN
from ostraka.errors import OstrakaError, OutcomeUnknown, Refused, TooFewReplicas
from ostraka.files import WholeFile

LIST: Final = "/ostraka.v1.Buckets/List"
BATCH_BYTES: Final = 512 << 10  # The size of the requests that restore a large value.
MAX_PARALLEL_KEYS: Final = 32
SEARCHES: Final = 10
UNREACHABLE_PAUSE: Final = 0.5  # Seconds between two checks for members that can't be reached.
SEARCH_PAUSE: Final = 0.05  # Seconds between two searches for a bucket.


def save(arguments: Sequence[str]) -> int:
    """Run `ostraka bucket save BUCKET FILE`. Returns the exit code."""
    parser = command_parser(
        "bucket save", "Save all values of a bucket. The file has all writes that were acknowledged before the start."
    )
    parser.add_argument("bucket")
    parser.add_argument("file", type=path_argument, help="an existing file is replaced")
    parser.add_argument(
        "--read",
        type=integer(1, 16),
        metavar="N",
        help="replicas that must answer; default: all - durable W + 1. With fewer, the file may lack some writes",
    )
    options = parser.parse_args(arguments)
    try:
        with open_client(options) as client:
            count = save_bucket(client, find_bucket(client, options.bucket), options.file, options.read)
    except OSError as error:
        print(f"ostraka bucket save: {error}; nothing was saved", file=sys.stderr)
        return NOT_DONE
    except OstrakaError as error:
        return print_error(error)
    print(f"{count} keys of the bucket {options.bucket} are saved")
    return DONE


def save_bucket(
    client: Client, bucket: Any, path: Path, read: int = 0, on_keys: Callable[[int], None] = lambda count: None
) -> int:
    """Write the backup of a `Bucket`, and return the number of its keys. Raises OstrakaError, OSError."""
    with WholeFile(path) as new:
        count = -2  # The first and the last line have no key.
        for line in bucket_file.lines(bucket, _all_pairs(client, bucket, read)):
            new.file.write(line)
            new.sync_evenly()
            count += 1
            on_keys(int(count > 0))
        new.finish()
    return count


def restore(arguments: Sequence[str]) -> int:
    """Run `ostraka bucket restore BUCKET FILE`. Returns the exit code."""
    parser = command_parser(
        "bucket restore",
        "Put all values of a saved bucket into an empty bucket of the same type. If there is no such bucket, create it "
        "with the saved settings.",
    )
    parser.add_argument("bucket")
    parser.add_argument(
        "file", type=path_argument, help="made by `ostraka bucket save`, or a regular backup (NAME@BUCKET-….jsonl)"
    )
    options = parser.parse_args(arguments)
    try:
        with _regular_file(options.file) as path, open_client(options) as client:
            saved, count = bucket_file.check(path)
            found = _found_or_created(client, options.bucket, saved)
            if found.type != saved.type:
                raise Refused(
                    f"{options.file} has values of the type {saved.type}, but the bucket {options.bucket} has the type "
                    f"{found.type}: restore to a new bucket; nothing was written"
                )
            if next(_pairs(client, options.bucket), None) is not None:
                raise Refused(f"the bucket {options.bucket} has keys already: create a new one; nothing was written")
            _put_all(client, options.bucket, bucket_file.read(path)[1])
    except OSError as error:
        print(f"ostraka bucket restore: {error}; nothing was written", file=sys.stderr)
        return NOT_DONE
    except OstrakaError as error:
        return print_error(error)
    print(f"{count} keys are restored to the bucket {options.bucket}")
    return DONE


@contextmanager
def _regular_file(path: Path) -> Iterator[Path]:
    """This file, or a copy if it is a pipe, which can't be read twice."""
    if path.is_file():
        yield path
        return
    with path.open("rb") as pipe, NamedTemporaryFile() as copy:
        shutil.copyfileobj(pipe, copy)
        copy.flush()
        yield Path(copy.name)


def _found_or_created(client: Client, name: str, saved: Any) -> Any:
    """The settings of a bucket, which is created with the saved settings if it does not exist. Raises Refused."""
    for bucket in client.call(LIST, etcd.BucketListRequest()).buckets:
        if bucket.name == name:
            return bucket
    return create_bucket(client, name, saved)


def create_bucket(client: Client, name: str, saved: Any) -> Any:
    """Create a bucket with the settings of a saved one, and return its `Bucket`. Raises OstrakaError."""
    request = etcd.BucketCreateRequest(
        name=name,
        type=saved.type,
        replicas=saved.replicas,
        read=saved.read,
        write=saved.write,
        durable_write=saved.durable_write,
        strict=saved.strict,
    )
    return client.call("/ostraka.v1.Buckets/Create", request).bucket


def find_bucket(client: Client, name: str) -> Any:
    """The settings of a bucket. Raises Refused."""
    for _ in range(SEARCHES):
        for bucket in client.call(LIST, etcd.BucketListRequest()).buckets:
            if bucket.name == name:
                return bucket
        client.call(SCAN, etcd.BucketScanRequest(bucket=name, limit=1, read=1))  # Its refusal has the reason.
        time.sleep(SEARCH_PAUSE)  # The member that has answered may not know a new bucket yet.
    raise Refused(
        f"there is no bucket {name!r}: create it with `ostraka bucket create`, or see `ostraka bucket list`; nothing "
        "was done"
    )


def _pairs(client: Client, bucket: str, **quorum: Any) -> Iterator[Any]:
    """All keys with their values, as `BucketPair`. `quorum`: fields of the request."""
    for part in range(PARTS):
        after, more = b"", True
        while more:
            reply = client.call(SCAN, etcd.BucketScanRequest(bucket=bucket, part=part, after=after, **quorum))
            yield from reply.pairs
            after, more = reply.next, bool(reply.next)


def _unreachable(client: Client) -> str:
    """The ids of the members that can't be reached. A member notices that after some seconds."""
    for _ in range(SEARCHES):
        if lost := client.call(LIST, etcd.BucketListRequest()).replica.unreachable:
            return ", ".join([f"{each:x}" for each in lost])
        time.sleep(UNREACHABLE_PAUSE)
    return ""


def _all_pairs(client: Client, bucket: Any, read: int) -> Iterator[Any]:
    """All keys with all acknowledged writes, or as `read` owners have them. Raises TooFewReplicas."""
    try:
        yield from _pairs(client, bucket.name, read=read, complete=not read)
    except TooFewReplicas as error:
        names = _unreachable(client) or "an owner"
        raise TooFewReplicas(
            f"{error}; the bucket was not saved, because acknowledged writes could be missing; this member "
            f"can't reach {names}: try again later, or after `ostraka bucket ring --drop ID` if its disk is lost"
        ) from None
    if find_bucket(client, bucket.name).id != bucket.id:
        raise Refused(f"the bucket {bucket.name} was deleted and created again meanwhile; it was not saved")


def _put_all(client: Client, bucket: str, pairs: Iterator[Any]) -> None:
    """Write all values. Raises OutcomeUnknown if only a part was written."""
    count = 0
    try:
        for written in put_values(client, bucket, pairs):
            count += written
    except (OstrakaError, OSError) as error:
        raise OutcomeUnknown(
            f"{error}; at least {count} keys of the backup were written before, so restore it into a new bucket"
        ) from error


def put_values(client: Client, bucket: str, pairs: Iterator[Any], is_root: bool = False) -> Iterator[int]:
    """Write all values, several at a time so that they share syncs. Yields the number of keys after each round."""
    target = client.bucket(bucket)

    def put(pair: Any) -> None:
        for operation in _operations(pair.value, BATCH_BYTES - len(pair.key)):
            try:
                target.change(pair.key, operation, b"", omit_value=True, restores=is_root)
            except Refused:  # Merges may have taken the value over a limit. Only root can restore it.
                target.change(pair.key, operation, b"", omit_value=True, restores=True)

    sized = ((pair, pair.key, max(pair.ByteSize(), BATCH_BYTES // MAX_PARALLEL_KEYS)) for pair in pairs)
    with ThreadPoolExecutor(MAX_PARALLEL_KEYS) as threads:
        for batch in _batches(sized, BATCH_BYTES):
            yield len(list(threads.map(put, batch)))


def _operations(value: Any, room: int) -> Iterator[Any]:
    """The operations that create a value. Each has at most `room` bytes, or only one element, sibling or field."""
    match value.type.rpartition("-")[2]:
        case "counter":
            yield etcd.BucketOperation(add=value.counter)
        case "flag":
            yield etcd.BucketOperation(set_flag=value.flag)
        case "set":
            for batch in _batches([(each, each, len(each)) for each in value.elements], room):
                yield etcd.BucketOperation(change_set=etcd.BucketSetChange(add=batch))
        case "register":
            for sibling in value.siblings:  # Without a context, none replaces another one.
                yield etcd.BucketOperation(assign=sibling)
        case _:
            for batch in _batches(_field_changes(value, room), room):
                yield etcd.BucketOperation(change_map=etcd.BucketMapChange(update=batch))


def _field_changes(value: Any, room: int) -> Iterator[tuple[Any, Any, int]]:
    """The changes that create the fields of a map, for `_batches`."""
    for each in value.fields:
        field = etcd.BucketFieldName(name=each.name, type=each.value.type)
        for operation in _operations(each.value, room - field.ByteSize()):
            change = etcd.BucketFieldChange(field=field, operation=operation)
            yield change, (field.name, field.type), change.ByteSize()


def _batches(parts: Iterable[tuple[Any, Any, int]], room: int) -> Iterator[list[Any]]:
    """Divide parts, each with its name and size, among requests. A request can have each name only once."""
    batch: dict[Any, Any] = {}
    used = 0
    for part, name, size in parts:
        if batch and (name in batch or used + size > room):
            yield list(batch.values())
            batch, used = {}, 0
        batch[name] = part
        used += size + 4  # With its tag and length.
    if batch:
        yield list(batch.values())
