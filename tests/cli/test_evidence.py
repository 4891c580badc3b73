"""`ostraka evidence`: lists faulty members from the proofs in a data directory."""

from __future__ import annotations

import pytest

from ostraka.cli.commands.admin.evidence import evidence
from ostraka.consensus.pbft.certificates import Equivocation, Kind, prove, statement
from ostraka.model.signing import domain
from ostraka.storage.birth_record import Birth, write_birth
from ostraka.storage.evidence import Proof, keep_proof, read_proofs
from ostraka.storage.identity import Identity, write_identity
from ostraka.transport.keys import make_keys, read_node_key
from tests.storage.memory_disk import MemoryDisk


@pytest.fixture
def culprit(tmp_path):
    make_keys(tmp_path / "keys", ["n1"])
    return read_node_key(tmp_path / "keys" / "n1.key")


def proof(key, one: bytes, other: bytes) -> Proof:
    """A proof that a member has signed both digests for the same sequence number."""
    signed = [(digest, key.sign(domain(7, 1) + statement(Kind.PREPARE, 3, 5, digest))) for digest in (one, other)]
    return Proof(11, key.public, 7, 1, prove(Equivocation(Kind.PREPARE, 3, 5, *signed)))


def directory(tmp_path, *proofs: Proof):
    disk = MemoryDisk()
    write_identity(disk, Identity(7, 12, 1))
    write_birth(disk, Birth("t", (11, 12), {11: ("http://a:1",), 12: ("http://b:1",)}, "n2", "pbft"))
    for each in proofs:
        keep_proof(disk, each)
        disk.run()
    for name in disk.names():
        (tmp_path / name).write_bytes(disk.read(name))
    return tmp_path


def test_a_member_with_contradictory_signatures_is_listed_with_the_proof(tmp_path, culprit, capsys):
    path = directory(tmp_path, proof(culprit, bytes(32), bytes([1]) * 32))
    assert evidence([str(path)]) == 0
    shown = capsys.readouterr().out
    assert (
        "member b at http://a:1" in shown and "two different PREPARE messages for sequence number 5 in view 3" in shown
    )
    assert "both signatures are valid" in shown


def test_an_invalid_proof_is_not_accepted(tmp_path, culprit, capsys):
    path = directory(tmp_path, proof(culprit, bytes(32), bytes(32)))
    assert evidence([str(path)]) == 0
    assert "this is no proof" in capsys.readouterr().out


def test_only_the_first_proof_against_a_member_is_stored(culprit):
    disk = MemoryDisk()
    for digest in (b"\1", b"\2"):
        keep_proof(disk, proof(culprit, bytes(32), digest * 32))
        disk.run()
    assert len(read_proofs(disk)) == 1


def test_without_a_proof_no_member_is_listed(tmp_path, capsys):
    assert evidence([str(directory(tmp_path))]) == 0
    assert "nothing is proven" in capsys.readouterr().out
    assert evidence([str(tmp_path / "none")]) == 2
