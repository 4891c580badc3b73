"""Makes a directory whose log ends with a put that only command version 11 executes. Its release is 76601742.

python -m tests.process.stored.make_large_results
"""

import base64
import os
import tempfile
import time
from pathlib import Path

from ostraka.harness.cluster import Cluster
from tests.process.stored import pack
from tests.process.stored.make import ask, copy_data
from tests.releases import check_out

RELEASE = "76601742"
ARCHIVE = "large_results"
LARGE, ACKNOWLEDGED = "bGFyZ2U=", "YWNrbm93bGVkZ2Vk"  # "large", "acknowledged"


def write(node):
    """The transaction's results have 70 MB. Later versions refuse more than 64 MiB."""
    ask(node, "kv/put", key=LARGE, value=base64.b64encode(bytes(700_000)).decode())
    reads = [{"request_range": {"key": LARGE}}] * 100
    reply = ask(node, "kv/txn", success=[*reads, {"request_put": {"key": ACKNOWLEDGED, "value": "MQ=="}}])
    assert reply["succeeded"] and reply["header"]["revision"] == "3"


def main():
    with tempfile.TemporaryDirectory() as scratch:
        os.environ["PYTHONPATH"] = str(check_out(RELEASE, Path(scratch), "src") / "src")
        with Cluster(Path(scratch, "cluster"), 1) as cluster:
            [node] = cluster.nodes
            cluster.start()
            time.sleep(3)  # Until the cluster has its version.
            write(node)
            node.kill()
        copy_data(node.data, Path(scratch, "stored", "data"))
        pack(ARCHIVE, Path(scratch, "stored"))


if __name__ == "__main__":
    main()
