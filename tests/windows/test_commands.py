"""Each subcommand runs once, and none ends with a traceback. What needs POSIX is refused in one sentence."""

import io
import re
import shlex
import signal
import sys
from pathlib import Path

import pytest
from nacl.signing import SigningKey

from ostraka.cli.__main__ import main
from ostraka.cli.command_table import TOP_LEVEL, Group
from ostraka.client import Client
from ostraka.harness.cluster import Cluster, ClusterFailed, free_ports
from ostraka.system.processes import STOP_SIGNALS
from tests.windows.programs import OSTRAKA, wait_for

# Scripts have one command in a line. An exit code before it means that this cluster must refuse the command.
ONE_NODE = """
put a 1
get a
ls
rows
txn '{{"success": [{{"request_put": {{"key": "b", "value": "2"}}}}]}}'
watch a --rev 1 --count 1
export
import keys.jsonl
del a
undo a --rev 2 --yes
compaction 2
lease grant 600 --id 7
lease timetolive 7
lease keep-alive 7 --once
lease list
lease revoke 7
saga
snapshot save snapshot.db
snapshot status snapshot.db
snapshot restore snapshot.db --data-dir from-snapshot
keyspace create orders --sharded --groups 2 --replicas 1
keyspace update orders --spread always
keyspace split orders m
keyspace merge orders m
keyspace split orders n
keyspace move orders n 3
keyspace restore orders snapshot.db
keyspace status orders
keyspace list
bucket create cart --type map --replicas 1
bucket update cart --strict --yes
bucket add cart ann apple --field items:set
bucket remove cart ann apple --field items:set
bucket assign cart ann Zoë --field name:register
bucket enable cart ann --field paid:flag
bucket disable cart ann --field paid:flag
bucket get cart ann
bucket scan cart
bucket save cart cart.bucket
bucket del cart ann
bucket create copy --type map --replicas 1
bucket restore copy cart.bucket
bucket list
bucket ring
status
doctor
top
cap
events
members
member list
member update n1 --peer-urls {peer}
1 member promote n1
1 member remove n1
nodes
node update n1 --peer-urls {peer}
1 node drain n9
1 node remove n9
node trim d=0
move-leader n1
defrag
alarm list
alarm disarm
backup save backups
backup list backups
backup verify backups
1 backup restore backups
1 backup retire backups --series 1
1 backup start-empty
1 backup acknowledge
bucket delete cart --yes
keyspace delete orders --yes
1 mirror follow --from {endpoint}
mirror status
1 mirror switch --from {endpoint}
1 mirror finish
1 mirror failover --source-is-down
mirror unfence --mirror-is-separate
bench tpcc --warehouses 1 --groups 1 --clients 1 --seconds 1 --items 100
wal verify n1
wal dump n1
role add readers
role grant-permission readers READ a
role get readers
role revoke-permission readers a
role list
user add ann:secret
user passwd ann --interactive false
user grant-role ann readers
user get ann
user revoke-role ann readers
user list
user delete ann
role delete readers
user add root:secret
user grant-role root root
auth enable
auth status --user root:secret
auth disable --user root:secret
member add n2 --learner --peer-urls {unused}
"""
STOPPED_NODE = """
recover n1 --data-dir recovered --without-keyspaces
evidence n1
"""
PBFT = """
consent list
1 consent withdraw 1
1 member replace n9 --peer-urls {unused} --key {public_key}
"""
WITHOUT_NODE = """
keys init keys a b c d
keys add keys e
keys new keys ann
completion bash
"""
IN_PROCESSES = ("init", "serve", "demo", "dashboard", "check", "simulate", "lab", "learn", "lock", "elect", "gateway")
"""The other files run the first eight."""
ANY_KEY = SigningKey(bytes(32)).verify_key.encode().hex()


def names_of(group, words=()):
    for name, command in group.commands.items():
        yield from names_of(command, (*words, name)) if isinstance(command, Group) else [" ".join((*words, name))]


def test_no_subcommand_is_left_out():
    lines = [line.lstrip("123 ") + " " for line in (ONE_NODE + STOPPED_NODE + PBFT + WITHOUT_NODE).splitlines()]
    left_out = {name for name in names_of(TOP_LEVEL) if not any(line.startswith(f"{name} ") for line in lines)}
    assert left_out == set(IN_PROCESSES)


@pytest.fixture
def run(capfd):
    """Runs a script in this process, which saves a hundred starts of Python."""

    def run_script(script, **values):
        unused = f"http://127.0.0.1:{free_ports(1)[0]}"
        failures = []
        for line in script.format(unused=unused, public_key=ANY_KEY, **values).strip().splitlines():
            words = shlex.split(line)
            expected = int(words.pop(0)) if words[0].isdigit() else 0
            try:
                code = main(words)
            except SystemExit as end:
                code = end.code
            output = "".join(capfd.readouterr())
            if code != expected or "Traceback" in output:
                failures.append(f"$ {line}\n{output}exit code: {code}")
        assert not failures, "\n\n".join(failures)

    handlers = {number: signal.getsignal(number) for number in STOP_SIGNALS}
    yield run_script
    for number, handler in handlers.items():  # On Windows, a command's handlers outlast its event loop.
        signal.signal(number, handler)


@pytest.fixture
def node(folder, monkeypatch):
    with Cluster(folder, 1, consensus="raft") as cluster:
        cluster.start()
        monkeypatch.setenv("OSTRAKA_ENDPOINTS", cluster.endpoints[0])
        yield cluster.nodes[0]
    assert "Traceback" not in cluster.nodes[0].output(), cluster.nodes[0].output()


def test_the_commands_for_a_node(run, node, monkeypatch):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"a new password\n")))
    Path("keys.jsonl").write_text('{"key": "c", "value": "3"}\n')
    run(ONE_NODE, endpoint=node.endpoint, peer=node.peer_url)
    node.kill()
    run(STOPPED_NODE)


def test_the_commands_without_a_node(run):
    run(WITHOUT_NODE)


def test_the_commands_for_pbft(run, launch, folder, monkeypatch):
    with Cluster(folder, 1, consensus="pbft") as cluster:
        cluster.start()
        monkeypatch.setenv("OSTRAKA_ENDPOINTS", cluster.endpoints[0])
        keys = "--cluster-keys keys/cluster.pub --user-key keys/n1.key"
        run("".join(f"{line} {keys}\n" for line in PBFT.strip().splitlines()))
        address = f"127.0.0.1:{free_ports(1)[0]}"
        gateway = launch(*OSTRAKA, "gateway", "--bft", *keys.split(), "--listen", address)
        gateway.expect(address)
        run(f"put a 1 --endpoints {address}")
        gateway.interrupt()


@pytest.mark.parametrize("arguments", ["lock --ttl 600 job", "elect --ttl 600 job ann"])
def test_ctrl_c_releases_a_lock_and_a_leadership(launch, node, arguments):
    holder = launch(*OSTRAKA, *arguments.split())
    wait_for(lambda: holder.lines, lambda: "it has printed nothing")
    with Client([node.endpoint]) as client:
        assert client.get_prefix("").count == 1, holder.output
        holder.interrupt(0, 130)
        assert client.get_prefix("").count == 0


@pytest.mark.skipif(sys.platform != "win32", reason="POSIX has these features")
@pytest.mark.parametrize(
    "command",
    [
        "get a --endpoints unix://node.socket",
        "serve --listen-client-urls unix://node.socket --advertise-client-urls unix://node.socket",
        "serve --processes 2",
        "lock job python -V",
    ],
)
def test_what_needs_posix_is_refused(launch, command, closed_endpoints):
    *_, refusal = launch(*OSTRAKA, *command.split(), OSTRAKA_ENDPOINTS=closed_endpoints[0]).finish(1, 2).splitlines()
    assert re.search(r"needs Linux or macOS: \w+", refusal)


@pytest.mark.skipif(sys.platform != "win32", reason="POSIX has this feature")
@pytest.mark.ostraka_cluster(nodes=1)
def test_pausing_a_node_is_refused(ostraka_cluster):
    with pytest.raises(ClusterFailed, match="pausing a node needs Linux or macOS"):
        ostraka_cluster.pause(ostraka_cluster.nodes[0])
