"""Changes of a keyspace's settings: one command for all of them, and the feature and check of each.

Replies are stored and compared between members, so the text of an error must not change.

Evidence: tests/database/cluster/test_settings.py, tests/backup/test_settings.py.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple

import msgspec

from ostraka.database.cluster import keyspaces, nodes, placement
from ostraka.database.commands import Code, ConfigureKeyspace, Done, Failure, NodeState, SetLeaderZones
from ostraka.database.digest import TrackedTable
from ostraka.database.features import Feature
from ostraka.model.machine import Table
from ostraka.model.placement import OPTIONAL_SETTINGS


class Setting(NamedTuple):
    """The rules of an optional field of `KeyspaceSettings`."""

    feature: Feature  # Before its version, a log's command is refused, and no record has the field.
    check: Callable[[Table, Any], str]  # Returns the reason to refuse a value of the right type; "": it is valid.


def _check_leader_zones(table: Table, wanted: tuple[str, ...]) -> str:
    zones = sorted({node.zone for node in nodes.known(table) if node.state is not NodeState.REMOVED} - {""})
    if set(zones).issuperset(wanted) and len(set(wanted)) == len(wanted):
        return ""
    return f"give each zone once, and only zones of nodes: {', '.join(zones) or 'no node has a --zone'}"


SETTINGS: Final = {
    "leader_zones": Setting(Feature.LEADER_ZONES, _check_leader_zones),
    "spreads_on_demand": Setting(Feature.SPREADING_ON_DEMAND, lambda table, value: ""),
}
assert SETTINGS.keys() == OPTIONAL_SETTINGS.keys(), "each optional field of KeyspaceSettings needs an entry in SETTINGS"


def configure(table: TrackedTable, command: ConfigureKeyspace, version: int) -> Done | Failure:
    """Change a setting in a cluster with this command version."""
    # An entry of a stored log must get the reply of its release, which lacked the later settings.
    known = sorted(name for name, setting in SETTINGS.items() if setting.feature.is_in(version))
    if command.setting not in known:
        reason = f"this cluster can't set {command.setting[:80]!r}: upgrade it, or give one of {', '.join(known)}"
        return _refusal(Code.INVALID_ARGUMENT, reason)
    try:
        value = msgspec.json.decode(command.value, type=OPTIONAL_SETTINGS[command.setting].type)
    except msgspec.DecodeError:  # Its text depends on the version of msgspec.
        return _refusal(Code.INVALID_ARGUMENT, f"the value of {command.setting} is no JSON, or has the wrong type")
    return _change(table, command.name, command.setting, value)


def set_leader_zones(table: TrackedTable, command: SetLeaderZones) -> Done | Failure:
    """Name the zones that should have a keyspace's leaders."""
    return _change(table, command.name, "leader_zones", command.zones)


def _change(table: TrackedTable, name: str, setting: str, value: object) -> Done | Failure:
    keyspace = next((keyspace for keyspace in keyspaces.known(table.table) if keyspace.name == name), None)
    if keyspace is None:
        return keyspaces.unknown(name)
    before = placement.known(table.table).keyspaces.get(keyspace.number)
    if before is None:
        reason = f"the keyspace is on every member: first run `ostraka keyspace update {name} --replicas N`"
        return _refusal(Code.FAILED_PRECONDITION, reason)
    if reason := SETTINGS[setting].check(table.table, value):
        return _refusal(Code.INVALID_ARGUMENT, reason)
    placement.store_settings(table, keyspace, msgspec.structs.replace(before, **{setting: value}))
    return Done()


def _refusal(code: Code, reason: str) -> Failure:
    return Failure(code, f"ostraka: {reason}; nothing was done")
