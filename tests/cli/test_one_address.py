"""A shell's address is one database: for `ostraka serve`, beside a client's file, and in another folder."""

import os
import shlex
import sys
from contextlib import nullcontext
from pathlib import Path

import pytest

import ostraka
from ostraka.cli.__main__ import main
from ostraka.cli.serve.command import configure
from ostraka.cli.serve.flags import KINDS
from ostraka.client.environment import defaults
from ostraka.errors import ConfigurationError


@pytest.fixture(autouse=True)
def shell(tmp_path, monkeypatch, ostraka_environment):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("OSTRAKA_ENDPOINTS", "./shop")


def create(directory, name="default"):
    ostraka.blocking.Node(data_dir=directory, name=name).start().close()


def served(flags="", **variables):
    config, warnings = configure(flags.split(), {"OSTRAKA_ENDPOINTS": "./shop", **variables})
    return os.path.relpath(config.data_dir), "".join(warnings)


def test_a_server_takes_the_exported_directory():
    assert served()[0] == "shop"
    create("shop")
    assert served()[0] == "shop"
    create("named", name="a")
    assert served("--name a", OSTRAKA_ENDPOINTS="./named")[0] == "named"


def test_a_server_names_the_flag_that_keeps_the_exported_directory():
    create("my shop")
    _, warning = served(OSTRAKA_ENDPOINTS="./my shop")
    flag = shlex.split(warning.split("`")[1])
    for address in ("./my shop", "127.0.0.1:2379", ""):
        config, warnings = configure(flag, {"OSTRAKA_ENDPOINTS": address})
        assert (config.data_dir, warnings) == (Path("my shop").absolute(), [])


@pytest.mark.parametrize("address", ["", "127.0.0.1:2379", "unix://./shop", "shop", "./a,./b", "./default.ostraka"])
def test_other_addresses_mean_nothing_to_a_server(address):
    assert served(OSTRAKA_ENDPOINTS=address) == ("default.ostraka", "")


@pytest.mark.parametrize(
    ("flags", "variables", "prepare", "kept", "reason"),
    [
        ("--data-dir own", {}, lambda: create("own"), "own", "it has data there"),
        ("--name b", {"ETCD_DATA_DIR": "own"}, str, "own", "the member 'default'"),
        ("", {}, lambda: create("default.ostraka"), "default.ostraka", "it has data there"),
        ("--name b", {}, str, "b.ostraka", "the member 'default'"),
        ("", {}, lambda: create("shop", name="a"), "default.ostraka", "the member 'a'"),
        ("", {}, lambda: os.makedirs("shop/photos"), "default.ostraka", "other files"),
    ],
)
def test_another_member_keeps_its_directory_and_warns(flags, variables, prepare, kept, reason):
    prepare()
    directory, warning = served(flags, **variables)
    assert directory == kept and reason in warning
    assert f"names {Path('shop').absolute()}, but this server uses {Path(kept).absolute()}" in warning


@pytest.mark.parametrize(("flags", "with_data"), [("--data-dir own", []), ("", ["default.ostraka"])])
def test_a_server_does_not_serve_a_second_database_beside_the_exported_one(flags, with_data):
    for directory in ("shop", *with_data):
        create(directory)
    with pytest.raises(ConfigurationError, match="give the former as --data-dir"):
        served(flags)
    assert served("--data-dir shop")[0] == "shop"


def connect():
    ostraka.connect().close()


def put():
    assert main(["put", "key", "value"]) == 0


def use_file(monkeypatch, text):
    Path("client.yaml").write_text(text)
    monkeypatch.setenv("OSTRAKA_CLIENT_CONFIG", os.path.abspath("client.yaml"))


def assert_refused(message, capsys):
    with pytest.raises(ConfigurationError, match=message):
        connect()
    with pytest.raises(SystemExit) as ended:
        sys.exit(main(["put", "key", "other"]))
    assert ended.value.code and message in capsys.readouterr().err


def stored():
    with ostraka.connect("./shop") as client:
        return client.get("key").value


@pytest.mark.parametrize("address", ["https://127.0.0.1:1\ncacert: ca.crt", "${config-dir}/other"])
def test_a_directory_beside_the_file_of_another_database_is_an_error(address, monkeypatch, capsys):
    put()
    use_file(monkeypatch, f"endpoints: {address}")
    assert_refused("unset OSTRAKA_ENDPOINTS", capsys)
    assert stored() == b"value"


def test_a_directory_in_a_file_must_not_depend_on_the_working_directory(monkeypatch, capsys):
    monkeypatch.delenv("OSTRAKA_ENDPOINTS")
    use_file(monkeypatch, "endpoints: ${config-dir}/shop")
    put()
    use_file(monkeypatch, "endpoints: ./shop")
    assert_refused("depends on the working directory", capsys)
    assert stored() == b"value"


@pytest.mark.parametrize(
    ("exported", "more", "is_allowed"),
    [
        ("127.0.0.1:3", "", False),
        ("127.0.0.1:2", "", True),
        ("localhost:2", "", True),
        ("[::1]:2", "", True),
        ("localhost:3", "", False),
        ("127.0.0.2:2", "", False),
        ("127.0.0.1:3", "cacert: ca.crt", True),
        ("http://127.0.0.1:3", "cacert: ca.crt", False),
    ],
)
def test_exported_endpoints_must_lead_to_the_cluster_of_the_file(exported, more, is_allowed, monkeypatch):
    use_file(monkeypatch, f"endpoints: [https://127.0.0.1:1, https://127.0.0.1:2]\n{more}")
    monkeypatch.setenv("OSTRAKA_ENDPOINTS", exported)
    with nullcontext() if is_allowed else pytest.raises(ConfigurationError, match="unset"):
        assert defaults()["endpoints"] == exported
    assert defaults("client.yaml")["endpoints"].startswith("https://127.0.0.1:1")


def test_a_command_with_its_own_address_needs_no_agreement(monkeypatch):
    use_file(monkeypatch, "endpoints: https://127.0.0.1:1")
    assert main(["put", "key", "value", "--endpoints", "./shop"]) == 0
    assert stored() == b"value"


@pytest.mark.parametrize("name", ["ENDPOINT", "CLIENTCONFIG", "CA_CERT", "PASSWD", "MEMBER_KEY"])
def test_a_misspelt_variable_stops_programs_and_commands(name, monkeypatch, capsys):
    put()
    if name == "ENDPOINT":
        monkeypatch.delenv("OSTRAKA_ENDPOINTS")
    monkeypatch.setenv(f"OSTRAKA_{name}", "./shop")
    assert_refused(f"OSTRAKA_{name} is no setting", capsys)
    assert stored() == b"value"


def test_variables_of_servers_of_kubernetes_and_of_the_program_stop_no_client(monkeypatch):
    of_services = ["PORT", "SERVICE_HOST", "PORT_2379_TCP", "ENDPOINTS_PORT", "CLIENT_CONFIG_PORT"]
    for name in [*KINDS, *of_services, "ENDPOINT", "FROM_PASSWORD", "LOCK_KEY", "VERSION"]:
        monkeypatch.setenv("OSTRAKA_" + name.upper().replace("-", "_"), "x")
    put()
    assert stored() == b"value"


@pytest.mark.medium
@pytest.mark.parametrize("use", [connect, put])
def test_only_the_creation_of_a_database_logs_its_whole_path(use, caplog):
    for _ in range(2):
        use()
    assert caplog.text.count(f"created a new, empty database in {Path('shop').absolute()}\n") == 1
