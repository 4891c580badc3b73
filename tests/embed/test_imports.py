"""Modules that an import must not load, so that programs start quickly and idle members need little memory."""

from __future__ import annotations

import subprocess
import sys

import pytest

pytestmark = pytest.mark.medium


SERVER = ("ostraka.server", "ostraka.node", "ostraka.storage", "ostraka.consensus", "ostraka.embed", "rocksdict")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("module", "unwanted"),
    [
        ("ostraka", (*SERVER, "ostraka.client", "asyncio", "msgspec")),
        ("ostraka.client", (*SERVER, "google.protobuf", "cryptography", "rich")),
        ("ostraka.client", ("ostraka.transport.http2.client", "ostraka.transport.http2.server", "hpack")),
        ("ostraka.client", ("ostraka.client.backup", "ostraka.client.buckets", "ostraka.client.diagnosis", "hashlib")),
        ("ostraka.server.process.main", ("cryptography", "ostraka.consensus.multipaxos", "ostraka.consensus.pbft")),
        ("ostraka.server.process.main", ("starlette", "uvicorn", "prometheus_client", "http")),
        ("ostraka.server.process.main", ("argparse", "difflib", "google.protobuf.json_format")),
        ("ostraka.server.process.main", ("ostraka.buckets.replica", "ostraka.backup.saving.export")),
        ("ostraka.cli.serve.command", ("argparse", "difflib")),
        ("ostraka.cli.commands.data.kv", ("cryptography", "nacl")),
        ("ostraka.admin.backup.scheduled", ("ostraka.database.machine", "rocksdict")),
    ],
)
def test_an_import_loads_only_what_it_needs(module, unwanted):
    program = f"import sys, {module}; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout.split()
    assert not [name for name in loaded if name.startswith(unwanted)]


def test_the_package_shows_its_names_and_its_clients_load_no_server():
    program = """
import sys, ostraka
assert [name for name in dir(ostraka) if name[0] != "_"] == ostraka.__all__
assert (ostraka.Client, ostraka.AsyncClient) == (ostraka.client.Client, ostraka.client.AsyncClient)
assert "ostraka.embed" not in sys.modules
"""
    subprocess.run([sys.executable, "-c", program], check=True)
