"""Backups in a real S3 server: the commands, overlapping and interrupted runs, and errors."""

import itertools
import json
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest
from tests.cli.admin.backup_commands import (
    ProvingPayer,
    Run,
    burn,
    run,  # noqa: F401 - a fixture
)
from tests.cluster.nodes import Nodes, nodes_in
from tests.node.backup_tools import SignedLog
from tests.operations.s3_server import (
    ACCESS_KEY,
    BUCKET,
    SECRET_KEY,
    client,
    events_of,
    server,
    url,
)
from typer.testing import CliRunner

from tallystick_admin.backup.archive.files import Backup, BackupError
from tallystick_admin.backup.archive.writer import BackupWriter
from tallystick_admin.backup.locations import open_storage
from tallystick_cli import app
from tallystick_cluster.layout import free_addresses
from tallystick_node.object_store.s3_storage import Bucket
from tallystick_node.object_store.storage import StorageError, StorageInUseError

__all__ = ["server", "url"]  # fixtures

pytestmark = [pytest.mark.operations, pytest.mark.usefixtures("server"), pytest.mark.extended]


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    with nodes_in(tmp_path) as made:
        made.start()
        made.ready()
        yield made


@pytest.mark.cluster
def test_a_ledger_is_restored_from_a_bucket(
    nodes: Nodes,
    run: Run,  # noqa: F811
    url: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def succeed(*words: object) -> dict:
        done = run(*words, "--json")
        assert done.exit_code == 0, done.err
        return done.json

    monkeypatch.setattr(Bucket, "part_bytes", 1_000)
    shop, s3, prefix = ProvingPayer(nodes), client(), url.removeprefix(f"s3://{BUCKET}/")
    succeed("backup", url, "-k", "auditor")
    last = shop.pay()
    again = succeed("backup", f"{url}/", "-k", "auditor", "--quorum", 3)
    assert (again["added"], again["last_sequence"]) == (1, last)

    first, second, *_ = Backup(open_storage(url)).contents.parts
    s3.delete_object(Bucket=BUCKET, Key=f"{prefix}/{first.name}")
    s3.put_object(Bucket=BUCKET, Key=f"{prefix}/{second.name}", Body=b"\x1f")
    assert f"starts at record 1. Run `tallystick backup {url} --repair`" in run("restore", url).err
    assert run("backup", url, "-k", "auditor", "--repair").err.count("repaired") == 2

    last = shop.pay()
    receipt = shop.receipt(last, tmp_path / "last.tlog-proof")
    digest = nodes.settled()
    nodes.kill()
    burn(nodes, 1, 2, 3)
    assert succeed("restore", url, "--signed", receipt)["missing"]
    survivor, homes = nodes.layout.directory / "lost-3", [*map(nodes.directory, nodes.raft_ids)]
    assert succeed("backup", url, "--from", survivor)["last_sequence"] == last
    kept = nodes.layout.directory / "keep"
    assert not succeed("restore", url, "--signed", receipt, "--keep", kept)["missing"]
    succeed("restore", url, "--decide", "--yes", "-k", "operator")
    succeed("restore", url, *homes)
    nodes.start()
    nodes.ready_after_restore()
    assert nodes.settled() == digest
    assert shop.pay() == last + 1
    assert succeed("backup", url, "-k", "auditor")["added"] == 1

    for name in open_storage(url).names():  # a downloaded copy is a backup too
        (tmp_path / "copy" / name).parent.mkdir(parents=True, exist_ok=True)
        s3.download_file(BUCKET, f"{prefix}/{name}", tmp_path / "copy" / name)
    shop.pay()
    assert succeed("backup", tmp_path / "copy", "-k", "auditor")["added"] == 1
    succeed("audit", tmp_path / "copy")

    nodes.stop()
    for home in homes:
        home.rename(tmp_path / home.name)
    ended = [f"--ended={tmp_path / home.name}" for home in homes]
    assert succeed("restore", url, *ended, *homes)["last_sequence"] == last + 2


@pytest.fixture(scope="module")
def log() -> SignedLog:
    return SignedLog(4)


def writer_with(log: SignedLog, url: str, count: int, on_put: Callable[[], None]) -> None:
    """Extends the backup to `count` blocks, and calls `on_put` before each write request."""
    bucket = open_storage(url)
    bucket._has_conditions = True
    events_of(bucket).register("before-call.s3.PutObject", lambda **_: on_put())
    with closing(BackupWriter(Backup(bucket))) as writer:
        log.extend(writer, count)


def before_write(number: int, action: Callable[[], None]) -> Callable[[], None]:
    """Returns a callback that runs `action` on the call with this number, counting from 0."""
    numbers = itertools.count()
    return lambda: action() if next(numbers) == number else None


def interrupt() -> None:
    raise KeyboardInterrupt


@pytest.mark.parametrize("stalled_at", range(3), ids=["claim", "upload", "commit"])
def test_a_stalled_run_cannot_undo_a_later_one(log: SignedLog, url: str, stalled_at: int) -> None:
    Backup.create(open_storage(url), log.genesis)
    writer_with(log, url, 1, lambda: None)
    # An interrupted run has uploaded the same log as the later run will.
    with pytest.raises(KeyboardInterrupt):
        writer_with(log, url, 4, before_write(2, interrupt))
    assert log.blocks_in(Backup(open_storage(url))) == 1
    overtake = before_write(stalled_at, lambda: writer_with(log, url, 4, lambda: None))
    with pytest.raises(StorageInUseError, match="another process"):
        writer_with(log, url, 2, overtake)
    assert log.blocks_in(Backup(open_storage(url))) == 4


def test_a_run_cannot_commit_a_file_that_another_has_replaced(log: SignedLog, url: str) -> None:
    def upload_less() -> None:
        with pytest.raises(KeyboardInterrupt):
            writer_with(log, url, 2, before_write(2, interrupt))

    Backup.create(open_storage(url), log.genesis)
    writer_with(log, url, 1, lambda: None)
    with pytest.raises(StorageInUseError, match="another process"):
        writer_with(log, url, 4, before_write(2, upload_less))
    assert log.blocks_in(Backup(open_storage(url))) == 1
    writer_with(log, url, 3, lambda: None)
    assert log.blocks_in(Backup(open_storage(url))) == 3


def test_a_server_that_ignores_conditions_is_rejected(log: SignedLog, url: str) -> None:
    def drop_conditions(params: dict, **_: object) -> None:
        params.pop("IfMatch", None)

    bucket = open_storage(url)
    events_of(bucket).register("before-parameter-build.s3.PutObject", drop_conditions)
    with pytest.raises(StorageError, match="ignores conditional writes"):
        Backup.create(bucket, log.genesis)
    Backup.create(open_storage(url), log.genesis)  # the first attempt left only the genesis
    with pytest.raises(BackupError, match="is not empty"):
        Backup.create(open_storage(f"s3://{BUCKET}"), log.genesis)


@pytest.mark.parametrize(
    ("settings", "location", "message"),
    [
        ({}, f"s3://{BUCKET}/nothing", "no backup found"),
        ({}, "s3://no-such-bucket/x", "create the bucket first"),
        ({}, f"s3://{ACCESS_KEY}:{SECRET_KEY}@{BUCKET}/x", "Invalid backup location"),
        ({"AWS_SECRET_ACCESS_KEY": f"{SECRET_KEY}2"}, "", "SignatureDoesNotMatch: check"),
        ({"AWS_ACCESS_KEY_ID": f"{ACCESS_KEY}2"}, "", "InvalidAccessKeyId: check"),
        ({"AWS_SECRET_ACCESS_KEY": ""}, "", "no S3 credentials"),
        ({"AWS_SESSION_TOKEN": f"{SECRET_KEY}\nx"}, "", "check the AWS_* settings"),
        ({"AWS_ENDPOINT_URL": f"http://a:{SECRET_KEY}@{{closed}}"}, "", "unreachable"),
    ],
)
def test_errors_name_their_cause_but_no_secret(
    settings: dict[str, str], location: str, message: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("AWS_MAX_ATTEMPTS", "1")
    for name, value in settings.items():
        monkeypatch.setenv(name, value.format(closed=free_addresses(1)[0]))
    done = CliRunner().invoke(app, ["restore", location or f"s3://{BUCKET}/x"])
    said = json.dumps([done.output, str(done.exception)])
    assert done.exit_code
    assert message in said
    assert SECRET_KEY not in said
    assert ACCESS_KEY not in said
