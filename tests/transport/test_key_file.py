"""A bootstrap file fixes the ids of its cluster and its initial members."""

from __future__ import annotations

import pytest

from ostraka.errors import ConfigurationError
from ostraka.transport.key_file import read_key_file
from ostraka.transport.keys import add_key

LINES = ["cluster=ledger", f"n1 {'01' * 32}", f"n2 {'02' * 32}", f"administrator=ann {'0a' * 32}"]


def read(tmp_path, lines, end="\n", encoding="utf-8"):
    (tmp_path / "cluster.pub").write_bytes(end.join(lines).encode(encoding))
    return read_key_file(tmp_path / "cluster.pub")


def test_the_ids_never_change_and_depend_on_the_meaning_alone(tmp_path):
    file = read(tmp_path, LINES)
    assert (file.cluster_id, file.member_ids()["n1"]) == (0xE358C40D4C8D48C1, 0xD2361F225E5C96A)
    edited = ["# Ours.", "", *[f" {each.replace('=', ' = ').replace('0a', '0A')}\t" for each in reversed(LINES)]]
    for encoding in ("utf-8", "utf-8-sig"):
        assert read(tmp_path, edited, "\r\n", encoding).cluster_id == file.cluster_id


def test_each_line_is_part_of_the_id(tmp_path):
    others = [["cluster=other", *LINES[1:]], LINES[:3], [*LINES, "restored=1f"], [*LINES, f"n3 {'03' * 32}"]]
    assert len({read(tmp_path, each).cluster_id for each in (LINES, *others)}) == 5
    assert not read(tmp_path, LINES[1:3]).is_bootstrap_file


@pytest.mark.parametrize(
    ("lines", "said"),
    [
        (LINES[1:], "add a line `cluster=NAME`"),
        ([*LINES, "cluster=other"], "line 5: an earlier line has another value"),
        ([*LINES, f"administrator=bob {'01' * 32}"], "line 5: this name or key is there twice"),
        ([*LINES, f"admin=bob {'0b' * 32}"], "line 5: .* is not a name and 64"),
        ([*LINES, "administrator="], "line 5: .* is not a name and 64"),
    ],
)
def test_mistakes_are_refused(tmp_path, lines, said):
    with pytest.raises(ConfigurationError, match=said):
        read(tmp_path, lines)


def test_no_key_is_added_to_a_founding_file(tmp_path):
    before = read(tmp_path, LINES)
    with pytest.raises(ConfigurationError, match="never changes"):
        add_key(tmp_path, "n3")
    assert read_key_file(tmp_path / "cluster.pub") == before
