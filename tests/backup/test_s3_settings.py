"""Server-side encryption and debug logs, against a mock of S3 on the loopback."""

import logging
import os
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from ostraka.backup.complete import locations
from ostraka.backup.complete.locations import location_of
from ostraka.cli.serve.command import configure
from ostraka.errors import ConfigurationError
from ostraka.model.paths import S3_ENCRYPTION

KEY = "arn:aws:kms:us-east-1:000000000000:key/made-up"
TOKEN = "made-up-session-token"


class DemandsEncryption(BaseHTTPRequestHandler):
    """Accepts uploads as a bucket with such a policy does. The parts of an upload must not have the header."""

    protocol_version = "HTTP/1.1"

    def do_PUT(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        asked = [self.headers[f"x-amz-server-side-encryption{suffix}"] for suffix in ("", "-aws-kms-key-id")]
        begins = "uploadId" not in self.path
        if begins:
            self.server.asked.append(asked)
        status, body = 200, b"<R><UploadId>1</UploadId></R>"
        if bool(asked[0]) != begins:
            status, body = 403, b"<Error><Code>AccessDenied</Code></Error>"
        elif self.headers["If-None-Match"] and "unconditional" in self.path:
            status, body = 501, b"<Error><Code>NotImplemented</Code></Error>"
        self.send_response(status)
        self.send_header("ETag", "1")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_PUT

    def log_message(self, *arguments):
        pass


@pytest.fixture
def store(monkeypatch):
    """No setting or credential of this machine is used."""
    pytest.importorskip("boto3")
    for name in [name for name in os.environ if name.startswith("AWS_") or name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    with ThreadingHTTPServer(("127.0.0.1", 0), DemandsEncryption) as server:
        server.asked = []
        for name, value in {
            "AWS_ACCESS_KEY_ID": "dummy",
            "AWS_SECRET_ACCESS_KEY": "dummy-secret",
            "AWS_SESSION_TOKEN": TOKEN,
            "AWS_DEFAULT_REGION": "us-east-1",
            "AWS_ENDPOINT_URL": f"http://127.0.0.1:{server.server_port}",
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_CONFIG_FILE": os.devnull,
            "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        }.items():
            monkeypatch.setenv(name, value)
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        yield server
        server.shutdown()


@pytest.fixture(params=["our client", "another client"])
def transfers(request, store, monkeypatch):
    """With awscrt, boto3 may upload through a client of its own. The real one would look for a metadata service."""
    import boto3.s3.transfer

    def create_manager(client, config, osutil=None):
        return boto3.s3.transfer.TransferManager(client if is_ours else boto3.Session().client("s3"), config, osutil)

    is_ours = request.param == "our client"
    for module in ("inject", "transfer"):
        monkeypatch.setattr(f"boto3.s3.{module}.create_transfer_manager", create_manager)


@pytest.mark.medium
@pytest.mark.usefixtures("transfers")
@pytest.mark.parametrize(("setting", "headers"), [("AES256", ["AES256", None]), (f"aws:kms,{KEY}", ["aws:kms", KEY])])
@pytest.mark.real("boto3 and a real server")
def test_each_kind_of_upload_asks_for_encryption(store, setting, headers, monkeypatch, tmp_path):
    monkeypatch.setenv(S3_ENCRYPTION, setting)
    monkeypatch.setattr(locations, "UPLOAD_PART_BYTES", 5 << 20)
    location = location_of("s3://backups/prefix")
    (tmp_path / "file").write_bytes(b"content")
    location.create("manifest", b"{}")
    location.create("unconditional", b"{}")  # It needs a second request.
    location.store(tmp_path / "file", "file", lambda size: None)
    location.upload("small", iter([b"content"]))
    location.upload("in parts", iter([bytes(9 << 20)]))
    assert store.asked == [headers] * 6


@pytest.mark.medium
@pytest.mark.real("boto3 and a real server")
def test_a_refusal_names_the_setting_and_a_debug_log_lacks_the_token(store, caplog):
    caplog.set_level(logging.NOTSET, "botocore")
    caplog.set_level(logging.DEBUG)
    location = location_of("s3://backups")
    for upload in (lambda: location.create("a", b""), lambda: location.upload("a", iter([b"content"]))):
        with pytest.raises(OSError, match=S3_ENCRYPTION):
            upload()
    assert caplog.text and TOKEN not in caplog.text


@pytest.mark.parametrize("setting", ["aes256", "true", "AES256,key", "aws:kms,", f"aws:kms, {KEY}"])
def test_a_server_refuses_a_wrong_setting_at_its_start(setting, monkeypatch):
    monkeypatch.setenv(S3_ENCRYPTION, setting)
    with pytest.raises(ConfigurationError, match="give AES256"):
        configure(["--backup-dir=s3://backups"], {})
    assert configure([], {S3_ENCRYPTION: setting})[1] == configure([], {})[1], "it is no unknown variable"
