"""Regular backups of buckets: `NAME@BUCKET-20270131T235900Z.jsonl`, in the directory of the other ones.

The data of a bucket is on several members. So the server reads it, and passes it to this process, which writes the
file. The process asks for each page with an empty line. So it never has more than one.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, BinaryIO

import msgspec

from ostraka.api import etcd
from ostraka.backup import bucket_file
from ostraka.backup.directory import BackupDirectory
from ostraka.backup.low_priority import lower_priority
from ostraka.backup.pages import received_pages
from ostraka.errors import StorageError


def _pages(source: BinaryIO, requests: BinaryIO) -> Iterator[Any]:
    return map(etcd.BucketScanResponse.FromString, received_pages(source, requests, "bucket"))


def main() -> int:
    """Save a backup of a bucket if one is due.

    Arguments: backup directory, member name, interval in seconds, number of backups to keep, path of the record, and
    the `Bucket` message in hexadecimal digits.
    """
    lower_priority()
    path, member, seconds, keep, record, settings = sys.argv[1:]
    bucket = etcd.Bucket.FromString(bytes.fromhex(settings))
    directory = BackupDirectory(
        Path(path), member, timedelta(seconds=float(seconds)), int(keep), bucket.name, bucket_file.SUFFIX
    )
    pairs = (pair for page in _pages(sys.stdin.buffer, sys.stdout.buffer) for pair in page.pairs)
    try:
        report = directory.save(datetime.now(UTC), lambda: ("", bucket_file.lines(bucket, pairs)), Path(record))
    except (StorageError, OSError) as error:
        sys.stderr.write(f"{error}\n")
        return 1
    sys.stdout.buffer.write(msgspec.json.encode(report))
    return 0


if __name__ == "__main__":
    sys.exit(main())
