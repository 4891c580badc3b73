"""The revocation of a node's key, with which its holder could join the cluster. (docs/decisions/0065)"""

from __future__ import annotations

import time
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from ostraka.cli.init import kubernetes, users
from ostraka.cli.init.certificates import generation_of, name_of, read_certificate
from ostraka.cli.init.cluster import connect, nodes_of
from ostraka.cli.init.folders import Issuer
from ostraka.database.access.auth import ROOT
from ostraka.database.access.revocations import FIRST_GENERATION
from ostraka.errors import ConfigurationError, OstrakaError, OutcomeUnknown, Refused
from ostraka.transport.certificates.pem import key_name

PEER_CERTIFICATE: Final = "peer.crt"


def revoke(issuer: Issuer, folder: Path) -> list[str]:
    """Revoke the peer key of a node that has left. Returns the parts of the job that are not done."""
    directory, certificate = folder.parent, read_certificate(folder / PEER_CERTIFICATE)
    name, key = name_of(certificate), key_name(certificate)
    if kubernetes.is_used(directory):
        raise ConfigurationError("all pods share this key: if it has leaked, move the data to a new cluster")
    with connect(directory) as client:
        issuer, nodes = users.with_revocations(issuer, directory, client), nodes_of(client)
        if any(node.name == name for node in nodes):
            raise Refused(f"{name} is a node of the cluster, and needs its key: remove it first; nothing was done")
        is_known = key in issuer.revoked
        if not is_known:
            issuer = issuer.knowing([f"{key}={max(int(time.time()), FIRST_GENERATION)}"]).merged_with(directory)
        try:
            is_news = users.publish_records(client, {key: issuer.revoked[key]}) or not is_known
        except OstrakaError as error:
            raise OutcomeUnknown(
                f"the cluster may still accept the key of {name}, so repeat the command: {error}"
            ) from error
    print(
        f"The key of {name} is revoked." if is_news else f"The key of {name} is revoked already; nothing was changed."
    )
    if has_key_of_root(issuer, folder):
        return [f"{name} also has a key of root, for joining: revoke it with --replace-key root"]
    return []


def is_revoked(issuer: Issuer, folder: Path) -> bool:
    """True if the key of this node is revoked. Raises ConfigurationError."""
    return key_name(read_certificate(folder / PEER_CERTIFICATE)) in issuer.revoked


def has_key_of_root(issuer: Issuer, folder: Path) -> bool:
    """True if a data node's certificate for joining is still valid."""
    if not (folder / "join.crt").exists():
        return False
    certificate = read_certificate(folder / "join.crt")
    return certificate.not_valid_after_utc > datetime.now(UTC) and generation_of(certificate) >= issuer.minimum(ROOT)
