"""`ostraka txn`: executes a transaction that is given as a JSON document.

The document has the format of etcd's JSON API, except that keys and values are plain text. With `--base64` they are in
base64, as in etcd.
"""

from __future__ import annotations

import argparse
import base64
import json
import os
import sys
from collections.abc import Sequence
from typing import Any

from ostraka.api import etcd
from ostraka.cli.exit_codes import WRONG_USAGE
from ostraka.cli.options import add_consistency_options, add_keyspace_option, command_parser
from ostraka.cli.printing import Cell
from ostraka.cli.request import Table, key_value_lines, send_request
from ostraka.text import NotText, invisible_hint

EXAMPLE = """\
example: create the key "lock" if it does not exist; else print its value:
  ostraka txn '{
    "compare": [{"key": "lock", "target": "CREATE", "result": "EQUAL", "create_revision": 0}],
    "success": [{"request_put": {"key": "lock", "value": "me"}}],
    "failure": [{"request_range": {"key": "lock"}}]
  }'
"""
_BYTES_FIELDS = ("key", "range_end", "value")
"""Fields that are base64 in etcd's JSON."""


def txn(arguments: Sequence[str]) -> int:
    """Run `ostraka txn [DOCUMENT]`. Returns the exit code."""
    parser = command_parser(
        "txn",
        "Execute a transaction in one atomic step. If all comparisons in `compare` are true,\n"
        "it executes the operations in `success`, else those in `failure`.",
    )
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    parser.epilog = EXAMPLE
    parser.add_argument(
        "document", nargs="?", default="-", help="transaction in JSON; default: -, read it from standard input"
    )
    parser.add_argument(
        "--base64", action="store_true", help="keys and values in DOCUMENT are in base64, as in etcd's JSON API"
    )
    add_keyspace_option(parser)
    add_consistency_options(parser)
    options = parser.parse_args(arguments)
    # The document is UTF-8, whatever the terminal's encoding is.
    argument = os.fsencode(options.document).decode("utf-8", "surrogateescape")
    document = sys.stdin.buffer.read() if argument == "-" else argument.removeprefix("\ufeff")
    try:
        request = parse_txn(document, options.base64)
    except ValueError as error:
        print(f"ostraka txn: {error}; see ostraka txn --help for an example", file=sys.stderr)
        return WRONG_USAGE
    return send_request(options, "/etcdserverpb.KV/Txn", request, _lines, _TABLE)


def parse_txn(text: str | bytes, in_base64: bool = False) -> Any:
    """The `etcd.TxnRequest` for a JSON document. Raises ValueError if the document is invalid."""
    from google.protobuf.json_format import ParseError

    from ostraka.api.protobuf_json import parse_message

    try:
        document = json.loads(text)
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise ValueError(f"standard input, {NotText(line)}") from None
    except json.JSONDecodeError as error:
        raise ValueError(f"the document is not valid JSON: {error}{invisible_hint(error.doc)}") from None
    except RecursionError:
        raise ValueError("the document is nested too deeply") from None
    if not isinstance(document, dict):
        raise ValueError("the document is not a JSON object with compare, success and failure")
    try:
        return parse_message(document if in_base64 else _to_base64(document), etcd.TxnRequest())
    except (ParseError, RecursionError) as error:
        raise ValueError(f"the document is not a valid transaction: {error}") from None


def _to_base64(part: Any) -> Any:
    """Convert the keys and values in a part of the document to base64, as protobuf's JSON parser expects it."""
    if isinstance(part, list):
        return [_to_base64(item) for item in part]
    if not isinstance(part, dict):
        return part
    return {
        name: base64.b64encode(value.encode("utf-8", "surrogateescape")).decode()
        if name in _BYTES_FIELDS and isinstance(value, str)
        else _to_base64(value)
        for name, value in part.items()
    }


def _lines(reply: Any) -> list[Cell]:
    lines: list[Cell] = ["SUCCESS" if reply.succeeded else "FAILURE"]
    for response in reply.responses:
        match response.WhichOneof("response"):
            case "response_range":
                lines += ["", *key_value_lines(response.response_range.kvs)]
            case "response_put":
                lines += ["", "OK", *key_value_lines(_previous(response.response_put))]
            case "response_delete_range":
                deleted = response.response_delete_range
                lines += ["", str(deleted.deleted), *key_value_lines(deleted.prev_kvs)]
            case "response_txn":
                lines += ["", *_lines(response.response_txn)]
    return lines


def _rows(reply: Any, number: str = "") -> list[Sequence[object]]:
    """A row for each response. Responses of a nested transaction are numbered after it: 3.1, 3.2."""
    rows: list[Sequence[Cell]] = [(number or "-", "txn", "success" if reply.succeeded else "failure")]
    for position, response in enumerate(reply.responses, 1):
        here = f"{number}.{position}" if number else str(position)
        match response.WhichOneof("response"):
            case "response_range":
                kvs = response.response_range.kvs
                rows += [(here, "range", (kv.key, " = ", kv.value)) for kv in kvs]
                if not kvs:
                    rows.append((here, "range", ""))
            case "response_put":
                rows.append((here, "put", "OK"))
            case "response_delete_range":
                rows.append((here, "delete", response.response_delete_range.deleted))
            case "response_txn":
                rows += _rows(response.response_txn, here)
    return rows


_TABLE: Table = (("number", "operation", "result"), _rows)


def _previous(response: Any) -> Sequence[Any]:
    return [response.prev_kv] if response.HasField("prev_kv") else []
