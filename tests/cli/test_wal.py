"""`ostraka wal`: finds damage, prints records, and changes nothing."""

from __future__ import annotations

from pathlib import Path

import pytest

from ostraka.cli.__main__ import main
from ostraka.consensus.raft.messages import HardState, Logged
from ostraka.database.commands import LeaseGrant, Put, Txn, encode
from ostraka.model.requests import Batch, Entry, Kind, Members, Request, pack
from ostraka.storage.birth_record import Birth, write_birth
from ostraka.storage.disk import ThreadDisk
from ostraka.storage.identity import Identity
from ostraka.storage.log.hard_state import HardStates, Kept
from ostraka.storage.log.wal import Wal, segment_name
from ostraka.transport.peers import wire

ME = Identity(0xC1, 0xA1, 0xD1)
GROUP = 1


def entry(index: int, *commands: object) -> bytes:
    batch = Batch(ME.member, 7, index, pack(tuple(Request(encode(command)) for command in commands)))
    return wire._encode(Logged(Entry(index, 2, 0, Kind.REQUESTS, (batch,))))


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """A data directory whose log has two segments."""
    path = tmp_path / "data"
    calls: list[object] = []
    disk = ThreadDisk(path, calls.append)
    hard = wire._encode(HardState(2, ME.member))
    wal, _ = Wal.open(disk, ME, lambda group: [hard], segment_size=400)
    write_birth(disk, Birth("token", (ME.member,), {ME.member: ("http://a:1",)}, "a"))
    states = HardStates(disk)
    states.belong(ME)
    states.keep(GROUP, Kept((hard,)))
    states.flush()
    wal.append(GROUP, hard)
    for index, command in enumerate((Put(b"key", b"v" * 300), Txn(success=(Put(b"\xff"),)), LeaseGrant(5, 60)), 1):
        done: list[int] = []
        wal.append(GROUP, entry(index, command), index)
        wal.sync(lambda sequence, error, done=done: done.append(sequence))
        while not done:
            if calls:
                calls.pop(0)()
    disk.close()
    return path


def contents(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def test_verify_and_dump_read_an_intact_log_without_changing_it(directory, capsys):
    before = contents(directory)
    assert main(["wal", "verify", str(directory)]) == 0
    assert main(["wal", "dump", str(directory)]) == 0
    shown = capsys.readouterr().out
    assert "member a1 of cluster c1, disk d1" in shown and "the log is intact: 4 records" in shown
    assert contents(directory) == before


def test_a_dump_shows_requests_as_commands(directory, capsys):
    assert main(["wal", "dump", str(directory), "--from", "2"]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert lines[0] == segment_name(1) and len(lines) == 5, lines
    assert "2  group 1  Logged(entry=Entry(index=1, epoch=2" in lines[1]
    assert "from a1: [Put(key='key', value='" in lines[1] and "(300 bytes)" in lines[1]
    assert "Txn(success=[Put(key='\\\\xff')])" in lines[3] and "LeaseGrant(id=5, ttl=60)" in lines[4]


def test_verify_prints_the_offset_of_damage_and_the_next_step(directory, capsys):
    path = directory / segment_name(1)
    data = bytearray(path.read_bytes())
    data[300] ^= 1
    path.write_bytes(data)
    assert main(["wal", "verify", str(directory)]) == 1
    said = capsys.readouterr().err
    assert f"{segment_name(1)}, offset " in said and "What to do: start the member" in said


def test_a_missing_segment_and_a_missing_hard_state_are_reported_as_damage(directory, capsys):
    (directory / "hard-state").unlink()
    assert main(["wal", "verify", str(directory)]) == 1
    assert "hard-state is missing" in capsys.readouterr().err
    for path in directory.glob("wal-*"):
        path.unlink()
    assert main(["wal", "verify", str(directory)]) == 1
    assert "the write-ahead log is missing" in capsys.readouterr().err


def test_other_directories_are_refused(tmp_path, capsys):
    assert main(["wal", "verify", str(tmp_path)]) == 2
    assert "is not a data directory" in capsys.readouterr().err
    assert main(["wal", "verify", str(tmp_path / "nowhere")]) == 1
    assert "No such file" in capsys.readouterr().err
    assert main(["wal"]) == 2 and main(["wal", "mend"]) == 2
    assert "there is no command 'mend'" in capsys.readouterr().err


def test_a_membership_entry_is_printed(capsys):
    from ostraka.cli.commands.admin.wal import text_of_record

    shown = text_of_record(Logged(Entry(3, 1, 0, Kind.MEMBERS, (), Members((1, 2)))))
    assert shown == "Logged(entry=Entry(index=3, epoch=1, stamp=0, kind=MEMBERS, members=Members(voters=[1, 2])))"
