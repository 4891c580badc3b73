"""Misspelt variables of a server, and doubtful places for its data and backups."""

from pathlib import Path

import pytest

import ostraka
from ostraka.admin import save_backup
from ostraka.cli.serve.command import configure
from ostraka.errors import ConfigurationError

pytestmark = pytest.mark.usefixtures("virtual_time")


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    (tmp_path / "work").mkdir()
    monkeypatch.chdir(tmp_path / "work")


def fill(directory):
    with ostraka.blocking.Node(data_dir=directory) as node:
        node.client().put("key", "value")


def config_of(*flags, file="name: default", **variables):
    path = Path("../ostraka.yaml").resolve()
    path.write_text(file)
    return configure([f"--config-file={path}", *flags], variables)[0]


def served(*flags, **settings):
    """The value in the directory that a server takes."""
    with ostraka.blocking.Node(data_dir=config_of(*flags, **settings).data_dir) as node:
        return node.client().get("key").value


@pytest.mark.parametrize(
    ("variable", "intended"),
    [
        ("OSTRAKA_DATADIR", "OSTRAKA_DATA_DIR"),
        ("OSTRAKA_DEFAULT_DATA_DRI", "OSTRAKA_DEFAULT_DATA_DIR"),
        ("OSTRAKA_DATA_DIRECTORY", "OSTRAKA_DATA_DIR"),
        ("OSTRAKA_BACKUP_DIRECTORY", "OSTRAKA_BACKUP_DIR"),
        ("ETCD_DATADIR", "ETCD_DATA_DIR"),
        ("OSTRAKA_REQUIRE_USER", "OSTRAKA_REQUIRE_USERS"),
        ("OSTRAKA_BACKUPS_DIR", "OSTRAKA_BACKUP_DIR"),
    ],
)
def test_a_misspelt_variable_stops_the_start(variable, intended):
    with pytest.raises(ConfigurationError, match=f"{variable} is no setting.* name it {intended}"):
        config_of(**{variable: "data"})


@pytest.mark.parametrize("variable", ["OSTRAKA_CONFIG", "OSTRAKA_CONF", "OSTRAKA_CONFIG_PATH"])
def test_a_short_name_for_the_settings_file_begins_no_open_database(variable):
    with pytest.raises(ConfigurationError, match="name it OSTRAKA_CONFIG_FILE"):
        configure([], {variable: "ostraka.yaml"})
    assert config_of(**{variable: "ostraka.yaml"}) == config_of()
    assert configure([], {variable.replace("OSTRAKA", "ETCD"): "ostraka.yaml"})[0] == configure([], {})[0]


@pytest.mark.parametrize("variable", ["ETCD_ROOT_PASSWORD", "ETCD_ROOT_PASSWORD_FILE", "OSTRAKA_ROOT_PASSWORD"])
def test_a_variable_with_a_password_for_root_begins_no_open_database(variable):
    with pytest.raises(ConfigurationError, match=f"{variable} has no effect.*ostraka auth enable") as refusal:
        config_of(**{variable: "sesame"})
    assert "sesame" not in str(refusal.value)
    assert config_of(**{variable: ""}) == config_of()
    [warning] = [text for text in configure([], {variable: ""})[1] if variable in text]
    assert "ostraka auth enable" in warning and "did you mean" not in warning
    fill("default.ostraka")
    [doubt] = config_of(**{variable: "sesame"}).doubts
    assert variable in doubt and "sesame" not in doubt


def test_a_misspelt_variable_does_no_harm_beside_the_right_setting():
    fill("data")
    assert served(OSTRAKA_DATADIR="data", OSTRAKA_DATA_DIR="data") == b"value"
    assert served("--data-dir=data", OSTRAKA_DATADIR="data") == b"value"


@pytest.mark.parametrize("service", ["OSTRAKA", "ETCD", "OSTRAKA_PEER", "OSTRAKA_INITIAL_CLUSTER_TOKEN"])
def test_variables_of_kubernetes_and_of_images_do_not_stop_the_start(service):
    ends = ["PORT", "SERVICE_HOST", "SERVICE_PORT", "SERVICE_PORT_CLIENT", "PORT_2379_TCP", "PORT_2379_TCP_ADDR"]
    names = [*[f"{service}_{end}" for end in ends], "ETCD_CONF_FILE", "ETCD_VERSION", "OSTRAKA_VERSION"]
    assert config_of(**dict.fromkeys(names, "tcp://192.0.2.1:2379")) == config_of()


@pytest.mark.parametrize("other", [{"ETCD_DATA_DIR": "old"}, {"file": "data-dir: ${config-dir}/work/old"}])
def test_two_settings_that_name_different_directories_stop_the_start(other):
    with pytest.raises(ConfigurationError, match="remove the wrong one"):
        config_of(OSTRAKA_DATA_DIR="new", **other)
    fill("new")
    assert served(OSTRAKA_DATA_DIR="new", **other) == b"value"
    fill("old")
    with pytest.raises(ConfigurationError, match="The latter has data"):
        config_of(OSTRAKA_DATA_DIR="new", **other)
    assert served(OSTRAKA_DATA_DIR="", **other) == served(OSTRAKA_DATA_DIR="./old/", **other) == b"value"
    assert served("--data-dir=new", **other) == b"value"


def test_an_empty_member_does_not_choose_between_two_places_for_its_log():
    with pytest.raises(ConfigurationError, match="remove the wrong one"):
        config_of(OSTRAKA_WAL_DIR="/one", file="wal-dir: /other")


def test_a_relative_directory_in_a_file_serves_only_where_it_has_data(monkeypatch):
    fill("data")
    assert served(file="data-dir: data") == b"value"
    monkeypatch.chdir("..")
    for file in ("data-dir: data", "wal-dir: log"):
        with pytest.raises(ConfigurationError, match="depends on the working directory"):
            config_of(file=file)


@pytest.mark.parametrize("name", ["data-dir", "config-file", "backup-dir", "join"])
def test_a_setting_without_its_value_begins_no_database(name):
    variable = f"OSTRAKA_{name.upper().replace('-', '_')}"
    for flags, variables in (([f"--{name}", ""], {}), ([f"--{name}="], {}), ([], {variable: ""})):
        with pytest.raises(ConfigurationError, match="has no value"):
            configure(flags, {"OSTRAKA_DEFAULT_NAME": "default"} | variables)
    fill("default.ostraka")
    assert served(f"--{name}=") == b"value" and config_of(f"--{name}=").doubts


@pytest.mark.parametrize("file", ["", "# name: n1", "name: n1\nbackup-dir:"])
def test_a_file_that_has_lost_its_values_begins_no_database(file):
    with pytest.raises(ConfigurationError, match=r"has no (settings|value)"):
        config_of("--data-dir=data", file=file)


def test_an_empty_audit_log_is_off():
    configs = [config_of("--audit-log="), config_of(OSTRAKA_AUDIT_LOG=""), config_of(file="name: n1\naudit-log: ''")]
    assert [(config.audit_log, config.doubts) for config in configs] == [(None, ())] * 3


def test_empty_values_that_mean_something_are_accepted():
    assert not config_of("--wal-dir=", file="data-dir:\nwal-dir:\naudit-log: null\nname: n1", ETCD_DATA_DIR="").doubts
    assert config_of(file="backup-dir: /saved", OSTRAKA_BACKUP_DIR="").backups.directory == "/saved"
    assert config_of(file="name: n1\nbackup-dir:", OSTRAKA_BACKUP_DIR="/saved").unused_backup_dirs == ()


@pytest.mark.parametrize("text", ["data  # fast disk", "data/ #fast", "$HOME/data", "/srv/${NAME}"])
def test_no_database_begins_at_a_variable_with_a_comment_or_another_variable(text):
    for variable in ("OSTRAKA_DATA_DIR", "ETCD_WAL_DIR", "OSTRAKA_BACKUP_DIR", "OSTRAKA_AUDIT_LOG"):
        with pytest.raises(ConfigurationError, match=r"ends with a comment|only a shell"):
            config_of(**{variable: text})
    assert config_of(f"--data-dir={text}").data_dir == Path(text)


@pytest.mark.parametrize("text", ["log # new", "stderr, # new", "stderr, ~/log", "stderr,$HOME/log"])
def test_no_database_begins_with_a_doubtful_file_for_its_log(text):
    with pytest.raises(ConfigurationError, match=r"OSTRAKA_LOG_OUTPUTS.*(ends with a comment|only a shell)"):
        config_of(OSTRAKA_LOG_OUTPUTS=text)
    assert config_of(OSTRAKA_LOG_OUTPUTS="stderr, log ").log_outputs == ("stderr", "log")
    fill("default.ostraka")
    assert len(config_of(OSTRAKA_LOG_OUTPUTS=text).doubts) == 1


@pytest.mark.parametrize("text", ["data  # fast disk", "data/ # fast disk"])
def test_data_at_a_place_with_a_comment_is_not_left_behind(text):
    fill(text)
    assert served(OSTRAKA_DATA_DIR=text) == b"value"
    with pytest.raises(ConfigurationError, match="move its files"):
        config_of(OSTRAKA_DATA_DIR="data")


@pytest.mark.parametrize("text", ["data ", "data\r", "~/data"])
def test_a_program_begins_no_database_at_a_place_with_blanks_or_a_tilde(text):
    with pytest.raises(ConfigurationError, match=r"remove the blanks|only a shell"):
        ostraka.blocking.Node(data_dir=text)
    assert not any(Path().iterdir())
    fill(Path(text).absolute().with_name("other"))
    Path(text).with_name("other").rename(text)
    with ostraka.blocking.Node(data_dir=text) as node:
        assert node.client().get("key").value == b"value"


@pytest.mark.parametrize("text", ["other ", "~/other"])
def test_a_program_begins_no_database_with_a_doubtful_place_for_its_logs_or_backups(text):
    places = [{"wal_dir": text}, {"audit_log": Path(text)}, {"log_outputs": [text]}, {"backups": {"directory": text}}]
    for place in places:
        with pytest.raises(ConfigurationError, match=r"remove the blanks|only a shell"):
            ostraka.blocking.Node(data_dir="data", **place)
    assert not any(Path().iterdir())
    fill("data")
    ostraka.blocking.Node(data_dir="data", **places[-1])


@pytest.mark.parametrize("place", [{"wal_dir": ""}, {"audit_log": ""}, {"log_outputs": [""]}])
def test_a_program_begins_no_database_with_an_empty_place(place):
    with pytest.raises(ConfigurationError, match="has no value"):
        ostraka.blocking.Node(data_dir="data", **place)
    assert not any(Path().iterdir())


def test_typed_paths_and_the_default_of_etcd_may_be_relative():
    assert config_of("--data-dir=data").data_dir == config_of(OSTRAKA_DATA_DIR="data").data_dir == Path("data")
    assert config_of(file="data-dir: default.etcd").data_dir == Path("default.etcd")


def test_relative_backups_in_a_file_are_beside_it_unless_they_are_in_the_working_directory(tmp_path):
    assert config_of(file="backup-dir: saved").backups.directory == str(tmp_path / "saved")
    Path("saved").mkdir()
    assert config_of(file="backup-dir: saved").backups.directory == str(tmp_path / "work/saved")


@pytest.mark.parametrize("text", ["data ", " data", "data\r", "data\u200b", "~/data"])
def test_no_database_begins_at_a_place_with_blanks_or_a_tilde(text):
    for variable in ("OSTRAKA_DATA_DIR", "OSTRAKA_WAL_DIR", "OSTRAKA_BACKUP_DIR"):
        with pytest.raises(ConfigurationError, match=r"remove the blanks|only a shell"):
            config_of(**{variable: text})


def test_data_at_a_place_with_blanks_is_not_left_behind():
    fill("data")
    Path("data").rename("data ")
    assert served(OSTRAKA_DATA_DIR="data ") == b"value"
    with pytest.raises(ConfigurationError, match="whose name has blanks"):
        config_of(OSTRAKA_DATA_DIR="data")
    Path("data ").rename("data")
    with pytest.raises(ConfigurationError, match="remove the blanks"):
        config_of(OSTRAKA_DATA_DIR="data ")
    assert served(OSTRAKA_DATA_DIR="data") == b"value"


@pytest.mark.parametrize("text", [" /saved", "saved ", "saved\r", "saved\u200b", "~/saved"])
def test_no_backup_is_saved_to_a_place_with_blanks_or_a_tilde(text):
    with ostraka.blocking.Node(data_dir="data") as node, pytest.raises(ConfigurationError, match=r"blanks|a shell"):
        save_backup(node.client(), text)
    assert [path.name for path in Path().iterdir()] == ["data"]
