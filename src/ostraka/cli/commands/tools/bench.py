"""`ostraka bench`: measures a cluster with a standard benchmark."""

from __future__ import annotations

import argparse
import asyncio
import sys
import time
from collections.abc import Sequence
from typing import Any, Final

from ostraka.api import etcd
from ostraka.cli.argument_types import integer, whole_seconds
from ostraka.cli.connection import client_arguments
from ostraka.cli.options import command_parser
from ostraka.cli.printing import print_as
from ostraka.cli.tpcc.conditions import CONDITIONS, broken_conditions
from ostraka.cli.tpcc.loading import load
from ostraka.cli.tpcc.measurement import COLUMNS, run_clients
from ostraka.cli.tpcc.tables import PREFIX, Sizes
from ostraka.client import AsyncClient
from ostraka.errors import OstrakaError, Refused
from ostraka.model import refusal_texts

MAX_SHOWN_ERRORS: Final = 10  # Maximum number of errors of each kind that are printed.
REQUEST_TIMEOUT: Final = 30.0
"""Default time limit of a request in seconds, since many clients can overload a small cluster."""
CREATE: Final = "/ostraka.v1.Keyspaces/Create"


def tpcc(arguments: Sequence[str]) -> int:
    """Run `ostraka bench tpcc`. Returns the exit code: 1 if a condition does not hold."""
    parser = command_parser(
        "bench tpcc",
        "Run TPC-C, without pauses between the transactions, and check its consistency conditions at the end. A second "
        "run continues with the data of the first.",
    )
    parser.add_argument("--warehouses", type=integer(1, 10_000), default=1, metavar="N", help="default: 1")
    parser.add_argument("--keyspace", default="tpcc", metavar="NAME", help="created if it is missing; default: tpcc")
    parser.add_argument("--groups", type=integer(1, 64), default=2, metavar="N", help="data groups of a new keyspace")
    parser.add_argument("--clients", type=integer(1, 10_000), default=0, metavar="N", help="default: 10 per warehouse")
    parser.add_argument("--seconds", type=whole_seconds(), default=30, metavar="N", help="duration; default: 30")
    parser.add_argument("--items", type=integer(100), default=1000, metavar="N", help="default: 1000; TPC-C has 100000")
    parser.add_argument(
        "--customers", type=integer(30), default=30, metavar="N", help="in each district; default: 30; TPC-C has 3000"
    )
    parser.set_defaults(timeout=REQUEST_TIMEOUT)
    options = parser.parse_args(arguments)
    code = 1
    try:
        code = asyncio.run(_run_tpcc(options))
    except* OstrakaError as errors:
        print(f"ostraka: {errors.exceptions[0]}", file=sys.stderr)
    return code


async def _run_tpcc(options: argparse.Namespace) -> int:
    sizes = Sizes(options.warehouses, options.items, options.customers)
    remarks = sys.stderr if options.output else sys.stdout
    arguments = client_arguments(options)
    splits = [f"{PREFIX}{warehouse:05}/".encode() for warehouse in range(2, sizes.warehouses + 1)]
    request = etcd.KeyspaceCreateRequest(
        name=options.keyspace, sharded=True, data_groups=options.groups, splits=splits or [f"{PREFIX}item/".encode()]
    )
    in_default: dict[str, Any] = {**arguments, "keyspace": ""}
    async with AsyncClient(options.endpoints, **in_default) as client:
        try:
            await client.call(CREATE, request)
        except Refused as error:
            if refusal_texts.NAME_TAKEN not in str(error):
                raise
    async with AsyncClient(options.endpoints, **arguments) as client:
        begin = time.monotonic()
        rows = await load(client, sizes)
        if rows:
            print(f"{rows} rows were written in {time.monotonic() - begin:.0f} s", file=remarks, flush=True)
        clients = options.clients or 10 * sizes.warehouses
        results = await run_clients(client, sizes, clients, options.seconds)
        _print_rows(options.output, [measured.row(name, options.seconds) for name, measured in results.items()])
        print(f"{len(results['new_order'].seconds) * 60 / options.seconds:.0f} new orders per minute", file=remarks)
        failures = [failure for measured in results.values() for failure in measured.failures]
        _show(f"{len(failures)} transactions failed", failures)
        broken = await broken_conditions(client, sizes)
        _show(f"{len(broken)} violations of consistency conditions", broken)
        if not broken:
            print(f"all {len(CONDITIONS)} consistency conditions hold", file=remarks)
        return 1 if broken else 0


def _print_rows(output_format: str | None, rows: Sequence[Sequence[str]]) -> None:
    table = [COLUMNS, *rows]
    name_width, *widths = [max(map(len, column)) for column in zip(*table, strict=True)]
    lines = ["  ".join([name.ljust(name_width), *map(str.rjust, numbers, widths)]) for name, *numbers in table]
    fields = [column.replace(" ", "_") for column in COLUMNS[1:]]
    document = {name: dict(zip(fields, map(float, numbers), strict=True)) for name, *numbers in rows}
    print_as(output_format, lines, COLUMNS, rows, document)


def _show(title: str, errors: Sequence[str]) -> None:
    if errors:
        print(f"{title}:", file=sys.stderr)
        for error in errors[:MAX_SHOWN_ERRORS]:
            print(f"  {error}", file=sys.stderr)
