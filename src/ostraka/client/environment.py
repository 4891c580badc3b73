"""The environment variables that name a cluster, for the command line and for clients without endpoints."""

from __future__ import annotations

import os
from typing import Final

DEFAULT_ENDPOINTS: Final = "127.0.0.1:2379"
ENDPOINTS_VARIABLE: Final = "OSTRAKA_ENDPOINTS"

VARIABLES: Final = {
    "cacert": "OSTRAKA_CACERT",
    "cert": "OSTRAKA_CERT",
    "cert_key": "OSTRAKA_KEY",
    "user": "OSTRAKA_USER",
    "password": "OSTRAKA_PASSWORD",
}
"""The environment variable of each option. A password in a variable is not visible in the list of processes."""


File = str | os.PathLike[str] | None


def endpoints() -> str:
    """The endpoints, separated by commas."""
    return os.environ.get(ENDPOINTS_VARIABLE) or DEFAULT_ENDPOINTS


def option(name: str) -> str | None:
    """The value for an option in `VARIABLES`; None if it is missing or empty."""
    return os.environ.get(VARIABLES[name]) or None


def complete_tls(ca_cert: File, cert: File, cert_key: File, verify: object) -> tuple[File, File, File]:
    """Fill in the missing files, as far as the client's argument `verify` leaves a use for them."""
    if verify is True:
        ca_cert = ca_cert or option("cacert")
    if cert is None and isinstance(verify, bool):
        cert, cert_key = option("cert"), cert_key or option("cert_key")
    return ca_cert, cert, cert_key


def complete_login(user: str, password: str) -> tuple[str, str]:
    """Fill in a missing user and password. Without a password, the user's variable may be `NAME:PASSWORD`."""
    name, secret = user or option("user"), password or option("password")
    if name is None:
        return user, password
    if not user and secret is None:
        name, _, secret = name.partition(":")
    return name, secret or ""
