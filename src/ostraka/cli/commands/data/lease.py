"""`ostraka lease`: grant, renew, revoke and list leases. Their ids are hexadecimal, as in etcdctl."""

from __future__ import annotations

import sys
import time
from collections.abc import Sequence
from typing import Any

from ostraka.api import etcd
from ostraka.cli.argument_types import lease_id, whole_seconds
from ostraka.cli.connection import open_client
from ostraka.cli.exit_codes import DONE, NOT_DONE, print_error
from ostraka.cli.options import add_keyspace_option, command_parser
from ostraka.cli.printing import Cell, as_dict, print_as
from ostraka.cli.request import Table, send_request
from ostraka.client.lease import MAX_TTL
from ostraka.errors import OstrakaError

RENEWALS_PER_TTL = 3  # The number of renewals within the time to live of a lease.
_SERVICE = "/etcdserverpb.Lease/"


def grant(arguments: Sequence[str]) -> int:
    """Run `ostraka lease grant TTL`. Returns the exit code."""
    parser = command_parser(
        "lease grant", "Create a lease. It expires after TTL seconds, unless it is renewed; then its keys are deleted."
    )
    parser.add_argument("ttl", type=whole_seconds(MAX_TTL), metavar="TTL", help="time to live in seconds")
    parser.add_argument("--id", type=lease_id, default=0, help="id of the lease, hexadecimal; default: a new one")
    add_keyspace_option(parser)
    options = parser.parse_args(arguments)
    request = etcd.LeaseGrantRequest(TTL=options.ttl, ID=options.id)

    def lines(reply: Any) -> list[str]:
        return [f"lease {reply.ID:016x} granted with TTL({reply.TTL}s)"]

    return send_request(options, f"{_SERVICE}LeaseGrant", request, lines, _GRANT_TABLE)


def revoke(arguments: Sequence[str]) -> int:
    """Run `ostraka lease revoke ID`. Returns the exit code."""
    options = _parse_id("lease revoke", "End a lease, and delete its keys in one revision.", arguments)
    lines = [f"lease {options.id:016x} revoked"]
    request = etcd.LeaseRevokeRequest(ID=options.id)
    return send_request(options, f"{_SERVICE}LeaseRevoke", request, lambda reply: lines, _REVOKE_TABLE)


def time_to_live(arguments: Sequence[str]) -> int:
    """Run `ostraka lease timetolive ID`. Returns the exit code."""
    parser = command_parser("lease timetolive", "Show the remaining time of a lease.")
    parser.add_argument("id", type=lease_id, metavar="ID")
    parser.add_argument("--keys", action="store_true", help="also show the keys of the lease")
    add_keyspace_option(parser)
    options = parser.parse_args(arguments)
    request = etcd.LeaseTimeToLiveRequest(ID=options.id, keys=options.keys)

    def lines(reply: Any) -> list[Cell]:
        if reply.TTL < 0:
            return [f"lease {options.id:016x} already expired"]
        keys = (", attached keys([", *_spaced(reply.keys), "])") if options.keys else ()
        return [(f"lease {options.id:016x} granted with TTL({reply.grantedTTL}s), remaining({reply.TTL}s)", *keys)]

    return send_request(options, f"{_SERVICE}LeaseTimeToLive", request, lines, _TTL_TABLE)


def list_all(arguments: Sequence[str]) -> int:
    """Run `ostraka lease list`. Returns the exit code."""
    parser = command_parser("lease list", "List all leases.")
    add_keyspace_option(parser)
    options = parser.parse_args(arguments)

    def lines(reply: Any) -> list[str]:
        return [f"found {len(reply.leases)} leases", *[f"{lease.ID:016x}" for lease in reply.leases]]

    return send_request(options, f"{_SERVICE}LeaseLeases", etcd.LeaseLeasesRequest(), lines, _LIST_TABLE)


def keep_alive(arguments: Sequence[str]) -> int:
    """Run `ostraka lease keep-alive ID`. Returns the exit code."""
    parser = command_parser("lease keep-alive", "Renew a lease repeatedly, until it has expired or until Ctrl-C.")
    parser.add_argument("id", type=lease_id, metavar="ID")
    parser.add_argument("--once", action="store_true", help="renew it once, and end")
    add_keyspace_option(parser)
    options = parser.parse_args(arguments)
    columns, rows = _ALIVE_TABLE
    try:
        with open_client(options) as client:
            while True:
                reply = client.call(f"{_SERVICE}LeaseKeepAlive", etcd.LeaseKeepAliveRequest(ID=options.id))
                if not reply.TTL:
                    print(f"ostraka: lease {options.id:016x} has expired or was revoked", file=sys.stderr)
                    return NOT_DONE
                lines = [f"lease {reply.ID:016x} keepalived with TTL({reply.TTL})"]
                print_as(options.output, lines, columns, rows(reply), as_dict(reply) if options.output else None)
                sys.stdout.flush()
                if options.once:
                    return DONE
                time.sleep(reply.TTL / RENEWALS_PER_TTL)
    except OstrakaError as error:
        return print_error(error)


def _spaced(keys: Sequence[bytes]) -> tuple[Cell, ...]:
    return tuple(part for key in keys for part in (" ", key))[1:]


def _parse_id(name: str, text: str, arguments: Sequence[str]) -> Any:
    parser = command_parser(name, text)
    parser.add_argument("id", type=lease_id, metavar="ID")
    add_keyspace_option(parser)
    return parser.parse_args(arguments)


_GRANT_TABLE: Table = (("lease", "ttl"), lambda reply: [(f"{reply.ID:016x}", reply.TTL)])
_REVOKE_TABLE: Table = (("revision",), lambda reply: [(reply.header.revision,)])
_TTL_TABLE: Table = (
    ("lease", "ttl", "remaining", "keys"),
    lambda reply: [(f"{reply.ID:016x}", reply.grantedTTL, reply.TTL, _spaced(reply.keys))],
)
_LIST_TABLE: Table = (("lease",), lambda reply: [(f"{lease.ID:016x}",) for lease in reply.leases])
_ALIVE_TABLE: Table = (("lease", "ttl"), lambda reply: [(f"{reply.ID:016x}", reply.TTL)])
