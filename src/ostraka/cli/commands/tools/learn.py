"""`ostraka learn`: serves the six lessons with their labs, and the manual."""

from __future__ import annotations

import argparse
import sys
import webbrowser
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from threading import Thread
from typing import Final

from ostraka import is_compiled
from ostraka.cli import from_source
from ostraka.cli.argument_types import integer
from ostraka.cli.interrupts import interrupted_once
from ostraka.labs.course.server import CourseServer

FILE: Final = Path("my_raft.py")

_DESCRIPTION: Final = f"""\
Open the six lessons in the browser, with their labs, until Ctrl-C. It needs no network.

The last lesson creates {FILE} in the current folder, unless it exists. Each reload runs and grades that file.
The rest of the manual is there, too: add a page that a message names, such as docs/operate/disks.md, to the address."""


def learn(arguments: Sequence[str]) -> int:
    """Run `ostraka learn`. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="ostraka learn", description=_DESCRIPTION, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "--port", type=integer(0, 65535), default=0, help="port at 127.0.0.1; default: one that depends on the folder"
    )
    options = parser.parse_args(arguments)
    if is_compiled():
        return from_source.run(["learn", *arguments])
    try:
        server = CourseServer(FILE, options.port)
    except OSError as error:
        print(f"ostraka learn: {error}", file=sys.stderr)
        return 1
    with interrupted_once(), server, suppress(KeyboardInterrupt):
        print(f"The course is at {server.url} for a browser on this machine. Ctrl-C ends it.", flush=True)
        Thread(target=webbrowser.open, args=(server.url,), daemon=True).start()  # It may wait until the browser ends.
        server.serve_forever()
    return 0
