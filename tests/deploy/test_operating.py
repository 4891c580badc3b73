"""The commands of all pages in docs/operate, on the defaults of `ostraka init`, with a data node and sharded keyspaces.

Only addresses, names, paths and times are replaced. A command that is neither run nor listed here fails the test.

In `make soak`, the cluster has three members, and the commands in `LONG` run, too. The shop then
keeps one folder and one process through a move from etcd, a failover to a standby, and a restore.
"""

import asyncio
import json
import re
import shutil
import threading
import time
from contextlib import closing, contextmanager, nullcontext
from functools import partial
from pathlib import Path
from random import Random
from uuid import uuid4

import pytest

from ostraka.cli.__main__ import main
from ostraka.client import Client
from ostraka.errors import EventsLost, OstrakaError
from ostraka.harness.cluster import SERVE, Cluster, free_ports
from ostraka.under_pytest import TEST_VARIABLE
from shop.app import Order
from shop.replica import Replica
from tests.backup.etcd_tools import ETCD
from tests.client.proxy import Proxy
from tests.conftest import CONSENSUS
from tests.deploy.manual import PAGES, Manual, shell
from tests.process.pbft.organisations import FOUNDING_SECTIONS, commands_of
from tests.process.recorder import until
from tests.process.security.secured import Nodes, address, auth_status, client_at, init, port_pair, url_of
from tests.releases import BLOCK
from tests.seeds import IS_SOAK
from tests.timeouts import WHILE_STARTING

pytestmark = [
    pytest.mark.slow,
    pytest.mark.real("the manual's commands"),
    pytest.mark.skipif(CONSENSUS != "raft", reason="the pages show the default engine"),
]

MEMBERS = [f"cluster/n{number}" for number in ((1, 2, 3) if IS_SOAK else (1,))]
PREFIXES = "products orders payments outbox revenue nightly mails __mails sagas/checkout saga-locks/checkout"
LONG = (
    r"sites: (serve … --zone (central|west)|keyspace update orders --leader-zones)",
    r"members: (init --move|node update)|data-nodes: serve --name a --processes|scaling: node (drain|remove) n7",
    r"membership: (for n|serve --name n\$n|done|export OSTRAKA_ENDPOINTS)",
)
ELSEWHERE = (
    r"backups: backup (list|retire) ",  # tests/backup/test_branches.py: they need two series.
    r"restores: (backup (restore|verify) \S+json|bucket restore) ",  # tests/backup/test_newest_data.py
    r"monitoring: dashboard --config",  # tests/dashboard/test_certificate_login.py, with Chromium.
    r"audit-log: ",  # tests/server/audit/test_manual.py
    r"control-plane: ",  # tests/soak/control_plane.py: they need kube-apiserver.
    r"(kubernetes|helm-chart): (helm |kubectl |init --kubernetes |old=)",  # test_deploy.py and tests/soak/chart
    r"recovery: (old=|mv|recover \$old |backup restore --newest$)",  # tests/advice/procedures.toml
    r"members: (init --add-member|member|node drain)|membership: move-leader",  # tests/advice/procedures.toml
    r"tls: init --revoke ",  # tests/advice/test_keys.py
    r"recovery: recover default.ostraka ",  # tests/backup/test_salvage.py
    r"cluster: curl",  # test_cluster_guide.py
    r"users: (openssl|serve …|user passwd root) ",  # test_cluster_guide.py
    r"(install|platforms): ",  # They need systemd, Docker or Windows. test_cluster_guide.py finds them in our files.
    r"performance: (make bench|.venv/bin/python -m benchmarks)",  # tests/benchmarks/test_rows.py
    r"performance: make figures$",  # tests/benchmarks/test_figures.py: the measurements take an hour.
)


@contextmanager
def load_balancer():
    """Gives its port, and a function that points it at a node."""
    loop, proxy = asyncio.new_event_loop(), Proxy("127.0.0.1:0", Random(0), one_in=0)
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    asyncio.run_coroutine_threadsafe(proxy.__aenter__(), loop).result()
    try:
        yield (
            proxy.endpoint.partition(":")[2],
            lambda node: loop.call_soon_threadsafe(proxy.redirect, url_of(node).removeprefix("https://")),
        )
    finally:
        asyncio.run_coroutine_threadsafe(proxy.__aexit__(), loop).result()
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


@contextmanager
def running_shop():
    """Gives a function that places an order. At the end, all orders are paid, and the shop's folder is unchanged."""

    def order():
        placed.append(body := {"id": str(uuid4()), "customer": "ann", "product": "tea", "quantity": 1})
        assert any(shop.post("/orders", **body) == 200 or time.sleep(1) for _ in range(60))
        assert shop.process.poll() is None

    placed, folder = [], {path: path.read_bytes() for path in Path("cluster/shop").iterdir()}
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("OSTRAKA_CLIENT_CONFIG", str(Path("cluster/shop/client.yaml").absolute()))
        patch.setenv(TEST_VARIABLE, "")
        shop = Replica([])
    with closing(shop):
        until(lambda: shop.post("/products", name="tea", cents=450, stock=100) in (200, 409), "the shop has started")
        yield order
    with Client(config="cluster/shop/client.yaml", timeout=WHILE_STARTING) as client:
        orders = client.collection("orders", Order, key="id", indexes=["customer"])
        assert [each.state for each in orders.scan()] == ["paid"] * len(placed)
    assert folder == {path: path.read_bytes() for path in Path("cluster/shop").iterdir()}


def setting(folder, name):
    return re.search(rf"(?m)^{name}: (\S+)", Path(folder, "ostraka.yaml").read_text())[1]


def root_at(folder, **options):
    return client_at(folder, timeout=WHILE_STARTING, **options)


@pytest.mark.timeout(1800 if IS_SOAK else 500)
def test_the_commands_of_the_manual_work_on_the_defaults_of_init(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    with closing(Nodes()) as nodes, load_balancer() as (port, point_at):
        manual = Manual(nodes, capsys)
        found(manual, port)
        point_at("cluster/n1")
        move_in(manual, tmp_path)
        with running_shop() if IS_SOAK else nullcontext(lambda: None) as order:
            order()
            look_and_save(manual)
            undo(manual)
            change_keys(manual)
            if IS_SOAK:
                change_nodes(manual)
            order()
            fail_over(manual)
            point_at("standby/n1")
            order()
            restore(manual)
            free_space(manual)
            point_at("restored/n1")
            order()
        for step in (use_python, recover, restore_snapshot, use_etcdutl, move_from_etcd_and_back, secure_by_hand):
            step(manual)
            nodes.close()
        if IS_SOAK:
            start_an_open_cluster(manual)

    # `init` does not set up PBFT. tests/process/pbft/test_pbft_bootstrap.py runs each line of these sections.
    signing = [line for section in FOUNDING_SECTIONS for block in commands_of(section) for line in block]
    assert len(manual.texts("signing:")) == len(signing)
    assert not [each for each in manual.left if not re.match("|".join((*ELSEWHERE, *LONG * (not IS_SOAK))), each)]


def found(manual, port):
    hosts = "db1.example.com db2.example.com db3.example.com", " ".join(address() for _ in MEMBERS)
    manual.run("cluster: init db1", hosts, also=f"--service localhost:{port}")
    for folder, zone in zip(MEMBERS, ("east", "central", "west"), strict=False):
        own = manual.text("cluster: serve --config-file", ("cluster/n1", folder)).removeprefix("serve ")
        manual.serve(folder, f"sites: serve … --zone {zone}", ("…", own))
    manual.nodes.wait(*MEMBERS)
    login = manual.texts("cluster: (unset OSTRAKA_ENDPOINTS|export OSTRAKA_CLIENT_CONFIG)")
    shell("export OSTRAKA_ENDPOINTS=./a", *login, 'test -f "$OSTRAKA_CLIENT_CONFIG" -a -z "$OSTRAKA_ENDPOINTS"')
    assert "Renewed" in manual.run("tls: init --renew")
    init(f"--add-data-node {address()}")
    manual.serve("cluster/d1", "scaling: serve --join", ("http://db1.example.com:2379", url_of("cluster/n1")))
    manual.nodes.wait("cluster/d1")


def move_in(manual, directory):
    for name, page in (("etcd", "mirror"), ("second", "mirrors")):
        with Cluster(directory / name, 1, command=ETCD) as etcd:
            etcd.start()
            with Client(etcd.endpoints, timeout=WHILE_STARTING) as client:
                client.put("/config/a", "from etcd")
            source = "etcd1.example.com:2379", etcd.endpoints[0]
            copier = manual.follow(f"{page}: mirror follow --from etcd1", source)
            if name == "etcd":
                shell(manual.text("snapshots: etcdctl snapshot save etcd.db") + f" --endpoints {etcd.endpoints[0]}")
                status = partial(manual.run, "mirror: mirror status", also="-o json")
                until(lambda status=status: json.loads(status())["lag_seconds"] is not None, "the lag is known")
                init("--add-user shop " + " ".join(f"--prefix {each}/" for each in PREFIXES.split()))
            manual.run(f"{page}: mirror finish", code=1)
            for _ in range(2):
                manual.run(f"{page}: mirror switch", source, also="--max-pause 60")
            assert copier.wait() == 0
        for _ in range(2):
            manual.run(f"{page}: mirror finish")


def look_and_save(manual):
    assert "true" in manual.run("cluster: auth")
    for command in ("cluster: status", "cluster: backup"):
        manual.run(command)
    for command in ("scaling: nodes$", "scaling: nodes --groups", "troubleshooting: nodes", "troubleshooting: events"):
        manual.run(command)
    manual.run("troubleshooting: top$")
    assert ", leads" in manual.run("monitoring: doctor", code=None)
    manual.do("user add batch --no-password")
    for command in manual.texts("troubleshooting: (top --slow|cap)"):
        manual.do(command)
    manual.do("role add app")
    manual.run("authentication: role grant-permission")
    assert "/app/" in manual.run("authentication: role get")
    manual.run("scaling: keyspace create", ("orders", "shop"))
    manual.run("scaling: keyspace update", ("orders", "shop"))
    manual.do("keyspace update shop --replicas 3")
    if IS_SOAK:
        manual.run("sites: keyspace update")
    manual.run("users: init --add-user", ("shop", "ann"))
    assert "(prefix /ann/)" in manual.run("users: role get", ("shop", "ann"))
    shutil.copytree("cluster/ann", "cluster/leaked")
    manual.do("bucket create cart --type set --replicas 1")
    with root_at("cluster/d1") as client, root_at("cluster/d1", keyspace="orders2") as copy:
        client.bucket("cart").set("key").add("element")
        manual.run("snapshots: snapshot save backup.db", also="--keyspace default")
        for command in ("status", "save orders.db"):
            manual.run(f"snapshots: snapshot {command}")
        manual.tool("snapshots: etcdutl snapshot status")
        manual.tool("snapshots: etcdctl snapshot save backup.db", ("backup.db", "second.db"))
        for command in ("keyspace restore", "bucket save", "bucket restore"):
            manual.run(f"snapshots: {command}")
        assert client.bucket("cart2").set("key").value() == {b"element"} and copy.get("/config/a")
    until(lambda: bool(list(Path("cluster").glob("n*/backups/*.manifest.json"))), "a scheduled backup is saved")


def undo(manual):
    manual.do("put kept 1 --keyspace shop")
    manual.do("backup save backups")
    time.sleep(3)  # The times of an undo are exact to a second or two.
    moment = time.strftime("%Y-%m-%d %H:%M:%S")
    time.sleep(1)
    for mistake in ("put /config/a mistake", "del orders/ --prefix", "del kept --keyspace shop"):
        manual.do(mistake)
    manual.run("undo: undo /config/", ("10m", repr(moment)), also="--yes")
    manual.run("undo: undo --collection", ("2026-03-01 14:05", moment), also="--yes")
    manual.run("undo: undo --all", ("14:05", repr(moment)), also="--yes")
    assert manual.do("get kept --keyspace shop") == "kept\n1\n"


def free_space(manual):
    assert " free" in manual.run("disks: nodes")
    assert "compacted revision" in manual.run("disks: compaction")
    assert "is defragmented" in manual.run("disks: defrag")


def change_keys(manual):
    manual.run("users: init --rotate-key", ("shop", "ann"))
    manual.run("users: init --finish-rotation", ("shop", "ann"))
    manual.run("users: init --replace-key", ("shop", "ann"))
    manual.run("users: init --revoke", ("shop", "ann"))


def change_nodes(manual):
    nodes = manual.nodes
    for name, port in (("n2", port_pair()), ("d1", port_pair())):
        manual.run("members: init --move", ("n2", name), ("db7.example.com", f"localhost:{port}"))
        manual.run("members: node update", ("n2", name), ("db7.example.com:2380", f"localhost:{port + 1}"))
        nodes.kill(f"cluster/{name}")
        nodes.start(f"cluster/{name}")
        with root_at(f"cluster/{name}") as client:
            client.put("moved", name)
    init(f"--add-data-node {address()}")
    nodes.start("cluster/d2")
    for command in ("drain n7$", "drain n7 --cancel", "remove"):
        manual.run(f"scaling: node {command}", ("n7", "d2"))


def fail_over(manual):
    nodes, command = manual.nodes, ("mirror: mirror follow --from db1", ("db1.example.com:2379", url_of("cluster/n1")))
    lost = [*nodes.processes]
    manual.run("cluster: init db4", ("db4.example.com db5.example.com db6.example.com", address()))
    nodes.start("standby/n1")
    manual.directory = "standby"
    advice = manual.run(*command, ("cluster/admin/ca.crt", "cluster/admin/peer-ca.crt"), code=1)
    assert "--from-cacert" in advice
    copier = manual.follow(*command)
    until(lambda: manual.do("mirror status").count("following") == 4, "all keyspaces follow")
    until(lambda: auth_status("standby/n1").authRevision == auth_status("cluster/n1").authRevision, "users follow")
    with root_at("cluster/n1") as old, root_at("standby/n1") as standby:
        old.put("key", "copied")
        until(lambda: standby.get("key") is not None, "the standby follows")
        copier.kill()
        revision = old.put("key", "lost").revision
        nodes.kill(*lost)
        manual.run(*command, code=1)
        manual.run("mirror: mirror failover")
        assert manual.run("mirror: mirror failover").count("ordinary cluster") == 1
        done = standby.put("key", "standby", prev_kv=True)
        assert done.revision > revision and done.previous.value == b"copied"
        with pytest.raises(EventsLost), standby.watch("key", start_revision=revision + 1) as watch:
            next(watch)


def restore(manual):
    manual.run("backup: backup save")
    manual.run("backup: backup verify")
    assert " whole " in manual.do(manual.text("backup: backup list", ("backups", "backups/monday")))
    manual.nodes.close()
    init(f"{address()} --authority cluster/admin --dir restored")
    cores = manual.text("data-nodes: serve --name a", ("--name a", ""))[len("serve") :] if IS_SOAK else ""
    manual.serve("restored/n1", "backup: serve --backup-dir", ("backups", "scheduled"), also=cores)
    manual.directory = "restored"
    manual.run("recovery: backup restore /mnt")  # It waits for the start.
    assert "restore" not in {each["kind"] for each in json.loads(manual.do("doctor -o json", None))["findings"]}
    assert manual.do("get /config/a") == manual.do("get /config/a --keyspace orders") == "/config/a\nfrom etcd\n"
    until(lambda: bool(list(Path("scheduled").glob("*.manifest.json"))), "a scheduled backup is saved")


def new_cluster(manual, directory):
    """Create the folders of a cluster with one member, and return the member's."""
    init(f"{address()} --authority cluster/admin --dir {directory}")
    manual.directory = directory
    manual.nodes.saves_backups = False  # Each backup starts Python.
    return f"{directory}/n1"


def use_python(manual):
    [example] = BLOCK.findall((PAGES / "backup.md").read_text())
    manual.nodes.start(folder := new_cluster(manual, "python"))
    with root_at("restored/n1") as client, root_at(folder) as new:
        exec(example, {"client": client, "client_of_a_new_cluster": new})
        assert new.get("/config/a") == client.get("/config/a")


def assert_revoked(folder):
    leaked = client_at(folder, "cluster/leaked", timeout=WHILE_STARTING)
    with leaked, pytest.raises(OstrakaError, match="was revoked"):
        leaked.get("/ann/a")


def recover(manual):
    """The last member of three is lost."""
    manual.directory = "cluster"
    sockets = shutil.ignore_patterns("socket")  # A member that is killed during a backup leaves one.
    copies = [shutil.copytree(f"{node}/data", f"old/{node}", ignore=sockets) for node in (*MEMBERS[:2], "cluster/d1")]
    shutil.rmtree("cluster/n1/data")
    old = "/srv/old/a /srv/old/b", " ".join(copies)
    manual.run("restores: recover /srv/old/a /srv/old/b$", old)
    printed = manual.run(
        "restores: recover .* --data-dir", old, ("/srv/new", "cluster/n1/data"), also="--save-keyspaces k"
    )
    manual.nodes.start("cluster/n1")
    with root_at("cluster/n1") as client, root_at("cluster/n1", keyspace="orders") as orders:
        for command in re.findall(r"ostraka (keyspace \w+ orders .*)", printed):
            manual.do(command)
        assert client.get("key").value == b"lost" and orders.get("/config/a").mod_revision == 2
    assert_revoked("cluster/n1")


def restore_snapshot(manual):
    """It is older than the revocation, and goes into the old folders."""
    for folder in MEMBERS:
        shutil.rmtree(f"{folder}/data")
        manual.run("snapshots: snapshot restore backup.db", ("cluster/n1", folder))
        manual.serve(folder, "snapshots: serve --config-file", ("cluster/n1", folder))
    manual.nodes.wait(*MEMBERS)
    with root_at(MEMBERS[-1]) as client:
        assert client.get("key") is None and client.get("/config/a").value == b"from etcd"
        assert client.put("key", "restored").revision > 10**15
    assert_revoked(MEMBERS[-1])


def etcd_flags(folder):
    url = setting(folder, "initial-advertise-peer-urls")
    return f"--name n1 --initial-cluster n1={url} --initial-advertise-peer-urls {url}"


def use_etcdutl(manual):
    folder = new_cluster(manual, "converted")
    directory = "/var/lib/restored", f"{folder}/data"
    manual.tool("snapshots: etcdutl --data-dir", directory, also=etcd_flags(folder))
    history = manual.text("disks: serve --keep-history").removeprefix("serve ")
    manual.serve(folder, "snapshots: serve --data-dir /var/lib/restored", directory, also=history)
    manual.nodes.wait(folder)
    saved = json.loads(manual.do("snapshot status backup.db -o json"))["revision"]
    with root_at(folder) as client:
        assert (client.get("/config/a").value, client.range("a").revision) == (b"from etcd", saved)


def move_from_etcd_and_back(manual):
    folder = new_cluster(manual, "moved")
    directory = "/var/lib/ostraka", f"{folder}/data"
    manual.run("snapshots: snapshot restore etcd.db", directory, also=f"--config-file {folder}/ostraka.yaml")
    manual.serve(folder, "snapshots: serve --data-dir /var/lib/ostraka$", directory)
    manual.nodes.wait(folder)
    assert "true" in manual.do("auth status")
    with root_at(folder) as client:
        assert client.put("key", "").revision == 3
    manual.run("snapshots: snapshot save ostraka.db")
    manual.nodes.close()
    directory, url = ("/var/lib/etcd", "last-etcd"), url_of(folder)
    manual.tool("snapshots: etcdutl snapshot restore ostraka.db", directory)
    flags = f"--cert-file {folder}/server.crt --key-file {folder}/server.key --trusted-ca-file {folder}/ca.crt "
    flags += f"--client-cert-auth --listen-client-urls {url} --advertise-client-urls {url} "
    flags += f"--listen-peer-urls http://{address()}"
    manual.nodes.spawn(folder, *ETCD, *f"{manual.text('snapshots: etcd --data-dir', directory)} {flags}".split()[1:])
    manual.nodes.wait(folder)
    with root_at(folder) as client:
        assert [pair.mod_revision for pair in client.range(prefix="").kvs] == [2, 3]


def secure_by_hand(manual):
    """The pages on TLS and users do without `init`."""
    client, peer = map(str, free_ports(2))
    ports = {"2379": client, "2380": peer}
    *certificates, serve, put, get = [
        re.sub("2379|2380", lambda m: ports[m[0]], each) for each in manual.texts("tls: (?!init)")
    ]
    shell(*certificates)
    manual.nodes.spawn("by hand", *SERVE[:-1], *serve.removesuffix("&").split())
    assert main([*put.split(), f"--timeout={WHILE_STARTING}"]) == 0 and shell(get) == "hello\nworld\n"
    options = get.removeprefix("etcdctl get hello")
    lines = [
        f"echo PASSWORD | {each} --interactive=false" if " user add " in each else each
        for each in manual.texts("users: (etcdctl|export|ETCDCTL_USER)")
    ]
    assert shell(f'etcdctl() {{ command etcdctl {options} "$@"; }}', *lines).endswith("OK\n")


def start_an_open_cluster(manual):
    loop, serve, done, export = manual.texts(r"membership: (for n|serve --name|done|export OSTRAKA_ENDPOINTS)")
    assert (loop, done) == ("for n in 1 2 3; do", "done")
    ports = dict(zip([f"{base}{n}" for base in (2379, 2380) for n in "123"], map(str, free_ports(6)), strict=True))

    def own(text):
        return re.sub("|".join(ports), lambda match: ports[match[0]], text).replace("/tmp/", "")

    for n in "123":
        manual.nodes.spawn(n, *SERVE[:-1], *own(serve.replace("$n", n)).removesuffix("&").split())
    options = "--endpoints", own(export).partition("=")[2], f"--timeout={WHILE_STARTING}"
    assert main(["put", "key", "value", *options]) == main([manual.text("cluster: status"), *options]) == 0
    with Client(options[1].split(",")[-1], timeout=WHILE_STARTING) as client:
        assert client.get("key").value == b"value"
