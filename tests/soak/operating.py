"""The commands of the pages in docs/operate, on the defaults of `ostraka init`. Run it with pytest.

The shop keeps one folder and one process through a move from etcd, a failover to a standby, and a restore. Only
addresses, names, paths and times in the commands are replaced. A command that is neither run nor in `NOT_RUN` fails the
test.
"""

import asyncio
import re
import shlex
import subprocess
import threading
import time
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from random import Random
from uuid import uuid4

from ostraka.cli.__main__ import main
from ostraka.client import Client
from ostraka.harness.cluster import SERVE, Cluster
from shop.app import Order
from shop.replica import Replica
from tests.backup.etcd_tools import ETCD
from tests.client.proxy import Proxy
from tests.process.recorder import until
from tests.process.secured import Nodes, address, auth_status, client_at, init, port_pair, url_of
from tests.timeouts import WHILE_STARTING

PAGES = Path(__file__).parents[2] / "docs/operate"
NOT_RUN = {
    r"\S+: serve": "the nodes start from their folders",
    r"signing:": "it is for PBFT, which `init` does not set up",
    r"tls:": "it makes its own certificates",
    r"backup: (recover|snapshot restore)": "they write data directories: tests/backup/test_manual.py",
    r"dashboard:": "tests/dashboard/test_certificate_login.py",
    r"sites:": "the nodes of `init` have no zones",
}
PREFIXES = "products orders payments outbox revenue nightly mails __mails sagas/checkout saga-locks/checkout"
OFFLINE = ("init", "backup verify", "snapshot status")


class Manual:
    """Runs the documented commands, and knows those that are left."""

    def __init__(self, capsys):
        self.capsys, self.directory = capsys, "cluster"
        self.commands = [
            f"{page.stem}: {' '.join(line.partition('#')[0].split())}"
            for page in sorted(PAGES.glob("*.md"))
            for line in re.findall(r"(?m)^ *ostraka (.*)", page.read_text().replace("\\\n", " "))
        ]
        self.left = {each for each in self.commands if not any(re.match(pattern, each) for pattern in NOT_RUN)}

    def text(self, pattern, replaced):
        command = next(each for each in self.commands if re.match(pattern, each))
        self.left.discard(command)
        text = re.sub(r" --endpoints \S+", "", command.partition(": ")[2]).replace("/mnt/", "")
        for old, new in replaced:
            assert old in text, command
            text = text.replace(old, new)
        return text

    def words(self, text):
        login = [f"--config={self.directory}/admin/client.yaml", f"--timeout={WHILE_STARTING}"]
        return shlex.split(text) + ([] if text.startswith(OFFLINE) else login)

    def run(self, pattern, *replaced, also=""):
        return self.do(f"{self.text(pattern, replaced)} {also}")

    def do(self, text):
        self.capsys.readouterr()
        code = main(self.words(text))
        output = "".join(self.capsys.readouterr())
        assert code == 0, f"{text}: {output}"
        return output

    def follow(self, nodes, pattern, *replaced):
        """Start a copier, and wait until the mirror follows."""
        text = self.text(pattern, replaced)
        nodes.processes[text] = subprocess.Popen([*SERVE[:-1], *self.words(text)])
        status = "mirror status" + (" --keyspace orders" if "--keyspace" in text else "")
        until(lambda: main(self.words(status)) == 0 and "following" in self.capsys.readouterr().out, text)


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


def order(shop):
    """Place an order, and repeat it until it is paid."""
    body = {"id": str(uuid4()), "customer": "ann", "product": "tea", "quantity": 1}
    assert any(shop.post("/orders", **body) == 200 or time.sleep(1) for _ in range(60)) and shop.process.poll() is None


def test_the_commands_of_the_manual_work_while_the_shop_keeps_its_folder(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    manual = Manual(capsys)
    with ExitStack() as stack:
        port, point_at = stack.enter_context(load_balancer())
        nodes = stack.enter_context(closing(Nodes()))
        hosts = "db1 db2 db3", " ".join(address() for _ in range(3))
        manual.run("init: init db1", hosts, also=f"--service localhost:{port}")
        nodes.start("cluster/n1", "cluster/n2", "cluster/n3")
        init(f"--add-data-node {address()}")
        nodes.start("cluster/d1")
        point_at("cluster/n1")

        move_in(manual, nodes, tmp_path)
        folder = {path: path.read_bytes() for path in Path("cluster/shop").iterdir()}
        monkeypatch.setenv("OSTRAKA_CLIENT_CONFIG", str(tmp_path / "cluster/shop/client.yaml"))
        shop = stack.enter_context(closing(Replica([])))
        monkeypatch.delenv("OSTRAKA_CLIENT_CONFIG")
        until(lambda: shop.post("/products", name="tea", cents=450, stock=100) in (200, 409), "the shop has started")
        order(shop)

        look_and_save(manual)
        undo(manual)
        change_nodes_and_keys(manual, nodes)
        order(shop)

        fail_over(manual, nodes)
        point_at("standby/n1")
        order(shop)

        restore(manual, nodes)
        point_at("restored/n1")
        order(shop)

        assert manual.do("get /config/a") == manual.do("get /config/a --keyspace orders") == "/config/a\nfrom etcd\n"
        with Client(config="cluster/shop/client.yaml", timeout=WHILE_STARTING) as client:
            orders = client.collection("orders", Order, key="id", indexes=["customer"])
            assert [each.state for each in orders.scan()] == ["paid"] * 4
        assert folder == {path: path.read_bytes() for path in Path("cluster/shop").iterdir()}
    assert not manual.left


def move_in(manual, nodes, directory):
    for name, end in (("etcd", "2379$"), ("second", "2379 --keyspace")):
        with Cluster(directory / name, 1, command=ETCD) as etcd:
            etcd.start()
            with Client(etcd.endpoints, timeout=WHILE_STARTING) as client:
                client.put("/config/a", "from etcd")
            source = "etcd1:2379", etcd.endpoints[0]
            manual.follow(nodes, f"mirror: mirror follow --from etcd1.*{end}", source)
            if name == "etcd":
                manual.run("mirror: mirror status")
                init("--add-user shop " + " ".join(f"--prefix {each}/" for each in PREFIXES.split()))
            manual.run(f"mirror: mirror switch.*{end}", source, also="--max-pause 60")
        manual.run(f"mirror: mirror finish.*{end}")


def look_and_save(manual):
    for command in ("init: status", "deploying: status", "production: auth", "production: backup"):
        manual.run(command)
    for command in ("scaling: nodes$", "scaling: nodes --groups", "troubleshooting: nodes", "troubleshooting: events"):
        manual.run(command)
    manual.do("role add app")
    manual.run("users: role grant-permission")
    assert "/app/" in manual.run("users: role get")
    manual.run("scaling: keyspace create", ("orders", "shop"))
    manual.run("scaling: keyspace update", ("orders", "shop"))
    manual.do("keyspace update shop --replicas 3")
    manual.do("bucket create cart --type set")
    for command in ("save backup.db", "status", "save orders.db", "save ostraka.db"):
        manual.run(f"backup: snapshot {command}")
    for command in ("keyspace restore", "bucket save", "bucket restore"):
        manual.run(f"backup: {command}")


def undo(manual):
    manual.do("put kept 1 --keyspace shop")
    manual.do("backup save backups")
    time.sleep(3)  # The times of an undo are exact to a second or two.
    moment = time.strftime("%Y-%m-%d %H:%M:%S")
    time.sleep(3)
    for mistake in ("put /config/a mistake", "del orders/ --prefix", "del kept --keyspace shop"):
        manual.do(mistake)
    manual.run("undo: undo /config/", ("10m", repr(moment)), also="--yes")
    manual.run("undo: undo --collection", ("2026-03-01 14:05", moment), also="--yes")
    manual.run("undo: undo --all", ("14:05", repr(moment)), also="--yes")
    assert manual.do("get kept --keyspace shop") == "kept\n1\n"


def change_nodes_and_keys(manual, nodes):
    init("--add-user ann --prefix /ann/")
    manual.run("init: init --replace-key", ("shop", "ann"))
    manual.run("init: init --revoke", ("shop", "ann"))
    for name, port in (("n2", port_pair()), ("d1", port_pair())):
        manual.run("init: init --move", ("n2", name), ("db7", f"localhost:{port}"))
        manual.run("data-nodes: node update", ("n7", name), ("http://10.0.1.7:2380", f"https://localhost:{port + 1}"))
        nodes.kill(f"cluster/{name}")
        nodes.start(f"cluster/{name}")
        with client_at(f"cluster/{name}", timeout=WHILE_STARTING) as client:
            client.put("moved", name)
    init(f"--add-data-node {address()}")
    nodes.start("cluster/d2")
    for command in ("drain n7$", "drain n7 --cancel", "remove"):
        manual.run(f"scaling: node {command}", ("n7", "d2"))


def fail_over(manual, nodes):
    lost = [*nodes.processes]
    manual.run("init: init db4", ("db4 db5 db6", address()))
    nodes.start("standby/n1")
    manual.directory = "standby"
    manual.follow(nodes, "mirror: mirror follow --from new1", ("new1:2379", url_of("cluster/n1")))
    until(lambda: manual.do("mirror status").count("following") == 4, "all keyspaces follow")
    assert auth_status("standby/n1").authRevision == auth_status("cluster/n1").authRevision
    nodes.kill(*lost)
    manual.run("mirror: mirror failover")


def restore(manual, nodes):
    manual.run("backup: backup save")
    manual.run("backup: backup verify")
    nodes.close()
    init(f"{address()} --authority cluster/admin --dir restored")
    nodes.start("restored/n1")
    manual.directory = "restored"
    manual.run("backup: backup restore")
