"""The command line, with all of Ostraka's modules loaded from their source, even if the installed build is compiled.

The exercises of `ostraka lab` replace Python functions. Compiled modules would not call the replacements.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from importlib.abc import PathEntryFinder
from importlib.machinery import SOURCE_SUFFIXES, FileFinder, SourceFileLoader
from pathlib import Path
from threading import Thread
from typing import Final

import ostraka

STOP_TIMEOUT: Final = 30.0  # Seconds after Ctrl-C in which the process must end.
PARENT_CHECK_INTERVAL: Final = 0.2  # Seconds.


def run(arguments: Sequence[str]) -> int:
    """Run `ostraka` with these arguments in a new process. Returns its exit code."""
    with subprocess.Popen([sys.executable, "-P", "-m", __name__, str(os.getpid()), *arguments]) as child:
        try:
            return child.wait()
        except KeyboardInterrupt:  # The child has got Ctrl-C too, and may have servers to stop.
            signal.signal(signal.SIGINT, signal.SIG_IGN)  # A second one must not kill it meanwhile.
            with suppress(subprocess.TimeoutExpired):
                return child.wait(STOP_TIMEOUT)
            raise
        finally:
            child.kill()


def _prefer_source() -> None:
    """Ignore the compiled modules, which lie beside their source. None may be loaded yet."""
    root = Path(ostraka.__file__).parent
    find_source = FileFinder.path_hook((SourceFileLoader, SOURCE_SUFFIXES))

    def hook(path: str) -> PathEntryFinder:
        if not Path(path).is_relative_to(root):
            raise ImportError(path)  # Python then asks the next hook.
        return find_source(path)

    sys.path_hooks.insert(0, hook)
    sys.path_importer_cache.clear()


def _end_with_parent(parent: int) -> None:
    """Stop in order if the parent is killed. The standard input can't tell that, since a lab reads the terminal."""
    from ostraka.system.processes import exists, parent_ids

    at_start = parent_ids()
    while exists(parent) and parent_ids() == at_start:  # An ended process exists until its own parent waits for it.
        time.sleep(PARENT_CHECK_INTERVAL)
    os.kill(os.getpid(), signal.SIGTERM)


if __name__ == "__main__":
    _prefer_source()
    from ostraka.cli.__main__ import main

    Thread(target=_end_with_parent, args=[int(sys.argv.pop(1))], daemon=True).start()
    sys.exit(main())
