"""The scenario of a run: the options that determine it. They come from the command line or from a file."""

from __future__ import annotations

from typing import Final

import msgspec

from ostraka.model.ids import MILLISECOND, SECOND, Duration
from ostraka.text import shell_word

MINUTE: Final[Duration] = 60 * SECOND
TIME_STEP: Final[Duration] = 6 * MILLISECOND  # Resolution of a run's duration: a ten-thousandth of a minute.


class Scenario(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """The options of a run. Missing options are drawn from the seed."""

    seed: int = 0
    engine: str = "raft"  # The engine's name, or your own engine as module:name.
    workload: str = "registers"  # The workload's name, or your own workload as module:name.
    nodes: int = 0  # Number of members. 0: drawn from the seed.
    clients: int = 0  # Maximum number of clients. 0: no limit, so the number drawn from the seed applies.
    calls: int = 0  # Maximum number of calls before the faults end. 0: no limit.
    left_out: tuple[int, ...] = ()  # Numbers of the calls that the clients do not make, from 1.
    minutes: float = 2 * SECOND / MINUTE  # Duration of the phase with faults, in virtual minutes.
    # Planned faults in their text form: see `fault_plan`. None: drawn from the seed.
    faults: tuple[str, ...] | None = None
    interventions: tuple[str, ...] = ()  # Faults that the user adds: see `faults.interventions`.
    data_nodes: int = 0  # Number of data nodes.
    zones: int = 0  # Number of zones, over which all nodes are spread. 0: nodes have no zones.

    @property
    def fault_duration(self) -> Duration:
        """The duration of the phase with faults, in virtual nanoseconds."""
        return round(self.minutes * MINUTE / TIME_STEP) * TIME_STEP

    def command(self) -> str:
        """The command that repeats the run."""
        words = ["ostraka", "simulate", "--seed", str(self.seed)]
        for name in ("engine", "workload", "nodes", "data_nodes", "zones", "clients", "calls"):
            if getattr(self, name) != getattr(Scenario(), name):
                words += [f"--{name.replace('_', '-')}", str(getattr(self, name))]
        if self.left_out:
            words += ["--left-out", ",".join(map(str, self.left_out))]
        if self.fault_duration != Scenario().fault_duration:
            words += ["--minutes", f"{self.fault_duration / MINUTE:.4f}".rstrip("0")]
        if self.faults is not None:
            words += ["--faults", ",".join(self.faults) or "none"]
        if self.interventions:
            words += ["--interventions", ",".join(self.interventions)]
        return " ".join(map(shell_word, words))
