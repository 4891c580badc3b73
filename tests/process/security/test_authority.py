"""The authority of `ostraka init` outlives a cluster: revoked keys, restores and mirrors."""

import io
import shutil
import ssl
import time
from contextlib import closing
from datetime import timedelta
from http.client import HTTPSConnection
from pathlib import Path

import pytest

from ostraka.admin import restore_backup
from ostraka.api import etcd
from ostraka.cli.__main__ import main
from ostraka.cli.init.certificates import read_certificate
from ostraka.cli.init.folders import Issuer
from ostraka.database.access.revocations import in_roles
from ostraka.errors import OstrakaError
from ostraka.harness.cluster import SERVE, Cluster
from tests.process.recorder import until
from tests.process.security.secured import Nodes, address, auth_status, client_at, init, run, url_of
from tests.timeouts import WHILE_STARTING

pytestmark = pytest.mark.slow
N1, D1 = "cluster/n1", "cluster/d1"


@pytest.fixture
def nodes(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    init(address())
    with closing(Nodes(saves_backups=False)) as nodes:
        yield nodes


def put_error(node, user, **options):
    """The error of a put; "" if it succeeds."""
    try:
        with client_at(node, user, **options) as client:
            client.put("/shop/key", "1")
    except OstrakaError as error:
        return str(error)
    return ""


def is_served(node, user, **options):
    return not put_error(node, user, timeout=WHILE_STARTING, **options)


def is_revoked(node, user):
    return "was revoked" in put_error(node, user, timeout=WHILE_STARTING)


def doctor_says(text, node, capsys):
    time.sleep(0.3)  # Each call costs much CPU time.
    main(["doctor", f"--config={Path(node).parent}/admin/client.yaml", f"--endpoints={url_of(node)}"])
    return text in capsys.readouterr().out


def test_a_leaked_key_never_works_again(nodes):
    nodes.start(N1)
    init(f"--add-data-node {address()}")
    nodes.start(D1)
    init("--add-user shop --prefix /shop/")
    shutil.move("cluster/shop", "cluster/first")
    assert run("user delete shop") == run("role delete shop") == 0
    init("--add-user shop --prefix /shop/")
    init("--renew")
    until(lambda: is_revoked(N1, "first") and is_revoked(D1, "first"), "the first key is refused")
    assert run("backup save backup") == 0

    shutil.copytree("cluster/shop", "cluster/second")
    with client_at(N1, "second", timeout=WHILE_STARTING) as connected:
        connected.put("/shop/key", "before")
        init("--replace-key shop")
        with pytest.raises(OstrakaError, match="was revoked"):
            connected.put("/shop/key", "after")
    shutil.copytree("cluster/admin", "cluster/old-root")
    init("--replace-key root")
    assert is_revoked(N1, "old-root") and is_served(N1, "admin") and is_served(D1, "shop")

    init(f"{address()} --authority cluster/admin --dir new")
    nodes.start("new/n1")
    init("--replace-key root --dir new")
    assert run("backup restore backup", "new") == 0  # The backup is older than two of the revocations.
    assert all(is_revoked("new/n1", f"cluster/{name}") for name in ("first", "second", "old-root"))
    assert is_served("new/n1", "cluster/shop")
    init("--revoke shop --dir new")
    assert is_revoked("new/n1", "cluster/shop")

    assert run("backup save later", "new") == 0
    init(f"{address()} --dir other")  # The revocations of one CA don't affect the keys of another one.
    nodes.start("other/n1")
    assert run("backup restore later", "other") == 0 and is_served("other/n1", "admin")


def test_a_lost_or_damaged_key_of_root_is_replaced(nodes):
    nodes.start(N1)
    init("--add-user shop --prefix /shop/")
    shutil.copytree("cluster/admin", "cluster/lost")
    for name in ("client.key", "client.crt"):
        for lose in (Path.unlink, lambda path: path.write_text("damaged")):
            lose(Path("cluster/admin", name))
            assert main(["init", "--replace-key", "shop"]) == 2
            init("--replace-key root")
            assert is_served(N1, "admin")
    assert is_revoked(N1, "lost") and is_served(N1, "shop")


def test_without_its_client_file_no_key_of_root_is_revoked(nodes):
    def files():
        return {path: path.read_bytes() for path in Path("cluster/admin").iterdir()}

    nodes.start(N1)
    init("--replace-key root")  # Now the folder knows root, even without that file.
    Path("cluster/admin/client.yaml").unlink()
    before = files()
    assert main(["init", "--replace-key", "root"]) != 0
    assert files() == before


def https(node, user):
    context = ssl.create_default_context(cafile="cluster/admin/ca.crt")
    context.load_cert_chain(f"cluster/{user}/client.crt", f"cluster/{user}/client.key")
    return closing(HTTPSConnection(url_of(node).removeprefix("https://"), context=context))


def put_status(connection, token):
    connection.request("POST", "/v3/kv/put", '{"key": "YQ=="}', {"authorization": token})
    with connection.getresponse() as reply:
        reply.read()
        return reply.status


def token_of_root(node):
    with client_at(node, timeout=WHILE_STARTING) as client:
        return client.call("/etcdserverpb.Auth/Authenticate", etcd.AuthenticateRequest()).token


def test_a_rotation_has_an_overlap_and_ends_the_old_key_with_its_tokens(nodes, capsys):
    nodes.start(N1)
    init(f"--add-data-node {address()}")
    nodes.start(D1)
    init("--add-user shop --prefix /shop/")
    assert main(["init", "--finish-rotation=shop"]) == main(["init", "--rotate-key=shpo"]) == 2
    for name in ("admin", "shop"):  # The running nodes change the files in their folders.
        shutil.copytree(f"cluster/{name}", f"old/{name}")
    init("--rotate-key shop")
    init("--renew")
    assert all(is_served(node, user) for node in (N1, D1) for user in ("shop", "old/shop"))
    assert main(["init", "--finish-rotation=shop", "--dir=old"]) == 2  # That folder lacks the new key.
    with client_at(D1, "old/shop", timeout=WHILE_STARTING) as old:
        until(lambda: old.get("/shop/a") or doctor_says("shop still uses an old key", N1, capsys), "the finding")
    for _ in range(2):
        init("--finish-rotation shop")
    until(lambda: is_revoked(N1, "old/shop") and is_revoked(D1, "old/shop"), "the old key is refused")
    assert is_served(N1, "shop") and is_served(D1, "shop")
    init("--rotate-key shop")
    init("--revoke shop --dir old")  # It learns of the rotation from the cluster, even in the same second.
    assert is_revoked(N1, "shop")

    token = token_of_root(D1)
    with https(N1, "admin") as kept_open:
        init("--rotate-key root")
        assert put_status(kept_open, token) == 200
    init("--finish-rotation root")
    with https(D1, "admin") as connection:
        assert put_status(connection, token) == 401
    with https(N1, "admin") as kept_open:
        assert put_status(kept_open, token_of_root(N1)) == 200
        init("--replace-key root")
        with pytest.raises(OSError):
            put_status(kept_open, token_of_root(N1))
    nodes.kill(N1)
    nodes.start(N1)
    with https(N1, "admin") as connection:
        assert [put_status(connection, each) for each in (token_of_root(N1), token)] == [200, 401]

    shutil.copy(f"{N1}/server.crt", D1)
    until(lambda: doctor_says("belongs to the private key", N1, capsys), "the wrong certificate is a finding")


def restore_by_snapshot(nodes):
    assert main(["snapshot", "restore", "old.db", f"--config-file={N1}/ostraka.yaml"]) == 0
    nodes.start(N1)


def restore_by_recovery(nodes):
    assert main(["recover", "old/n1/data", f"--data-dir={N1}/data"]) == 0
    nodes.start(N1)


def restore_by_program(nodes):
    nodes.start(N1)
    with client_at(N1, timeout=WHILE_STARTING) as client:
        restore_backup(client, "backup")


def revocations_in(node):
    with client_at(node, timeout=WHILE_STARTING) as client:
        roles = client.call("/etcdserverpb.Auth/RoleList", etcd.AuthRoleListRequest()).roles
    return in_roles(roles)


def test_each_holder_of_a_revocation_keeps_it_through_a_restore(nodes, monkeypatch):
    """The administrator is on another machine, and has a second copy of the folders from before the revocation."""
    monkeypatch.setattr("ostraka.cli.init.users.PROBE_TIMEOUT", WHILE_STARTING)
    own, admin = Path(N1, "revoked-keys"), Path("cluster/admin/revoked-keys")
    nodes.start(N1)
    init("--add-user shop --prefix /shop/")
    assert run("backup save backup") == run("snapshot save old.db") == 0
    nodes.kill(N1)
    for copy in ("old", "elsewhere"):
        shutil.copytree("cluster", copy)
    nodes.start(N1)
    init("--replace-key shop --dir elsewhere")
    newest = Path("elsewhere/admin/revoked-keys").read_text()
    assert Path("elsewhere/n1/revoked-keys").read_text() == newest != admin.read_text()
    until(lambda: own.read_text() == newest, "the node records it")
    init(f"{address()} --authority old/admin --dir standby")  # It asks the running cluster.
    assert Path("standby/n1/revoked-keys").read_text() == newest

    def restore(method, holder):
        nodes.kill(N1)
        shutil.rmtree(f"{N1}/data")
        for file in (own, admin):
            file.unlink(missing_ok=True)
        if holder:
            holder.write_text(newest)
        method(nodes)

    def assert_revoked():
        assert is_revoked(N1, "shop") and is_served(N1, "elsewhere/shop")
        until(lambda: revocations_in(N1) == newest.split(), "the cluster has only the newest one")

    for method, holder in ((restore_by_snapshot, own), (restore_by_recovery, own), (restore_by_program, admin)):
        restore(method, holder)
        assert_revoked()
    assert run(f"role delete revoked-keys:{newest}") == 0
    assert_revoked()

    restore(restore_by_snapshot, admin)
    assert is_served(N1, "shop")
    init(f"--add-data-node {address()}")
    assert_revoked()

    restore(restore_by_snapshot, None)
    assert is_served(N1, "shop") and is_served(N1, "elsewhere/shop")  # The new key is the last holder.
    assert_revoked()


def test_only_root_is_served_until_users_are_enabled(nodes):
    issuer = Issuer.read(Path("cluster/admin"), 1)
    Path("cluster/shop").mkdir()
    for name, content in issuer.user("shop", [url_of(N1)]).items():
        Path("cluster/shop", name).write_bytes(content)
    nodes.launch(N1, "--hold-command-version")
    until(lambda: is_served(N1, "admin"), "root is served")
    assert not auth_status(N1).enabled

    def is_refused_with_the_reason():
        error = put_error(N1, "shop", timeout=1)  # The client repeats the put until its timeout.
        assert error
        return "without --hold-command-version" in error

    until(is_refused_with_the_reason, "it gives the reason in time")


def test_a_user_needs_its_keyspace_gets_a_password_and_is_named_when_its_certificate_ends(nodes, monkeypatch, capsys):
    nodes.start(N1)
    assert main(["init", "--add-user=shop", "--prefix=/shop/", "--keyspace=typo"]) == 1
    assert "no sharded keyspace 'typo'" in capsys.readouterr().err
    assert run("user get shop") == run("role get shop") == 1
    init("--add-user shop --prefix /shop/ --keyspace default")
    assert is_served(N1, "shop")

    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"secret\n")))
    assert run("user passwd root --interactive=false") == 0
    assert main(["put", "other", "1", "--config=cluster/shop/client.yaml", "--user=root:secret"]) == 0

    path, authority = Path("cluster/shop/client.crt"), Issuer.read(Path("cluster/admin"), 1).clients
    monkeypatch.setattr("ostraka.cli.init.certificates.CLOCK_TOLERANCE", timedelta(days=700))
    path.write_bytes(authority.renew(read_certificate(path), 10))
    with client_at(N1, "shop") as shop:
        until(lambda: shop.get("/shop/a") or doctor_says("of the user shop expires", N1, capsys), "the finding")


@pytest.mark.parametrize("authority", ["", "--authority cluster/admin"])
def test_an_old_data_node_stops_writing_when_a_new_cluster_has_its_members_address(nodes, authority, capsys):
    nodes.start(N1)
    init(f"--add-data-node {address()}")
    nodes.start(D1)
    assert run("keyspace create orders --sharded") == 0 and is_served(D1, "admin", keyspace="orders")
    nodes.kill(N1)
    init(f"{url_of(N1).removeprefix('https://')} {authority} --dir new")
    nodes.start("new/n1")
    until(lambda: doctor_says("another lineage than this cluster", "new/n1", capsys), "the new cluster reports it")
    until(lambda: "another lineage" in put_error(D1, "admin", keyspace="orders", timeout=1), "the old node refuses")


def test_a_cluster_without_users_moves_in_and_is_restored(nodes, tmp_path, capsys):
    init(f"{address()} --authority cluster/admin --dir new")
    nodes.start(N1, "new/n1")
    with Cluster(tmp_path / "open", 1) as source:
        source.start()
        at = ["--endpoints", source.endpoints[0], f"--timeout={WHILE_STARTING}"]
        assert main(["put", "/shop/old", "1", *at]) == main(["backup", "save", "backup", *at]) == 0
        options = f"--from={source.endpoints[0]}", "--config=cluster/admin/client.yaml"
        nodes.spawn("follow", *SERVE[:-1], "mirror", "follow", *options)
        until(lambda: run("mirror status") == 0 and "following" in capsys.readouterr().out, "it follows")
        init("--add-user shop --prefix /shop/")
        assert "is a mirror" in put_error(N1, "shop")
        assert run(f"mirror switch --from {source.endpoints[0]} --max-pause 60") == 0
    assert run("backup restore backup", "new") == 0
    for node in (N1, "new/n1"):
        with client_at(node) as root:
            assert auth_status(node).enabled and root.get("/shop/old").value == b"1"
    assert is_served(N1, "shop") and "permission denied" in put_error("new/n1", "cluster/shop")
