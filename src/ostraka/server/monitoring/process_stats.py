"""The facts about a node that only a real process has."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass

from ostraka.model.certificates import ClientCertificate
from ostraka.transport.certificates.renewals import Renewals


@dataclass
class ProcessStats:
    """Functions that measure a process. The defaults are those of a simulated node."""

    cpu_seconds: Callable[[], float] = lambda: 0.0
    memory: Callable[[], int | None] = lambda: None  # Resident bytes.
    volume: int = 0  # Bytes of its smallest volume.
    ports: Sequence[Renewals] = ()  # The TLS files of each port.
    clients: Callable[[], Iterable[ClientCertificate]] = tuple  # The connected clients' certificates.
    connections: Callable[[], Mapping[tuple[str, str], int]] = dict  # By the kind and name of their callers.
    max_connections: int = 0
