"""The embedded member for threads, and its use after a fork."""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import ostraka
from ostraka.errors import NotExecuted
from tests.embed.machines import Counter
from tests.own_process import in_own_process

pytestmark = [pytest.mark.medium, pytest.mark.real("embedded nodes with real threads and sockets")]


@in_own_process
def test_threads_share_a_member(tmp_path):
    counter = ostraka.blocking.replicate(Counter)
    with pytest.raises(NotExecuted, match="no running node"):
        counter.add(1)
    before = set(threading.enumerate())
    with ostraka.blocking.Node(counter, data_dir=tmp_path / "data") as node:
        with ThreadPoolExecutor(8) as pool:
            assert sorted(pool.map(counter.add, [1] * 100)) == list(range(1, 101))
        assert counter.get() == counter.at("eventual").get() == 100
        with pytest.raises(ValueError, match="too little"):
            counter.add(-101)
        node.client().put("k", "v")
        assert node.client().get("k").value == b"v"
    with pytest.raises(NotExecuted, match="has stopped"):
        counter.add(1)
    assert set(threading.enumerate()) == before


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")  # Since Python 3.12.
def test_a_fork_is_refused_with_the_reason(tmp_path):
    counter = ostraka.blocking.replicate(Counter)
    with ostraka.blocking.Node(counter, data_dir=tmp_path / "data") as node:
        reader, writer = os.pipe()
        child = os.fork()
        if not child:  # Only `os._exit` keeps pytest from running on in the child.
            said = []
            for use in (lambda: counter.add(1), counter.get, node.client, lambda: node.add("127.0.0.1:1")):
                try:
                    use()
                except NotExecuted as error:
                    said.append("start the node after the fork" in str(error))
            node.close()
            os.write(writer, repr(said).encode())
            os._exit(0)
        os.waitpid(child, 0)
        assert os.read(reader, 100) == b"[True, True, True, True]"
        assert counter.add(1) == 1
        os.close(reader)
        os.close(writer)


FORKING = """
import atexit, os, sys
from ostraka.blocking import Node

with Node(shared=True, timeout=60) as node:
    node.client().put("k", "v", timeout=60)
    if not os.fork():
        atexit.register(print, "fork", node.is_leader)
        sys.exit(3)
    print(os.waitstatus_to_exitcode(os.wait()[1]), node.is_leader)
"""


@pytest.mark.slow
def test_a_fork_does_not_lead_and_ends_with_its_own_exit_code(tmp_path):
    """As the workers of `gunicorn --preload` do."""
    assert subprocess.check_output([sys.executable, "-c", FORKING], cwd=tmp_path, text=True) == "fork False\n3 True\n"
