"""The file with a backup of one bucket: lines of JSON.

The first line has the bucket's settings, each following one a key with its value (`BucketPair`), and the last one the
number of keys. So an incomplete file is noticed.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, Final

from google.protobuf.json_format import MessageToDict, ParseError

from ostraka.api import etcd
from ostraka.api.protobuf_json import parse_message
from ostraka.errors import Refused
from ostraka.text import NotText, read_lines

FORMAT: Final = 1
SUFFIX: Final = ".jsonl"


def lines(bucket: Any, pairs: Iterable[Any]) -> Iterator[bytes]:
    """The lines of a backup. `bucket`: the `Bucket` message; `pairs`: `BucketPair` messages."""
    yield _line({"ostraka_bucket_backup": FORMAT, "bucket": _as_dict(bucket)})
    count = 0
    for pair in pairs:
        pair.ClearField("context")
        yield _line(_as_dict(pair))
        count += 1
    yield _line({"keys": count})


def check(path: Path) -> tuple[Any, int]:
    """Read a whole file. Returns the bucket's settings, and the number of its keys. Raises as `read` does."""
    settings, pairs = read(path)
    return settings, sum(1 for _ in pairs)


def read(path: Path) -> tuple[Any, Iterator[Any]]:
    """The saved bucket's settings, and its pairs. Raises OSError, or Refused on reaching damage or an early end."""
    messages = _messages(path)
    return next(messages), messages


def _messages(path: Path) -> Iterator[Any]:
    try:
        with path.open("rb") as file:
            documents = (json.loads(line) for line in read_lines(file) if line.strip())
            first: Any = next(documents, {})
            if first["ostraka_bucket_backup"] > FORMAT:
                raise Refused(
                    f"{path} was saved by a newer version of Ostraka: restore it with that version; nothing was written"
                )
            yield parse_message(first["bucket"], etcd.Bucket(), ignore_unknown_fields=True)
            last: Any = next(documents, {})
            count = 0
            for following in documents:
                yield parse_message(last, etcd.BucketPair())
                last, count = following, count + 1
            if last["keys"] == count:
                return
    except NotText as error:
        raise Refused(f"{path}, {error}, or use another backup; nothing was written") from None
    except (ValueError, TypeError, KeyError, ParseError, RecursionError):
        pass
    raise Refused(f"{path} is no complete backup of a bucket: use another one; nothing was written")


def _line(document: Any) -> bytes:
    return json.dumps(document).encode() + b"\n"


def _as_dict(message: Any) -> Any:
    return MessageToDict(message, preserving_proto_field_name=True)
