"""The comparison's report: medians over rounds, ratios, void benchmarks and Markdown tables. It runs nothing."""

from __future__ import annotations

import statistics
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from benchmarks.harness.usage import Usage

ETCD = "etcd"
OSTRAKA = "ostraka"
SOURCE = "uncompiled"  # Ostraka without its compiled modules.
UNKNOWN = "–"

PLAIN, UNTUNED, TLS, USERS, SHARDED = SETTINGS = ("", "untuned", "tls", "users", "sharded")
"""The settings in which clusters are measured: see settings.py."""


@dataclass(frozen=True)
class Row:
    """A kind of load: the operation (the load program's -do), the number of callers, and the cluster's setting."""

    name: str
    do: str
    callers: int
    setting: str = PLAIN
    replicas: int = 0  # The number of nodes that store a key; 0: all.

    @property
    def writes(self) -> bool:
        return self.do in ("put", "mix", "txn", "five-puts", "clear")


ROWS = (
    *(Row(f"put-{callers}", "put", callers) for callers in (1, 16, 64, 256)),
    *(Row(f"get-{callers}", "get", callers) for callers in (64, 256)),
    *(Row(f"serializable-get-{callers}", "serializable-get", callers) for callers in (64, 256)),
    Row("txn-64", "txn", 64),
    Row("mix-64", "mix", 64),
    *(Row(f"untuned-put-{callers}", "put", callers, UNTUNED) for callers in (16, 256)),
    *(Row(f"{setting}-{do}-64", do, 64, setting) for setting in SETTINGS[1:] for do in ("put", "get")),
)


@dataclass(frozen=True)
class LoadResult:
    """The load program's results for a benchmark."""

    operations: int  # Requests that were answered within the measured time.
    answered: int  # All requests, including those of the warm-ups.
    seconds: float
    p50_us: int
    p90_us: int
    p99_us: int
    max_us: int
    client_cpu_us: int
    connections: int
    failure: str


@dataclass(frozen=True)
class Sample:
    """One benchmark of one system in one round, with the leader's usage first.

    A void sample has a reason, and is ignored.
    """

    system: str
    row: str
    round: int
    load: LoadResult | None
    before: tuple[Usage, ...] = ()
    after: tuple[Usage, ...] = ()
    node_cpu_us: tuple[int, ...] = ()  # The CPU time of each node for all requests.
    void: str = ""

    @property
    def rate(self) -> float:
        assert self.load is not None
        return self.load.operations / self.load.seconds

    def per_operation(self, total: float) -> float:
        """Divide a total, such as the nodes' CPU time, by the number of answered requests."""
        assert self.load is not None
        return total / self.load.answered

    @property
    def cpu(self) -> float:
        """CPU time of all nodes together, in microseconds per operation."""
        return self.per_operation(sum(self.node_cpu_us))

    @property
    def leader_cpu(self) -> float:
        return self.per_operation(self.node_cpu_us[0])

    @property
    def follower_cpu(self) -> float:
        """The mean CPU time of the followers; 0 if there are none."""
        return self.per_operation(statistics.fmean(self.node_cpu_us[1:] or [0]))

    @property
    def client_cpu(self) -> float:
        assert self.load is not None
        return self.load.client_cpu_us / self.load.operations

    @property
    def rss_mib(self) -> float:
        """Resident memory of all nodes together at the end of the benchmark."""
        return sum(usage.rss_kib for usage in self.after) / 1024

    @property
    def wal_syncs(self) -> tuple[int | None, ...]:
        return tuple(grown(b.wal_syncs, a.wal_syncs) for b, a in zip(self.before, self.after, strict=True))

    @property
    def table_commits(self) -> tuple[int | None, ...]:
        return tuple(grown(b.table_commits, a.table_commits) for b, a in zip(self.before, self.after, strict=True))


def grown(before: int | None, after: int | None) -> int | None:
    return None if before is None or after is None else after - before


def why_void(row: Row, load: LoadResult, wal_syncs: Sequence[int | None]) -> str:
    """The reason that the benchmark is void, or "".

    A write is answered only after a majority has synced it. If fewer nodes have synced, the row measured something
    else. Nodes that don't count their syncs can't be checked, and the report shows that.
    """
    if load.failure:
        return load.failure
    synced = sum(count is None or count > 0 for count in wal_syncs)
    majority = (row.replicas or len(wal_syncs)) // 2 + 1
    if row.writes and synced < majority:
        return f"only {synced} of {len(wal_syncs)} nodes synced their log: its writes were not durable"
    return ""


@dataclass(frozen=True)
class Spread:
    """Median and extremes over the rounds."""

    middle: float
    low: float
    high: float

    @classmethod
    def of(cls, values: Iterable[float]) -> Spread:
        """The spread of at least one value."""
        ordered = sorted(values)
        return cls(statistics.median(ordered), ordered[0], ordered[-1])

    def show(self, digits: int) -> str:
        text = f"{self.middle:,.{digits}f}"
        if self.low == self.high:
            return text
        return f"{text} ({self.low:,.{digits}f}..{self.high:,.{digits}f})"


def rate(sample: Sample) -> float:
    return sample.rate


def cpu(sample: Sample) -> float:
    return sample.cpu


class Results:
    """All samples, by benchmark and system."""

    def __init__(self, samples: Iterable[Sample]) -> None:
        self.samples = list(samples)

    def of(self, system: str, row: str) -> list[Sample]:
        return [sample for sample in self.samples if sample.system == system and sample.row == row]

    def spread(self, system: str, row: str, value: Callable[[Sample], float]) -> Spread | None:
        """The spread of a value; None if nothing was measured, or any round of the benchmark is void."""
        samples = self.of(system, row)
        if not samples or any(sample.void for sample in samples):
            return None
        return Spread.of(value(sample) for sample in samples)

    def ratio(
        self, row: str, system: str = OSTRAKA, other: str = ETCD, value: Callable[[Sample], float] = rate
    ) -> Spread | None:
        """The ratios of two systems' values, one for each round. None if they share no round, or a sample is void."""
        ours, theirs = ({sample.round: sample for sample in self.of(name, row)} for name in (system, other))
        rounds = ours.keys() & theirs.keys()
        if not rounds or any(sample.void for sample in (*ours.values(), *theirs.values())):
            return None
        return Spread.of(value(ours[round_]) / value(theirs[round_]) for round_ in rounds)

    def cell(self, system: str, row: str, value: Callable[[Sample], float], digits: int) -> str:
        spread = self.spread(system, row, value)
        if spread is not None:
            return spread.show(digits)
        return "VOID" if self.of(system, row) else UNKNOWN

    def median(self, system: str, row: str, value: Callable[[Sample], float], digits: int) -> str:
        spread = self.spread(system, row, value)
        return UNKNOWN if spread is None else f"{spread.middle:,.{digits}f}"

    def void_reasons(self) -> list[str]:
        return [f"{s.row}, {s.system}, round {s.round}: VOID: {s.void}" for s in self.samples if s.void]


def milliseconds(percentile: str) -> Callable[[Sample], float]:
    return lambda sample: float(getattr(sample.load, percentile)) / 1000


def comparison_table(results: Results, rows: Sequence[Row]) -> str:
    """Compares the throughput and the CPU time of Ostraka and etcd. The last columns are for the uncompiled Ostraka."""
    heads = ["row", "throughput, times etcd's", "CPU µs/op, ostraka / etcd", "times less"]
    heads += ["uncompiled: throughput", "CPU, times less"]
    lines = []
    for row in rows:
        used = [results.median(system, row.name, cpu, 0) for system in (OSTRAKA, ETCD)]
        line = [row.name, times(results, row, rate, OSTRAKA, ETCD), " / ".join(used)]
        line += [times(results, row, cpu, ETCD, OSTRAKA)]
        line += [times(results, row, rate, SOURCE, ETCD), times(results, row, cpu, ETCD, SOURCE)]
        lines.append(line)
    return table(heads, lines)


def times(results: Results, row: Row, value: Callable[[Sample], float], one: str, other: str) -> str:
    """The median of the rounds' ratios, as text."""
    ratio = results.ratio(row.name, one, other, value)
    return UNKNOWN if ratio is None else f"{ratio.middle:.2f}"


def speed_table(results: Results, rows: Sequence[Row]) -> str:
    """Throughput, ratio and latency."""
    heads = ["row", "etcd/s", "ostraka/s", "ratio", "p50 ms, etcd", "ostraka", "p99 ms, etcd", "ostraka"]
    lines = []
    for row in rows:
        ratio = results.ratio(row.name)
        void = any(sample.void for sample in results.samples if sample.row == row.name)
        lines.append(
            [
                row.name,
                results.cell(ETCD, row.name, rate, 0),
                results.cell(OSTRAKA, row.name, rate, 0),
                ratio.show(2) if ratio else "VOID" if void else UNKNOWN,
                results.median(ETCD, row.name, milliseconds("p50_us"), 1),
                results.median(OSTRAKA, row.name, milliseconds("p50_us"), 1),
                results.cell(ETCD, row.name, milliseconds("p99_us"), 1),
                results.cell(OSTRAKA, row.name, milliseconds("p99_us"), 1),
            ]
        )
    return table(heads, lines)


def brief_tables(results: Results, rows: Sequence[Row]) -> str:
    """Throughput, latency and CPU time, each in a table that is narrow enough for the manual."""

    def latency(system: str, row: Row) -> str:
        return " / ".join(results.median(system, row.name, milliseconds(field), 1) for field in ("p50_us", "p99_us"))

    rates = []
    latencies = []
    costs = []
    for row in rows:
        label = f"{row.do}, {row.callers}"
        rates.append([label, *rate_cells(results, row)])
        latencies.append([label, latency(ETCD, row), latency(OSTRAKA, row)])
        costs.append([label, *(results.median(system, row.name, cpu, 0) for system in (ETCD, OSTRAKA))])
    tables = [
        table(["request, clients", "etcd/s", "Ostraka/s", "Ostraka ÷ etcd", "in single rounds"], rates),
        table(["latency, p50 / p99 ms", "etcd", "Ostraka"], latencies),
        table(["CPU time, µs", "etcd", "Ostraka"], costs),
    ]
    return "\n\n".join(tables)


def rate_cells(results: Results, row: Row) -> list[str]:
    """The median rates of etcd and Ostraka, the quotient of these two, and the range of the rounds' quotients."""
    theirs = results.spread(ETCD, row.name, rate)
    ours = results.spread(OSTRAKA, row.name, rate)
    rounds = results.ratio(row.name)
    if theirs is None or ours is None or rounds is None:
        return ["VOID"] * 4
    quotient = ours.middle / theirs.middle
    return [f"{theirs.middle:,.0f}", f"{ours.middle:,.0f}", f"{quotient:.2f}", f"{rounds.low:.2f}..{rounds.high:.2f}"]


def cost_table(results: Results, rows: Sequence[Row]) -> str:
    """CPU time, memory and syncs per operation. Each system has its own line, because columns are easier to compare."""
    heads = ["row", "system", "CPU µs/op, all nodes", "leader", "follower", "client", "RSS MiB, all nodes"]
    heads += ["WAL syncs", "a 1000 ops", "table commits"]
    lines = []
    for row in rows:
        for system in (ETCD, OSTRAKA, SOURCE):
            if not results.of(system, row.name):
                continue
            lines.append(
                [
                    row.name,
                    system,
                    results.cell(system, row.name, cpu, 0),
                    results.median(system, row.name, lambda sample: sample.leader_cpu, 0),
                    results.median(system, row.name, lambda sample: sample.follower_cpu, 0),
                    results.median(system, row.name, lambda sample: sample.client_cpu, 0),
                    results.median(system, row.name, lambda sample: sample.rss_mib, 0),
                    *sync_cells(results.of(system, row.name)),
                ]
            )
    return table(heads, lines)


def peak_memory(results: Results) -> str:
    """The highest resident memory of any single node."""
    peaks: dict[str, int] = {}
    for sample in results.samples:
        peaks[sample.system] = max([peaks.get(sample.system, 0), *(usage.peak_rss_kib for usage in sample.after)])
    shown = ", ".join(f"{system} {kib / 1024:,.0f} MiB" for system, kib in peaks.items())
    return f"Peak resident memory of a node: {shown}." if shown else ""


def sync_cells(samples: Sequence[Sample]) -> tuple[str, str, str]:
    """Over all rounds: each node's WAL syncs (leader first), their sum per 1000 operations, and the table's commits."""
    if any(sample.void for sample in samples):
        return UNKNOWN, UNKNOWN, UNKNOWN
    wal = [total(column) for column in zip(*(sample.wal_syncs for sample in samples), strict=True)]
    commits = [total(column) for column in zip(*(sample.table_commits for sample in samples), strict=True)]
    operations = sum(sample.load.answered for sample in samples if sample.load)
    all_wal = total(wal)
    return (
        "+".join(UNKNOWN if count is None else str(count) for count in wal),
        UNKNOWN if all_wal is None else f"{1000 * all_wal / operations:,.0f}",
        "+".join(UNKNOWN if count is None else str(count) for count in commits),
    )


def total(counts: Sequence[int | None]) -> int | None:
    known = [count for count in counts if count is not None]
    return sum(known) if len(known) == len(counts) else None


def table(heads: Sequence[str], lines: Sequence[Sequence[str]]) -> str:
    """A Markdown table with aligned columns, readable as plain text. All columns but the first are right-aligned."""
    widths = [max(len(line[i]) for line in [heads, *lines]) for i in range(len(heads))]
    left = [column == 0 or head in ("system", "keyspace") for column, head in enumerate(heads)]

    def show(cells: Sequence[str]) -> str:
        parts = (c.ljust(w) if at else c.rjust(w) for c, w, at in zip(cells, widths, left, strict=True))
        return f"| {' | '.join(parts)} |"

    rule = "|".join("-" * (w + 2) if at else "-" * (w + 1) + ":" for w, at in zip(widths, left, strict=True))
    return "\n".join([show(heads), f"|{rule}|", *(show(line) for line in lines)])
