"""The regular backup of one bucket. The member reads all values, and passes them to the process that saves them.

The backup has every write that was acknowledged before it began. So enough owners of each key must answer.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from ostraka.api import etcd
from ostraka.backup.pages import REQUEST, framed
from ostraka.buckets.placement import PARTITIONS
from ostraka.buckets.requests import BucketReply, Scan, Scanned
from ostraka.errors import OstrakaError
from ostraka.model.buckets import Bucket
from ostraka.server.rpc.member import Member
from ostraka.server.tasks.backup_process import BackupProcess
from ostraka.translation.buckets import bucket_message, value_message

PAGE_ROWS: Final = 100
"""Maximum number of rows in a page. Clients' requests are served between two pages."""


class BucketBackup:
    """A running backup, which ends after `ended` was called or after `stop`."""

    def __init__(
        self, member: Member, bucket: Bucket, arguments: Sequence[str], ended: Callable[[str, bytes], None]
    ) -> None:
        """`arguments`: those of `bucket_directory.main` before the bucket.

        `ended` gets the reason if the backup has failed, else "", and the process's report.
        """
        self._member: Final = member
        self._bucket: Final = bucket
        self._ended: Final = ended
        self._report = b""
        self._partition = 0
        self._after: bytes | None = None  # The last row that was read of this partition.
        self._stopped = False
        settings = bucket_message(bucket).SerializeToString().hex()
        self._process: Final = BackupProcess(
            "bucket_directory", (*arguments, settings), self._received, self._end, has_input=True
        )

    def stop(self) -> None:
        """Abort the backup."""
        self._stopped = True
        self._process.stop()

    def _received(self, output: bytes) -> None:
        if output != REQUEST:
            self._report += output
        elif self._partition == PARTITIONS:
            self._process.write(framed(b""))
        else:
            self._read()

    def _read(self) -> None:
        buckets, number = self._member.buckets, self._bucket.number
        if buckets.get(self._bucket.name) != self._bucket:
            self._fail("the bucket was deleted during the backup")
            return
        read = buckets.backup_quorum(self._bucket)
        buckets.ask(Scan(number, self._partition, self._after, PAGE_ROWS, read, waits=True), self._answered)

    def _answered(self, reply: BucketReply | None, error: OstrakaError | None) -> None:
        if self._stopped:
            return
        if not isinstance(reply, Scanned):
            status = self._member.buckets.status()
            lost = ", ".join([f"{node:x}" for node in status.unreachable]) if status is not None else ""
            hint = (
                f"; this member can't reach {lost}: see `ostraka bucket ring --help` if a disk is lost" if lost else ""
            )
            self._fail(f"too few owners answered, so acknowledged writes could be missing: {error}{hint}")
            return
        self._after = reply.next
        self._partition += reply.next is None
        pairs = [
            etcd.BucketPair(key=key, value=value_message(self._bucket.type, value)) for key, value, _ in reply.rows
        ]
        page = etcd.BucketScanResponse(pairs=pairs).SerializeToString()
        if page:
            self._process.write(framed(page))
        else:
            self._member.host.clock.call_soon(partial(self._received, REQUEST))  # An empty page would be the end.

    def _fail(self, reason: str) -> None:
        self.stop()
        self._end(reason)

    def _end(self, failure: str) -> None:
        self._stopped = True
        self._ended(failure, self._report)
