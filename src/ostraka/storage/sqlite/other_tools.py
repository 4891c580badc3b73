"""Accepts or refuses a store whose file SQLite's own tools have rewritten, as `VACUUM INTO` and `.dump` do.

They keep the records, but not all settings of the file. Another page size, reserved bytes and additional tables do no
harm. A refusal is no `Corruption`, since the member would then set a whole store aside.

Evidence: tests/storage/test_sqlite_tools.py.
"""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from typing import Final

from ostraka.errors import ConfigurationError
from ostraka.storage.sqlite.file import Connection
from ostraka.storage.table.damage import SQLITE_FILE
from ostraka.text import shell_word

_COLUMNS: Final = {"records": [(b"id", 1), (b"data", 0)], "garbage": [(b"died", 1), (b"data", 0)]}  # 1: the key.
_NEW_SCHEMA_VERSION: Final = len(_COLUMNS)  # SQLite counts the statements that have changed the schema.
_ATTACHED: Final = """
    select type, name from sqlite_master
    where type in ('index', 'trigger') and lower(tbl_name) in ('records', 'garbage')
"""


def adopt(path: Path) -> None:
    """Prepare the file for a `Writer`. Raises ConfigurationError, Corruption, NewerFormat, StorageError, OSError."""
    if (path / f"{SQLITE_FILE}-journal").exists():
        Connection(path, "mode=rw").close()  # Only a writer rolls back the transaction of a tool that was killed.
    with closing(Connection(path, "mode=ro")) as connection:
        if problem := _problem(connection):
            connection.require_whole()  # A flipped bit can look the same.
            raise ConfigurationError(
                f"another program has changed {path / SQLITE_FILE}: {problem}, and start again; nothing was changed"
            )
        if connection.run("pragma journal_mode") == [(b"wal",)]:
            return
        connection.flushed_head()  # A damaged or newer store stays as it is.
    with closing(Connection(path, "mode=rw")) as connection:
        connection.run("pragma journal_mode = wal")


def _problem(connection: Connection) -> str:
    """The cause of a refusal, and the next step; "" if there is none."""
    if connection.run("pragma schema_version")[0][0] > _NEW_SCHEMA_VERSION:  # Otherwise a difference is damage.
        for table, columns in _COLUMNS.items():
            if connection.run("select name, pk from pragma_table_info(?)", (table,)) != columns:
                names = " and ".join([name.decode() for name, _ in columns])
                return f"it needs a table `{table}` with only the columns {names}. Undo that change"
        for kind, name in connection.run(_ATTACHED):
            dropping = f"drop {kind.decode()} [{name.decode(errors='replace')}]"
            return f"an index or a trigger can make writes fail, or lose rows. Run {_command(connection, dropping)}"
    connection.head()  # A file without it is not worth a repair, and a newer format may have other settings.
    if connection.run("pragma auto_vacuum") == [(0,)]:
        repair = _command(connection, "pragma auto_vacuum = incremental; vacuum")
        return f"auto_vacuum is off, as after `.dump` or `.clone`, so the file could never shrink. Run {repair}"
    return ""


def _command(connection: Connection, statements: str) -> str:
    return f"`sqlite3 {shell_word(connection.path / SQLITE_FILE)} {shell_word(statements)}`"
