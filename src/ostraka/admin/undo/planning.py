"""Plans an undo: the difference between an earlier state of some keys and their current one.

Evidence: tests/cli/test_undo.py, and tests/cli/test_undo_model.py, which compares it with a model.
"""

from __future__ import annotations

import os
import sqlite3
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from datetime import datetime
from pathlib import Path
from typing import Any, Final, Literal, Self

from ostraka.admin.clusters import cluster_of
from ostraka.admin.reporter import LOG, Reporter
from ostraka.admin.undo.backups import SavedKeys
from ostraka.admin.undo.plan import PAGE, Kind, Plan, PlannedWrite, digest, kind_of
from ostraka.admin.undo.writing import write_plan
from ostraka.client import AsyncClient, Client
from ostraka.client.access import arguments_of, wait_for
from ostraka.client.history import revision_at
from ostraka.errors import Compacted, OstrakaError, OutcomeUnknown, Refused, StorageError

_LEASED: Final = "it has or had a lease or a TTL, so it may be a lock"


class Undo:
    """The changes of an undo, in a private file. After a `with` block, it stays only if `write` was interrupted."""

    def __init__(self, client: Client, path: str | os.PathLike[str]) -> None:
        """Open the `path` of an interrupted undo. Raises OstrakaError. `plan_undo` creates a new one."""
        self.path: Final = Path(path).resolve()
        """The file with the remaining changes."""
        self._client: Final = client
        self._cluster: Final = cluster_of(client)
        self._target: Final = f"{self._cluster}/{arguments_of(client)['keyspace']}"
        if not self.path.exists():
            raise Refused(f"there is no plan {path}: its undo is complete, or the path is wrong")
        with _as_storage_errors():
            self._plan: Final = Plan(str(self.path))
        self._is_draft = False  # True for a new plan, until its first write.
        self._is_written = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self._plan.close()
        if self._is_draft or self._is_written:
            self.path.unlink(missing_ok=True)

    def changes(self) -> Iterator[tuple[Literal["restore", "change", "delete", "check", "skip"], bytes]]:
        """The action for each key. "check" is for the schemas and index entries of collections.

        "skip" is for the keys that differ, and stay as they are, since they have or had a lease.
        """
        with _as_storage_errors():
            for key, value, before in self._plan:
                if kind_of(key) not in (Kind.PLAIN, Kind.ROW):
                    yield "check", key
                else:
                    yield "delete" if value is None else "change" if before else "restore", key
            for key, _ in self._plan.skipped():
                yield "skip", key

    def write(self, *, reporter: Reporter = LOG) -> int:
        """Write the changes. Returns the number of skipped keys, each of which is reported.

        Raises OutcomeUnknown if it is interrupted: call it again, also in a new `Undo` with this `path`.
        """
        self._confirm()
        try:
            skipped = write_plan(self._client, self._plan, reporter)
        except (OstrakaError, OSError, sqlite3.Error) as error:
            raise OutcomeUnknown(f"{error}; the undo is incomplete") from error
        self._is_written = True
        with suppress(PermissionError):  # Windows can't delete the plan before it is closed.
            self.path.unlink(missing_ok=True)
        return skipped

    def _confirm(self) -> None:
        """Make a new plan durable, or check that an old one is for this keyspace."""
        with _as_storage_errors():
            if self._is_draft:
                self._plan.approve(self._target)
                self._is_draft = False
            if not self._plan.is_approved_for(self._target):
                raise Refused(f"{self.path} is no confirmed plan for this cluster and keyspace: check the options")


def plan_undo(
    client: Client,
    prefix: str | bytes,
    *,
    to: datetime | int | None = None,
    backup: str | os.PathLike[str] | None = None,
    from_cluster: str = "",
    series: str = "",
    only_deleted: bool = False,
    reporter: Reporter = LOG,
) -> Undo:
    """Plan the return of the keys with this prefix, in the client's keyspace. Nothing is written yet.

        with plan_undo(client, "/config/", to=datetime.now() - timedelta(minutes=10)) as undo:
            undo.write()

    `to`: the time or the revision of the earlier state. Raises Compacted if the history lacks it.
    `backup`: take the state from the newest backup in this location that is not after `to`, or from a snapshot file.
    Without `to`, it raises Refused if older backups show a larger loss of these keys than the undo would repair.
    `from_cluster`: the hexadecimal id of the cluster whose scheduled backups count; default: that of the client.
    `series`: the id of their series, if the location has several branches.
    `only_deleted`: only bring back missing keys.
    """
    if (to is None and backup is None) or (isinstance(to, int) and to < 1):
        raise ValueError("give a time or a positive revision in `to`, or a `backup`")
    start = prefix.encode() if isinstance(prefix, str) else prefix
    descriptor, path = tempfile.mkstemp(prefix="ostraka-undo-")
    os.close(descriptor)
    with ExitStack() as unless_planned, _as_storage_errors():
        unless_planned.callback(Path(path).unlink, missing_ok=True)
        undo = unless_planned.enter_context(Undo(client, path))
        undo._is_draft, difference = True, _Difference(undo._plan, client._wrapped, start)
        if backup is None:
            saved = None
            _read_history(client, difference, to, reporter)
        else:
            saved = SavedKeys(str(backup), arguments_of(client)["keyspace"], reporter)
            for pair in saved.pairs(undo._cluster, from_cluster, series, to):
                difference.add_earlier(pair)
        wait_for(client, difference.subtract_current(only_deleted))
        if saved is not None:
            saved.check_choice(start, only_deleted, sum(1 for _ in undo._plan))
        unless_planned.pop_all()
    return undo


def _read_history(client: Client, difference: _Difference, to: Any, reporter: Reporter) -> None:
    try:
        if isinstance(to, datetime):
            moment = revision_at(client, to.astimezone(to.tzinfo))
            reporter.say(str(moment))
            to = moment.revision
        wait_for(client, difference.read_earlier(to))
    except Compacted as error:
        raise Compacted(f"{error}: keep this option and add --backup LOCATION, or choose a later state") from None


class _Difference:
    """Plans to create all earlier keys, and then subtracts the current ones. A key with a lease is skipped."""

    def __init__(self, plan: Plan, client: AsyncClient, prefix: bytes) -> None:
        self._plan: Final = plan
        self._client: Final = client
        self._prefix: Final = prefix
        plan.begin()

    async def read_earlier(self, revision: int) -> None:
        async for pair in self._client.scan(prefix=self._prefix, revision=revision, page=PAGE):
            self.add_earlier(pair)

    def add_earlier(self, pair: Any) -> None:
        if not pair.key.startswith(self._prefix):
            return
        if pair.lease:
            self._plan.note_leased(pair.key, pair.value)
            self._plan.skip(pair.key, _LEASED)
        else:
            self._plan.add(PlannedWrite(pair.key, pair.value, digest(None)))

    async def subtract_current(self, only_deleted: bool) -> None:
        plan = self._plan
        async for pair in self._client.scan(prefix=self._prefix, page=PAGE):
            planned = plan.get(pair.key)
            value = None if planned is None else planned.value
            is_kept = only_deleted and not (planned and kind_of(pair.key) is Kind.SCHEMA)
            leased = plan.leased_digest(pair.key) if planned is None else None
            if leased is not None and (is_kept or leased == digest(pair.value)):
                plan.unskip(pair.key)
            elif is_kept or value == pair.value:
                plan.remove(pair.key)
            elif pair.lease or leased is not None:
                plan.remove(pair.key)
                plan.skip(pair.key, _LEASED)
            else:
                plan.add(PlannedWrite(pair.key, value, digest(pair.value)))


@contextmanager
def _as_storage_errors() -> Iterator[None]:
    try:
        yield
    except sqlite3.Error as error:
        raise StorageError(f"the plan's file is unusable: {error}: check its path, and the room in TMPDIR") from error
