"""An archive in a real S3 server: follow a ledger, lose its nodes, restore and audit it."""

import io
import os
import random
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest
from tests.cli.admin.backup_commands import (
    ProvingPayer,
    burn,
    client_of,
    run,  # noqa: F401 - a fixture
)
from tests.cluster.nodes import nodes_in, until
from tests.earlier_clock import earlier_clock
from tests.node.archive_tools import archive_once
from tests.node.backups.fake_ledger import FakeLedger, short_epochs  # noqa: F401 - a fixture
from tests.node.backups.verification import size_of
from tests.operations.s3_server import (
    ACCESS_KEY,
    SECRET_KEY,
    client,
    events_of,
    server,  # noqa: F401 - fixtures
    url,  # noqa: F401 - fixtures
)
from tests.proto.private_network import clear_network_settings, proxy_to, tls_front

from tallystick.statements.exports._export_store import open_store
from tallystick_admin.backup.archive.files import Backup
from tallystick_admin.backup.locations import open_storage
from tallystick_ledger.time_zones import DAY_NS
from tallystick_node.config import CONFIG_FILE
from tallystick_node.epochs.notes import SIGNED_FILE, SignedEpoch
from tallystick_node.object_store.storage import StorageError
from tallystick_proto.transport.s3 import UPLOAD_PART_BYTES

# ruff: noqa: F811 - fixtures
pytestmark = [pytest.mark.operations, pytest.mark.usefixtures("server"), pytest.mark.extended]


@pytest.fixture
def clock():
    with earlier_clock(200 * 86_400) as behind_ns:
        yield behind_ns


@pytest.fixture
def nodes(clock, url, tmp_path):  # noqa: ARG001 - the ledger must be created in the past
    with nodes_in(tmp_path) as made:
        for raft_id in made.raft_ids:
            with (made.directory(raft_id) / CONFIG_FILE).open("a") as file:
                file.write(f'\n[archive]\nurl = "{url}"\npoll_s = 0.2\n')
        made.start()
        made.ready()
        yield made


@contextmanager
def following(location, log):
    words = ["backup", location, "-k", "auditor", "--follow", "--every", "0.3"]
    with log.open("a") as file:
        command = [Path(sys.executable).with_name("tallystick"), *words]
        with subprocess.Popen(command, stdout=file, stderr=file) as process:
            try:
                yield process
            finally:
                process.kill()


@pytest.mark.cluster
def test_ledger_is_followed_restored_and_audited(nodes, run, clock, url, tmp_path):
    def succeed(*words):
        done = run(*words, "--json")
        assert done.exit_code == 0, done.err
        return done.json

    def pay_after(days):
        clock[0] -= days * DAY_NS
        return shop.pay()

    def wait_until_signed(number, sequence):
        def is_there():
            note = storage.read(SIGNED_FILE)
            is_signed = note and SignedEpoch.decode(note).number >= number
            return (is_signed and Backup(storage).contents.next_sequence > sequence) or None

        until(is_there, f"epoch {number} is signed")

    shop, storage, log = ProvingPayer(nodes), open_storage(url), tmp_path / "follow.log"
    first = shop.pay()
    receipt = shop.receipt(first, tmp_path / "first.tlog-proof")
    with following(url, log) as process:
        refunded = [pay_after(days) for days in (60, 60)][-1]
        last = [pay_after(days) for days in (20, 20)][-1]
        wait_until_signed(4, last)
        process.send_signal(signal.SIGTERM)
        assert process.wait() == 0, log.read_text()
    assert "Epochs: " in log.read_text()
    last, digest = shop.pay(), nodes.settled()
    nodes.kill()
    burn(nodes, 1, 2, 3)

    survivor, homes = nodes.layout.directory / "lost-3", [*map(nodes.directory, nodes.raft_ids)]
    storage.read("backup.json")
    storage.write("backup.json", b"{")
    assert succeed("backup", url, "--from", survivor)["last_sequence"] >= last
    checked = succeed("restore", url, "--signed", receipt, "--decide", "--yes", "-k", "operator")
    assert (checked["trusted_epoch"] >= 4, checked["missing"]) == (True, [])
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(
            "tallystick_admin.backup.restore.node_directory.install", lambda *_: sys.exit(9)
        )
        assert run("restore", url, homes[0]).exit_code == 9
    files = {each: each.stat().st_ino for each in homes[0].glob("db/epochs/*")}
    assert run("restore", url, *homes[:2]).out.count("starts at the snapshot") == 2
    assert files == {each: each.stat().st_ino for each in homes[0].glob("db/epochs/*")} != {}
    assert not [*homes[0].glob("db/epochs/0000000001-*")]
    assert "starts at the genesis" in run("restore", url, homes[2], "--full").out

    nodes.start()
    nodes.ready_after_restore()
    assert nodes.settled() == digest
    assert shop.receipt(first, tmp_path / "again.tlog-proof", 1, 2)
    with client_of(nodes) as client:
        client.payments.refund(refunded, 1, signer=shop.signer)
    with following(url, log):
        wait_until_signed(checked["epochs"] + 1, pay_after(20))
    digest = nodes.settled().hex()
    nodes.stop()
    for home in homes:
        home.rename(tmp_path / home.name)
    succeed("restore", url, *(f"--ended={tmp_path / home.name}" for home in homes), *homes)
    for words in ([url], [url, "--from-epoch"], [homes[0]]):
        assert succeed("audit", *words, "--signed", receipt)["state_digest"] == digest


@pytest.fixture(scope="module")
def locked_url():
    s3 = client()
    s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    rule = {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 1}}
    lock = {"ObjectLockEnabled": "Enabled", "Rule": rule}
    s3.put_object_lock_configuration(Bucket="locked", ObjectLockConfiguration=lock)
    return "s3://locked"


def open_locked(location):
    """Also requires a checksum on each upload, as Amazon S3 does with Object Lock."""

    def require_checksum(request, **_):
        assert request.method != "PUT" or "Content-MD5" in request.headers

    bucket = open_storage(location)
    events_of(bucket).register("request-created", require_checksum)
    return bucket


def test_large_file_is_uploaded_in_parts_and_read_in_ranges(locked_url):
    bucket = open_locked(locked_url)
    content = random.Random(1).randbytes(UPLOAD_PART_BYTES + 100)
    bucket.put_file("large", io.BytesIO(content))
    assert bucket.read_range("large", UPLOAD_PART_BYTES - 5, 500) == content[-105:]
    assert bucket.read_range("large", len(content), 1) == b""
    with pytest.raises(FileNotFoundError):
        bucket.read_range("other", 0, 1)


@pytest.mark.usefixtures("short_epochs")
def test_files_are_merged_and_epochs_written_under_object_lock(locked_url, monkeypatch):
    monkeypatch.setattr("tallystick_admin.backup.archive.writer._MERGE_FACTOR", 2)
    ledger = FakeLedger(0)
    bucket = open_locked(f"{locked_url}/archive")
    backup = Backup.create(bucket, ledger.genesis)
    for ledger.size in range(1, 8):
        archive_once(ledger, backup)
    assert (size_of(bucket, ledger), backup.contents.epoch.number) == (7, 1)
    assert len(backup.contents.parts) == 1


@pytest.mark.parametrize("variable", ["AWS_CA_BUNDLE", "SSL_CERT_FILE"])
def test_backup_and_export_use_a_private_ca_and_a_proxy(variable, url, tmp_path, monkeypatch):
    clear_network_settings(monkeypatch)
    monkeypatch.setenv("AWS_MAX_ATTEMPTS", "1")
    with (
        tls_front(os.environ["AWS_ENDPOINT_URL"], tmp_path / "ca.pem") as endpoint,
        proxy_to(endpoint) as (proxy, targets),
    ):
        monkeypatch.setenv("AWS_ENDPOINT_URL", endpoint.removeprefix("https://"))
        with pytest.raises(StorageError, match=variable):
            open_storage(url).read("day")
        monkeypatch.setenv(variable, str(tmp_path / "ca.pem"))
        monkeypatch.setenv("https_proxy", proxy)
        with open_store(url).replace("day") as new:
            new.write_bytes(b"rows")
        assert open_storage(url).read("day") == b"rows"
        assert len(targets) == 2


@pytest.mark.parametrize("old_key", ["", "revoked"])
def test_renewed_credentials_are_used_without_a_restart(old_key, url, tmp_path, monkeypatch):
    def save(key):
        file.write_text(f"[default]\naws_access_key_id={key}\naws_secret_access_key={SECRET_KEY}")

    file = tmp_path / "credentials"
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(file))
    if old_key:
        save(old_key)
    bucket = open_storage(url)
    export = open_store(url)
    with pytest.raises(StorageError, match="check AWS_ACCESS_KEY_ID"):
        bucket.read("epoch")
    save(ACCESS_KEY)
    bucket.put_file("epoch", io.BytesIO(b"log"))
    assert export.sizes() == {"epoch": 3}


@pytest.mark.parametrize("variable", ["AWS_REGION", "AWS_DEFAULT_REGION"])
def test_either_variable_sets_the_region(variable, url, monkeypatch):
    monkeypatch.setenv(variable, "eu-north-1")
    assert open_storage(url)._client._connection.client.meta.region_name == "eu-north-1"
