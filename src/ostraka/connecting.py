"""`connect`: a client for an address, which names a directory or a cluster.

Most imports are late: pytest loads this module in each run, and the client of a cluster needs no code of the server.

Design: docs/decisions/0090-an-address-is-a-path-or-endpoints.md.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, TypedDict, Unpack

from ostraka import under_pytest
from ostraka.under_pytest import note_address

if TYPE_CHECKING:
    import ssl

    from ostraka.client import AsyncClient, Client
    from ostraka.client.durations import Seconds

DatabaseAddress = str | os.PathLike[str] | Sequence[str] | None


class ClientOptions(TypedDict, total=False):
    """The arguments of `Client` and `AsyncClient` after the endpoints."""

    timeout: Seconds
    sync_every: Seconds
    keyspace: str
    cluster_keys: str | os.PathLike[str] | None
    user_key: str | os.PathLike[str] | None
    ca_cert: str | os.PathLike[str] | None
    cert: str | os.PathLike[str] | None
    cert_key: str | os.PathLike[str] | None
    server_name: str
    verify: bool | ssl.SSLContext
    user: str
    password: str
    token: str
    config: str | os.PathLike[str] | None


def connect(
    address: DatabaseAddress = None, *, max_request_bytes: int | None = None, **options: Unpack[ClientOptions]
) -> Client:
    """A client of the database at this address, for threads.

        db = ostraka.connect("./shop.ostraka")
        db = ostraka.connect("192.0.2.1:2379,192.0.2.2:2379,192.0.2.3:2379")

    `address`: a `Path`, or a text that begins with `./`, `../`, `/` or `~/`, names a directory. It is created if it is
    missing. One of the connected processes runs its member, unless `ostraka serve` does. Other texts are endpoints.
    Without an address, it reads `OSTRAKA_ENDPOINTS`, and the command line's variables for TLS and login. Under pytest,
    it then uses a temporary database instead.
    `max_request_bytes`: the size limit of a request, while this process runs a directory's member; by default 1.5 MiB.
    A server has its own limit.
    `options`: the other arguments of `Client`.

    Raises ValueError, ConfigurationError, StorageError, and Unavailable if a directory's member needs other nodes.
    """
    from ostraka.client import Client

    target = _resolve(address, options)
    if isinstance(target, Path):
        from ostraka.embed.directory.clients import DirectoryClient

        return DirectoryClient(target, options, max_request_bytes)
    return Client(target, **options)


def connect_async(
    address: DatabaseAddress = None, *, max_request_bytes: int | None = None, **options: Unpack[ClientOptions]
) -> AsyncClient:
    """`connect` for asyncio.

        async with ostraka.connect_async() as db:
            await db.put("hello", "world")

    A directory's member runs in a background thread. This call blocks while it starts, so make it once, at start-up.
    """
    from ostraka.client import AsyncClient

    target = _resolve(address, options)
    if isinstance(target, Path):
        from ostraka.embed.directory.clients import AsyncDirectoryClient

        return AsyncDirectoryClient(target, options, max_request_bytes)
    return AsyncClient(target, **options)


def _resolve(address: DatabaseAddress, options: ClientOptions) -> Path | Sequence[str] | None:
    """The directory or the endpoints. None: the client reads the environment. Adds a directory's login to `options`."""
    from ostraka.client import environment
    from ostraka.client.address import parse_address

    if isinstance(address, str | os.PathLike):
        return note_address(parse_address(address))
    if address is not None:
        try:
            text = ",".join(address)
        except TypeError:
            raise TypeError(f"{address!r} is not an address: give a text, a Path, or a list of endpoints") from None
        return note_address(parse_address(text))
    if not options.get("config") and (directory := under_pytest.temporary_directory()):
        return directory
    given = environment.defaults(options.get("config"))
    target = note_address(parse_address(str(given["endpoints"])))
    if not isinstance(target, Path):
        return None
    options["cluster_keys"] = options.get("cluster_keys") or given["cluster_keys"]
    options["user_key"] = options.get("user_key") or given["user_key"]
    if not options.get("token") and not options["cluster_keys"]:
        login = environment.complete_login(given, options.get("user", ""), options.get("password", ""))
        options["user"], options["password"] = login
    return target


def _use_directory(client: AsyncClient, directory: Path) -> list[str]:
    from ostraka.embed.directory.clients import use_until_dropped

    return use_until_dropped(client, directory)


under_pytest.use_directory = _use_directory
