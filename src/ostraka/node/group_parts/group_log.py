"""One group's use of the node's log: loading its records, and the end of a recovery from damage."""

from __future__ import annotations

from typing import Final

from ostraka.model import effects, events
from ostraka.model.engine import Consensus
from ostraka.model.ids import DEFAULT_GROUP
from ostraka.node.basics.rejections import REPLACE_KEYSPACE_ADVICE, stranded_error
from ostraka.node.basics.state_location import record_decoder
from ostraka.node.driver import Driver
from ostraka.node.durable_log import DurableLog
from ostraka.node.host_core import HostCore
from ostraka.node.log_damage import has_quorum_without
from ostraka.node.snapshots.log_retention import LogRetention


class GroupLog:
    """Carries out the engine's effects that read the log, or report on its damage."""

    def __init__(
        self, host: HostCore, log: DurableLog, group: Driver, retention: LogRetention, consensus: Consensus
    ) -> None:
        self._host: Final = host
        self._log: Final = log
        self._group: Final = group
        self._retention: Final = retention
        self._decode_record: Final = record_decoder(consensus.record)
        self._was_stranded = False

    def on_load(self, effect: effects.Load) -> None:
        def loaded(payloads: list[bytes]) -> None:
            entries = tuple([self._decode_record(payload).entry for payload in payloads])
            self._group.add_event(events.Loaded(effect.token, entries))

        self._log.load(self._group, effect.first, effect.last, effect.size, loaded)

    def on_load_retained(self, effect: effects.LoadRetained) -> None:
        def loaded(payloads: list[bytes]) -> None:
            records = tuple([self._decode_record(payload) for payload in payloads])
            self._group.add_event(events.RetainedLoaded(effect.peer, effect.first, records))

        self._retention.load(effect, loaded)

    def on_recovered(self, effect: effects.LogRecovered) -> None:
        if self._group.is_recovering_log() or any(type(event) is events.LogLost for event in self._group.inbox):
            return  # Another loss was reported meanwhile.
        self._group.log_damage = ""
        self._host.say("this member has recovered its log: it votes and serves again")

    def on_stranded(self, effect: effects.Stranded) -> None:
        if self._group.id == DEFAULT_GROUP:
            members = self._log.hard_states.members  # With an empty table, the engine knows only the first ones.
            if not self._group.applied and members is not None and has_quorum_without(members, *effect.recovering):
                return
            raise stranded_error(
                self._group.log_damage, [replica for replica in effect.recovering if replica != self._group.ids.own]
            )
        if not self._was_stranded:
            self._was_stranded = True
            self._host.say(
                f"{self._group.log_damage}: group {self._group.id} of a sharded keyspace "
                f"has no quorum of undamaged replicas, so it does not serve: {REPLACE_KEYSPACE_ADVICE}"
            )
