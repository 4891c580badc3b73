"""Measures load shedding: throughput and memory when clients send more requests than a cluster can handle.

There are three nodes. h2load (Debian package nghttp2-client) puts one key after the other at the leader, with more and
more open calls. It can't see gRPC's statuses, so refusals are read from the member's own metrics.
"""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path

from benchmarks.harness.cluster import Cluster
from benchmarks.harness.driver import Missing
from benchmarks.harness.options import new_parser
from benchmarks.harness.systems import find_ostraka
from benchmarks.harness.usage import memory_kib
from ostraka.api import etcd
from ostraka.harness.cluster import MemberProcess
from ostraka.transport.http2.frames import PREFIX

OUTSTANDING = (64, 256, 1024, 4096)


def handled(node: MemberProcess) -> dict[str, int]:
    """The number of finished puts for each status."""
    counts = re.findall(
        r'^grpc_server_handled_total{grpc_code="(\w+)",.*grpc_method="Put".*} (\S+)$',
        node.fetch("/metrics", 30)[1],
        re.M,
    )
    return {code: int(float(count)) for code, count in counts}


def load(node: MemberProcess, body: Path, outstanding: int, connections: int, seconds: int) -> str:
    """One row of the table."""
    assert node.pid is not None
    connections = min(connections, outstanding)
    before = handled(node)
    Path(f"/proc/{node.pid}/clear_refs").write_text("5")
    command = [
        "h2load",
        "-D",
        str(seconds),
        "-c",
        str(connections),
        "-m",
        str(outstanding // connections),
        "-d",
        str(body),
    ]
    command += ["-H", "content-type: application/grpc", "-H", "te: trailers", f"{node.client_url}/etcdserverpb.KV/Put"]
    output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    took = re.search(r"^time for request: +(\S+) +(\S+) +(\S+)", output, re.M)
    after = handled(node)
    counts = {code: count - before.get(code, 0) for code, count in after.items() if count != before.get(code, 0)}
    refused = ", ".join(f"{count} {code}" for code, count in counts.items() if code != "OK") or "none"
    mean, most = (took[3], took[2]) if took else ("?", "?")
    done, memory = counts.get("OK", 0) / seconds, memory_kib(node.pid)[1] >> 10
    return f"| {outstanding} | {done:.0f} | {mean} / {most} | {refused} | {memory} |"


def main() -> int:
    parser = new_parser(__doc__)
    parser.add_argument("--seconds", type=int, default=5)
    parser.add_argument("--value", type=int, default=256, help="bytes")
    parser.add_argument("--connections", type=int, default=32, help="at most")
    options = parser.parse_args()
    if shutil.which("h2load") is None:
        raise Missing("h2load is not installed: on Debian it is in nghttp2-client")
    with Cluster(find_ostraka()) as cluster:
        message = etcd.PutRequest(key=b"key", value=bytes(options.value)).SerializeToString()
        body = cluster.directory / "body"
        body.write_bytes(PREFIX.pack(0, len(message)) + message)
        node = cluster.leader()
        load(node, body, OUTSTANDING[0], options.connections, 1)
        print(f"| outstanding puts of {options.value} bytes | done/s | mean / longest | refused | MiB at most |")
        print("|---:|---:|---|---|---:|", flush=True)
        for outstanding in OUTSTANDING:
            print(load(node, body, outstanding, options.connections, options.seconds), flush=True)
            cluster.check()
    return 0
