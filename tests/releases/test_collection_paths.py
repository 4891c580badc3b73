"""A client of 0.12.0 can't maintain an index of a nested field or a list, so it must refuse all writes."""

import subprocess
import sys
from dataclasses import dataclass

import pytest

from ostraka.client import Client
from ostraka.harness.cluster import Cluster
from tests.releases import check_out, needs_history
from tests.stores import needs_rocksdb
from tests.timeouts import WHILE_STARTING

pytestmark = [pytest.mark.slow, pytest.mark.real("a release's client"), needs_history, needs_rocksdb]

RELEASE_0_12 = "c2ca2f89"

PROGRAM = """
import sys
from dataclasses import dataclass, replace
from ostraka.client import Client
from ostraka.errors import OstrakaError

@dataclass
class Post:
    id: int
    tags: list[str]
    labels: dict[str, str]

def post(key):
    return Post(key, ["old"], {"color": "old"})

with Client(sys.argv[1], timeout=float(sys.argv[2])) as client:
    posts = client.collection("posts", Post, key="id")
    for line in sys.stdin:
        first = int(line)
        outcomes = set()
        for write in (
            lambda: posts.insert(post(first)),  # It assumes the schema of the last insert.
            lambda: posts.put(post(first + 1)),
            lambda: posts.put_many([post(1), post(2), post(3)]),
            lambda: posts.update(1, tags=["changed"]),
            lambda: posts.delete(2),
            lambda: posts.delete_many(index="id", prefix=3),
            lambda: posts.rewrite(line, lambda row: replace(row, tags=[*row.tags, "again"])),
            lambda: posts.drop_index("tags"),
            lambda: posts.insert(post(first + 2)),
        ):
            try:
                write()
                outcomes.add("written")
            except OstrakaError as error:
                outcomes.add("refused" if "needs a newer client" in str(error) else repr(error))
        print(*sorted(outcomes), flush=True)
"""


@dataclass
class Post:
    id: int
    tags: list[str]
    labels: dict[str, str]


def test_a_running_program_writes_nothing_until_the_index_is_dropped(tmp_path):
    source = check_out(RELEASE_0_12, tmp_path, "src") / "src"
    with Cluster(tmp_path / "cluster", 1) as cluster:
        cluster.start()
        command = "env", f"PYTHONPATH={source}", sys.executable, "-P", "-c", PROGRAM, cluster.endpoints[0]
        with (
            Client(cluster.endpoints, timeout=WHILE_STARTING) as client,
            subprocess.Popen(
                [*command, str(WHILE_STARTING)], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
            ) as old,
        ):

            def outcomes(first_key):
                print(first_key, file=old.stdin, flush=True)
                return old.stdout.readline().strip()

            assert outcomes(100) == "written"
            for first_key, index in ((200, "tags"), (300, "labels.color")):
                posts = client.collection("posts", Post, key="id", indexes=[index])
                posts.put_many(Post(key, ["new"], {"color": "new"}) for key in (1, 2, 3))
                before = list(client.scan(prefix="posts/"))
                assert outcomes(first_key) == "refused"
                assert list(client.scan(prefix="posts/")) == before
                posts.drop_index(index)
                assert outcomes(first_key) == "written"
