"""The costs of each method and recipe are counted. This check is quick, unlike the counting."""

from ostraka import recipes
from ostraka.api.services import METHODS

from .requests import REQUESTS

NOT_COUNTED = {
    "all keys are their subject": "KV/Compact Maintenance/Defragment Maintenance/Hash Maintenance/Snapshot Mirror/",
    "they manage the cluster": "Auth/ Cluster/ Joining/ Keyspaces/ Maintenance/Downgrade Maintenance/MoveLeader Nodes/",
    "they use no keyspace": "Buckets/ Health/ Monitoring/ Objects/ ServerReflection/",
    "they carry the other requests": "Signed/",
}


def test_each_method_and_recipe_is_counted_or_has_a_reason():
    counted = {word for name in REQUESTS for word in name.partition(":")[0].split()}
    names = {path.rpartition(".")[2] for path in METHODS}
    names |= {name.removeprefix("Async") for name in recipes.__all__ if name.startswith("Async")}
    exempt = tuple(" ".join(NOT_COUNTED.values()).split())
    missing = [name for name in names - counted if not name.startswith(exempt)]
    assert not missing, "add a call to REQUESTS in tests/costs/requests.py, or a reason to NOT_COUNTED"
