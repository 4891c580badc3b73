"""The options for TLS and login of all commands that connect to a cluster. They have the same names as in etcdctl."""

from __future__ import annotations

import argparse
import getpass
import re
import ssl
from collections.abc import Sequence
from typing import Any, Final

from ostraka.cli.directories import open_directory
from ostraka.cli.paths import path_text
from ostraka.client import Client
from ostraka.client.access import calls_of
from ostraka.client.connections.login import Login
from ostraka.client.connections.tls import Tls
from ostraka.client.environment import VARIABLES, option

KEY_OPTIONS: Final = ("--key", "--cert-key")
SECRET_OPTIONS: Final = ("--user", "--password", "--new-user-password", "--auth-jwt-token")
"""Options whose values must not appear in error messages."""
OTHER_LOGINS: Final = f"--user NAME:PASSWORD, or ${VARIABLES['password']}"


def add_tls_options(parser: argparse.ArgumentParser, key_options: Sequence[str] = KEY_OPTIONS) -> None:
    """Add the options for TLS. `key_options`: as for `command_parser`."""
    group = parser.add_argument_group("TLS")
    group.add_argument(
        "--cacert", type=path_text, metavar="FILE", help="certificate of the server's CA; default: the system's CAs"
    )
    group.add_argument("--cert", type=path_text, metavar="FILE", help="client certificate, if the server requires one")
    group.add_argument(
        *key_options, dest="cert_key", type=path_text, metavar="FILE", help="key of the client certificate"
    )
    group.add_argument(
        "--insecure-skip-tls-verify",
        action="store_true",
        help="accept any certificate: insecure, an attacker can read and change data",
    )
    group.add_argument(
        "--insecure-transport",
        choices=("true", "false"),
        help="false: use TLS for endpoints without http:// or https://, as the options above do",
    )
    _set_defaults(parser, "cacert", "cert", "cert_key")


def add_login_options(parser: argparse.ArgumentParser) -> None:
    """Add the options for the login."""
    group = parser.add_argument_group("login")
    group.add_argument("--user", metavar="NAME[:PASSWORD]", help="user to log in; asks for a missing password")
    group.add_argument("--password", help="password of the user; safer: $OSTRAKA_PASSWORD")
    group.add_argument("--auth-jwt-token", metavar="TOKEN", help="a token, instead of a user and a password")
    _set_defaults(parser, "user", "password")
    add_key_options(parser)


def add_key_options(parser: argparse.ArgumentParser) -> None:
    """Add the options for the keys of a PBFT cluster."""
    group = parser.add_argument_group("signatures, with PBFT")
    group.add_argument(
        "--cluster-keys",
        type=path_text,
        metavar="FILE",
        help="bootstrap file or cluster.pub: accept only replies of f + 1 members",
    )
    group.add_argument(
        "--user-key", type=path_text, metavar="FILE", help="private key of a user, or of your organisation's member"
    )
    _set_defaults(parser, "cluster_keys", "user_key")


def public_key(text: str) -> str:
    """Parse a public key on the command line."""
    from nacl.bindings import crypto_core_ed25519_is_valid_point  # Most commands start faster without it.

    if re.fullmatch("[0-9a-fA-F]{64}", text) is None:
        raise argparse.ArgumentTypeError(
            f"{text!r} is not 64 hexadecimal digits: give the key after the name in cluster.pub, or from `ostraka keys`"
        )
    if not crypto_core_ed25519_is_valid_point(bytes.fromhex(text)):  # Such a key accepts no signature, or forged ones.
        raise argparse.ArgumentTypeError(f"{text} is no Ed25519 key: compare it with the output of `ostraka keys`")
    return text


def _set_defaults(parser: argparse.ArgumentParser, *names: str) -> None:
    parser.set_defaults(**{name: option(name) for name in names})


def complete_tls(parser: argparse.ArgumentParser, options: argparse.Namespace) -> None:
    """Check the options for TLS, and mark the endpoints that use it."""
    if options.cert_key and not options.cert:
        parser.error("--key needs --cert, the certificate that belongs to the key")
    needs_tls = options.cacert or options.cert or options.insecure_skip_tls_verify
    if needs_tls or options.insecure_transport == "false":
        options.endpoints = [endpoint if "://" in endpoint else f"https://{endpoint}" for endpoint in options.endpoints]


def complete_login(parser: argparse.ArgumentParser, options: argparse.Namespace) -> None:
    """Check the options for the login, and ask for a missing password on the terminal."""
    if options.auth_jwt_token and options.user:
        parser.error("give either --auth-jwt-token or --user")
    if options.user_key and not options.cluster_keys:
        parser.error("--user-key needs --cluster-keys, the public keys of the members")
    if options.cluster_keys and (options.user or options.auth_jwt_token or getattr(options, "keyspace", "")):
        parser.error("--cluster-keys is for PBFT, which has no passwords, tokens or keyspaces: log in with --user-key")
    if options.user is None:
        options.password = None
    elif options.password is None:
        options.user, colon, password = options.user.partition(":")
        options.password = password if colon else ask_password(parser, "Password: ")
    if options.user or options.auth_jwt_token:
        try:
            Login(options.user or "", options.password or "", options.auth_jwt_token or "")
        except ValueError as error:
            parser.error(str(error))


def open_client(options: argparse.Namespace, endpoints: Sequence[str] = ()) -> Client:
    """A client with the options of the command line. `endpoints`: default: those of the command line.

    Raises ConfigurationError, or another OstrakaError if a directory can't be opened.
    """
    directory = getattr(options, "directory", None)
    if directory is not None and not options.endpoints:  # See `LOADING_COMMANDS`.
        options.endpoints = open_directory(directory, options.command_name)
    arguments = client_arguments(options)
    if len(endpoints) == 1 and not options.user_key:  # The command asks one member about itself.
        del arguments["cluster_keys"]
    client = Client(endpoints or options.endpoints, **arguments)
    if directory is not None and calls_of(client).endpoints.names == options.endpoints:
        client._wrapped._expect_restarts()
    return client


def client_arguments(options: argparse.Namespace) -> dict[str, Any]:
    """The arguments of a client, without its endpoints, from the options of the command line."""
    return {
        "timeout": options.timeout,
        "keyspace": getattr(options, "keyspace", ""),
        "ca_cert": options.cacert,
        "cert": options.cert,
        "cert_key": options.cert_key,
        "verify": not options.insecure_skip_tls_verify,
        "user": options.user or "",
        "password": options.password or "",
        "cluster_keys": options.cluster_keys,
        "user_key": options.user_key,
        "token": options.auth_jwt_token or "",
    }


def tls_of(options: argparse.Namespace) -> Tls:
    """The TLS settings of the command line. Raises ConfigurationError."""
    return Tls(options.cacert, options.cert, options.cert_key, verify=not options.insecure_skip_tls_verify)


def http_context(options: argparse.Namespace) -> ssl.SSLContext:
    """The TLS context for requests in HTTP/1.1, such as for metrics. Raises ConfigurationError."""
    context = tls_of(options).context()
    context.set_alpn_protocols(["http/1.1"])
    return context


def ask_password(parser: argparse.ArgumentParser, prompt: str, otherwise: str = OTHER_LOGINS) -> str:
    """Ask for a password on the terminal, without echo. Exits with a usage error if there is no terminal.

    `otherwise`: the other ways to give the password.
    """
    try:
        with open("/dev/tty", "rb", buffering=0):
            return getpass.getpass(prompt)
    except (OSError, EOFError):
        parser.error(f"there is no terminal to ask for the password: give {otherwise}")
