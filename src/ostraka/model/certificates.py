"""The identity of a client with TLS. Nodes send it to each other, so new fields need defaults."""

from __future__ import annotations

import msgspec


class ClientCertificate(msgspec.Struct, frozen=True):
    """The facts in a client's verified certificate."""

    user: str
    issuer: str  # The CommonName of its CA.
    generation: int  # See `database.access.revocations`.
    begin: float  # Seconds since 1970.
    end: float
    minimum: int = 0  # The user's keys below this generation were revoked when this one was issued.
