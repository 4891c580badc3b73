"""Backups, restores and undo for Python programs: the functions behind `ostraka backup` and `ostraka undo`.

    with Client(config="cluster/admin/client.yaml") as client:
        save_backup(client, "/mnt/backups/monday").verify()

They block, and take a `Client`. The names are loaded at their first use, since some need much of the server's storage.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from ostraka.admin.backup.catalog import Backup, Catalog
    from ostraka.admin.backup.keyspaces import restore_keyspace
    from ostraka.admin.backup.restoring import restore_backup
    from ostraka.admin.backup.retiring import retire_series
    from ostraka.admin.backup.saving import save_backup
    from ostraka.admin.reporter import Reporter
    from ostraka.admin.undo.planning import Undo, plan_undo

__all__ = [
    "Backup",
    "Catalog",
    "Reporter",
    "Undo",
    "plan_undo",
    "restore_backup",
    "restore_keyspace",
    "retire_series",
    "save_backup",
]

_MODULES: Final = {
    "Backup": "backup.catalog",
    "Catalog": "backup.catalog",
    "Reporter": "reporter",
    "Undo": "undo.planning",
    "plan_undo": "undo.planning",
    "restore_backup": "backup.restoring",
    "restore_keyspace": "backup.keyspaces",
    "retire_series": "backup.retiring",
    "save_backup": "backup.saving",
}


if not TYPE_CHECKING:  # Otherwise type checkers would accept any name.

    def __getattr__(name: str) -> Any:
        if name not in _MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(f"{__name__}.{_MODULES[name]}"), name)
