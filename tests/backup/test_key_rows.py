"""The bulk reader of a backup's keys, beside protobuf and simple models."""

from itertools import chain, pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ostraka.api import etcd
from ostraka.backup.etcd_file.bbolt import BboltFile, write
from ostraka.backup.etcd_file.contents import current_pairs
from ostraka.backup.etcd_file.history import change_row, parse_change
from ostraka.backup.etcd_file.key_rows import census, read_pair, stored_pair, sub_revision, whole_revisions
from ostraka.database.commands import KeyValue
from ostraka.database.mvcc import encode_change_id
from ostraka.errors import Corruption

pytestmark = pytest.mark.medium


NUMBERS = st.integers(0, 300) | st.integers(-(1 << 63), (1 << 63) - 1)
BYTES = st.binary(max_size=4) | st.binary(min_size=128, max_size=130)
MESSAGES = st.builds(
    etcd.KeyValue, key=BYTES, create_revision=NUMBERS, mod_revision=NUMBERS, version=NUMBERS, value=BYTES, lease=NUMBERS
)


@pytest.fixture(scope="module")
def file_with(tmp_path_factory):
    def make(pairs):
        rows = [change_row(encode_change_id(pair.mod_revision, 0), pair) for pair in pairs]
        path = tmp_path_factory.mktemp("keys") / "db"
        path.write_bytes(b"".join(write(lambda: [(b"key", rows)])))
        return BboltFile(path)

    return make


@given(MESSAGES, st.binary(min_size=16, max_size=16), st.integers(0, 40), st.binary(max_size=10))
def test_whole_and_damaged_rows_are_read_as_protobuf_reads_them(file_with, message, numbers, at, noise):
    file, name, whole = file_with([]), numbers[:8] + b"_" + numbers[8:], message.SerializeToString()
    for value in whole, whole[:at], whole[:at] + noise + whole[at + 1 :], whole + noise:
        try:
            revision, sub, _, expected = parse_change(file, name, value)
        except Corruption:
            with pytest.raises(Corruption):
                read_pair(file, name, value)
        else:
            assert read_pair(file, name, value) == stored_pair(expected, revision, False)
            assert sub_revision(name) == sub


@given(st.lists(st.tuples(st.sampled_from([b"a", b"b", b"c", b"d", b"e"]), st.integers(0, 3)), max_size=6))
def test_only_a_file_with_outdated_changes_is_sorted(file_with, changes):
    pairs = [KeyValue(key, version and 2, at, version, b"") for at, (key, version) in enumerate(changes, 2)]
    newest = {pair.key: pair for pair in pairs}
    present = [pair for pair in pairs if pair.version and newest[pair.key] is pair]
    assert list(current_pairs(file_with(pairs))) == present
    assert census(file_with(pairs))[:2] == (len(pairs), present != pairs)


@given(st.lists(st.tuples(st.integers(2, 12), st.binary(max_size=9))))
def test_batches_have_whole_revisions_within_the_limits(changes):
    pairs = [KeyValue(b"k", 2, revision, 1, value) for revision, value in sorted(changes)]
    batches = list(whole_revisions(pairs, 4, lambda: 20))
    assert list(chain(*batches)) == pairs
    for batch in batches:
        earlier = [pair for pair in batch if pair.mod_revision < batch[-1].mod_revision]
        assert not earlier or (len(earlier) < 4 and size_of(batch) <= 20)
    for batch, following in pairwise(batches):
        first = [pair for pair in following if pair.mod_revision == following[0].mod_revision]
        assert batch[-1].mod_revision < first[0].mod_revision
        assert len(batch) >= 4 or size_of(batch + first) > 20


def size_of(pairs):
    return sum(len(pair.key) + len(pair.value) for pair in pairs)
