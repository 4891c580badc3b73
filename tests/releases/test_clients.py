"""The last release's Python client works with this version's members, and this client with that release's members."""

import asyncio
import re
import sys
from random import Random

import pytest

from ostraka.cli.__main__ import main
from ostraka.harness.cluster import Cluster
from tests.client.proxy import Proxy
from tests.process.conftest import STEADY
from tests.releases import LAST, ROOT, check_out, needs_history, writing_program
from tests.releases.writing_program import RETRIED, RETRIED_WRITES, UNANSWERED
from tests.timeouts import WHILE_STARTING

pytestmark = [pytest.mark.medium, pytest.mark.real("the release's server and client"), needs_history]

KEYSPACES = ("", "shop")


class ReplyLosingProxy(Proxy):
    """It loses the replies that `writing_program` asks it to lose, and closes their connections."""

    def __init__(self, upstream):
        super().__init__(upstream, Random(0), 0)
        self.retried = set()

    def loses(self, side):
        if not side.to_server:
            return False
        requests = side.other.received.decode("latin-1")
        new = set(re.findall(rf"{RETRIED}\d\d", requests)) - self.retried
        self.retried |= new
        return bool(new) or UNANSWERED in requests


def python_of(source):
    return "env", f"PYTHONPATH={source}", sys.executable, "-P"


async def run_program(source, endpoint):
    async with ReplyLosingProxy(endpoint) as proxy:
        command = *python_of(source), writing_program.__file__, proxy.endpoint, *KEYSPACES
        program = await asyncio.create_subprocess_exec(*command, stderr=asyncio.subprocess.PIPE)
        _, errors = await program.communicate()
    assert program.returncode == 0, errors.decode()
    assert proxy.lost_answers >= len(proxy.retried) == RETRIED_WRITES * len(KEYSPACES)


@pytest.mark.parametrize("released", ["client", "member"])
def test_each_write_is_executed_once_although_replies_are_lost(released, tmp_path):
    old, new = check_out(LAST, tmp_path, "src") / "src", ROOT / "src"
    client, member = (old, new) if released == "client" else (new, old)
    serve = *python_of(member), "-m", "ostraka.cli", "serve"
    with Cluster(tmp_path / "cluster", 1, consensus="raft", command=serve, flags=STEADY) as cluster:
        cluster.start()
        [endpoint] = cluster.endpoints
        creation = ["keyspace", "create", "shop", "--sharded", "--groups", "2", "--split", "s"]
        assert main([*creation, "--endpoints", endpoint, "--timeout", str(WHILE_STARTING)]) == 0
        asyncio.run(run_program(client, endpoint))
