"""A model of a node that reads a group's changes from other nodes. It visits every run of three transactions.

The logs of the group and of the ledger only grow, and a replica is any prefix of its log. Each query goes to any one
that the rules allow. A read of keys has the same steps.
"""

from typing import NamedTuple

import pytest

pytestmark = pytest.mark.medium


RULES = ("needed entry", "seen in the group", "seen in the ledger", "wait for versions", "no locks", "no newer version")


class State(NamedTuple):
    log: tuple = ()  # The group's: t prepares the transaction t, and -t resolves it.
    commits: tuple = ()  # The ledger's log. The place of a transaction, from 1, is its timestamp.
    step: str = "snapshot"
    published: int = 0
    snapshot: int = 0
    seen: int = 0  # In the group.
    holders: frozenset = frozenset()
    quiet: tuple = (-1, 0)


def locks(log):
    return frozenset(t for t in log if t > 0 and -t not in log)


def writers(s):
    if (t := max(s.log, default=0) + 1) <= 3:
        yield s._replace(log=(*s.log, t))
    for t in locks(s.log):
        yield s._replace(log=(*s.log, -t)) if t in s.commits else s._replace(commits=(*s.commits, t))


def reader(s, broken):
    needed = max([s.log.index(t) + 1 for t in s.commits[: s.snapshot]], default=0)
    oldest = max(s.seen * (broken != "seen in the group"), needed * (broken != "needed entry"))
    replicas = [s.log[:length] for length in range(oldest, len(s.log) + 1)]
    match s.step:
        case "snapshot":
            yield from (s._replace(step="list", snapshot=at + 1) for at in range(s.published, len(s.commits)))
        case "list":
            is_idle = s.quiet[0] == needed and (s.quiet[1] <= s.published or broken == "no newer version")
            assert not is_idle, f"changes are lost: {s}"  # Here, each timestamp has a change in the group.
            yield from (s._replace(step="outcomes", seen=len(log), holders=locks(log)) for log in replicas)
        case "outcomes":
            for length in range(s.snapshot * (broken != "seen in the ledger"), len(s.commits) + 1):
                yield s._replace(step="wait", holders=s.holders & {*s.commits[: min(length, s.snapshot)]})
        case "wait":
            released = [log for log in replicas if not s.holders & locks(log) or broken == "wait for versions"]
            yield from (s._replace(step="read", seen=len(log), holders=frozenset()) for log in released)
        case "read":
            for log in replicas:
                assert all(-t in log for t in s.commits[s.published : s.snapshot]), f"changes are lost: {s}"
                newest = max(s.commits.index(-t) + 1 for t in log if t < 0)
                quiet = s.quiet if locks(log) and broken != "no locks" else (needed, newest)
                yield s._replace(step="snapshot", published=s.snapshot, seen=len(log), quiet=quiet)


def explore(broken=""):
    visited, left = {State()}, [State()]
    while left:
        s = left.pop()
        new = {*writers(s), *reader(s, broken)} - visited
        visited |= new
        left += new
    return visited


@pytest.mark.slow
def test_no_run_loses_a_change():
    assert any(each.published == 3 for each in explore())


@pytest.mark.parametrize("rule", RULES)
def test_each_rule_is_needed(rule):
    with pytest.raises(AssertionError, match="changes are lost"):
        explore(rule)
