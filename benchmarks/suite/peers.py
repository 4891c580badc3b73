"""Compares puts, hot keys and failover with etcd, ZooKeeper, NATS and dragonboat, which `make peers` installs.

One lean client speaks all their protocols. All clusters run at once, and take turns in short slices. Other options
go to the load program, such as `-rounds 3` or `-rows get`: see load/peers/run.go.
"""

from __future__ import annotations

from benchmarks.harness.options import new_parser
from benchmarks.harness.peers import SYSTEMS, run_peers


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=SYSTEMS)
    parser.add_argument("--durable", action="store_true", help="only check with strace that puts wait for two syncs")
    options, flags = parser.parse_known_args()
    run_peers("durable" if options.durable else "bench", options.systems, flags)
