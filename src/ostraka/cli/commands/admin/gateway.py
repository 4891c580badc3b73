"""`ostraka gateway`: a local server through which etcd clients use a PBFT cluster.

It returns a reply only if f + 1 members agree on it. So f faulty members can't forge a reply.
"""

from __future__ import annotations

import argparse
import asyncio
import ipaddress
import os
import signal
import sys
from collections.abc import Sequence
from typing import Final

from ostraka.api import etcd
from ostraka.cli.connection import add_key_options, add_tls_options, complete_tls, tls_of
from ostraka.cli.durations import seconds_argument
from ostraka.cli.exit_codes import DONE, NOT_DONE, WRONG_USAGE
from ostraka.cli.options import use_config_file
from ostraka.cli.paths import path_argument, path_text
from ostraka.client.asynchronous import create_quorum_calls
from ostraka.client.bft.gateway import Gateway
from ostraka.client.bft.quorum_calls import QuorumCalls
from ostraka.client.connections.endpoints import Address, Endpoints, parse_endpoint, split_endpoints
from ostraka.client.environment import DEFAULT_ENDPOINTS
from ostraka.client.kv import TXN
from ostraka.errors import ConfigurationError, OstrakaError
from ostraka.server.connections.wrong_scheme import TLS_REQUIRED, RefusingRouter
from ostraka.system.processes import on_signal
from ostraka.transport.tls import Credentials, TlsConfig, check

RETRY_PAUSE: Final = 1.0  # Seconds between attempts to reach f + 1 members.


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="ostraka gateway",
        description="Serve etcd's API on this machine for a cluster with --consensus pbft. Each reply is confirmed by "
        "f + 1 members, so that clients need to trust only this process, and no single member.",
    )
    parser.add_argument(
        "--bft", action="store_true", required=True, help="required: at present, this is the only kind of gateway"
    )
    add_key_options(parser)
    parser.add_argument(
        "--endpoints",
        default=os.environ.get("OSTRAKA_ENDPOINTS", DEFAULT_ENDPOINTS),
        help="comma-separated host:port of the members, preferably of all; default: $OSTRAKA_ENDPOINTS, or "
        f"{DEFAULT_ENDPOINTS}",
    )
    parser.add_argument(
        "--config", type=path_text, metavar="FILE", help="a client's file with the members' endpoints, and with keys"
    )
    parser.add_argument(
        "--listen", default="127.0.0.1:2379", help="local address to listen on; default: 127.0.0.1:2379"
    )
    parser.add_argument(
        "--timeout",
        type=seconds_argument,
        default=5.0,
        help="timeout of calls without a deadline, in seconds; default: 5",
    )
    own = parser.add_argument_group("TLS for the clients of this gateway")
    own.add_argument("--cert-file", type=path_argument, metavar="FILE", help="certificate of the gateway")
    own.add_argument("--key-file", type=path_argument, metavar="FILE", help="key of this certificate")
    own.add_argument(
        "--trusted-ca-file", type=path_argument, metavar="FILE", help="require client certificates from this CA"
    )
    add_tls_options(parser)
    return parser


def gateway(arguments: Sequence[str]) -> int:
    """Run `ostraka gateway --bft --cluster-keys FILE`. Returns the exit code."""
    parser = _parser()
    options = parser.parse_args(arguments)
    # $OSTRAKA_CLIENT_CONFIG does not count: all clients of the gateway would get the rights of that file's user.
    if options.config:
        use_config_file(parser, options.config)
        options = parser.parse_args(arguments)
    if not options.cluster_keys:
        parser.error("the following arguments are required: --cluster-keys")
    try:
        options.endpoints = split_endpoints(options.endpoints)
        complete_tls(parser, options)
        address = parse_endpoint(options.listen)
        credentials = _credentials(options)
        if credentials is None and address.host != "localhost" and not _is_loopback(address.host):
            raise ValueError(
                f"--listen {options.listen} is not a loopback address, so replies could be forged on the network: "
                "give 127.0.0.1:PORT, or --cert-file and --key-file to use TLS"
            )
        uses_tls = any(endpoint.startswith("https://") for endpoint in options.endpoints)
        endpoints = Endpoints(options.endpoints, tls_of(options) if uses_tls else None)
        calls = create_quorum_calls(endpoints, options.timeout, options.cluster_keys, options.user_key)
        assert isinstance(calls, QuorumCalls)
        calls.require_endpoints(ValueError)
    except (ValueError, ConfigurationError) as error:
        print(f"ostraka gateway: {error}", file=sys.stderr)
        return WRONG_USAGE
    try:
        asyncio.run(_serve(calls, address, credentials))
    except OSError as error:
        print(f"ostraka gateway: can't listen on {options.listen}: {error.strerror}", file=sys.stderr)
        return NOT_DONE
    return DONE


def _credentials(options: argparse.Namespace) -> Credentials | None:
    """The certificates for the clients of the gateway; None without TLS. Raises ConfigurationError."""
    config = TlsConfig(cert_file=options.cert_file, key_file=options.key_file, trusted_ca_file=options.trusted_ca_file)
    if not config.files:
        return None
    check(config, [f"https://{options.listen}"])
    return Credentials(config)


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:  # A host name may belong to another machine.
        return False


async def _serve(calls: QuorumCalls, address: Address, credentials: Credentials | None) -> None:
    stopped = asyncio.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        on_signal(asyncio.get_running_loop(), number, stopped.set)
    server = await Gateway(calls).serve(address.host, address.port, credentials, RefusingRouter(TLS_REQUIRED))
    calls.in_background(_report_readiness(calls, f"{address.host}:{address.port}"))
    await stopped.wait()
    server.close()
    await calls.close()


async def _report_readiness(calls: QuorumCalls, address: str) -> None:
    """Print that the gateway is ready as soon as f + 1 members answer. Until then, print errors.

    Without these errors, a user would see only the timeouts of clients.
    """
    while True:
        try:
            await calls.unary(TXN, etcd.TxnRequest(), writes=False)  # Each user may do this.
        except OstrakaError as error:
            print(f"ostraka gateway: not ready: {error}", file=sys.stderr, flush=True)
            await asyncio.sleep(RETRY_PAUSE)
        else:
            print(f"ready: listening on {address}; each reply is confirmed by {calls.faulty + 1} members", flush=True)
            return
