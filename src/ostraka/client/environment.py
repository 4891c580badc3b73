"""The environment variables and the file that name a cluster, for the command line and for clients."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from ostraka.client.address import parse_address
from ostraka.errors import ConfigurationError
from ostraka.model.paths import CONFIG_DIR
from ostraka.model.variables import intended_name
from ostraka.text import decode_yaml, read_text

DEFAULT_ENDPOINTS: Final = "127.0.0.1:2379"
ENDPOINTS_VARIABLE: Final = "OSTRAKA_ENDPOINTS"
CONFIG_VARIABLE: Final = "OSTRAKA_CLIENT_CONFIG"

VARIABLES: Final = {
    "endpoints": ENDPOINTS_VARIABLE,
    "cacert": "OSTRAKA_CACERT",
    "cert": "OSTRAKA_CERT",
    "cert_key": "OSTRAKA_KEY",
    "user": "OSTRAKA_USER",
    "password": "OSTRAKA_PASSWORD",
    "cluster_keys": "OSTRAKA_MEMBER_KEYS",  # `OSTRAKA_CLUSTER_KEYS` is set beside servers, for their flag.
    "user_key": "OSTRAKA_USER_KEY",
}
"""The environment variable of each option. A password in a variable is not visible in the list of processes."""

_PREFIX: Final = "OSTRAKA_"
_FILE_KEYS: Final = {variable.removeprefix(_PREFIX).lower(): name for name, variable in VARIABLES.items()}

File = str | os.PathLike[str] | None
Defaults = dict[str, str | None]
"""A value for each option in `VARIABLES`."""


def option(name: str) -> str | None:
    """The value of an option's variable; None if it is missing or empty."""
    return os.environ.get(VARIABLES[name]) or None


def defaults(config: File = None, has_address: bool = False) -> Defaults:
    """The options in this file. Without it, those in the variables, or else in the file that a variable names.

    A file that is given may be for another cluster, which must not get the variables' password.
    `has_address`: the caller has its own address, so the variables need not agree on one.
    Raises ConfigurationError.
    """
    if not config:
        _refuse_misspelt_variables(has_address)
    path = config or os.environ.get(CONFIG_VARIABLE)
    in_file = _read_file(Path(path)) if path else {}
    settings = {name: (None if config else option(name)) or in_file.get(name) or None for name in VARIABLES}
    if not config and not has_address and (exported := option("endpoints")) and in_file.get("endpoints"):
        _refuse_two_databases(exported, str(path), in_file["endpoints"], has_ca=bool(settings["cacert"]))
    return settings | {"endpoints": settings["endpoints"] or DEFAULT_ENDPOINTS}


def _refuse_misspelt_variables(has_address: bool) -> None:
    """A variable may be the program's own, if the one that it resembles is set, too."""
    known = [variable.removeprefix(_PREFIX) for variable in (*VARIABLES.values(), CONFIG_VARIABLE)]
    for variable in sorted(os.environ):
        name = variable.removeprefix(_PREFIX)
        if name == variable or name in known or not os.environ[variable]:
            continue
        intended = _PREFIX + intended_name(name, known)
        if (
            intended != _PREFIX
            and not os.environ.get(intended)
            and not (has_address and intended == ENDPOINTS_VARIABLE)
        ):
            raise ConfigurationError(f"{variable} is no setting: remove it, or name it {intended}")


def _refuse_two_databases(exported: str, path: str, in_file: str, has_ca: bool) -> None:
    """The variable may choose members of the file's cluster, or another way to it, such as a tunnel."""
    try:
        used, ignored = _endpoints(exported), _endpoints(in_file)
    except ValueError:  # The text may contain a password.
        return
    has_directory = any(isinstance(parse_address(address), Path) for address in (exported, in_file))
    is_verified = has_ca and not has_directory and "http://" not in exported  # Another cluster fails the handshake.
    if set(map(_normalized, used)).isdisjoint(map(_normalized, ignored)) and not is_verified:
        raise ConfigurationError(
            f"{ENDPOINTS_VARIABLE} names {','.join(used)}, but {path} in {CONFIG_VARIABLE} names {','.join(ignored)}: "
            f"run `unset {ENDPOINTS_VARIABLE}` for the latter, or `unset {CONFIG_VARIABLE}` for the former"
        )


def _endpoints(address: str) -> list[str]:
    """The whole path of a directory, or endpoints without their schemes. Raises ValueError."""
    parsed = parse_address(address)
    return [str(parsed)] if isinstance(parsed, Path) else [endpoint.rpartition("://")[2] for endpoint in parsed]


def _normalized(endpoint: str) -> str:
    """One spelling for `localhost` and its two addresses."""
    host, _, port = endpoint.rpartition(":")
    return f"localhost:{port}" if host.lower() in ("localhost", "127.0.0.1", "[::1]") else endpoint


def _read_file(path: Path) -> dict[str, str]:
    import yaml  # Most clients have no file, and start faster without it.

    try:
        document = yaml.load(read_text(path, decode_yaml), yaml.BaseLoader)  # All scalars are text.
    except (OSError, yaml.YAMLError, RecursionError) as error:
        line = getattr(getattr(error, "problem_mark", None), "line", 0) + 1  # The error's text may quote a password.
        cause = error.strerror if isinstance(error, OSError) else f"invalid YAML in line {line}"
        raise ConfigurationError(f"the client's configuration {path} can't be read: {cause}") from None
    advice = f"give a YAML map with {', '.join(_FILE_KEYS)}, such as a client.yaml of `ostraka init`"
    if not isinstance(document, dict):
        raise ConfigurationError(f"{path} has no settings of a client: {advice}")
    settings = {}
    for key, value in document.items():
        parts = value if isinstance(value, list) else [value]
        if key.lower() not in _FILE_KEYS or not all(isinstance(part, str) for part in parts):
            raise ConfigurationError(f"{path}: {key!r} is no valid setting of a client: {advice}")
        settings[_FILE_KEYS[key.lower()]] = ",".join(parts).replace(CONFIG_DIR, str(path.parent.absolute()))
    if (address := settings.get("endpoints", "").strip()).startswith(("./", "../", ".\\", "..\\")):
        raise ConfigurationError(
            f"{path}: endpoints is {address!r}, which depends on the working directory: begin it with / or {CONFIG_DIR}"
        )
    return settings


def complete_tls(given: Defaults, ca_cert: File, cert: File, cert_key: File, verify: object) -> tuple[File, File, File]:
    """Fill in the missing files, as far as the client's argument `verify` leaves a use for them."""
    if verify is True:
        ca_cert = ca_cert or given["cacert"]
    if cert is None and isinstance(verify, bool):
        cert, cert_key = given["cert"], cert_key or given["cert_key"]
    return ca_cert, cert, cert_key


def complete_login(given: Defaults, user: str, password: str) -> tuple[str, str]:
    """Fill in a missing user and password. Without a password, the default user may be `NAME:PASSWORD`."""
    name, secret = user or given["user"], password or given["password"]
    if name is None:
        return user, password
    if not user and secret is None:
        name, _, secret = name.partition(":")
    return name, secret or ""
