"""The command line, with all of Ostraka's modules loaded from their source, even if the installed build is compiled.

The exercises of `ostraka lab` replace Python functions. Compiled modules would not call the replacements.
"""

from __future__ import annotations

import signal
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from importlib.abc import PathEntryFinder
from importlib.machinery import SOURCE_SUFFIXES, FileFinder, SourceFileLoader
from pathlib import Path
from typing import Final

import ostraka

STOP_TIMEOUT: Final = 30.0  # Seconds after Ctrl-C in which the process must end.


def run(arguments: Sequence[str]) -> int:
    """Run `ostraka` with these arguments in a new process. Returns its exit code."""
    with subprocess.Popen([sys.executable, "-P", "-m", __name__, *arguments]) as child:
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


if __name__ == "__main__":
    _prefer_source()
    from ostraka.cli.__main__ import main

    sys.exit(main())
