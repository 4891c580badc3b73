"""Runs a user's program as a member of a `ProgramUnderTest`: its `ostraka.Node` gets the test's names and addresses.

python -m ostraka.testing.program OPTIONS_AS_JSON (FILE | -m MODULE) [ARGUMENT ...]
"""

from __future__ import annotations

import json
import runpy
import sys
from pathlib import Path
from typing import Any

from ostraka.testing.server import prepare


def run(options: dict[str, Any], command: list[str]) -> None:
    """Run a program as `python` does. `options` replace the program's own arguments of `Node`."""
    prepare(Path(options["data_dir"]))
    from ostraka.embed.node import Node  # This module imports the server's class, which `prepare` has replaced.

    create = Node.__init__

    def create_member(node: Node, *objects: Any, **own: Any) -> None:
        for name in ("peer_tls", "client_tls", "node_key", "cluster_keys", "wal_dir", "address", "join"):
            own.pop(name, None)  # These options are for the user's own machines.
        create(node, *objects, **(own | options))

    Node.__init__ = create_member  # type: ignore[assignment, method-assign]
    if command[0] == "-m":
        sys.argv[:] = command[1:]
        sys.path.insert(0, str(Path.cwd()))
        runpy.run_module(command[1], run_name="__main__", alter_sys=True)
    else:
        sys.argv[:] = command
        sys.path.insert(0, str(Path(command[0]).resolve().parent))
        runpy.run_path(command[0], run_name="__main__")


if __name__ == "__main__":
    run(json.loads(sys.argv[1]), sys.argv[2:])
