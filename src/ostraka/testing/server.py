"""`ostraka serve` for tests: its syncs can be slowed down, and it ends when the process that started it ends.

The file `NAME.sync-delay` next to the data directory contains the delay of each sync in seconds. The standard input
must be a pipe that the starting process keeps open.
"""

from __future__ import annotations

import contextlib
import os
import sys
import threading
import time
from collections.abc import Callable
from functools import wraps
from pathlib import Path
from typing import Any

from ostraka.cli.__main__ import main
from ostraka.harness.recorded_member import record_on_request


def delay_file(data_dir: Path) -> Path:
    """The file with the delay of the syncs, for the member with this data directory."""
    return data_dir.with_name(data_dir.name + ".sync-delay")


def _delayed(sync: Callable[..., Any], file: Path) -> Callable[..., Any]:
    @wraps(sync)
    def run(*arguments: Any) -> Any:
        with contextlib.suppress(FileNotFoundError, ValueError):  # No delay, or the file is just being written.
            time.sleep(float(file.read_text()))
        return sync(*arguments)

    return run


def _end_with_parent() -> None:
    os.read(0, 1)  # With `sys.stdin`, this thread would hold a lock that Python needs when the program ends.
    os._exit(1)


def prepare(data_dir: Path) -> None:
    """Prepare this process for the faults and recordings of a test."""
    for name in ("fdatasync", "fsync", "pwritev"):  # The log writes with `pwritev`, which also syncs.
        if hasattr(os, name):
            setattr(os, name, _delayed(getattr(os, name), delay_file(data_dir)))
    threading.Thread(target=_end_with_parent, daemon=True).start()
    record_on_request()


if __name__ == "__main__":
    prepare(Path(sys.argv[sys.argv.index("--data-dir") + 1]))
    sys.exit(main())
