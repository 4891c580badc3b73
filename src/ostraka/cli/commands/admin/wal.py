"""`ostraka wal`: checks or prints the write-ahead log of a member. It changes nothing, so the member may be running."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Callable, Iterator, Sequence
from enum import IntEnum
from pathlib import Path
from typing import Any, Final

import msgspec

from ostraka.buckets.records import BUCKET_RECORDS
from ostraka.cli.exit_codes import DONE, NOT_DONE, WRONG_USAGE
from ostraka.cli.paths import path_argument
from ostraka.cli.printing import readable
from ostraka.consensus.engines import ENGINES
from ostraka.database.commands import decode_command
from ostraka.database.execution.signed import commands_in, decode_signed
from ostraka.errors import Corruption, StorageError
from ostraka.model.ids import BUCKETS, DEFAULT_GROUP
from ostraka.model.requests import Batch, Request, unpack
from ostraka.node.basics.state_location import record_decoder
from ostraka.sharding.commands import decode_command as decode_sharded_command
from ostraka.storage.birth_record import read_birth
from ostraka.storage.identity import FILE, RECOVER_ADVICE, Identity, read_identity
from ostraka.storage.log import log_end
from ostraka.storage.log.hard_state import read_hard_states
from ostraka.storage.log.log_directory import DirectoryFiles
from ostraka.storage.log.segment import Contents
from ostraka.storage.log.wal import read_segments, segment_name
from ostraka.text import printable

MAX_PRINTED_BYTES: Final = 60  # Longer keys and values are shortened to this length.


def verify(arguments: Sequence[str]) -> int:
    """Run `ostraka wal verify DIRECTORY`. Returns the exit code."""
    parser = _parser("verify", "Check the whole log for damage: the checksum of each record, and missing segments.")
    return _read_log(parser.parse_args(arguments).directory, _verify)


def dump(arguments: Sequence[str]) -> int:
    """Run `ostraka wal dump DIRECTORY`. Returns the exit code."""
    parser = _parser("dump", "Print the records of the log: sequence number, group and content.")
    parser.add_argument(
        "--from", type=int, default=0, dest="first", metavar="N", help="first sequence number to print; default: 0"
    )
    options = parser.parse_args(arguments)
    return _read_log(options.directory, lambda files, identity: _dump(files, identity, options.first))


def _parser(name: str, description: str) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog=f"ostraka wal {name}", description=description)
    parser.add_argument("directory", type=path_argument, help="the --data-dir of a member; nothing in it is changed")
    return parser


def _read_log(directory: Path, read: Callable[[DirectoryFiles, Identity], None]) -> int:
    """Run `read` on a data directory, and print its errors. Returns the exit code."""
    files = DirectoryFiles(directory)
    try:
        identity = read_identity(files)
        if identity is None:
            print(f"ostraka wal: {directory} is not a data directory: it has no file named {FILE}", file=sys.stderr)
            return WRONG_USAGE
        read(files, identity)
    except Corruption as damage:
        print(f"ostraka wal: {damage}", file=sys.stderr)
        print(
            "What to do: start the member. In a cluster of three or more members, it copies its log from the others.\n"
            f"With fewer members, {RECOVER_ADVICE}.",
            file=sys.stderr,
        )
        return NOT_DONE
    except FileNotFoundError as error:
        print(f"ostraka wal: {error}; a running member may have just removed this file: try again", file=sys.stderr)
        return NOT_DONE
    except (StorageError, OSError) as error:
        print(f"ostraka wal: {error}", file=sys.stderr)
        return NOT_DONE
    return DONE


def _verify(files: DirectoryFiles, identity: Identity) -> None:
    print(f"member {identity.member:x} of cluster {identity.cluster:x}, disk {identity.disk:x}")
    records = torn = 0
    for contents in read_segments(files, identity):
        count = contents.next - contents.header.first
        records += count
        torn = contents.torn
        print(
            f"{segment_name(contents.header.number)}: {count} records in {len(contents.batches)} batches, "
            f"{contents.end} bytes"
        )
    if torn:
        print(f"then an incomplete write of {torn} bytes, which was never acknowledged")
    if records and not log_end.noted_sequence(files, identity):
        print(f"the log's length was not checked: the file {log_end.FILE} is missing, damaged or outdated")
    read_hard_states(files)
    print(f"the log is intact: {records} records")


def _dump(files: DirectoryFiles, identity: Identity, first: int) -> None:
    engine = ENGINES.get(read_birth(files).consensus.partition(":")[0])
    decode = record_decoder(engine.record if engine else Any)  # Records of a user's engine appear as plain values.
    decode_bucket = record_decoder(BUCKET_RECORDS)
    for contents in read_segments(files, identity):
        print(segment_name(contents.header.number))
        for sequence, group, payload in _records(contents):
            if sequence >= first:
                if group == BUCKETS:
                    print(f"{sequence or 'copied':>10}  buckets  {text_of_record(decode_bucket(payload))}")
                    continue
                # All other groups belong to sharded keyspaces.
                commands = decode_command if group == DEFAULT_GROUP else decode_sharded_command
                print(f"{sequence or 'copied':>10}  group {group}  {text_of_record(decode(payload), commands)}")


def _records(contents: Contents) -> Iterator[tuple[int, int, bytes]]:
    """Sequence number, group and payload of each record.

    Records that were copied from earlier segments come first. Their number is 0.
    """
    copied = len(contents.records) - sum(len(records) for _, _, records in contents.batches)
    for group, payload, _ in contents.records[:copied]:
        yield 0, group, payload
    for position, _, records in contents.batches:
        for sequence, (group, payload, _) in enumerate(records, position.first):
            yield sequence, group, payload


def text_of_record(value: Any, decode: Callable[[bytes], Any] = decode_command) -> str:
    """A record as one line of text. Fields with default values are left out.

    `decode`: decodes the commands in requests.
    """
    match value:
        case Batch():
            return f"from {value.origin:x}: {text_of_record(unpack(value.requests), decode)}"
        case Request():
            session = f"{value.client:x}/{value.number} " if value.client else ""
            if value.signature:
                return session + ", ".join(map(text_of_record, commands_in(decode_signed(value.payload))))
            return session + text_of_record(decode(value.payload))
        case msgspec.Struct():
            defaults = {field.name: field.default for field in msgspec.structs.fields(value)}
            parts = [(name, getattr(value, name)) for name in value.__struct_fields__]
            given = [f"{name}={text_of_record(part, decode)}" for name, part in parts if part != defaults[name]]
            return f"{type(value).__name__}({', '.join(given)})"
        case bytes():
            return (
                repr(readable(value))
                if len(value) <= MAX_PRINTED_BYTES
                else f"{readable(value[:MAX_PRINTED_BYTES])!r}… ({len(value)} bytes)"
            )
        case IntEnum():
            return value.name
        case tuple() if not hasattr(value, "_fields"):
            return f"[{', '.join([text_of_record(item, decode) for item in value])}]"
        case _:
            return printable(str(value))
