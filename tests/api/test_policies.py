"""Each method has a policy, and the fields of a policy agree with each other."""

from __future__ import annotations

import msgspec

from ostraka.api.policies import POLICIES, Policy
from ostraka.api.services import METHODS


def test_each_method_has_a_policy():
    assert not METHODS.keys() - POLICIES.keys(), "add an entry for each of these to POLICIES in api/policies.py"


def test_each_policy_has_a_method():
    assert not POLICIES.keys() - METHODS.keys(), "correct these paths, or declare the methods in api/protocols"


def test_each_value_is_one_that_its_field_allows():
    """The guard would take a misspelled "root" for any user."""
    for policy in POLICIES.values():
        msgspec.convert(msgspec.structs.asdict(policy), Policy)


def test_no_stream_is_retried_as_a_read():
    reads = [METHODS[path] for path, policy in POLICIES.items() if policy.kind == "read"]
    streams = [method.path for method in reads if method.client_streaming or method.server_streaming]
    assert not streams, 'give these the kind "auxiliary"'


def test_no_stream_of_requests_claims_a_delay():
    delayed = [path for path, policy in POLICIES.items() if policy.delayed_by != "nothing"]
    assert not [path for path in delayed if METHODS[path].client_streaming], "only calls with one request are delayed"
