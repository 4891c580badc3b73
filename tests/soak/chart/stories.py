"""The stories of the chart. Where the manual has a procedure, they run its commands."""

import json
import re
import threading
from contextlib import closing, contextmanager
from datetime import UTC, datetime
from itertools import count
from pathlib import Path

from ostraka import __version__
from ostraka.admin import Catalog
from ostraka.cli.init.cluster import members_of
from ostraka.client import Client
from ostraka.errors import OstrakaError
from tests.certificates import Authority
from tests.soak.repairs.kit import BUCKET, SHARDED, Application

RELEASES = {
    "upgrade": ("93dfc5ba", "0.5.0"),
    "applied": ("8b6a9973", "0.6.0"),
    "rollback": ("8b6a9973", "0.6.0"),
    "unattended": ("8b6a9973", "0.6.0"),
    "typos": ("8b6a9973", "0.6.0"),
}
"""The commit and the image's tag with which a story begins."""
SHOP = {"config": "cluster/shop/client.yaml"}


class Load(threading.Thread):
    """An application that puts new keys, and remembers the acknowledged ones."""

    def __init__(self, cluster, prefix="/shop/", **login):
        super().__init__(daemon=True)
        self.acknowledged, self._errors = [], 0
        self._cluster, self._login, self._done = cluster, login, threading.Event()
        self._prefix = prefix
        self.start()

    def run(self):
        with Client(**self._login) as client:
            for key in (f"{self._prefix}{number}" for number in count()):
                if self._done.wait(0.1):
                    return
                try:
                    client.put(key, "")
                    self.acknowledged.append(key.encode())
                except OstrakaError as error:
                    print(f"{datetime.now(UTC):%T.%f}: a put fails: {error!r}")
                    self._errors += 1

    def check(self, what, members, may_lose=()):
        """Writes go on, all are there, and all members vote. Returns the number of new errors."""
        before = len(self.acknowledged)
        self._cluster.until(lambda: len(self.acknowledged) > before + 10, f"writes go on after {what}")
        with Client(timeout=60, **self._login) as client:
            missing = {*self.acknowledged} - {each.key for each in client.range(prefix="/shop/").kvs}
            names = sorted(each.name for each in members_of(client) if not each.isLearner)
        assert missing <= {*may_lose}, f"{what} has lost {sorted(missing)}"
        assert names == [f"db-{number}" for number in range(members)], names
        print(f"ok: {what}: {before} puts so far, {self._errors} new errors, {len(missing)} lost")
        errors, self._errors = self._errors, 0
        for key in missing:
            self.acknowledged.remove(key)
        return errors

    def stop(self):
        self._done.set()
        self.join()


def install(cluster, settings):
    cluster.follow("Install the chart", helm=["--set", settings])
    cluster.run("ostraka init --add-user shop --prefix /shop/")
    return Load(cluster, **SHOP)


def fill_keyspace(cluster):
    cluster.ostraka("keyspace create orders --sharded --groups 1")
    cluster.ostraka("put order kept --keyspace orders")


def scaling(cluster):
    load = install(cluster, "replicaCount=1,userId=1000650000,keyspacePorts.orders=2479")
    cluster.upgrade("replicaCount=3")
    errors = load.check("growth from 1 to 3", 3)
    assert not errors
    cluster.ostraka("keyspace create orders --sharded --groups 1")
    cluster.ostraka("put order kept --endpoints https://db.data.svc:2479")
    cluster.ostraka("keyspace update orders --replicas 1")
    members = [f"https://db-{number}.db-members.data.svc:2379" for number in range(3)]
    direct = Load(cluster, "/shop/direct/", endpoints=members, **SHOP)
    cluster.follow("Remove members")
    errors = load.check("shrinking from 3 to 1", 1) + direct.check("the removal of a client's member", 1)
    assert not errors
    direct.stop()
    assert "kept" in cluster.ostraka("get order --keyspace orders")
    load.stop()


def refusals(cluster):
    load = install(cluster, "replicaCount=1")
    cluster.upgrade("replicaCount=3")
    fill_keyspace(cluster)
    cluster.upgrade("replicaCount=1", fails="pre-upgrade hooks failed")
    cluster.run("helm rollback db 1 --namespace data", fails="db-trim")
    assert ["too few machines" in each.read_text() for each in Path("pods").glob("db-trim*")] == [True, True]
    cluster.run("helm rollback db 2 --namespace data")
    assert "draining" not in cluster.ostraka("nodes")
    cluster.upgrade("init.release=,fullnameOverride=other", fails="leave the volumes behind")
    load.check("refused changes", 3)
    load.stop()


def data_nodes(cluster):
    load = install(cluster, "replicaCount=1,dataNodes=1,rolling=dataNodes")
    for expected in ([True, False], [True, True]):
        cluster.upgrade("settings.max-txn-ops=200")
        pods = map(cluster.kubelet.named, ("db-0", "db-data-0"))
        assert ["--max-txn-ops=200" in each.container["args"] for each in pods] == expected
    for rolling, has_restarted in (("members", False), ("members", False), ("dataNodes", True)):
        cluster.upgrade(f"settings.max-txn-ops=300,rolling={rolling}")
        assert ("--max-txn-ops=300" in cluster.kubelet.named("db-data-0").container["args"]) == has_restarted
    cluster.upgrade("dataNodes=0")
    assert "db-data-0" not in cluster.ostraka("nodes")
    cluster.upgrade("dataNodes=1")
    assert "db-data-0" in cluster.ostraka("nodes")
    load.check("an update, the removal and the return of a data node", 1)
    load.stop()


def losses(cluster):
    spec = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
    cluster.create("PersistentVolumeClaim", "backups", spec=spec)
    load = install(cluster, "backups.claim=backups,settings.backup-interval=45s")
    fill_keyspace(cluster)
    saved, moment = len(load.acknowledged), datetime.now(UTC)
    cluster.follow("Replace a lost volume")
    cluster.await_ready(3)
    load.check("the loss of one volume", 3)

    [place] = Path("pods/volumes").glob("backups-*")
    cluster.until(lambda: any(each.began > moment and not each.missing for each in Catalog(place).backups), "a backup")
    cluster.lose(0, 1, 2)
    unsaved = load.acknowledged[saved:]
    cluster.until(lambda: "waits for an operator" in Path("pods/db-0.log").read_text(), "db-0 asks")
    cluster.follow("Restore after the loss of all volumes")
    cluster.await_ready(3)
    load.check("the loss of all volumes", 3, may_lose=unsaved)
    assert saved and "kept" in cluster.ostraka("get order --keyspace orders")
    load.stop()


def recovery(cluster):
    load = install(cluster, "replicaCount=3")
    fill_keyspace(cluster)
    with Client("https://db-0.db-members.data.svc:2379", timeout=60, **SHOP) as survivor:
        saved = len(load.acknowledged)
        survivor.get("/shop/0")  # It now has all of these.
    cluster.lose(1, 2)
    unsaved = load.acknowledged[saved:]
    printed = cluster.follow("Recover after the loss of most volumes")
    for command in re.findall(r"ostraka (keyspace \w+ orders .*)", printed):
        cluster.ostraka(command.replace("/data/db-0/", "/data/"))
    load.check("the loss of two volumes", 3, may_lose=unsaved)
    assert "kept" in cluster.ostraka("get order --keyspace orders")
    load.stop()


def upgrade(cluster):
    """The earlier chart has TLS, but can't require users."""
    authority = Authority(Path("tls").absolute())
    cert, key = authority.issue("tls", ["*.db-members.data.svc", "db.data.svc"])
    files = {"tls.crt": cert, "tls.key": key, "ca.crt": authority.ca_file}
    cluster.create("Secret", "tls", stringData={name: path.read_text() for name, path in files.items()})
    cluster.run(
        "helm install db release/deploy/helm/ostraka -n data --wait --set tls.clientSecret=tls,tls.peerSecret=tls"
    )
    load = Load(cluster, endpoints="https://db.data.svc:2379", ca_cert=authority.ca_file, cert=cert, cert_key=key)
    objects = "kubectl get -n data statefulset,service,pvc,pdb -o custom-columns=:metadata.name,:metadata.uid"
    before = cluster.run(objects)
    _, tag = RELEASES["upgrade"]
    assert tag in cluster.ostraka("status")
    cluster.upgrade("replicaCount=5", fails="first upgrade with the same replicaCount")
    cluster.upgrade("backups.autoRestore=true")
    assert cluster.run(objects) == before and __version__ in cluster.ostraka("status")
    load.check(f"the upgrade from {tag}", 3)
    cluster.follow("Replace a lost volume")
    cluster.await_ready(3)
    load.check("the loss of a volume after it", 3)
    load.stop()


@contextmanager
def loaded(cluster):
    """Create a keyspace and a bucket on the only member, and write to all. Yields a check for a number of members."""

    def check(members):
        cluster.await_ready(members)
        cluster.until(lambda: not cluster.kubelet.named(f"db-{members}"), "no further pod is left")
        application.check()
        with Client(config="cluster/admin/client.yaml", timeout=60) as client:
            assert [each.isLearner for each in members_of(client)] == [False] * members
        assert "draining" not in cluster.ostraka("nodes")
        print(f"ok: {members} members, {len(application.acknowledged())} writes, errors: {dict(application.errors)}")

    cluster.await_ready(1)
    cluster.ostraka(f"keyspace create {SHARDED} --sharded --groups 1")
    cluster.ostraka(f"bucket create {BUCKET} --type set")
    with closing(Application()) as application:
        application.start()
        yield check


def synced(cluster):
    cluster.run("ostraka init --kubernetes data/db")
    cluster.sync(cluster.render("replicaCount=1"))
    with loaded(cluster) as check:
        cluster.sync(cluster.render("replicaCount=3"))
        check(3)
        for number in range(3):
            cluster.lose(number)
            cluster.await_ready(3)
        check(3)
        cluster.ostraka(f"keyspace update {SHARDED} --replicas 1")
        cluster.sync(cluster.render("replicaCount=1"))
        check(1)


def applied(cluster):
    """`helm template | kubectl apply`, which knows no hooks."""
    cluster.run("env PYTHONPATH=release/src ostraka init --kubernetes data/db")
    cluster.apply(cluster.render("replicaCount=1", "release/deploy/helm/ostraka"))
    with loaded(cluster) as check:
        for settings in ("replicaCount=1", "replicaCount=1,image.tag=next"):
            cluster.apply(cluster.render(settings))
            cluster.run("kubectl rollout status --namespace data --timeout=3m statefulset/db")
        one, three = (cluster.render(f"replicaCount={size},image.tag=next") for size in (1, 3))
        cluster.apply(three)
        check(3)
        cluster.run("kubectl delete --namespace data job --all")  # As their time to live does.
        cluster.apply(one)
        cluster.await_jobs()
        cluster.until(lambda: not any(map(cluster.kubelet.named, ("db-1", "db-2"))), "the quorum is gone")
        cluster.apply(three)
        check(3)
        cluster.ostraka(f"keyspace update {SHARDED} --replicas 1")
        cluster.follow("Remove members without the hook")
        logs = Path("pods/db-1.log"), Path("pods/db-2.log")
        cluster.until(lambda: all("another --rejoin-id" in each.read_text() for each in logs), "restarts are refused")
        cluster.apply(one)
        check(1)


def rollback(cluster):
    cluster.run("env PYTHONPATH=release/src ostraka init --kubernetes data/db")
    cluster.run(
        "helm install db release/deploy/helm/ostraka -n data --wait -f cluster/values.yaml --set replicaCount=1"
    )
    with loaded(cluster) as check:
        cluster.upgrade("replicaCount=3")
        check(3)
        cluster.ostraka(f"keyspace update {SHARDED} --replicas 1")
        cluster.upgrade("replicaCount=1")
        check(1)
        cluster.run("helm rollback db --namespace data --wait")
        check(3)
        assert len([*Path("pods/volumes").glob("*/member.removed-1/identity")]) == 2
        cluster.run("helm upgrade db deploy/helm/ostraka -n data --reuse-values --no-hooks --set replicaCount=1")
        cluster.until(lambda: not any(map(cluster.kubelet.named, ("db-1", "db-2"))), "the quorum is gone")
        cluster.upgrade("replicaCount=3")
        check(3)


def unattended(cluster):
    """An installed release still restores by itself, also with the new chart's default values."""
    spec = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
    cluster.create("PersistentVolumeClaim", "backups", spec=spec)
    options = "-n data --wait --set replicaCount=1,backups.claim=backups,settings.backup-interval=10s"
    for namespace in ("data", "absent"):
        new = cluster.run(
            f"helm install db deploy/helm/ostraka {options} --set open=true -n {namespace} --dry-run=server"
        )
        assert "OSTRAKA_AWAIT_RESTORE" in new and "OSTRAKA_AUTO_RESTORE" not in new
    cluster.run(f"helm install db release/deploy/helm/ostraka {options}")
    cluster.ostraka("put key kept")
    moment = datetime.now(UTC)
    cluster.run(f"helm upgrade db deploy/helm/ostraka {options}")
    [place] = Path("pods/volumes").glob("backups-*")
    cluster.until(lambda: any(each.began > moment for each in Catalog(place).backups), "a backup")
    cluster.lose(0)
    cluster.await_ready(1)
    assert "kept" in cluster.ostraka("get key") and "acknowledged" in cluster.ostraka("backup acknowledge")


def typos(cluster):
    """An earlier chart has accepted unknown values. The refusal's advice removes them, and keeps the others."""
    cluster.run("helm install db release/deploy/helm/ostraka -n data --set replicaCount=1,backup.url=b,tls.enabled=1")
    command = "helm upgrade db deploy/helm/ostraka -n data --no-hooks"
    refusal = cluster.run(f"{command} --reuse-values", fails='["backup","tls.enabled"] are unknown')
    [advice] = re.findall(r"installed release with (.*?);", refusal)
    cluster.run(f"{command} {advice.replace('NAME=null', 'backup=null,tls.enabled=null')}")
    cluster.run(f"{command} --reuse-values")
    values = json.loads(cluster.run("helm get values db -n data -o json"))
    assert values["replicaCount"] == 1 and not values.get("backup") and not values.get("tls", {}).get("enabled")


STORIES = {
    each.__name__: each
    for each in (scaling, refusals, data_nodes, losses, recovery, upgrade, synced, applied, rollback, unattended, typos)
}
