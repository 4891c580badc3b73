"""Copies the changes of a sharded keyspace's settings into its mirror.

A mirror in another site may need its own zones or number of replicas, so a difference from the source proves no change.
The mirror therefore stores the source's settings as they were last copied, and any copier can continue from these.

Evidence: tests/backup/test_settings.py.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable
from typing import Any, Final

from ostraka.database.mirror.actions import CLOSED, NoteSettings
from ostraka.mirror.clusters import Source, Target
from ostraka.model.placement import OPTIONAL_SETTINGS


class SettingsCopier:
    """The part of a copier for settings. Its methods raise OstrakaError."""

    def __init__(self, source: Source, target: Target, report: Callable[[str], None]) -> None:
        self._source: Final = source
        self._target: Final = target
        self._report: Final = report
        self._copied: dict[str, Any] | None = None  # Stands in for the mirror's record while it has none.
        self._warnings: list[str] = []  # The warnings of the last attempt.
        self._copying: Final = asyncio.Lock()  # So that an older value never replaces a newer one.

    async def create_keyspace(self) -> None:
        """Create the mirror's keyspace. A change of a setting meanwhile is copied later."""
        self._copied = await self._source.settings()
        self._warn(await self._target.create(self._source))

    async def copy_changes(self) -> None:
        """Copy the settings that have changed. The mirror may refuse one for a while, so it is tried again."""
        target = self._target
        async with self._copying:
            current = await self._source.settings()
            if current is None or target.status.phase not in CLOSED:
                return
            stored = target.status.source_settings
            recorded = json.loads(stored) if stored else self._copied
            copied = dict(current if recorded is None else recorded)
            defaults = {name: field.default for name, field in OPTIONAL_SETTINGS.items() if name in copied}
            warnings = []
            # `replicas` comes first: only a placed keyspace can have the others.
            for name in [name for name in {**current, **defaults} if current.get(name) != copied.get(name)]:
                is_done, lost = await target.copy_setting(target.keyspace, name, current.get(name, defaults.get(name)))
                warnings += lost
                if is_done:
                    copied[name] = current.get(name)
            self._warn(warnings)
            self._copied = copied
            text = json.dumps(copied, sort_keys=True)
            if text != stored:
                await target.send(NoteSettings(text))

    def _warn(self, warnings: list[str]) -> None:
        for warning in warnings:
            if warning not in self._warnings:
                self._report(warning)
        self._warnings = warnings
