"""Runs SeaweedFS as a local S3 server, and points the AWS client library at it alone."""

import json
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from tests.cluster.nodes import until

from tallystick_cluster.layout import free_addresses
from tallystick_node.object_store.s3_storage import Bucket

BUCKET, ACCESS_KEY, SECRET_KEY = "backups", "test-access-key", "test-secret-key"
_PORTS = [
    f"{each}.port{kind}" for each in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")
]


def client():
    return boto3.Session().client("s3", config=Config(retries={"total_max_attempts": 1}))


@contextmanager
def s3_server(
    directory: Path, host: str = "127.0.0.1", *, is_public: bool = False
) -> Iterator[subprocess.Popen]:
    """A public server also accepts requests without a signature."""
    weed = shutil.which("weed")
    assert weed, "weed (SeaweedFS) is not on PATH: run `make test-operations`"
    addresses = dict(zip(_PORTS, free_addresses(len(_PORTS)), strict=True))
    ports = {name: address.rpartition(":")[2] for name, address in addresses.items()}
    credentials = [{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}]
    identity = {"name": "test", "credentials": credentials, "actions": ["Admin"]}
    identities = [identity, *([{"name": "anonymous", "actions": ["Admin"]}] if is_public else [])]
    (directory / "s3.json").write_text(json.dumps({"identities": identities}))
    command = [
        *(weed, "server", "-s3", "-s3.config=s3.json", "-dir=.", "-master.telemetry=false"),
        *("-ip=127.0.0.1", "-ip.bind=127.0.0.1", f"-s3.ip.bind={host}", "-s3.port.iceberg=0"),
        *("-master.volumeSizeLimitMB=256", "-volume.max=32", "-volume.minFreeSpace=0"),
        *(f"-{name}={port}" for name, port in ports.items()),
    ]
    with pytest.MonkeyPatch.context() as patch, (directory / "weed.log").open("wb") as log:
        for name in [*os.environ]:
            if name.startswith("AWS_") or name.lower().endswith("_proxy"):
                patch.delenv(name)
        for name, value in {
            "AWS_ENDPOINT_URL": f"http://{host}:{ports['s3.port']}",
            "AWS_ACCESS_KEY_ID": ACCESS_KEY,
            "AWS_SECRET_ACCESS_KEY": SECRET_KEY,
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_CONFIG_FILE": os.devnull,
            "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
            "BOTO_CONFIG": os.devnull,
        }.items():
            patch.setenv(name, value)
        server = subprocess.Popen(command, cwd=directory, stdout=log, stderr=log)
        try:
            s3 = client()

            def is_ready() -> bool:
                assert server.poll() is None, (directory / "weed.log").read_text()
                with suppress(BotoCoreError, ClientError):
                    if not s3.list_buckets()["Buckets"]:
                        s3.create_bucket(Bucket=BUCKET)
                    return bool(s3.put_object(Bucket=BUCKET, Key="ready", Body=bytes(4096)))
                return False

            until(is_ready, "the S3 server accepts writes")
            yield server
        finally:
            server.kill()
            server.wait()
            for port in ports.values():
                for socket in Path(tempfile.gettempdir()).glob(f"seaweedfs-*-{port}.sock"):
                    socket.unlink()


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    directory = tmp_path_factory.mktemp("weed")
    with s3_server(directory):
        yield
    shutil.rmtree(directory)


@pytest.fixture
def url() -> str:
    return f"s3://{BUCKET}/ledgers/{time.time_ns()}"


def events_of(bucket: Bucket):
    """Returns the library's hooks for a bucket's requests."""
    return bucket._client._connection.client.meta.events
