"""A cluster from the folders of `ostraka init` is closed from its start, grows, and gets new certificates."""

import socket
import ssl
from contextlib import closing
from pathlib import Path

import pytest

from ostraka.cli.__main__ import main
from ostraka.client import Client
from ostraka.errors import PermissionDenied, TlsError
from tests.process.recorder import until
from tests.process.security.secured import ADMIN, Nodes, port_pair
from tests.timeouts import DURING_FAULTS

pytestmark = pytest.mark.slow


@pytest.fixture
def nodes(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with closing(Nodes(saves_backups=False)) as nodes:
        yield nodes


def served_certificate(port):
    context = ssl.create_default_context(cafile="cluster/admin/ca.crt")
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    context.load_cert_chain("cluster/admin/client.crt", "cluster/admin/client.key")
    with context.wrap_socket(socket.create_connection(("127.0.0.1", port)), server_hostname="127.0.0.1") as connection:
        return ssl.DER_cert_to_PEM_cert(connection.getpeercert(binary_form=True))


def test_a_cluster_is_closed_grows_and_renews_its_certificates(nodes, capsys):
    ports = {name: port_pair() for name in ("n1", "n2", "d1")}
    assert main(["init", f"127.0.0.1:{ports['n1']}"]) == 0
    nodes.start("cluster/n1")
    with Client(f"127.0.0.1:{ports['n1']}", ca_cert="cluster/n1/ca.crt") as anonymous, pytest.raises(TlsError):
        anonymous.get("key")
    assert main(["auth", "disable", "--config", ADMIN]) == 1 and "--require-users" in capsys.readouterr().err
    assert main(["init", "--add-user", "shop", "--prefix", "/shop/"]) == 0

    assert main(["init", "--renew"]) == 0
    until(lambda: served_certificate(ports["n1"]) == Path("cluster/n1/server.crt").read_text(), "the new certificate")
    Path("cluster/remote").mkdir()  # The folder of a member that runs elsewhere.
    Path("cluster/remote/ostraka.yaml").write_text(Path("cluster/n1/ostraka.yaml").read_text())
    for name, option in (("d1", "--add-data-node"), ("n2", "--add-member")):
        assert main(["init", option, f"127.0.0.1:{ports['n1'] + 1}"]) == 2
        assert "too close to the node n1" in capsys.readouterr().err
        assert main(["init", option, f"127.0.0.1:{ports[name]}"]) == 0
        nodes.start(f"cluster/{name}")
        with Client(f"127.0.0.1:{ports[name]}", config="cluster/shop/client.yaml", timeout=DURING_FAULTS) as shop:
            shop.put(f"/shop/{name}", "1")
            with pytest.raises(PermissionDenied):
                shop.put("/other", "1")
    assert f":{ports['n2'] + 1}" in Path("cluster/remote/ostraka.yaml.members").read_text()
    with Client(config=ADMIN, timeout=DURING_FAULTS) as root:
        assert len(root.endpoints) == 2 and root.get("/shop/d1").value == b"1"
