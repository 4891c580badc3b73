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
        ("ostraka.backup.saving.export_keyspace", ("ostraka.database.rows", "ostraka.sharding.reads", "asyncio")),
    ],
)
def test_an_import_loads_only_what_it_needs(module, unwanted):
    program = f"import sys, {module}; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout.split()
    assert not [name for name in loaded if name.startswith(unwanted)]


def test_short_commands_load_only_the_basic_client_and_the_messages_for_keys():
    program = """
import sys
from ostraka.api import schema, services
from ostraka.cli.commands.data import kv, lease, ls, txn
services.METHODS["/etcdserverpb.KV/Range"]
print(schema.load.cache_info().currsize, *sys.modules)
"""
    parsed_files, *loaded = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert parsed_files == "3"  # rpc.proto and the two files that it imports.
    parts = {name.split(".")[1] for name in loaded if name.startswith("ostraka.")}
    parts.discard("connecting")  # Only children of pytest load it.
    assert " ".join(sorted(parts)) == "api cli client errors model system text translation transport under_pytest"
    unwanted = ("ostraka.cli.serve", "ostraka.client.collections", "ostraka.client.bft", "ostraka.client.buckets")
    assert not [name for name in loaded if name.startswith((*unwanted, "yaml", "rich", "sqlite3"))]


def test_the_package_shows_its_names_and_its_clients_load_no_server():
    program = """
import sys, ostraka
assert [name for name in dir(ostraka) if name[0] != "_"] == ostraka.__all__
assert (ostraka.Client, ostraka.AsyncClient) == (ostraka.client.Client, ostraka.client.AsyncClient)
assert "ostraka.embed" not in sys.modules
"""
    subprocess.run([sys.executable, "-c", program], check=True)
