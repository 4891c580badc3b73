"""`ostraka bucket restore` reads its file twice, which a pipe does not allow."""

import os
from pathlib import Path

from ostraka.cli.commands.admin.bucket_backup import _regular_file


def test_a_pipe_is_copied_to_a_file_that_is_deleted_afterwards():
    reader, writer = os.pipe()
    os.write(writer, b"saved")
    os.close(writer)
    with _regular_file(Path(f"/dev/fd/{reader}")) as copy:
        assert [copy.read_bytes() for _ in range(2)] == [b"saved"] * 2
    os.close(reader)
    assert not copy.exists()
