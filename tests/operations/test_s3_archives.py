"""An archive in a real S3 server: follow a ledger, lose its nodes, restore and audit it."""

import random
import signal
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path

import pytest
from tests.cluster.nodes import nodes_in, until
from tests.cluster.test_backups import Shop, burn, client_of, run  # noqa: F401 - a fixture
from tests.earlier_clock import earlier_clock
from tests.operations.test_s3_backups import server, url  # noqa: F401 - fixtures

from tallystick_admin.backup_locations import open_storage
from tallystick_ledger.time_zones import DAY_NS
from tallystick_node.backups.files import Backup
from tallystick_node.config import CONFIG_FILE
from tallystick_node.epochs.notes import SIGNED_FILE, SignedEpoch
from tallystick_node.object_store.s3_storage import PART_BYTES

pytestmark = [pytest.mark.operations, pytest.mark.usefixtures("server")]


@pytest.fixture
def clock():
    with earlier_clock(200 * 86_400) as behind_ns:
        yield behind_ns


@pytest.fixture
def nodes(clock, url, tmp_path):  # noqa: ARG001, F811 - the ledger must be created in the past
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
def test_ledger_is_followed_restored_and_audited(nodes, run, clock, url, tmp_path):  # noqa: F811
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

    shop, storage, log = Shop(nodes), open_storage(url), tmp_path / "follow.log"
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
    assert succeed("backup", url, "--from", survivor)["last_sequence"] >= last
    checked = succeed("restore", url, "--signed", receipt, "--decide", "--yes", "-k", "operator")
    assert (checked["trusted_epoch"] >= 4, checked["missing"]) == (True, [])
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("tallystick_node.backups.restore.install", lambda *_: sys.exit(9))
        assert run("restore", url, homes[0]).exit_code == 9
    files = {each: each.stat().st_ino for each in homes[0].glob("db/epochs/*")}
    assert run("restore", url, *homes[:2]).out.count("starts at the snapshot") == 2
    assert files == {each: each.stat().st_ino for each in homes[0].glob("db/epochs/*")} != {}
    assert not [*homes[0].glob("db/epochs/0000000001-*")]
    assert "starts at the genesis" in run("restore", url, homes[2], "--full").out

    nodes.start()
    nodes.ready()
    assert nodes.settled() == digest
    assert shop.receipt(first, tmp_path / "again.tlog-proof", 1, 2)
    with client_of(nodes) as client:
        client.refund(refunded, 1, signer=shop.signer)
    with following(url, log):
        wait_until_signed(checked["epochs"] + 1, pay_after(20))
    digest = nodes.settled().hex()
    nodes.stop()
    for home in homes:
        home.rename(tmp_path / home.name)
    succeed("restore", url, *(f"--ended={tmp_path / home.name}" for home in homes), *homes)
    for words in ([url], [url, "--from-epoch"], [homes[0]]):
        assert succeed("audit", *words, "--signed", receipt)["state_digest"] == digest


def test_large_file_is_uploaded_in_parts_and_read_in_ranges(url):  # noqa: F811
    bucket, content = open_storage(url), random.Random(1).randbytes(PART_BYTES + 100)
    with tempfile.TemporaryFile() as file:
        file.write(content)
        bucket.put_file("large", file)
    assert bucket.read_range("large", PART_BYTES - 5, 500) == content[PART_BYTES - 5 :]
    assert bucket.read_range("large", len(content), 1) == b""
    with pytest.raises(FileNotFoundError):
        bucket.read_range("other", 0, 1)
