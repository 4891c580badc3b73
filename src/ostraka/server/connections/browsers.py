"""Protection against web pages: checks of the headers `Origin` and `Host`.

Any page that a user opens can send requests to the user's own machine and network. A browser names the page in
`Origin`. But a page can also let its own host name resolve to a member's address (DNS rebinding), and then `Origin`
equals `Host`. So `Host` must be a name that only the operator controls. With TLS, the certificate ensures that.

A proxy may replace `Host`, so that it differs from `Origin`. The dashboard therefore adds the header `PAGE_HEADER`,
which a browser sends to another origin only with its consent (CORS). Then the name in `Origin` is checked like `Host`.

Departs:  etcd accepts all hosts and origins by default, and checks hosts only while authentication is disabled.
Evidence: tests/server/connections/test_browsers.py.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from ipaddress import ip_address
from typing import Final
from urllib.parse import urlsplit

from starlette.datastructures import Headers
from starlette.types import ASGIApp, Receive, Scope, Send

from ostraka.server.connections.gateway import send_error
from ostraka.translation.refusals import Refusal
from ostraka.transport.http2.client import Outcome
from ostraka.transport.http2.errors import Status

PAGE_HEADER: Final = "x-ostraka-page"


class BrowserRules:
    """The origins and hosts that one member accepts."""

    def __init__(self, origins: Sequence[str] = (), whitelist: Sequence[str] = (), urls: Iterable[str] = ()) -> None:
        """`origins`: as in `--cors`. `whitelist`: as in `--host-whitelist`. `urls`: the member's own client URLs."""
        self.origins: Final = origins
        self._checks_all: Final = bool(whitelist)
        self._hosts: Final = {"localhost", *(_name_in(url.rpartition("://")[2]) for url in (*whitelist, *urls))} - {""}

    def guard(self, app: ASGIApp, for_browsers: bool = False) -> ASGIApp:
        """Let only accepted requests reach `app`. `for_browsers`: all its requests count as those of browsers."""
        return _Guarded(self, app, for_browsers)

    def refusal(self, scope: Scope, for_browsers: bool) -> Refusal | None:
        """The reason to refuse a request, or None."""
        headers = Headers(scope=scope)
        host, origin = headers.get("host", ""), headers.get("origin", "")
        is_allowed_page = bool(origin) and ("*" in self.origins or origin in self.origins)
        if origin and not is_allowed_page:
            address = origin.partition("://")[2]
            if origin != "null" and not _name_in(address):
                return Status.INVALID_ARGUMENT, f"ostraka: the header Origin is no URL: {origin[:200]!r}"
            if origin == "null" or (address.lower() != host.lower() and PAGE_HEADER not in headers):
                return (
                    Status.PERMISSION_DENIED,
                    f"ostraka: a page of {origin[:200]} may not call this server from a browser: see --cors",
                )
            if not origin.startswith("https://") and not self._is_own(_name_in(address)):
                return _unknown_host(address)
        must_check = self._checks_all or ((for_browsers or bool(origin)) and not is_allowed_page)
        if must_check and scope["scheme"] != "https" and not self._is_own(_name_in(host)):
            return _unknown_host(host)
        return None

    def _is_own(self, name: str) -> bool:
        try:
            ip_address(name)
        except ValueError:
            return name in self._hosts or "*" in self._hosts
        return True


class _Guarded:
    def __init__(self, rules: BrowserRules, app: ASGIApp, for_browsers: bool) -> None:
        self._rules: Final = rules
        self._app: Final = app
        self._for_browsers: Final = for_browsers

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        refusal = self._rules.refusal(scope, self._for_browsers)
        await (self._app(scope, receive, send) if refusal is None else send_error(send, Outcome(*refusal)))


def _unknown_host(address: str) -> Refusal:
    return (
        Status.PERMISSION_DENIED,
        f"ostraka: this member does not know the host name in {address[:200]!r}: use its IP address, or add the "
        "name to --host-whitelist; nothing was done",
    )


def _name_in(address: str) -> str:
    """The host of `host:port` in lower case, without a final dot; "" if the address is malformed."""
    try:
        return (urlsplit(f"//{address}").hostname or "").removesuffix(".")
    except ValueError:
        return ""
