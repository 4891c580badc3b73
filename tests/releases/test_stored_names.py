"""Replicated objects and sagas store a value with the name of its class, so the names of our classes are a format.

If one of these classes moves or gets another name, its stored name must still lead to it.
"""

import subprocess
import sys
from contextlib import suppress

import msgspec
import pytest

from ostraka import client, recipes
from ostraka.values.tagged import decode_tagged, encode_tagged

CLASSES = {
    "ostraka.client.buckets": "BucketSession Quorums",
    "ostraka.client.collections.asynchronous": "Page RowChange Unique",
    "ostraka.client.collections.following": "Restart RowBatch",
    "ostraka.client.collections.watches": "RowChange",
    "ostraka.client.operations": "BoundTxn Delete Get Put Txn",
    "ostraka.client.results": "DeleteResult KeyValue Member Order PutResult RangeResult SortBy Status TxnResult",
    "ostraka.client.watch": "Bookmark Event EventKind",
    "ostraka.embed.state": "ForeignAttribute",
    "ostraka.recipes.mirror": "Change",
    "ostraka.recipes.queue": "FailedItem",
    "ostraka.recipes.registry": "Instance",
    "ostraka.recipes.saga_records": "RunDetails RunStatus",
}
"""All that a release could store. Only add to them."""
NAMES = [f"{module}:{name}" for module, names in CLASSES.items() for name in names.split()]

DECODING = """
import sys
import msgspec
import ostraka.embed.node
from ostraka.values.tagged import decode_tagged

for name in sys.argv[1:]:
    print(decode_tagged(msgspec.msgpack.encode(["type", name]), "__main__").__name__)
"""


@pytest.mark.medium
@pytest.mark.real("a process that has not loaded the modules")
def test_a_new_process_finds_each_stored_class():
    done = subprocess.run([sys.executable, "-c", DECODING, *NAMES], capture_output=True, text=True, check=False)
    assert done.stdout.split() == [name.partition(":")[2] for name in NAMES], done.stderr


@pytest.mark.parametrize("package", [client, recipes])
def test_each_public_class_that_can_be_stored_is_listed(package):
    stored = set()
    for name in package.__all__:
        with suppress(TypeError):  # It is no data.
            stored.add(msgspec.msgpack.decode(encode_tagged(getattr(package, name), "__main__"))[1])
    assert stored and stored <= {*NAMES}


@pytest.mark.parametrize("name", ["ostraka.client.missing:KeyValue", "ostraka.client.results:Missing"])
def test_an_unknown_class_is_named(name):
    with pytest.raises(TypeError, match=f"the class {name} is missing"):
        decode_tagged(msgspec.msgpack.encode([name]), "__main__")
