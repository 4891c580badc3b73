"""An S3-compatible server on loopback."""

import os
import shutil
import subprocess
from contextlib import contextmanager

from ostraka.harness.cluster import choose_addresses
from tests.process.recorder import until


@contextmanager
def running_minio(tmp_path, monkeypatch):
    """Run MinIO with the bucket `backups`, and point boto3 to it. No setting or credential of this machine is used."""
    import boto3

    program = shutil.which("minio")
    [at] = choose_addresses(1)
    for name in [name for name in os.environ if name.startswith("AWS_") or name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    for name, value in {
        "AWS_ACCESS_KEY_ID": "dummy",
        "AWS_SECRET_ACCESS_KEY": "dummy-secret",
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_ENDPOINT_URL": f"http://127.0.0.1:{at.client}",
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
    }.items():
        monkeypatch.setenv(name, value)
    environment = {"HOME": str(tmp_path), "MINIO_ROOT_USER": "dummy", "MINIO_ROOT_PASSWORD": "dummy-secret"}
    environment |= dict.fromkeys(("MINIO_UPDATE", "MINIO_CALLHOME_ENABLE", "MINIO_BROWSER"), "off")
    command, log = [program, "server", "--address", f"127.0.0.1:{at.client}", tmp_path / "s3"], tmp_path / "s3.log"
    with log.open("wb") as out, subprocess.Popen(command, env=environment, stdout=out, stderr=out) as server:
        try:
            until(lambda: "API:" in log.read_text(), "minio serves")
            boto3.Session().client("s3").create_bucket(Bucket="backups")
            yield
        finally:
            server.kill()
