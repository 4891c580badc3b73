"""`ostraka bucket save` and `restore`: backups of one bucket. `backup.bucket_file` has their format."""

from __future__ import annotations

import shutil
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from ostraka.admin.backup.buckets import (
    bucket_pairs,
    create_bucket,
    find_bucket,
    has_exactly,
    hint_warning,
    put_values,
    save_bucket,
)
from ostraka.api import etcd
from ostraka.backup import bucket_file
from ostraka.backup.scratch import scratch_directory
from ostraka.cli.argument_types import integer
from ostraka.cli.connection import open_client
from ostraka.cli.exit_codes import DONE, NOT_DONE, print_error
from ostraka.cli.options import command_parser
from ostraka.cli.paths import path_argument
from ostraka.cli.printing import print_result
from ostraka.client import Client
from ostraka.client.bucket_creation import LIST
from ostraka.errors import OstrakaError, OutcomeUnknown, Refused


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
            bucket = find_bucket(client, options.bucket)
            if warning := hint_warning(client, bucket):
                print(f"ostraka: warning: {warning}", file=sys.stderr)
            count = save_bucket(client, bucket, options.file, options.read)
    except OSError as error:
        print(f"ostraka bucket save: {error}; nothing was saved", file=sys.stderr)
        return NOT_DONE
    except OstrakaError as error:
        return print_error(error)
    print_result(options.output, f"{count} keys of the bucket {options.bucket} are saved", keys=count)
    return DONE


def restore(arguments: Sequence[str]) -> int:
    """Run `ostraka bucket restore BUCKET FILE`. Returns the exit code."""
    parser = command_parser(
        "bucket restore",
        "Put all values of a saved bucket into an empty bucket of the same type. If there is no such bucket, create it "
        "with the saved settings.",
    )
    parser.add_argument("bucket")
    parser.add_argument(
        "file", type=path_argument, help="made by `ostraka bucket save`, or a scheduled backup (NAME@BUCKET-….jsonl)"
    )
    options = parser.parse_args(arguments)
    try:
        with _regular_file(options.file) as path, ExitStack() as stack:
            saved, count = bucket_file.check(path)
            client = stack.enter_context(open_client(options))
            bucket = _found_or_created(client, options.bucket, saved)
            if bucket.type != saved.type:
                raise Refused(
                    f"{options.file} has values of the type {saved.type}, but the bucket {options.bucket} has the type "
                    f"{bucket.type}: restore to a new bucket; nothing was written"
                )
            _, pairs = bucket_file.read(path)
            if next(bucket_pairs(client, options.bucket), None) is None:
                _put_all(client, options.bucket, pairs)
                result = f"{count} keys are restored to the bucket {options.bucket}"
            elif has_exactly(client, options.bucket, pairs):
                result = f"the bucket {options.bucket} has exactly these {count} keys already; nothing was changed"
            else:
                raise Refused(f"the bucket {options.bucket} has keys already: create a new one; nothing was written")
    except OSError as error:
        print(f"ostraka bucket restore: {error}; nothing was written", file=sys.stderr)
        return NOT_DONE
    except OstrakaError as error:
        return print_error(error)
    print_result(options.output, result, keys=count)
    return DONE


@contextmanager
def _regular_file(path: Path) -> Iterator[Path]:
    """This file, or a copy if it is a pipe, which can't be read twice."""
    if path.is_file():
        yield path
        return
    with scratch_directory() as directory:
        copy = directory / "backup"
        with path.open("rb") as pipe, copy.open("wb") as file:
            shutil.copyfileobj(pipe, file)
        yield copy


def _found_or_created(client: Client, name: str, saved: Any) -> Any:
    """The settings of a bucket, which is created with the saved settings if it does not exist. Raises Refused."""
    for bucket in client.call(LIST, etcd.BucketListRequest()).buckets:
        if bucket.name == name:
            return bucket
    return create_bucket(client, name, saved)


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
