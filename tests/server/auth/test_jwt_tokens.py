"""JSON Web Tokens: all methods, the claims, the end of a token, and wrong keys."""

from __future__ import annotations

import time
from pathlib import Path

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

from ostraka.cli.serve.auth_token import read_auth_token
from ostraka.cli.serve.settings import Setting
from ostraka.database.access.users import Caller
from ostraka.errors import ConfigurationError
from ostraka.model.ids import SECOND
from ostraka.server.auth.jwt_tokens import JwtTokens
from ostraka.server.basics.config import JWT_METHODS, JwtSettings

RSA = rsa.generate_private_key(65537, 2048)
KEYS = {
    "RS": RSA,
    "PS": RSA,
    "ES256": ec.generate_private_key(ec.SECP256R1()),
    "ES384": ec.generate_private_key(ec.SECP384R1()),
    "ES512": ec.generate_private_key(ec.SECP521R1()),
    "EdDSA": ed25519.Ed25519PrivateKey.generate(),
}


def files(directory: Path, method: str) -> tuple[Path, Path]:
    """The files with the private and the public key."""
    private, public = directory / "private", directory / "public"
    if method.startswith("HS"):
        private.write_bytes(b"the secret of all members, of 64 bytes or more: 0123456789abcdef")
        return private, private
    key = KEYS.get(method) or KEYS[method[:2]]
    private.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    public.write_bytes(key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo))
    return private, public


@pytest.mark.parametrize("method", JWT_METHODS)
def test_a_token_names_its_user_until_it_ends(tmp_path, method):
    private, public = files(tmp_path, method)
    now = [1000.0]
    tokens = JwtTokens(JwtSettings(method, None, private, 60 * SECOND), lambda: now[0])
    token = tokens.sign("ann", 7)
    assert tokens.caller(token, None) == Caller("ann", 7)
    assert jwt.decode(token, options={"verify_signature": False}) == {"username": "ann", "revision": 7, "exp": 1060}
    other = JwtTokens(JwtSettings(method, public, private if method.startswith("HS") else None), lambda: now[0])
    assert other.caller(token, None) == Caller("ann", 7)
    assert other.can_sign is method.startswith("HS")
    assert tokens.caller(token[:-6] + "AAAAAA", None) is None
    now[0] = 1060.0
    assert tokens.caller(token, None) is None and other.caller(token, None) is None


@pytest.mark.medium
def test_claims_are_checked(tmp_path):
    private, public = files(tmp_path, "RS256")
    tokens = JwtTokens(JwtSettings("RS256", public, private), lambda: 1000.0)
    good = {"username": "ann", "revision": 7.0}  # Without an end. Go's libraries write numbers as floats.

    def caller(method: str = "RS256", **claims):
        return tokens.caller(jwt.encode({**good, **claims}, private.read_bytes(), algorithm=method), None)

    assert caller() == Caller("ann", 7)
    assert caller(aud="other", sub="x", iss="y") == Caller("ann", 7)
    for wrong in ({"username": 5}, {"revision": "7"}, {"revision": 0}, {"exp": 999}, {"exp": "never"}):
        assert caller(**wrong) is None
    assert caller("PS256") is None, "the method is fixed"
    for token in ("", "a.b.c", jwt.encode(good, None, algorithm="none")):
        assert tokens.caller(token, None) is None


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ("jwt", "give jwt a sign-method"),
        ("jwt,sign-method=XX1", "give jwt a sign-method"),
        ("jwt,sign-method=RS256,key=x", "not an option of jwt"),
        ("jwt,sign-method=RS256,ttl=5", "invalid duration"),
        ("jwt,sign-method=RS256", "needs priv-key"),
        ("jwt,sign-method=HS256,pub-key=public", "needs priv-key"),
        ("jwt,sign-method=RS256,priv-key=missing", "can't be read"),
        ("jwt,sign-method=RS256,priv-key=public", "no key in PEM format"),
        ("jwt,sign-method=RS256,priv-key=private,pub-key=other", "does not belong to priv-key"),
        ("jwt,sign-method=ES256,priv-key=private", "can't sign by ES256"),
        ("simple,ttl=5m", "give simple, or jwt"),
        ("none", "give simple, or jwt"),
    ],
)
def test_wrong_options_are_refused(tmp_path, monkeypatch, options, said):
    monkeypatch.chdir(tmp_path)
    files(tmp_path, "RS256")
    other = rsa.generate_private_key(65537, 2048).public_key() if "other" in options else RSA.public_key()
    Path("other").write_bytes(other.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo))
    with pytest.raises(ConfigurationError, match=said):
        JwtTokens(read_auth_token(Setting(options, "--auth-token")))


def test_claims_that_etcd_ignores_are_ignored(tmp_path):
    """The issuer's clock may be ahead of the member's."""
    private, public = files(tmp_path, "ES256")
    tokens = JwtTokens(JwtSettings("ES256", public))

    def caller(**claims):
        token = jwt.encode({"username": "ann", "revision": 7, **claims}, private.read_bytes(), algorithm="ES256")
        return tokens.caller(token, None)

    assert caller(iat=time.time() + 3600) == caller(jti=5) == Caller("ann", 7)
    assert caller(nbf=time.time() + 3600) is None
