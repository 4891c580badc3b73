"""The encoding of messages and records: bytes once sent or stored keep their meaning in all later versions."""

from __future__ import annotations

from typing import get_args

import msgspec
import pytest

from ostraka.consensus.pbft import messages as m
from ostraka.consensus.pbft.certificates import Kind, digest_of, statement
from ostraka.model.requests import Batch, Entry, SnapshotMeta
from ostraka.model.requests import Kind as EntryKind

from .lone import FOUR, prepared, stable, view_change

ENTRY = Entry(7, 3, 99, EntryKind.REQUESTS, (Batch(2, 5, 1, b"ab"),))
META = SnapshotMeta(3, 7, 99, FOUR, b"root", b"ledger")
CERTIFIED = m.Certified(META, stable(META))

GOLDEN = {
    m.Forward(ENTRY.batches[0], b"s"): "930194020501c4026162c40173",
    m.PrePrepare(3, ENTRY, ((2, b"s"),), b"t"): "950203960703630191940205 01c4026162c09192 02c40173c40174",
    m.Prepare(3, 7, b"d", b"s"): "95030307c40164c40173",
    m.Commit(3, 7, b"d", b"s"): "95040307c40164c40173",
    m.Checkpoint(7, b"d", b"s"): "940507c40164c40173",
    m.Report(3, True, 4, 7): "960903c30407c2",
    m.EntriesRequest(((7, b"d"),)): "920a919207c40164",
    m.Accepted(3, 7, b"d", b"s"): "95030307c40164c40173",
    m.Committed(3, 7, b"d", ((2, b"s"),)): "95050307c40164919202c40173",
}
OTHERS = [
    m.SnapshotOffer((CERTIFIED,)),
    view_change(4, 2, prepared(ENTRY, 3, 4, (1, 2))),
    m.NewView(4, ((2, view_change(4, 2)),), ((b"d", b"s"),), b"t"),
    m.EntriesResponse((ENTRY,)),
    m.Decided(((ENTRY, m.Committed(3, 7, b"d", ((2, b"s"),))),)),
    m.ChangeRequest(FOUR, 0, b"s"),
    m.HardState(4, False, view_change(4, 2), 2, (CERTIFIED,), CERTIFIED.proof),
    m.Kept(ENTRY),
    prepared(ENTRY, 3, 4, (1, 2)),
    m.Checkpointed(META),
]


@pytest.mark.parametrize("said", [*GOLDEN, *OTHERS], ids=lambda said: type(said).__name__)
def test_each_message_decodes_to_its_original(said: msgspec.Struct) -> None:
    union = m.PbftRecord if isinstance(said, get_args(m.PbftRecord)) else m.PbftMessage
    data = msgspec.msgpack.encode(said)
    assert msgspec.msgpack.decode(data, type=union) == said
    if said in GOLDEN:
        assert data.hex() == GOLDEN[said].replace(" ", "")


def test_every_message_and_record_is_above() -> None:
    assert {type(said) for said in (*GOLDEN, *OTHERS)} == {*get_args(m.PbftMessage), *get_args(m.PbftRecord)}


def test_statements_and_digests_keep_their_bytes() -> None:
    assert statement(Kind.COMMIT, 3, 7, b"d").hex() == "70626674" + "03" + "00" * 7 + "03" + "00" * 7 + "07" + "64"
    assert digest_of(ENTRY).hex()[:16] == "00f9f963d6193d97"
