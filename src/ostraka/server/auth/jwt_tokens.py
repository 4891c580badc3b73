"""JSON Web Tokens (`--auth-token jwt`). The members don't store them, and verify their signatures.

Follows:  etcd's `server/auth/jwt.go`: the claims are `username`, `revision` and, for tokens that expire, `exp`.
Departs:  verified tokens are cached, since the check of a signature can take as long as the rest of a request.
Evidence: tests/server/auth/test_jwt_tokens.py.
"""

from __future__ import annotations

import math
import time
import warnings
from collections.abc import Callable
from hashlib import sha256
from pathlib import Path
from typing import Any, Final

import jwt
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    PublicFormat,
    load_pem_private_key,
    load_pem_public_key,
)

from ostraka.database.access.auth import AuthState
from ostraka.database.access.users import Caller
from ostraka.errors import ConfigurationError
from ostraka.model.ids import SECOND
from ostraka.server.basics.config import JwtSettings
from ostraka.text import decode_text
from ostraka.transport.certificates.pem import parse_certificates

MAX_CACHED_TOKENS: Final = 10_000
"""Maximum number of verified tokens in the cache. Above it, the oldest one is evicted."""


class JwtTokens:
    """Signs and verifies the tokens of one member."""

    def __init__(self, settings: JwtSettings, now: Callable[[], float] = time.time) -> None:
        """`now`: the time in seconds since 1970. Raises ConfigurationError."""
        self._method: Final = settings.method
        self._ttl: Final = settings.ttl / SECOND
        self._now: Final = now
        self._signing_key, self._verifying_key = _read_keys(settings)
        self._verified: Final[dict[str, tuple[Caller, float]]] = {}  # Caller and expiry time, by token.
        if self.can_sign:
            self._test_keys()

    @property
    def description(self) -> str:
        """The method, and a fingerprint of the key. It is too short to confirm a guess of a secret."""
        key = self._verifying_key
        data = key if isinstance(key, bytes) else key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
        return f"jwt with {self._method} and the key {sha256(data).hexdigest()[:4]}"

    @property
    def can_sign(self) -> bool:
        """False if there is only a public key. Then another program must issue the tokens."""
        return self._signing_key is not None

    def sign(self, user: str, revision: int) -> str:
        """Make a token for a user who was identified at this auth revision."""
        claims = {"username": user, "revision": revision, "exp": int(self._now() + self._ttl)}
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # The library warns of a short secret each time.
            return jwt.encode(claims, self._signing_key, algorithm=self._method)

    def caller(self, text: str, state: AuthState) -> Caller | None:
        """The user of this token; None if the token is invalid or has expired."""
        verified = self._verified.get(text)
        if verified is None:
            verified = self._verify(text)
            if verified is None:
                return None
            if len(self._verified) >= MAX_CACHED_TOKENS:
                del self._verified[next(iter(self._verified))]
            self._verified[text] = verified
        caller, end = verified
        if end <= self._now():
            del self._verified[text]
            return None
        return caller

    def _verify(self, text: str) -> tuple[Caller, float] | None:
        try:
            with warnings.catch_warnings():
                warnings.simplefilter("ignore")
                claims = jwt.decode(
                    text,
                    self._verifying_key,
                    algorithms=[self._method],
                    options={
                        "verify_exp": False,  # `caller` checks it, for cached tokens, too.
                        "verify_iat": False,  # etcd ignores this claim and the following ones.
                        "verify_aud": False,
                        "verify_iss": False,
                        "verify_sub": False,
                        "verify_jti": False,
                    },
                )
        except (jwt.PyJWTError, ValueError):
            return None
        user, revision, end = claims.get("username"), claims.get("revision"), claims.get("exp", math.inf)
        if not isinstance(user, str) or not isinstance(revision, int | float) or not isinstance(end, int | float):
            return None
        return (Caller(user, int(revision)), end) if 1 <= revision < math.inf else None

    def _test_keys(self) -> None:
        """Raise ConfigurationError if the keys don't belong together, or don't fit the method."""
        try:
            fits = self._verify(self.sign("test", 1)) is not None
        except (jwt.PyJWTError, ValueError, TypeError) as error:
            raise ConfigurationError(
                f"--auth-token: the key can't sign by {self._method}: {error}; give a key of that kind, or another "
                "sign-method"
            ) from error
        if not fits:
            raise ConfigurationError("--auth-token: pub-key does not belong to priv-key; give the two keys of one pair")


def _read_keys(settings: JwtSettings) -> tuple[Any, Any]:
    """The keys that sign and verify. The first is None if there is only a public key. Raises ConfigurationError."""
    public, private = settings.public_key, settings.private_key
    if settings.method.startswith("HS"):
        if private is None:
            raise ConfigurationError(
                f"--auth-token: {settings.method} needs priv-key, the path of a file with the shared secret"
            )
        secret = _read(private)
        return secret, secret
    if public is None and private is None:
        raise ConfigurationError(
            f"--auth-token: {settings.method} needs priv-key, to make tokens, or pub-key, to verify those of another "
            "program: give the path of a PEM file"
        )
    signing: Any = None if private is None else _load(private, lambda data: load_pem_private_key(data, None))
    return signing, signing.public_key() if public is None else _load(public, _public_key)


def _public_key(data: bytes) -> Any:
    return parse_certificates(data)[0].fields.public_key() if b"CERTIFICATE" in data else load_pem_public_key(data)


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError as error:
        raise ConfigurationError(f"--auth-token: {path} can't be read: {error.strerror}") from error


def _load(path: Path, parse: Callable[[bytes], Any]) -> Any:
    try:
        return parse(decode_text(_read(path), "ignore").encode())
    except (ValueError, TypeError) as error:
        raise ConfigurationError(
            f"--auth-token: {path} has no key in PEM format without a password ({error}); give another file"
        ) from error
