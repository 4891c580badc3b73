"""No option takes a URL for a path."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

import ostraka
from ostraka.backup.complete.locations import location_of
from ostraka.cli.__main__ import main
from ostraka.cli.serve.command import configure
from ostraka.client.backup import save_backup
from ostraka.errors import ConfigurationError
from ostraka.model.paths import require_local

URL = "s3://name:secret@company/prod"
FLAGS = ("data-dir", "wal-dir", "log-outputs", "audit-log", "config-file", "cert-file", "peer-key-file", "node-key")
COMMANDS = (
    *("snapshot save", "snapshot status", "bucket save cart", "bucket restore cart", "keyspace restore orders"),
    *("keys init", "recover", "recover old --save-keyspaces", "demo --data-dir", "demo --record", "get k --cacert"),
    *("simulate --trace", "simulate --html", "lab --html", "check --html"),
)


@pytest.mark.parametrize("flag", FLAGS)
def test_a_server_refuses_a_url_and_does_not_log_its_password(flag):
    with pytest.raises(ConfigurationError, match=f"--{flag} begins with 's3:' like a URL") as refused:
        configure([f"--{flag}", URL], {})
    assert "secret" not in str(refused.value)


@pytest.mark.parametrize("url", [URL, "gs://company/secret", "s3:/company/secret"])
def test_scheduled_backups_take_only_a_plain_url_of_s3(url):
    with pytest.raises(ConfigurationError, match="--backup-dir: give a directory, or s3://") as refused:
        configure(["--backup-dir", url], {})
    assert "secret" not in str(refused.value)


@pytest.mark.parametrize("command", COMMANDS)
def test_a_command_refuses_a_url(command, capsys):
    with pytest.raises(SystemExit) as ended:
        main([*command.split(), URL, "--help"])  # So that it does nothing if it accepts the URL.
    error = capsys.readouterr().err
    assert ended.value.code == 2 and "like a URL" in error


@pytest.mark.parametrize("url", [Path(URL), "gs://company", "S3:company", " https://host/x", "file:///x", "nfs:/x"])
def test_python_refuses_a_url(url):
    for use in (
        lambda: ostraka.Node(data_dir=url),
        lambda: ostraka.Node(wal_dir=url),
        lambda: asyncio.run(save_backup(None, url)),
        lambda: location_of(str(url)),
    ):
        with pytest.raises(ConfigurationError, match="URL"):
            use()


def test_a_path_may_have_colons():
    for text in ("/srv/s3:/company", "C:/backups", "backup-12:30.db"):
        assert require_local(text) == text
