"""`ostraka init` without a cluster: its files, their renewal, and the files of clients."""

import shutil
from pathlib import Path

import pytest

from ostraka.api import etcd
from ostraka.cli.__main__ import main
from ostraka.cli.init import kubernetes
from ostraka.cli.init.certificates import Authority, generation_of, read_certificate
from ostraka.cli.init.folders import Address, Issuer, write_folder
from ostraka.cli.init.settings_file import SettingsFile
from ostraka.cli.options import command_parser
from ostraka.cli.serve.command import configure
from ostraka.client import AsyncClient
from ostraka.client.environment import defaults
from ostraka.errors import ConfigurationError, NotExecuted
from ostraka.transport.certificates.revoked_keys import read_revoked
from tests.deploy.shipped import image_variables

ADMIN = "cluster/admin/client.yaml"


@pytest.fixture(autouse=True)
def folders(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert main(["init", "DB1.example", "[::1]:4000", "db1.example"]) == 0


def contents(pattern="*/*"):
    return {path: path.read_bytes() for path in Path("cluster").glob(pattern)}


def test_a_folder_works_at_any_path_without_a_warning(tmp_path):
    shutil.move("cluster/n3", "a b: ü")
    config, warnings = configure(["--config-file", "a b: ü/ostraka.yaml"], {"OSTRAKA_CLIENT_CONFIG": ADMIN})
    assert not warnings and config.data_dir == tmp_path / "a b: ü/data" and config.peer_tls.key_file.exists()
    assert config.advertise_client_urls == ("https://db1.example:2479",)
    assert config.initial_cluster["n2"] == ("https://[::1]:4001",)
    assert config.requires_users and config.retention.max_age == 86_400e9 and config.backups.directory


def test_localhost_and_its_address_get_different_ports():
    assert main(["init", "localhost", "127.0.0.1", "127.0.0.2", "--dir", "local"]) == 0
    assert "localhost:2379,https://127.0.0.1:2479,https://127.0.0.2:2379" in Path("local/admin/client.yaml").read_text()


def test_each_key_is_private_and_in_one_folder():
    keys = contents("*/*.key")
    assert len(set(keys.values())) == len(keys) == 9
    assert {path.parent.name for path in keys if path.stem.endswith("ca")} == {"admin"}
    assert {path.stat().st_mode & 0o77 for path in keys} == {0}


@pytest.mark.parametrize("again", ["db1", "--add-user n1 --prefix /", "--add-user admin --prefix /"])
def test_no_key_is_overwritten(again, capsys):
    before = contents()
    assert main(["init", *again.split()]) == 2 and contents() == before
    assert "never overwritten" in capsys.readouterr().err


@pytest.mark.parametrize("kept", ["all folders", "only admin"])
def test_the_same_cluster_is_not_created_again(kept, capsys):
    for folder in Path("cluster").glob("n*") if kept == "only admin" else ():
        shutil.rmtree(folder)
    before, hosts = contents(), ["db1.example", "[::1]:4000", "db1.example"]
    assert main(["init", *hosts]) == 0 and "nothing was changed" in capsys.readouterr().out
    for other in (
        hosts[:1],
        [*hosts, "db4"],
        [*hosts, "--backup-dir=/b"],
        [*hosts, "--service=db"],
        ["--kubernetes=a/b"],
    ):
        assert main(["init", *other]) == 2
    assert contents() == before


def test_the_same_values_for_the_chart_are_not_created_again():
    assert [main(["init", f"--kubernetes={name}", "--dir=pods"]) for name in ("a/b", "a/b", "a/c")] == [0, 0, 2]
    assert main(["init", "--kubernetes=a/b", "--dir=pods", "--authority=cluster/admin"]) == 2
    assert main(["init", "--revoke=pods", "--dir=pods"]) == 2


def test_renewed_and_old_certificates_trust_each_other():
    before, old = contents(), [read_certificate(Path(f"cluster/n1/{stem}.crt")) for stem in ("server", "ca")]
    assert main(["init", "--renew", "--days", "900"]) == 0
    assert {path for path, data in contents().items() if data != before[path]} == set(contents("*/*.crt"))
    new = [read_certificate(Path(f"cluster/n1/{stem}.crt")) for stem in ("server", "ca")]
    new[0].verify_directly_issued_by(old[1])
    old[0].verify_directly_issued_by(new[1])
    assert (new[0].not_valid_after_utc - old[0].not_valid_after_utc).days == 170


@pytest.mark.medium
def test_a_renewal_names_the_nodes_that_it_lacks_and_needs_only_their_certificates(capsys):
    shutil.copytree("cluster/admin", "kept/admin")
    assert main(["init", "--renew", "--dir", "kept"]) == 1
    assert "no node's certificate was renewed" in capsys.readouterr().err
    for missing, node in zip((2, 1, 0), ("n1", "n2", "n3"), strict=True):
        shutil.copytree(f"cluster/{node}", f"kept/{node}", ignore=shutil.ignore_patterns("*.key", "*.yaml"))
        assert main(["init", "--renew", "--dir", "kept", "--days", "900"]) == min(missing, 1)
        assert capsys.readouterr().err.count("was not renewed") == missing
    old, new = (read_certificate(Path(each, "n3/peer.crt")) for each in ("cluster", "kept"))
    assert new.public_key() == old.public_key() and new.not_valid_after_utc > old.not_valid_after_utc


@pytest.mark.parametrize("name", ["peer.crt", "server.crt", "peer-ca.crt"])
def test_a_renewal_names_the_certificate_that_a_node_lacks(name, capsys):
    Path("cluster/n2", name).unlink()
    assert main(["init", "--renew"]) == 1
    assert f"cluster/n2/{name} is missing, so it was not renewed" in capsys.readouterr().err


def test_a_renewal_without_the_files_of_the_pods_writes_no_values(capsys):
    assert main(["init", "--kubernetes", "data/db", "--dir", "pods"]) == 0
    shutil.copytree("pods/admin", "kept/admin")
    Path("kept", kubernetes.PODS).mkdir()
    assert main(["init", "--renew", "--dir", "kept"]) == 2 and "helm get values" in capsys.readouterr().err
    assert not Path("kept", kubernetes.VALUES_FILE).exists()


def test_a_certificate_of_another_cluster_is_not_renewed():
    assert main(["init", "db1", "--dir", "other"]) == 0
    shutil.move("other/admin", "cluster/stranger")
    before = contents()
    assert main(["init", "--renew"]) == 2 and contents() == before


def test_the_image_overrides_nothing_in_a_folder():
    flags = ["--config-file", "cluster/n1/ostraka.yaml"]
    assert configure(flags, image_variables()) == configure(flags, {})


def test_variables_leave_a_folder_its_tls():
    plain = {f"ETCD_{name}_CLIENT_URLS": "http://localhost:2379" for name in ("LISTEN", "ADVERTISE")}
    config, warnings = configure(["--config-file", "cluster/n1/ostraka.yaml"], plain)
    assert config.listen_client_urls == ("https://0.0.0.0:2379",)
    assert config.advertise_client_urls == ("https://db1.example:2379",)
    assert sum("would turn off the TLS" in each for each in warnings) == 2


@pytest.mark.medium
def test_keys_are_issued_and_revoked_without_a_cluster_and_a_new_one_knows_it(monkeypatch, capsys):
    def unreachable(*arguments, **options):
        raise NotExecuted("no member answers")

    monkeypatch.setattr("ostraka.client.Client.call", unreachable)
    assert main(["init", "--add-user", "shop"]) == 0
    assert len(AsyncClient(config="cluster/shop/client.yaml").endpoints) == 3
    assert main(["init", "--revoke", "shpo"]) == main(["init", "--replace-key", "n1"]) == 2
    leaked = read_certificate(Path("cluster/shop/client.crt"))
    assert main(["init", "--replace-key", "shop"]) == 3 and "may still accept" in capsys.readouterr().err
    assert main(["init", "--renew"]) == 0
    new = read_certificate(Path("cluster/shop/client.crt"))
    assert main(["init", "db7", "--authority", "cluster/admin", "--service", "db.example", "--dir", "new"]) == 0
    first, second = (configure(["--config-file", f"{each}/n1/ostraka.yaml"], {})[0] for each in ("cluster", "new"))
    assert new.public_key() != leaked.public_key() and first.token != second.token
    assert [each.value for each in new.subject] == ["shop", str(*read_revoked(Path("new/n1")).values())]
    new.verify_directly_issued_by(read_certificate(Path("new/n1/ca.crt")))
    assert main(["init", "--add-user", "ann", "--dir", "new"]) == 0
    assert AsyncClient(config="new/ann/client.yaml").endpoints == ["https://db.example:2379"]


@pytest.mark.medium
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_the_folders_merge_their_revocations_and_refuse_a_damaged_file(encoding, capsys):
    Path("cluster/n1/revoked-keys").write_text("ann@1=1000000002\r\nbob@1=1000000001\r\n", encoding)
    Path("cluster/admin/revoked-keys").write_text("ann@1=1000000001\nbob@1=1000000003")
    assert main(["init", "--renew"]) == 0
    assert [*contents("*/revoked-keys").values()] == [b"ann@1=1000000002\nbob@1=1000000003\n"] * 4
    for torn in ("ann@1=10", ""):
        Path("cluster/n1/revoked-keys").write_text(torn)
        assert main(["init", "--renew"]) == 2 and "n1/revoked-keys is damaged" in capsys.readouterr().err


def test_a_moved_node_has_its_new_address_everywhere():
    assert main(["init", "--move", "n3", "--to", "db4"]) == 0
    config, warnings = configure(["--config-file", "cluster/n3/ostraka.yaml"], {})
    assert not warnings and config.initial_cluster["n3"] == config.initial_advertise_peer_urls == ("https://db4:2480",)
    assert AsyncClient(config=ADMIN).endpoints[::2] == ["https://db1.example:2379", "https://db4:2479"]
    assert main(["init", "--move", "admin", "--to", "db4"]) == 2


def test_a_move_reaches_the_folders_of_other_nodes_and_of_users(capsys):
    files = {"shop/client.yaml": "endpoints: {}", "d1/ostraka.yaml": "join: [{}]", "broken/client.yaml": "["}
    for name, text in files.items():
        Path("cluster", name).parent.mkdir()
        Path("cluster", name).write_text(text.format("https://db1.example:2479"))
    assert main(["init", "--move", "n3", "--to", "db4"]) == 1
    assert len({configure([f"--config-file={path}"], {})[0].cluster_id for path in contents("n?/ostraka.yaml")}) == 1
    assert all(Path("cluster", name).read_text() == text.format("https://db4:2479") for name, text in files.items())
    printed = capsys.readouterr()
    assert "n2/ostraka.yaml cluster/shop/client.yaml" in printed.out and "broken/client.yaml yourself" in printed.err


@pytest.mark.parametrize("job", ["--renew", "--move n3 --to db4"])
@pytest.mark.parametrize("has_left", [False, True])
def test_a_job_is_incomplete_without_the_folder_of_a_member_unless_it_has_left(job, has_left, capsys):
    shutil.rmtree("cluster/n2")
    if has_left:
        Path(ADMIN).write_text("endpoints: https://db1.example:2379,https://db1.example:2479")
    assert main(["init", *job.split()]) == (0 if has_left else 1)
    assert capsys.readouterr().err.count("the member") == (0 if has_left else 1)


@pytest.mark.medium
@pytest.mark.parametrize("target", ["db1.example:2379", "DB1.example:2380", "db1.example:2378", "localhost:4000"])
def test_a_move_to_the_ports_of_another_node_warns_and_can_be_taken_back(target, capsys):
    before = contents("n[12]/ostraka.yaml")
    assert main(["init", "--move", "n3", "--to", target]) == 0 and "too close" in capsys.readouterr().err
    assert main(["init", "--move", "n3", "--to", "db1.example:2479"]) == 0 and not capsys.readouterr().err
    assert contents("n[12]/ostraka.yaml") == before


@pytest.mark.parametrize("place", ["backups", "/backups ", "/backups", "${config-dir}/b", "s3://bucket/b"])
def test_backups_must_not_depend_on_the_working_directory_or_on_blanks(place):
    is_valid = place not in ("backups", "/backups ")
    assert (main(["init", "db1", "--dir=other", f"--backup-dir={place}"]) == 0) == is_valid == Path("other").exists()


def test_a_user_with_a_folder_is_not_added_again(capsys):
    shutil.copytree("cluster/admin", "cluster/shop")
    assert main(["init", "--add-user=shop", "--prefix=/"]) == 2 and "rename that folder" in capsys.readouterr().err


EDITED = """# Rack 7, für Zürich: https://10.0.0.1:2379
advertise-client-urls: {}
"listen-client-urls" : https://HOST:2379,http://127.0.0.1:2381  # For probes.
initial-advertise-peer-urls: &peer https://HOST:2380
listen-peer-urls: *peer
initial-cluster: 'n1=https://HOST:2380,n2=https://10.0.0.1:23800'
"""


@pytest.mark.medium
@pytest.mark.parametrize(("encoding", "newline"), [("utf-8", "\n"), ("utf-8-sig", "\r\n")])
@pytest.mark.parametrize(
    "urls",
    [
        '"https://HOST:2379"  # Quoted.',
        "https://localhost:2379,https://HOST:2379,https://HOST:4001",
        "[https://db.example:2379, 'https://HOST:2379']",
        "\n  # The first.\n  - https://HOST:2379\n  - unix://socket",
        ">-  # Folded.\n  https://HOST:2379\n",
    ],
)
def test_a_move_changes_only_the_address(urls, encoding, newline, capsys):
    def files(host):
        texts = {"cluster/n1/ostraka.yaml": EDITED.format(urls), ADMIN: f"endpoints: {urls}\n"}
        return {
            Path(at): text.replace("HOST", host).replace("\n", newline).encode(encoding) for at, text in texts.items()
        }

    for path, content in files("10.0.0.1").items():
        path.write_bytes(content)
    assert main(["init", "--move", "n1", "--to", "10.0.0.7"]) == 0
    assert files("10.0.0.7").items() <= contents().items()
    assert "keeps http://127.0.0.1:2381" in capsys.readouterr().out
    assert main(["init", "--move", "n1", "--to", "[fd00::7]:3000"]) == 0
    assert "https://[fd00::7]:3000" in defaults(ADMIN)["endpoints"].split(",")


@pytest.mark.parametrize(
    ("urls", "error"), [("https://HOST:2379", "alias"), ("[", "invalid YAML"), ("https://HOST", "no https://")]
)
def test_a_refused_move_changes_nothing(urls, error, capsys):
    Path("cluster/n1/ostraka.yaml").write_bytes(EDITED.format(urls).replace("HOST", "10.0.0.1").encode())
    before = contents()
    assert main(["init", "--move", "n1", "--to", "db7"]) == 2 and contents() == before
    assert error in capsys.readouterr().err


@pytest.mark.parametrize(("old", "new"), [("'a:1,gone:1'", "'a:1,b:1'"), ("[a:1, own:1]", "[a:1, own:1,b:1]")])
def test_a_new_member_is_added_to_edited_endpoints(old, new):
    Path(ADMIN).write_text(f"endpoints: {old} # Ours.")
    assert SettingsFile(Path(ADMIN)).with_items("endpoints", ["a:1", "b:1"]) == f"endpoints: {new} # Ours.".encode()


@pytest.mark.parametrize("wrong", ["0.0.0.0", "https://db1", "db1:65535", "db1:0", "a,b", "bü", "[1:2]", ""])
def test_a_wrong_host_is_refused(wrong, capsys):
    with pytest.raises(SystemExit):
        main(["init", wrong, "--dir", "other"])
    assert "write db1" in capsys.readouterr().err


def test_a_given_file_ignores_variables_and_yields_to_options(monkeypatch, ostraka_environment):
    monkeypatch.setenv("OSTRAKA_USER", "of:another cluster")
    options = command_parser("get", "").parse_args(["--config", ADMIN, "--cacert", "own.crt"])
    assert (options.user, options.cacert, len(options.endpoints)) == (None, "own.crt", 3)
    assert AsyncClient(config=ADMIN).endpoints == options.endpoints
    monkeypatch.setenv("OSTRAKA_CLIENT_CONFIG", ADMIN)
    assert command_parser("get", "").parse_args([]).user == "of" and AsyncClient().endpoints == options.endpoints


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_file_from_windows_is_read(encoding):
    Path("c.yaml").write_bytes("Endpoints: [a:1, b:2]\r\nuser: zoë\r\npassword: 0123\r\n".encode(encoding))
    assert defaults("c.yaml").items() >= {("endpoints", "a:1,b:2"), ("user", "zoë"), ("password", "0123")}


@pytest.mark.medium
@pytest.mark.parametrize("name", ["admin/service", "admin/revoked-keys", "pods/ostraka.yaml", "pods/client.yaml"])
def test_a_file_of_a_set_up_in_another_encoding_is_refused(name, capsys):
    assert main(["init", "--kubernetes", "data/db", "--dir", "chart"]) == 0
    values = Path("chart/values.yaml").read_bytes()
    Path("chart", name).write_bytes("\n# пароль\n".encode("cp1251"))
    assert main(["init", "--renew", "--dir", "chart"]) == 2
    assert f"{name}, line 2: this is not text in UTF-8: save it as UTF-8" in capsys.readouterr().err
    assert Path("chart/values.yaml").read_bytes() == values


@pytest.mark.parametrize("text", ["", "password: 'secret", "name: secret", "password: {a: secret}"])
def test_a_wrong_file_is_refused_without_showing_its_values(text):
    Path("c.yaml").write_text(text)
    with pytest.raises(ConfigurationError, match=r"c\.yaml") as error:
        AsyncClient(config="c.yaml")
    assert "secret" not in str(error.value)


def test_a_member_of_an_earlier_set_up_keeps_its_retention():
    assert added_member("auto-compaction-retention: auto").retention == configure([], {})[0].retention


def added_member(shared, encoding="utf-8"):
    """The configuration of a new member, with this text in members.yaml."""
    Path("cluster/admin/members.yaml").write_text(shared, encoding)
    address = Address("db4.example", 2379)
    files = Issuer.read(Path("cluster/admin"), 1).member("n4", address, [("n4", address.peer_url)], "existing")
    write_folder(Path("cluster/n4"), files)
    return configure(["--config-file=cluster/n4/ostraka.yaml"], {})[0]


@pytest.mark.parametrize(
    "shared",
    [
        "---\ninitial-cluster-token: 0123\nzone: süd",
        "%YAML 1.1\n--- # Shared.\ninitial-cluster-token: 0123\r\nzone: süd\r\n...\r\n",
        "  initial-cluster-token: 0123\n  zone: süd\n",
        '{"initial-cluster-token": "0123", "zone": "süd"}',
        "zone: old\ninitial-cluster-token: &token 0123\nrejoin-id: *token\nzone: >-\n  süd\nzone:\n",
        "initial-cluster-token: 0123\nzone: süd\nname:\ndata-dir: ''\npeer-transport-security:\n",
    ],
)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
def test_a_new_member_gets_the_shared_settings_in_any_form_of_yaml(shared, encoding):
    config = added_member(shared, encoding)
    assert (config.name, config.token, config.zone, config.data_dir.name) == ("n4", "0123", "süd", "data")
    assert config.peer_tls.key_file.exists()


def test_shared_settings_replace_a_members_own_and_add_to_its_sections():
    config = added_member("data-dir: /srv/data\nclient-transport-security: {trusted-ca-file: cluster/n1/ca.crt}")
    assert config.data_dir == Path("/srv/data") and config.client_tls.trusted_ca_file == Path("cluster/n1/ca.crt")
    assert config.client_tls.key_file.exists()


@pytest.mark.parametrize("shared", ["a: [", "- zone", "zone: a\n---\nzone: b", "zoen: a", "auto-join: maybe"])
def test_wrong_shared_settings_are_refused_before_a_member_is_added(shared, monkeypatch, capsys):
    monkeypatch.setattr("ostraka.cli.init.command.connect", lambda _: pytest.fail("the cluster was called"))
    Path("cluster/admin/members.yaml").write_text(shared)
    assert main(["init", "--add-member", "db4.example"]) == 2
    assert "members.yaml" in capsys.readouterr().err
    assert main(["init", "--renew"]) == 0


@pytest.mark.parametrize(
    ("shared", "warning"),
    [("", "lacks the cluster's"), ("auto-compaction-retention: auto.", "may not start"), ("name: n1", "may not start")],
)
def test_shared_settings_with_a_wrong_value_cause_a_warning(shared, warning, monkeypatch, capsys):
    added = etcd.Member(ID=4, peerURLs=["https://db4.example:2380"])
    monkeypatch.setattr("ostraka.cli.init.command.members_of", lambda _: [added])
    monkeypatch.setattr("ostraka.cli.init.command.nodes_of", lambda _: [])
    monkeypatch.setattr("ostraka.cli.init.users.with_revocations", lambda issuer, *_: issuer)
    Path("cluster/admin/members.yaml").write_text(shared)
    assert main(["init", "--add-member", "db4.example"]) == 0
    assert warning in capsys.readouterr().err


@pytest.mark.medium
@pytest.mark.parametrize(("name", "value"), [("service", "https://db.data.svc:2379"), ("kubernetes", "data/db")])
def test_a_file_with_one_value_may_have_comments_and_quotes_but_no_other_text(name, value, capsys):
    assert main(["init", "--kubernetes", "data/db", "--dir", "pods"]) == 0
    path = Path("pods/admin", name)
    path.write_text(f'---\r\n# Production.\r\n"{value}"  \r\n', "utf-16")
    assert main(["init", "--renew", "--dir", "pods"]) == 0
    assert "helm upgrade db deploy/helm/ostraka --namespace data " in capsys.readouterr().out
    assert Issuer.read(path.parent, 1).service == "https://db.data.svc:2379"
    path.write_text(f"{value}\n{value}\n")
    assert main(["init", "--renew", "--dir", "pods"]) == 2
    assert str(path) in capsys.readouterr().err


@pytest.mark.medium
@pytest.mark.parametrize("is_revoked", [False, True])
def test_a_renewal_lets_a_data_node_join_for_another_week(is_revoked):
    issuer = Issuer.read(Path("cluster/admin"), 1)
    files = issuer.data_node("d1", Address("db5.example", 2379), []) | issuer.login("join", "root", days=0)
    write_folder(Path("cluster/d1"), files)
    old = read_certificate(Path("cluster/d1/join.crt"))
    if is_revoked:
        issuer = issuer.knowing([f"{issuer.owner('root')}=2000000000"]).merged_with(Path("cluster"))
    assert main(["init", "--renew"]) == 0
    new = Authority.read(Path("cluster/d1"), "join").certificate  # It fits its key.
    assert (new.not_valid_after_utc - old.not_valid_after_utc).days == 7
    assert generation_of(new) == issuer.generation("root")
    assert (new.public_key() != old.public_key()) == is_revoked
