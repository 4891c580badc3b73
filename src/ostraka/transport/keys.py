"""Ed25519 keys of the members of a PBFT cluster (RFC 8032).

Each member and each user has a private key in PEM. The public keys are in a `key_file`.
"""

from __future__ import annotations

import os
import re
from collections import OrderedDict
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Final

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)
from nacl.bindings import crypto_sign, crypto_sign_open
from nacl.exceptions import BadSignatureError

from ostraka.errors import ConfigurationError
from ostraka.model.effects import Claim
from ostraka.model.requests import KEY_BYTES
from ostraka.system.files import open_file, replace, sync_file
from ostraka.system.locks import locked_directory
from ostraka.system.users import is_exposed, make_private_directory, protect_directory
from ostraka.text import decode_text, read_text, shell_word
from ostraka.transport.key_file import MADE_BY, read_key_file

CLUSTER_KEYS_FILE: Final = "cluster.pub"
SIGNATURE_BYTES: Final = 64
MAX_CACHED_SIGNATURES: Final = 1 << 14
"""Maximum number of valid signatures that are remembered. Several certificates contain the same signatures."""

_NAME: Final = re.compile(r"[^\s/#=,]+")


class NodeKey:
    """A member's private key. It signs this member's messages and verifies the others' (the node's `Signer`)."""

    def __init__(self, private: Ed25519PrivateKey) -> None:
        self.public: Final = private.public_key().public_bytes_raw()  # The public key, which has 32 bytes.
        self._secret: Final = private.private_bytes_raw() + self.public
        self._valid: Final[OrderedDict[bytes, None]] = OrderedDict()  # Hashes of valid signatures, the oldest first.

    def sign(self, data: bytes) -> bytes:
        signature = crypto_sign(data, self._secret)[:SIGNATURE_BYTES]
        self._remember(_hash_of(self.public, data, signature))  # A batch's seal comes back in the proposal.
        return signature

    def verify(self, claims: tuple[Claim, ...], answer: Callable[[bool], None]) -> None:
        """Verify signatures, and call `answer` with True if all are valid.

        `answer` is called before this method returns. A worker process for signatures would not be faster on two busy
        cores.
        """
        answer(all(map(self._is_valid, claims)))

    def _is_valid(self, claim: Claim) -> bool:
        digest = _hash_of(*claim)
        if digest not in self._valid and is_valid_signature(*claim):
            self._remember(digest)
        return digest in self._valid

    def _remember(self, digest: bytes) -> None:
        self._valid[digest] = None
        if len(self._valid) > MAX_CACHED_SIGNATURES:
            self._valid.popitem(last=False)


def _hash_of(key: bytes, data: bytes, signature: bytes) -> bytes:
    return sha256(b"%d %d %b%b%b" % (len(key), len(signature), key, signature, data)).digest()


def is_valid_signature(key: bytes, data: bytes, signature: bytes) -> bool:
    """True if the signature of `data` is valid for this public key."""
    if len(key) != KEY_BYTES or len(signature) != SIGNATURE_BYTES:
        return False
    try:
        crypto_sign_open(signature + data, key)
    except BadSignatureError:
        # libsodium is twice as fast as OpenSSL, but it also refuses points of a small order. Members of earlier
        # releases accept those, and members that disagree on a signature would disagree on proposals.
        try:
            Ed25519PublicKey.from_public_bytes(key).verify(signature, data)
        except InvalidSignature:
            return False
    return True


def make_keys(directory: Path, names: Sequence[str]) -> None:
    """Create keys: a file `NAME.key` for each member, which only its owner can read, and `cluster.pub`.

    Existing files are never overwritten, because a lost key can't be restored. Raises ConfigurationError, OSError.
    """
    for name in names:
        if not _NAME.fullmatch(name):
            raise ConfigurationError(f"{name!r} can't be a member's name: leave out spaces and any of / # = ,")
        if names.count(name) > 1:
            raise ConfigurationError(f"the name {name} is given twice: each member needs its own name")
    paths = [directory / f"{name}.key" for name in names]
    if there := [str(path) for path in (*paths, directory / CLUSTER_KEYS_FILE) if path.exists()]:
        raise ConfigurationError(f"{there[0]} exists already, and is not overwritten: choose another directory")
    make_private_directory(directory, parents=True)
    protect_directory(directory, lambda name: False)
    lines = ["# The public keys of all members. Each member needs a copy of this file, as --cluster-keys."]
    lines += [f"{name} {new_key(directory, name).hex()}" for name in names]
    _write(directory / CLUSTER_KEYS_FILE, ("\n".join(lines) + "\n").encode(), 0o644)


def new_key(directory: Path, name: str) -> bytes:
    """Write a new private key to `NAME.key`, and return its public key. Raises ConfigurationError, OSError."""
    if not _NAME.fullmatch(name):
        raise ConfigurationError(
            f"{name!r} can't be a member's name, nor a user's: leave out spaces and any of / # = ,"
        )
    private = Ed25519PrivateKey.generate()
    _write(directory / f"{name}.key", private.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()), 0o600)
    return private.public_key().public_bytes_raw()


def add_key(directory: Path, name: str) -> bytes:
    """Create the keys of an additional member: write `NAME.key`, and add the public key to `cluster.pub`.

    Returns the public key. Raises ConfigurationError, OSError.
    """
    try:
        with locked_directory(directory):
            return _add_key(directory, name)
    except BlockingIOError:
        raise ConfigurationError(f"another command is adding a key to {directory}: try again after it") from None


def _add_key(directory: Path, name: str) -> bytes:
    public = directory / CLUSTER_KEYS_FILE
    text, key_file = read_text(public), read_key_file(public)
    if key_file.is_bootstrap_file:
        raise ConfigurationError(f"{public} is a bootstrap file, which never changes: use `ostraka keys new`")
    if name in key_file.members:
        raise ConfigurationError(f"{public} has a key for {name} already: a new member needs another name")
    key = new_key(directory, name)
    new = public.with_suffix(".new")
    new.unlink(missing_ok=True)
    _write(new, f"{text.rstrip()}\n{name} {key.hex()}\n".encode(), 0o644)
    replace(new, public)
    return key


def _write(path: Path, data: bytes, mode: int) -> None:
    """Write a new file durably. Raises FileExistsError, OSError."""
    file = open_file(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
    try:
        os.write(file, data)
        sync_file(file)
    finally:
        os.close(file)


def read_node_key(path: Path, option: str = "--node-key") -> NodeKey:
    """Read the private key of a member or a user. Raises ConfigurationError."""
    try:
        status = path.stat()
        data = read_text(path, partial(decode_text, errors="ignore")).encode()
    except OSError as error:
        raise ConfigurationError(f"{option}: {path} can't be read: {error.strerror}; {MADE_BY}") from error
    try:
        private = load_pem_private_key(data, password=None)
    except (ValueError, TypeError) as error:  # TypeError: the key is protected by a password.
        raise ConfigurationError(
            f"{option}: {path} must be a private key in PEM format, without a password; {MADE_BY}"
        ) from error
    if not isinstance(private, Ed25519PrivateKey):
        raise ConfigurationError(f"{option}: {path} must contain an Ed25519 key; {MADE_BY}")
    if is_exposed(status):
        raise ConfigurationError(
            f"{option}: other users of this machine can read or change {path}, and could sign in its owner's name: "
            f"run chmod 600 {shell_word(path)}, or make new keys if someone may have read it"
        )
    return NodeKey(private)


def read_cluster_keys(path: Path) -> Mapping[str, bytes]:
    """Read the public keys of all members from this file. Returns them by name. Raises ConfigurationError."""
    return read_key_file(path).members
