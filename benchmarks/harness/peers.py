"""The clusters for `load peers`, the part of the load program that also speaks the protocols of other systems.

The program decides when a member starts or dies. It prints `launch SYSTEM NUMBER` or `kill SYSTEM NUMBER`, and reads
the member's process id as the answer. Around a run, it prints `observe SYSTEM` and `causes SYSTEM`. The answer to the
second has the cells of `causes.COLUMNS`. All its other lines are results.
"""

from __future__ import annotations

import json
import subprocess
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path

from benchmarks.harness import causes
from benchmarks.harness.cluster import DATA, NODES, REPOSITORY, Cluster, System
from benchmarks.harness.driver import LoadFailed, build
from benchmarks.harness.systems import find_etcd, find_ostraka
from ostraka.harness.cluster import HOST, MemberProcess, choose_addresses, free_ports

INSTALLED = REPOSITORY / "build" / "peers"
SYSTEMS = ("ostraka", "ostraka-sharded", "etcd", "zookeeper", "nats", "dragonboat", "floor")
WITH_METRICS = ("ostraka", "ostraka-sharded", "etcd")
FILES = {"zookeeper": INSTALLED / "zk/lib", "nats": INSTALLED / "bin/nats-server", "dragonboat": INSTALLED / "go.mod"}


def zookeeper_flags(election_ports: Sequence[int], cluster: Cluster, node: MemberProcess) -> list[str]:
    """The settings of its sample file. forceSync is on by default."""
    lines = ["tickTime=2000", "initLimit=10", "syncLimit=5", "maxClientCnxns=0", "admin.enableServer=false"]
    lines += [f"dataDir={node.data}", f"clientPortAddress={HOST}", f"clientPort={node.address.client}"]
    for number, (member, port) in enumerate(zip(cluster.nodes, election_ports, strict=True), 1):
        lines.append(f"server.{number}={HOST}:{member.address.peer}:{port}")
    (node.data / "myid").write_text(str(cluster.nodes.index(node) + 1))
    (node.data / "zoo.cfg").write_text("\n".join(lines))
    return ["org.apache.zookeeper.server.quorum.QuorumPeerMain", str(node.data / "zoo.cfg")]


def nats_flags(cluster: Cluster, node: MemberProcess) -> list[str]:
    """By default, NATS would sync only every two minutes."""
    routes = [f"nats://{HOST}:{node.address.peer}" for node in cluster.nodes]
    limits = {"batch": {"max_inflight_per_stream": 1000}}
    settings = {
        "server_name": node.name,
        "listen": node.endpoint,
        "jetstream": {"store_dir": str(node.data), "sync_interval": "always", "limits": limits},
        "cluster": {"name": "c", "listen": f"{HOST}:{node.address.peer}", "routes": routes},
    }
    (node.data / "nats.conf").write_text(json.dumps(settings, indent=1))
    return ["-c", str(node.data / "nats.conf")]


def own_flags(cluster: Cluster, node: MemberProcess) -> list[str]:
    """The members of the floor and of dragonboat are part of the load program."""
    system = json.dumps(description(cluster.system.name, cluster.nodes))
    return ["peers", f"-dir={node.data}", f"-systems=[{system}]", "member", str(cluster.nodes.index(node))]


def description(name: str, nodes: Sequence[MemberProcess]) -> dict[str, object]:
    ports = [{"client": node.address.client, "peer": node.address.peer} for node in nodes]
    return {"name": name, "members": [node.name for node in nodes], "ports": ports}


def find_system(name: str, program: Path) -> System:
    match name:
        case "ostraka" | "ostraka-sharded":
            return replace(find_ostraka(), name=name)
        case "etcd":
            return find_etcd()
        case "zookeeper":
            java = ("java", "-Xmx1000m", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error", "-cp", f"{FILES[name]}/*")
            return System(name, "", java, node_flags=partial(zookeeper_flags, free_ports(NODES)))
        case "nats":
            return System(name, "", (str(FILES[name]),), node_flags=nats_flags)
    return System(name, "", (str(program),), node_flags=own_flags)


def run_peers(mode: str, names: Sequence[str], flags: Sequence[str]) -> None:
    """Run the load program on the installed ones of these systems. Raises LoadFailed."""
    if missing := [name for name in names if name in FILES and not FILES[name].exists()]:
        print(f"Left out: {', '.join(missing)}. `make peers` installs them.")
    names = [name for name in names if name not in missing]
    dragonboat = ("-tags=dragonboat", "-mod=mod", f"-modfile={FILES['dragonboat']}")
    program = build(*dragonboat) if "dragonboat" in names else build()
    with ExitStack() as stack:
        clusters = {name: stack.enter_context(Cluster(find_system(name, program), starts=False)) for name in names}
        nodes = {
            name: [*cluster.nodes, MemberProcess("learner", choose_addresses(1)[0], cluster.directory)]
            for name, cluster in clusters.items()
        }
        systems = json.dumps([description(name, nodes[name]) for name in names])
        command = [program, "peers", f"-dir={DATA}", f"-systems={systems}", *flags, mode]
        load = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
        stack.callback(load.kill)
        before = None
        for line in load.stdout:
            match line.split():
                case ["launch" | "kill" as action, name, number]:
                    node = nodes[name][int(number)]
                    node.kill()
                    if action == "launch":
                        launch(clusters[name], node)
                    print(node.process.pid, file=load.stdin, flush=True)
                case ["observe", name]:
                    before = causes.read(clusters[name]) if name in WITH_METRICS else None
                    print(file=load.stdin, flush=True)
                case ["causes", name]:
                    cells = causes.cells(before, causes.read(clusters[name])) if before else causes.UNKNOWN
                    print(cells, file=load.stdin, flush=True)
                case _:
                    print(line, end="", flush=True)
        if load.wait() != 0:
            logs = [cluster.nodes[0].log_tail() for cluster in clusters.values() if cluster.nodes[0].process]
            raise LoadFailed("\n".join(["the load program failed", *logs]))


def launch(cluster: Cluster, node: MemberProcess) -> None:
    if node in cluster.nodes:
        cluster.launch(node)
    else:
        cluster.nodes.append(node)
        cluster.launch(node, ["--initial-cluster-state", "existing"])
