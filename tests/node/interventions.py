"""Changes to a small cluster from outside: other members, and older copies of a disk."""

from __future__ import annotations

from ostraka.model.ids import DEFAULT_GROUP


def change_default_group(cluster, members):
    """Change the members of the default group. A change is refused while the other groups follow the last one."""
    answers = []
    while None not in answers:
        answers.clear()
        cluster.leader(DEFAULT_GROUP).default.change_members(members, answers.append)
        cluster.until(lambda: answers)


def copy_of(node):
    """A volume snapshot of a node."""
    store = node.store.copy()
    store.crash()
    return {name: bytes(data) for name, data in node.disk.files.items()}, store


def roll_back(cluster, number, copy):
    if number in cluster.nodes:
        cluster.kill(number)
    files, store = copy
    return cluster.start(number, {name: bytearray(data) for name, data in files.items()}, store.copy())
