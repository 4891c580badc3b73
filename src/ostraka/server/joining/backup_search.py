"""An initial member's search for the backups of a lost cluster.

The result is durable before the directory gets an identity, and stays until `backup.auto_restore` has ended. So no
restart opens the empty cluster. Evidence: tests/clusters/test_empty_nodes.py, test_backup_places.py.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from ostraka.backup.complete.branches import Branch, branches_of
from ostraka.backup.complete.locations import Location, location_of
from ostraka.backup.complete.lost import own_backups
from ostraka.backup.complete.manifest import Manifest
from ostraka.backup.complete.schedule import ClusterFlags
from ostraka.backup.complete.survey import Survey, survey
from ostraka.errors import OstrakaError
from ostraka.model.ids import SECOND
from ostraka.model.paths import is_url
from ostraka.server.backup.auto_restore import PendingRestore
from ostraka.server.basics import loop_clock
from ostraka.server.basics.config import BackupSettings, ServerConfig
from ostraka.server.joining.waiting.rule import Plan, Search, Tip, newest_backup, passed_over
from ostraka.storage.disk import make_directories
from ostraka.system.files import require_writable
from ostraka.system.whole_files import WholeFile
from ostraka.transport import clocks
from ostraka.transport.urls import endpoint, is_valid

PENDING_FILE: Final = "founding"
"""In the data directory. It has `PendingRestore.saved_at`, and perhaps `_ASKS` and a line with its `warning`."""
UNKNOWN_TIME: Final = 1.0  # In place of a backup's time, it only keeps the cluster closed.
SEARCH_TIMEOUT = 3.0  # Seconds after which a location counts as silent. The search goes on.
SEARCH_INTERVAL: Final = 5.0  # Seconds between two searches. A location may be mounted or repaired late.
FILE_TIME: Final = 0.01  # Seconds that each file adds to both. A day of incremental backups has thousands.
RESULT_INTERVAL: Final = 0.005  # Seconds between two checks for the first result.
_ASKS: Final = b" asks"


class Searches:
    """Repeats the search in a thread that never delays the end of the process, since a location may hang."""

    def __init__(self, config: ServerConfig) -> None:
        self._config: Final = config
        self._thread: threading.Thread | None = None
        self._began = 0.0
        self._files = 0
        self._manifests: dict[str, Manifest] = {}
        self._result: Search | None = None

    def last(self) -> Search | None:
        """The last result; None at the beginning of the first search."""
        if not self._config.looks_for_backups:
            return Search()
        now = loop_clock.now() / SECOND
        waited = now - self._began - self._files * FILE_TIME
        if self._thread is None or (waited > SEARCH_INTERVAL and not self._thread.is_alive()):
            self._began = now
            self._thread = threading.Thread(target=self._run, name="ostraka-search", daemon=True)
            self._thread.start()
        elif self._result is None and waited > SEARCH_TIMEOUT:
            return Search(failure=f"{self._config.backups.directory} does not answer")
        return self._result

    async def first(self) -> Search:
        """Wait for the first result."""
        while (result := self.last()) is None:
            await clocks.sleep(RESULT_INTERVAL)
        return result

    def _run(self) -> None:
        try:
            if self._result is None:
                self._files = len(location_of(str(self._config.backups.directory)).names())
            result = search(self._config, self._survey)
            self._result = result if result.own or result.failure else replace(result, failure=self._doubt())
        except (OstrakaError, OSError) as error:
            self._result = Search(failure=str(error) or type(error).__name__)

    def _doubt(self) -> str:
        """The reason why backups may exist although the location has none; "" if there is none. Raises as `search`."""
        config = self._config
        location = str(config.backups.directory)
        for other in config.unused_backup_dirs:
            result = search(replace(config, backups=BackupSettings(other)))
            if result.own or result.foreign or result.failure:
                return f"{location} has none of this cluster's, but another setting names {other}, which has backups"
        if not is_url(location):
            try:
                require_writable(Path(location))
            except OSError as error:
                return f"{error}, as if a share were not mounted"
        return ""

    def _survey(self, location: Location) -> Survey:
        """Read only the manifests that no earlier search could read."""
        content = survey(location, Survey(set(), self._manifests, {}))
        self._manifests = content.manifests
        return content


async def finds_backups(config: ServerConfig) -> bool:
    """True if `--backup-dir` has backups with data, or can't be used."""
    return await Searches(config).first() != Search()


def flags_of(config: ServerConfig) -> ClusterFlags:
    return ClusterFlags(f"{config.cluster_id:x}", config.token, [*config.peer_addresses().values()])


def search(config: ServerConfig, read: Callable[[Location], Survey] = survey) -> Search:
    """Look into `--backup-dir`. Blocks. Raises OstrakaError, OSError."""
    location = str(config.backups.directory)
    content = read(location_of(location))
    own = own_backups(content, flags_of(config)).manifests
    if branches := branches_of({name: manifest for name, manifest in own.items() if name in content.unretired}):
        *_, newest = own.values()
        cluster = newest.origin.cluster if newest.origin else ""
        voters = (*filter(is_valid, newest.members.peer_urls),) if newest.members else ()  # Since 0.6.0.
        last = [_tip(location, branch.newest, branch.manifests[branch.newest]) for branch in branches]
        incomplete = tuple(tip for tip in last if tip.missing)
        return Search(
            _tips(location, branches),
            is_automatic=config.auto_restore,
            cluster=cluster,
            voters=voters,
            incomplete=incomplete,
        )
    foreign = _tips(location, content.branches()) if config.awaits_operator else ()
    return Search(foreign=foreign, failure=next(map(str, content.unreadable.values()), ""))


def _tips(location: str, branches: list[Branch]) -> tuple[Tip, ...]:
    """The backup to offer for each branch: its newest complete one, or its newest one if none is complete."""
    tips = []
    for branch in branches:
        complete = [name for name, manifest in branch.manifests.items() if not manifest.missing]
        name = complete[-1] if complete else branch.newest
        tips.append(_tip(location, name, branch.manifests[name]))
    return tuple(tips)


def _tip(location: str, name: str, manifest: Manifest) -> Tip:
    folder = location.rstrip("/") if is_url(location) else Path(location).absolute()
    return Tip(f"{folder}/{name}", manifest.began.timestamp(), manifest.series or None, tuple(manifest.missing or ()))


def saved_members(config: ServerConfig, result: Search) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """The additions to `Notice.members` and `Notice.removed` that follow from a backup."""
    voters = result.voters
    is_cluster_of_flags = result.cluster == f"{config.cluster_id:x}"
    removed = replaced(config, voters) if is_cluster_of_flags and is_among(config, voters) else []
    quorum = min(len(voters) // 2 + 1, config.settings.phase2_quorum or len(voters))
    later = unlisted(config, voters)
    # Fewer later voters can't serve by themselves, and may have been removed since.
    return tuple(later if removed or len(later) >= quorum else ()), tuple(removed)


def is_among(config: ServerConfig, urls: Sequence[str]) -> bool:
    """True if one of these peer URLs is this member's."""
    return not {*map(endpoint, filter(is_valid, urls))}.isdisjoint(map(endpoint, config.initial_advertise_peer_urls))


def unlisted(config: ServerConfig, members: Sequence[str]) -> list[str]:
    """The given peer URLs that `--initial-cluster` lacks."""
    listed = {endpoint(url) for urls in config.initial_cluster.values() for url in urls}
    return [url for url in members if endpoint(url) not in listed]


def replaced(config: ServerConfig, members: Sequence[str]) -> list[str]:
    """The peer URLs in `--initial-cluster` whose places others of these recorded members have taken."""
    if not unlisted(config, members):  # The flags may be the newer list.
        return []
    current = {*map(endpoint, members)}
    return [urls[0] for urls in config.initial_cluster.values() if current.isdisjoint(map(endpoint, urls))]


def begin(config: ServerConfig, result: Search, plan: Plan | None) -> None:
    """Record the result of the search. `plan`: None if the others have bootstrapped the cluster. Raises OSError."""
    asks = plan.by_consent if plan else bool(result.failure or result.foreign)
    saved_at = max([tip.saved_at for tip in result.own], default=UNKNOWN_TIME if asks else 0)
    if plan and saved_at and (newest := newest_backup(plan.initial_members)) and newest.saved_at < saved_at:
        saved_at = (
            UNKNOWN_TIME  # A wrong clock or an incomplete backup must not make this member the one that restores.
        )
    make_directories(config.data_dir.absolute())
    with WholeFile(config.data_dir / PENDING_FILE) as new:
        new.file.write(str(saved_at).encode() + (_ASKS if asks else b""))
        if plan and (warning := passed_over(plan.initial_members)):
            new.file.write(f"\n{warning}".encode(errors="replace"))
        new.finish()


def pending(config: ServerConfig) -> PendingRestore | None:
    """The recorded result; None if this member does not wait for a restore. Raises OSError."""
    if not config.restores_backups:
        end(config)
    try:
        line, _, warning = (config.data_dir / PENDING_FILE).read_bytes().partition(b"\n")
        is_automatic = config.auto_restore and not line.endswith(_ASKS)
        return PendingRestore(float(line.removesuffix(_ASKS)), is_automatic, warning.decode(errors="replace"))
    except FileNotFoundError:
        return None
    except ValueError:
        return PendingRestore(UNKNOWN_TIME, is_automatic=False)


def end(config: ServerConfig) -> None:
    """Delete the record. Raises OSError."""
    (config.data_dir / PENDING_FILE).unlink(missing_ok=True)
