"""Compares the audit logs of all nodes with the model.

A line has no value. So it belongs to a write by its revision, or, if its outcome is unknown, by its keys and time.
"""

import json
import math
import time
from datetime import datetime

from .applications import PREFIX
from .model import CLOCK_MARGIN

MAX_LINE_DELAY = 0.1  # Virtual seconds from a reply until its line is in the file.
MAX_CALL_TIME = 15  # Seconds from a write's execution until its node ends the call. It exceeds the longest pause.


class AuditLogs:
    """The files of a cluster. They are outside of the data directories, so they outlast lost disks."""

    def __init__(self, cluster, is_virtual):
        self._cluster = cluster
        self._line_delay = MAX_LINE_DELAY if is_virtual else MAX_CALL_TIME  # A busy machine can delay anything.

    def flag_of(self, node):
        return f"--audit-log={self._cluster.directory / node.name}.audit"

    def check(self, applications):
        """Call it after the applications have checked their models."""
        deadline = time.monotonic() + MAX_CALL_TIME
        while faults := list(self._faults(applications)):
            assert time.monotonic() < deadline, f"the audit logs have {len(faults)} faults, first: {faults[0]}"
            time.sleep(0.5)  # The last lines may be on their way.

    def _faults(self, applications):
        def may_be_lost(attempt):
            """True if a node was killed before the line was due. A client does not tell which node it has called."""
            if attempt.acknowledged < math.inf:
                due = attempt.acknowledged + self._line_delay
            else:
                due = applications.watched_at[attempt.value] + MAX_CALL_TIME
            return any(attempt.began <= each <= due for each in self._cluster.kills)

        lines = [each for each in self._read() if each["time"] >= applications.began]  # Not those before a restore.
        for name, model in applications.keyspaces.items():
            own = [each for each in lines if each.get("keyspace") == name and _writes_to(each, PREFIX.decode())]
            yield from keyspace_faults(model, own, may_be_lost)
        for (bucket, key), model in applications.counters.items():
            own = [each for each in lines if each.get("bucket") == bucket and _writes_to(each, key)]
            yield from counter_faults(model, own, may_be_lost)

    def _read(self):
        """All whole lines, with their times as those of `time.monotonic`."""
        offset = time.time() - time.monotonic()
        for path in sorted(self._cluster.directory.glob("*.audit")):
            for line in map(json.loads, path.read_bytes().split(b"\n")[:-1]):
                assert "dropped" not in line, f"{path} has a gap"
                yield line | {"time": datetime.fromisoformat(line["time"]).timestamp() - offset}


def keyspace_faults(model, lines, may_be_lost):
    """Each "executed" line has its write, and each executed write has a line that admits it.

    The line of a refused call can't be told from those of its repetitions. But if it is wrong, its write has no other.
    """
    writes, calls = model.executed(), {}
    newest = max(writes)
    for line in [each for each in lines if each["outcome"] == "executed"]:
        at, call = line.get("revision", 0), _call_of(line)
        if at > newest and line["time"] > writes[newest].began - CLOCK_MARGIN:
            continue  # The watch has not shown it yet.
        if at not in writes:
            yield f"{line} says executed, but its write is missing"
        elif _put_keys(line) != writes[at].keys or _deletes(line) != (None in model.events[at].values()):
            yield f"{line} has other keys than {writes[at]}"
        elif calls.setdefault(at, call) != call:
            yield f"{line} is a second line for its write"

    unknown = [each for each in lines if each["outcome"] == "unknown"]
    for at, write in writes.items():
        if at in calls or may_be_lost(write):
            continue
        if write.revision:
            yield f"{write} was acknowledged, and no line has its revision"
        elif not any(_put_keys(each) == write.keys and each["time"] > write.began - CLOCK_MARGIN for each in unknown):
            yield f"{write} has revision {at}, and no line admits that"


def counter_faults(model, lines, may_be_lost):
    """A bucket has no revisions, so the calls are counted."""
    executed = len({_call_of(each) for each in lines if each["outcome"] == "executed"})
    least = sum(each.acknowledged < math.inf and not may_be_lost(each) for each in model.additions)
    most = sum(not each.is_refused for each in model.additions)
    if not least <= executed <= most:
        yield f"the lines have {executed} additions to a counter, and not {least} to {most}"


def _call_of(line):
    """A repeated request has a line for each call, with the same id."""
    return line.get("request") or id(line)


def _writes_to(line, prefix):
    return any(each.get("key", "").startswith(prefix) for each in line["keys"])


def _put_keys(line):
    return [each["key"].encode() for each in line["keys"] if each["op"] == "put"]


def _deletes(line):
    return any(each["op"] == "delete" for each in line["keys"])
