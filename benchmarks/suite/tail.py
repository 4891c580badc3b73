"""Measures the longest waits at a fixed rate of puts, during flushes, a backup, a snapshot and a compaction.

Latency counts from the planned time of a put. The systems run one after the other. Other options go to the load
program, such as `-rate 1000` or `-tail-secs 25`: see load/peers/run.go.
"""

from __future__ import annotations

from benchmarks.harness.options import new_parser
from benchmarks.harness.peers import SYSTEMS, run_peers
from benchmarks.harness.systems import find_etcdctl


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=["ostraka", "etcd", "floor"])
    options, flags = parser.parse_known_args()
    run_peers("tail", options.systems, [f"-etcdctl={find_etcdctl()}", *flags])
