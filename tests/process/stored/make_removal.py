"""Makes a cluster that has removed a member, and has sagas that wait for events, like `make.py`.

    python -m tests.process.stored.make_removal DIRECTORY

The removed member's directory is saved twice: before its removal, and after it has stopped by itself.
"""

import contextlib
import sys
import tempfile
from pathlib import Path

from ostraka.client import Client
from tests.process.stored import waiting_program
from tests.process.stored.make import copy_data
from tests.process.stored.make_cluster import KEYSPACES, MovableCluster, program_clock, run


def main(directory):
    with tempfile.TemporaryDirectory() as scratch, contextlib.chdir(scratch):
        with MovableCluster(Path("cluster"), 2) as cluster:
            remaining, removed = cluster.nodes
            cluster.start()
            run(cluster, "keyspace", "create", "shop", "--sharded")
            for keyspace in KEYSPACES:
                with Client(cluster.endpoints, keyspace=keyspace, timeout=30) as client, program_clock():
                    waiting_program.write(client)

            removed.kill()
            copy_data(removed.data, directory / "before-removal")
            cluster.launch(removed)
            cluster.await_ready()

            run(cluster, "member", "remove", removed.name)
            removed.process.wait(60)
            copy_data(removed.data, directory / "after-removal")
            remaining.kill()
        copy_data(remaining.data, directory / "remaining")


if __name__ == "__main__":
    main(Path(sys.argv[1]).absolute())
