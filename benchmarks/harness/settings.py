"""The settings of measured clusters: with an untuned client, with TLS, with users, or in a sharded keyspace."""

from __future__ import annotations

from dataclasses import replace

from benchmarks.harness.cluster import Cluster, System
from benchmarks.harness.driver import KEYS, Driver
from benchmarks.harness.report import ETCD, SHARDED, TLS, UNTUNED, USERS

UNTUNED_SECONDS = 3.0  # The only slice of such a benchmark. It has no pauses in which flushes could hide.
KEYSPACE = "bench"
SPLITS = ("bench/00000025", f"bench/{KEYS // 2:08}")
"""For two data groups with the same number of keys. The first one, the ledger, also has a short range of its own."""


def with_setting(system: System, setting: str) -> System:
    """The system with the flags that this setting needs."""
    return replace(system, tls=system.tls or setting == TLS)


def prepare(cluster: Cluster, setting: str, driver: Driver) -> Driver:
    """Change a new cluster to this setting. Returns a driver for it.

    etcd has no sharded keyspaces, so the driver then uses its only keyspace.
    """
    if setting == UNTUNED:
        return replace(driver, seconds=UNTUNED_SECONDS, options=(*driver.options, "-untuned"))
    if setting == USERS:
        driver.ask(cluster.nodes, "users")
        return replace(driver, options=(*driver.options, "-login=bench:bench"))
    if setting == SHARDED and cluster.system.name != ETCD:
        cluster.create_sharded(KEYSPACE, 2, SPLITS)
        return replace(driver, options=(*driver.options, f"-keyspace={KEYSPACE}"))
    return driver
