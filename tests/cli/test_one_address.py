"""A shell's address is one database: for `ostraka serve`, beside a client's file, and in another folder."""

import os
import shlex
from pathlib import Path

import pytest

import ostraka
from ostraka.cli.__main__ import main
from ostraka.cli.serve.command import configure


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
        ("--data-dir own", {}, str, "own", "--data-dir says so"),
        ("", {"ETCD_DATA_DIR": "own"}, str, "own", "ETCD_DATA_DIR says so"),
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


def connect():
    ostraka.connect().close()


def put():
    assert main(["put", "key", "value"]) == 0


@pytest.mark.parametrize("use", [connect, put])
def test_a_directory_that_overrides_a_clients_file_gets_a_warning(use, monkeypatch, caplog):
    Path("client.yaml").write_text("endpoints: https://127.0.0.1:1")
    monkeypatch.setenv("OSTRAKA_CLIENT_CONFIG", os.path.abspath("client.yaml"))
    use()
    assert f"names {Path('shop').absolute()}, but " in caplog.text
    assert "names 127.0.0.1:1. The former is in use" in caplog.text


@pytest.mark.parametrize(
    ("exported", "arguments", "warns"),
    [
        ("127.0.0.1:3", {}, True),
        ("127.0.0.1:2", {}, False),
        ("127.0.0.1:3", {"config": "client.yaml"}, False),
        ("127.0.0.1:3", {"address": "127.0.0.1:4"}, False),
    ],
)
def test_endpoints_get_that_warning_only_if_they_replace_all_of_the_file(
    exported, arguments, warns, monkeypatch, caplog
):
    Path("client.yaml").write_text("endpoints: [https://127.0.0.1:1, https://127.0.0.1:2]")
    monkeypatch.setenv("OSTRAKA_CLIENT_CONFIG", os.path.abspath("client.yaml"))
    monkeypatch.setenv("OSTRAKA_ENDPOINTS", exported)
    for _ in range(2):
        ostraka.connect(**arguments).close()
    assert caplog.text.count("is in use") == warns


def test_a_command_with_its_own_address_gets_no_such_warning(monkeypatch, caplog):
    Path("client.yaml").write_text("endpoints: https://127.0.0.1:1")
    monkeypatch.setenv("OSTRAKA_CLIENT_CONFIG", os.path.abspath("client.yaml"))
    assert main(["put", "key", "value", "--endpoints", "./other"]) == 0
    assert "is in use" not in caplog.text


@pytest.mark.medium
@pytest.mark.parametrize("use", [connect, put])
def test_only_the_creation_of_a_database_logs_its_whole_path(use, caplog):
    for _ in range(2):
        use()
    assert caplog.text.count(f"created a new, empty database in {Path('shop').absolute()}\n") == 1
