"""The locations that hold the files of a backup: a directory, or a prefix in an S3-compatible store."""

from __future__ import annotations

import io
import logging
import os
import re
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final, Protocol, TypeVar

from ostraka.backup.scratch import scratch_directory
from ostraka.errors import ConfigurationError
from ostraka.model.paths import NEEDS_BOTO3, S3_ENCRYPTION, parse_s3_url, s3_encryption
from ostraka.system.files import OPENER, delete, replace, sync_directory
from ostraka.system.users import make_private_directory
from ostraka.system.whole_files import WholeFile

OnBytes = Callable[[int], None]
"""Gets the size of each chunk of a transfer. It is called in several threads."""

Item = TypeVar("Item")
Result = TypeVar("Result")

MAX_PARALLEL_REQUESTS: Final = 8
ITEMS_PER_THREAD: Final = 16  # Fewer requests are not worth a thread.
CHUNK_BYTES: Final = 1 << 20
DOWNLOAD_CHUNK_BYTES: Final = 64 << 10  # A broken connection loses the chunk that it was receiving.
MAX_DOWNLOAD_ATTEMPTS: Final = 6  # In a row, without a new chunk.
RESUME_PAUSE = 0.2  # Seconds before the second of these attempts. It doubles for each additional one.
UPLOAD_PART_BYTES: Final = 32 << 20  # S3 takes 10,000 parts, so a link has at most 312 GiB.

_ADVICE: Final = {  # Advice by an error's class or code. For uploads, boto3 has the code only in its text.
    r"\(NoSuchBucket\)": "create the bucket, or correct its name",
    r"^(No|Partial)Credentials": "set $AWS_ACCESS_KEY_ID and $AWS_SECRET_ACCESS_KEY, or give this machine a role",
    r"\(InvalidAccessKeyId\)": "correct $AWS_ACCESS_KEY_ID, or set $AWS_ENDPOINT_URL to the store that knows it",
    r"\(SignatureDoesNotMatch\)": "correct $AWS_SECRET_ACCESS_KEY",
    r"\((Expired|Invalid)Token": "renew the temporary credentials",
    r"\(AccessDenied\).*(PutObject|MultipartUpload)": (
        "let the policies of the user and the bucket allow this operation; "
        f"if they demand encryption, set ${S3_ENCRYPTION}"
    ),
    r"\((AccessDenied|403)\)": "let the policies of the user and the bucket allow this operation",
    r"\(RequestTimeTooSkewed\)": "set this machine's clock",
    r"\((PermanentRedirect|AuthorizationHeaderMalformed)\)": "set $AWS_DEFAULT_REGION to the bucket's region",
    r"\(InvalidObjectState\)": "retrieve the backup's files from the archive's storage class first",
    r"Object Lock param": "remove the setting request_checksum_calculation, or its variable",
    r"\((XAmzContentSHA256Mismatch|MissingContentLength|NotImplemented)\)|x-amz-(sdk-)?checksum": (
        "if this store lacks Amazon's checksums, set $AWS_REQUEST_CHECKSUM_CALCULATION to when_required"
    ),
    r"^SSLError": "check the scheme of $AWS_ENDPOINT_URL, or give the store's CA in $AWS_CA_BUNDLE",
    r"^(\w*Connect|ReadTimeout)|Invalid endpoint": "check $AWS_ENDPOINT_URL, and that the store can be reached",
}


class Archived(OSError):
    """A file is in a storage class from which it must be retrieved before it can be read."""


_ERROR_CLASSES: Final = {"(InvalidObjectState)": Archived, "(NoSuchKey)": FileNotFoundError}


class Location(Protocol):
    """A folder of files, each of which appears whole or not at all. All methods raise OSError."""

    def names(self, prefix: str = "") -> list[str]: ...
    def delete(self, name: str) -> None: ...

    def stamps(self, prefix: str = "") -> dict[str, str]:
        """For each file, a text that changes whenever the file is written."""

    def download(self, name: str) -> Iterator[bytes]: ...

    def upload(self, name: str, chunks: Iterator[bytes]) -> None:
        """Store a file without a local copy. If `chunks` raises, nothing is stored."""

    def read(self, name: str) -> bytes:
        """The content of a small file."""

    def reading(self, name: str, on_bytes: OnBytes) -> AbstractContextManager[Path]:
        """A local file with this file's content."""

    def staging(self) -> AbstractContextManager[Path]:
        """A local directory in which the caller writes a `WholeFile`, and then calls `store`."""

    def store(self, path: Path, name: str, on_bytes: OnBytes) -> None: ...

    def create(self, name: str, content: bytes) -> None:
        """Store a small file. Raises FileExistsError."""


def in_parallel(request: Callable[[Item], Result], items: Sequence[Item]) -> list[Result]:
    """Make a request for each item. Unlike an executor's threads, these let the process end while a location hangs."""
    waiting = deque(enumerate(items))
    results: dict[int, Result] = {}
    errors: list[BaseException] = []

    def work() -> None:
        while not errors:
            try:
                index, item = waiting.popleft()
            except IndexError:
                return
            try:
                results[index] = request(item)
            except BaseException as error:  # noqa: BLE001 - The caller's thread raises it.
                errors.append(error)

    count = min(len(items) // ITEMS_PER_THREAD, MAX_PARALLEL_REQUESTS - 1)
    threads = [threading.Thread(target=work, name="ostraka-location", daemon=True) for _ in range(count)]
    for thread in threads:
        thread.start()
    work()
    for thread in threads:
        thread.join()
    if errors:
        raise errors[0]
    return [results[index] for index in range(len(items))]


def location_of(text: str) -> Location:
    """The location with this path or URL. Raises ConfigurationError, OSError."""
    s3_address = parse_s3_url(text, "the location")
    return Directory(Path(text)) if s3_address is None else S3Prefix(*s3_address)


class Directory:
    """A `Location` in the file system."""

    def __init__(self, path: Path) -> None:
        self.path: Final = path

    def names(self, prefix: str = "") -> list[str]:
        return [name for name in os.listdir(self.path) if name.startswith(prefix)] if self.path.exists() else []

    def stamps(self, prefix: str = "") -> dict[str, str]:
        stamps = {}
        for name in self.names(prefix):
            with suppress(FileNotFoundError):
                stat = os.stat(f"{self.path}/{name}")
                stamps[name] = f"{stat.st_size} {stat.st_ctime_ns}"
        return stamps

    def download(self, name: str) -> Iterator[bytes]:
        with open(self.path / name, "rb", opener=OPENER) as file:
            while chunk := file.read(CHUNK_BYTES):
                yield chunk

    def upload(self, name: str, chunks: Iterator[bytes]) -> None:
        self._make()
        with WholeFile(self.path / name) as new:
            for chunk in chunks:
                new.file.write(chunk)
                new.sync_evenly()
            new.finish()

    def delete(self, name: str) -> None:
        delete(self.path / name)

    def read(self, name: str) -> bytes:
        return (self.path / name).read_bytes()

    def reading(self, name: str, on_bytes: OnBytes) -> AbstractContextManager[Path]:
        return nullcontext(self.path / name)

    def staging(self) -> AbstractContextManager[Path]:
        self._make()
        return nullcontext(self.path)

    def _make(self) -> None:
        for directory in reversed([self.path, *self.path.parents]):
            if not directory.exists():
                make_private_directory(directory)
                sync_directory(directory.parent)

    def store(self, path: Path, name: str, on_bytes: OnBytes) -> None:
        replace(path, self.path / name)
        sync_directory(self.path)

    def create(self, name: str, content: bytes) -> None:
        self._make()
        with WholeFile(self.path / name) as new:
            new.file.write(content)
            new.finish(replaces=False)


class _ChunkReader(io.RawIOBase):
    """Chunks as a file."""

    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks: Final = filter(None, chunks)
        self._rest = memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        rest = self._rest or memoryview(next(self._chunks, b""))
        size = min(len(rest), len(buffer))
        buffer[:size] = rest[:size]
        self._rest = rest[size:]
        return size


def _hide_debug_messages() -> None:
    """Keep botocore out of a debug log, unless a program asks for it by name. Its messages have the credentials."""
    logger = logging.getLogger("botocore")
    if logger.level == logging.NOTSET and logger.isEnabledFor(logging.DEBUG):
        logger.setLevel(logging.INFO)


class S3Prefix:
    """A `Location` in an S3-compatible store. boto3 finds its address and credentials, as for the program `aws`."""

    def __init__(self, bucket: str, prefix: str) -> None:
        try:
            import boto3.exceptions
            import botocore.exceptions as errors
            import botocore.session
            from urllib3.exceptions import HTTPError
        except ImportError:
            raise ConfigurationError(NEEDS_BOTO3) from None
        self._bucket: Final = bucket
        self._prefix: Final = prefix and f"{prefix}/"
        self._body_errors: Final = (errors.HTTPClientError, errors.IncompleteReadError, HTTPError)
        self._errors: Final = (
            boto3.exceptions.Boto3Error,
            errors.BotoCoreError,
            errors.ClientError,
            HTTPError,
            ValueError,
        )
        # Each upload must pass it. The client's event handlers would miss the uploads that boto3 leaves to awscrt.
        self._encryption: Final = s3_encryption(os.environ)
        _hide_debug_messages()
        with self._as_os_errors():
            session = botocore.session.get_session()
            # Dates stay texts, as in the program `aws`. Parsing them takes most of a listing's time.
            session.get_component("response_parser_factory").set_parser_defaults(timestamp_parser=lambda text: text)
            self._store: Final = boto3.Session(botocore_session=session).client("s3")

    @contextmanager
    def _as_os_errors(self) -> Iterator[None]:
        try:
            yield
        except self._errors as error:
            advice = next((f": {text}" for sign, text in _ADVICE.items() if re.search(sign, repr(error))), "")
            kind = next((kind for code, kind in _ERROR_CLASSES.items() if code in str(error)), OSError)
            raise kind(f"s3://{self._bucket}/{self._prefix}: {str(error).rstrip('.')}{advice}") from error

    def names(self, prefix: str = "") -> list[str]:
        return list(self._list(prefix))

    def stamps(self, prefix: str = "") -> dict[str, str]:
        return {
            name: f"{entry['Size']} {entry.get('ETag')} {entry.get('StorageClass')}"
            for name, entry in self._list(prefix).items()
        }

    def _list(self, prefix: str) -> dict[str, Any]:
        with self._as_os_errors():
            listing = self._store.get_paginator("list_objects_v2")
            pages = listing.paginate(Bucket=self._bucket, Prefix=self._prefix + prefix, Delimiter="/")
            return {
                entry["Key"].removeprefix(self._prefix): entry for page in pages for entry in page.get("Contents", ())
            }

    def download(self, name: str) -> Iterator[bytes]:
        """Continue wherever a connection breaks. botocore repeats a request only until its body begins."""
        request = {"Bucket": self._bucket, "Key": self._prefix + name}
        received = 0
        failures = 0
        with self._as_os_errors():
            while True:
                response = self._store.get_object(**request)
                # A store without ranges sends the whole file again.
                position = received if "ContentRange" in response else 0
                try:
                    with closing(response["Body"]) as body:
                        for chunk in body.iter_chunks(DOWNLOAD_CHUNK_BYTES):
                            if new := chunk[received - position :]:
                                received += len(new)
                                failures = 0
                                yield new
                            position += len(chunk)
                    return
                except self._body_errors:
                    failures += 1
                    if failures == MAX_DOWNLOAD_ATTEMPTS:
                        raise
                time.sleep(RESUME_PAUSE * 2 ** (failures - 1))
                if received:
                    request["Range"] = f"bytes={received}-"
                    if "ETag" in response:  # The halves of two versions would look like damage.
                        request["IfMatch"] = response["ETag"]

    def upload(self, name: str, chunks: Iterator[bytes]) -> None:
        from boto3.s3.transfer import TransferConfig

        config = TransferConfig(multipart_chunksize=UPLOAD_PART_BYTES, max_concurrency=2)
        config.max_in_memory_upload_chunks = 2
        with self._as_os_errors(), io.BufferedReader(_ChunkReader(chunks)) as file:
            key = self._prefix + name
            self._store.upload_fileobj(file, self._bucket, key, ExtraArgs=dict(self._encryption), Config=config)

    def delete(self, name: str) -> None:
        with self._as_os_errors():
            self._store.delete_object(Bucket=self._bucket, Key=self._prefix + name)

    def read(self, name: str) -> bytes:
        return b"".join(self.download(name))

    @contextmanager
    def reading(self, name: str, on_bytes: OnBytes) -> Iterator[Path]:
        from boto3.exceptions import RetriesExceededError

        with scratch_directory() as directory:
            path = directory / name
            with self._as_os_errors():
                try:
                    self._store.download_file(self._bucket, self._prefix + name, str(path), Callback=on_bytes)
                except RetriesExceededError:  # boto3 uses several connections, but begins each broken part again.
                    with path.open("wb") as file:
                        for chunk in self.download(name):
                            on_bytes(file.write(chunk))
            yield path

    @contextmanager
    def staging(self) -> Iterator[Path]:
        with TemporaryDirectory(prefix="ostraka-", ignore_cleanup_errors=True) as directory:
            yield Path(directory)

    def store(self, path: Path, name: str, on_bytes: OnBytes) -> None:
        with self._as_os_errors():
            key = self._prefix + name
            self._store.upload_file(str(path), self._bucket, key, ExtraArgs=dict(self._encryption), Callback=on_bytes)

    def create(self, name: str, content: bytes) -> None:
        request = {"Bucket": self._bucket, "Key": self._prefix + name, "Body": content, **self._encryption}
        with self._as_os_errors():
            try:
                self._store.put_object(IfNoneMatch="*", **request)
            except self._store.exceptions.ClientError as error:
                code = error.response["Error"].get("Code")
                if code == "NotImplemented":  # This store has no conditional writes.
                    self._store.put_object(**request)
                elif code != "PreconditionFailed":
                    raise
                elif self.read(name) != content:  # boto3 repeats after a lost reply.
                    raise FileExistsError(name) from error
