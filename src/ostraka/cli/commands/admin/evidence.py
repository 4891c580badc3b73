"""`ostraka evidence`: lists PBFT members that have signed contradictory messages, with the proofs."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence

import msgspec

from ostraka.cli.exit_codes import DONE, NOT_DONE, WRONG_USAGE
from ostraka.cli.paths import path_argument
from ostraka.consensus.pbft.certificates import Equivocation, accusation
from ostraka.errors import StorageError
from ostraka.model.signing import domain
from ostraka.storage.birth_record import read_birth
from ostraka.storage.evidence import read_proofs
from ostraka.storage.identity import read_identity
from ostraka.storage.log.log_directory import DirectoryFiles
from ostraka.text import printable
from ostraka.transport.keys import is_valid_signature


def evidence(arguments: Sequence[str]) -> int:
    """Run `ostraka evidence DIRECTORY`. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="ostraka evidence",
        description="List the members of a PBFT cluster that are proven to be faulty. A proof consists of two "
        "contradictory messages with valid signatures of the same member. Other "
        "members keep such proofs in their data directories.",
    )
    parser.add_argument("directory", type=path_argument, help="the --data-dir of a member; nothing in it is changed")
    directory = parser.parse_args(arguments).directory
    files = DirectoryFiles(directory)
    try:
        if read_identity(files) is None:
            raise FileNotFoundError(0, "it has no file named identity")
        urls, proofs = read_birth(files).peer_urls, read_proofs(files)
    except OSError as error:
        print(f"ostraka evidence: {directory} is not a data directory: {error.strerror}", file=sys.stderr)
        return WRONG_USAGE
    except (StorageError, msgspec.DecodeError) as error:
        print(f"ostraka evidence: {error}", file=sys.stderr)
        return NOT_DONE
    if not proofs:
        print("nothing is proven against any member")
    for proof in proofs:
        equivocation = msgspec.msgpack.decode(proof.proof, type=Equivocation)
        signed = accusation(proof.proof, proof.key)
        prefix = domain(proof.cluster, proof.group)
        valid = signed and all(is_valid_signature(key, prefix + data, signature) for key, data, signature in signed)
        print(printable(f"member {proof.culprit:x} at {', '.join(urls.get(proof.culprit, ('an unknown address',)))}"))
        print(f"  public key {proof.key.hex()}")
        print(
            f"  signed two different {equivocation.kind.name} messages "
            f"for sequence number {equivocation.index} in view {equivocation.view}:"
        )
        result = (
            "both signatures are valid: remove this member" if valid else "a signature is invalid: this is no proof"
        )
        for digest, signature in (equivocation.one, equivocation.other):
            print(f"    digest {digest.hex()}\n    signature {signature.hex()}")
        print(f"  {result}")
    return DONE
