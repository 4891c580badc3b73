"""Runs the searches of docs/reference/audit-log.md as they are printed, with other arguments."""

import json
import re
import shutil
import subprocess

import pytest

from tests.deploy.manual import REFERENCE

PAGE = (REFERENCE / "audit-log.md").read_text()
BY_KEY, BY_LEASE, BY_REVISION = re.findall(r"(?s)```sh\n(.*?)```", PAGE)

needs_jq = pytest.mark.skipif(not shutil.which("jq"), reason="jq is not installed")


def by_key(folder, key, keyspace="default"):
    return _search(BY_KEY.replace("default", keyspace), folder, "/config/mode", key)


def by_lease(folder, lease):
    return _search(BY_LEASE, folder, "5fb681a705cd3eaf", lease)


def by_revision(folder, revision, keyspace="default"):
    return _search(BY_REVISION.replace("default", keyspace), folder, "42", str(revision))


def _search(command, folder, old, new):
    assert command.count(old) == 1
    found = subprocess.run(["sh", "-c", command.replace(old, new)], cwd=folder, capture_output=True, check=True)
    assert not found.stderr
    return [json.loads(each) for each in found.stdout.splitlines()]
