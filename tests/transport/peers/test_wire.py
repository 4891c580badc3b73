"""Tests of the encoding of frames between members. If the expected bytes change, the protocol needs a new version."""

from __future__ import annotations

import msgspec
import pytest

from ostraka.model.events import Message
from ostraka.transport.peers import wire
from ostraka.transport.peers.wire import Chunk, ChunkRequest, Hello, NoChunk

HELLO = Hello("ostraka", 1, 1, 0xC1, 2, 0xD2, "raft", 0)


class Ping(Message, frozen=True, tag=7):
    term: int


@pytest.mark.parametrize(
    ("data", "expected"),
    [
        (wire.encode(HELLO), "9da76f737472616b610101ccc102ccd2a4726166" + "7400a000c2c2c2"),
        (wire.encode_message(1, Ping(5), 9, 1, 3, 4, wire.Era(6, 2, 7), 8), "9b010192070509010304" + "00909306020708"),
        (
            wire.encode_message(1, Ping(5), 9, 1, 3, 4, wire.Era(6, 2, 7), 8, (wire.Era(1, 1, 0),)),
            "9c010192070509010304" + "00909306020708" + "9193010100",
        ),
        (wire.encode(wire.RollbackReport(1, 9, 1, 4)), "950801090104"),
        (wire.encode(ChunkRequest(1, 3, 40, 2, None)), "98020103" + "2802c001c0"),
        (wire.encode(ChunkRequest(1, 3, 40, 2, b"k", 4)), "98020103" + "2802c4016b04c0"),
        (wire.encode(Chunk(1, 3, None, b"\x90", 9, True)), "99030103c0c4019009c3c2c2"),
        (wire.encode(NoChunk(1, 3)), "9404010300"),
        (wire.encode(wire.Departure(1, True)), "932101c3"),
        (wire.encode(wire.CheckDisk(1, 9)), "93060109"),
        (wire.encode(wire.DiskChecked(1, "no")), "930701a26e6f"),
        (wire.encode(wire.Roster((wire.RosterMember(3, "n", ("u",)),))), "9405919303a16e91a17590c400"),
    ],
)
def test_the_encoding_of_frames_does_not_change(data: bytes, expected: str) -> None:
    assert data.hex() == expected


def test_frames_of_snapshots_from_release_0_5_0_name_no_room_and_no_format() -> None:
    assert wire.decode_frame(bytes.fromhex("970201032802c4016b04")) == ChunkRequest(1, 3, 40, 2, b"k", 4, room=None)
    assert wire.decode_frame(bytes.fromhex("98030103c0c4019009c3c2")) == Chunk(1, 3, None, b"\x90", 9, True)


def test_frames_of_snapshots_from_release_0_4_0_are_about_one_piece() -> None:
    assert wire.decode_frame(bytes.fromhex("960201032802c0")) == ChunkRequest(1, 3, 40, 2, None, pieces=1)
    assert wire.decode_frame(bytes.fromhex("97030103c0c4019009c3")) == Chunk(1, 3, None, b"\x90", 9, True, more=False)


@pytest.mark.parametrize("frame", [ChunkRequest(1, 3, 40, 2, b"k"), Chunk(1, 3, None, b"\x90", 9, True), NoChunk(1, 3)])
def test_frames_are_decoded_to_the_same_values(frame: wire.AnyFrame) -> None:
    assert wire.decode_frame(wire.encode(frame)) == frame


def test_a_consensus_message_is_decoded_by_its_engine() -> None:
    said = wire.decode_frame(wire.encode_message(9, Ping(5)))
    assert isinstance(said, wire.ConsensusMessage) and said.group == 9
    assert msgspec.msgpack.Decoder(Ping).decode(said.message) == Ping(5)


@pytest.mark.parametrize("data", [b"", b"\x90", b"\xc1", b"\x93\x63\x01\x90", b"\x96\x02\x01\x03\x28"])
def test_invalid_frames_raise_a_decode_error(data: bytes) -> None:
    with pytest.raises(msgspec.DecodeError):
        wire.decode_frame(data)


def test_the_hello_of_the_oldest_release_is_refused_with_the_next_step() -> None:
    hello = wire.decode_hello(bytes.fromhex("99a76f737472616b610101ccc102ccd2a47261667400a0"))
    mine = msgspec.structs.replace(HELLO, oldest=wire.OLDEST_VERSION, newest=wire.VERSION, member=1)
    assert hello == HELLO and "stop all nodes, upgrade all" in wire.find_mismatch(hello, mine)


def test_a_hello_that_does_not_match_is_refused_with_the_reason() -> None:
    mine = msgspec.structs.replace(HELLO, member=1)
    replace = msgspec.structs.replace
    assert wire.find_mismatch(HELLO, mine) == ""
    assert wire.find_mismatch(replace(HELLO, newest=9), mine) == "", "a newer member speaks our version too"
    assert "not an Ostraka peer" in wire.find_mismatch(replace(HELLO, magic="etcd"), mine)
    assert "no common version" in wire.find_mismatch(replace(HELLO, oldest=5, newest=9), mine)
    assert "--initial-cluster-token" in wire.find_mismatch(replace(HELLO, cluster=5), mine)
    assert "--consensus" in wire.find_mismatch(replace(HELLO, consensus="pbft"), mine)
    assert "same peer URL" in wire.find_mismatch(replace(HELLO, member=1), mine)


@pytest.mark.parametrize("earlier", [(), (wire.Era(1, 1, 0),)])
def test_each_field_of_a_message_arrives_in_its_place(earlier) -> None:
    era, ping = wire.Era(6, 2, 7), msgspec.Raw(msgspec.msgpack.encode(Ping(5)))
    plain = wire.encode_message(1, Ping(5), 9, 2, 3, 4, era, 8, earlier)
    assert wire.decode_frame(plain) == wire.ConsensusMessage(1, ping, 9, 2, 3, 4, 0, (), era, 8, earlier)
    addressed = wire.encode_for_replicas(1, Ping(5), (9, 2, 3, 4), 11, (12,), era, 8, earlier)
    assert wire.decode_frame(addressed) == wire.ReplicaMessage(1, ping, 9, 2, 3, 4, 11, (12,), era, 8, earlier)
