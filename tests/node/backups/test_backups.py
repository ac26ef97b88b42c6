"""Backs up an in-process node and restores a node from the backup."""

import asyncio
import gzip
import hashlib
import json
import shutil
import time
from collections.abc import AsyncIterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import pytest_asyncio
from tests.cluster.nodes import renew
from tests.node import history_tools
from tests.node.access_tools import PartiesNode, world_in
from tests.node.backups.in_process import audited, decided, pay, run
from tests.node.history_tools import client_of, new_market, node_at

from tallystick import AccessDenied, InsufficientFunds, InvalidArgument, Signer, SigningKey
from tallystick.keys.keyfile import new_key_file, write_key_file
from tallystick.profile import KEYS_DIRECTORY
from tallystick_admin.backup import copying as backing_up
from tallystick_admin.backup.archive.files import Backup, BackupError, LaterFormatError
from tallystick_admin.backup.archive.log_files import LogFileEntry
from tallystick_admin.backup.audit.replay import AuditError, FileBlocks
from tallystick_admin.backup.restore.node_directory import check_directory, restore_node
from tallystick_admin.commands.backup import backup as add
from tallystick_admin.commands.backup_follow import is_final
from tallystick_admin.commands.restore import restore
from tallystick_admin.file_names import OPERATOR_KEY_FILE
from tallystick_cli.support.options import Options
from tallystick_cli.support.output import CommandFailed
from tallystick_cluster.layout import create_cluster, free_addresses
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.ids import operator_principal
from tallystick_ledger.proofs.merkle import Frontier
from tallystick_ledger.records import Scope
from tallystick_node.app import Node
from tallystick_node.applying.segment_writer import SegmentBuilder
from tallystick_node.config import CONFIG_FILE, NodeConfig
from tallystick_node.errors import AlreadyInitialisedError
from tallystick_node.object_store.storage import CONTENTS_FILE
from tallystick_node.peers.identity import (
    IDENTITY_DIRECTORY,
    INCARNATION_FILE,
    RESTORED_FILE,
    NodeIdentity,
)
from tallystick_node.throttle import Throttle

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.thorough]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def world(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[PartiesNode]:
    async with world_in(tmp_path_factory.mktemp("backups") / "cluster") as made:
        yield made


@pytest.fixture
def backup(world: PartiesNode, tmp_path: Path) -> Backup:
    return Backup.create(tmp_path / "backup", Genesis.decode(world.layout.genesis))


async def test_second_backup_run_is_incremental(world: PartiesNode, backup: Backup) -> None:
    await pay(world, 3)
    assert await run(world, backup, part_bytes=2_000) == []
    first = backup.contents
    assert first.next_sequence == world.node.kernel.status().next_sequence
    assert len(first.parts) > 3
    files = {part.name: (backup.storage.path / part.name).stat() for part in first.parts}
    await pay(world)
    await run(world, backup, part_bytes=2_000)
    again = Backup(backup.storage.path)
    assert again.contents == backup.contents
    assert again.contents.parts[: len(first.parts) - 1] == first.parts[:-1]
    for part in first.parts[:-1]:
        now = (backup.storage.path / part.name).stat()
        assert (now.st_ino, now.st_mtime_ns) == (
            files[part.name].st_ino,
            files[part.name].st_mtime_ns,
        )
    assert audited(again) == world.node.kernel.state_digest()
    assert again.private_keys() == []


async def test_backup_includes_sealed_segments(world: PartiesNode, backup: Backup) -> None:
    await pay(world, 5)
    await world.node.applier._sealer.stop()  # it would write the same file
    store, cutter = world.node.store, SegmentBuilder(world.node.store, segment_entries=4)
    while await asyncio.to_thread(cutter.write_next_batch, world.node.reads.applied_index):
        pass
    assert store.first_unsealed_index > 4
    await run(world, backup)
    assert audited(backup) == world.node.kernel.state_digest()


async def test_only_auditors_read_the_log(world: PartiesNode, backup: Backup) -> None:
    keys = (world.operator, world.alice.owner.key, world.alice.keys[Scope.READ])
    for key in keys:
        with pytest.raises(AccessDenied, match="use an AUDIT key"):
            await run(world, backup, key=key)
    assert backup.contents.tree.size == 0


async def test_backup_rejects_tampered_log_from_node(world: PartiesNode, backup: Backup) -> None:
    """The node omits a block, alters one, or misreports its results."""
    with pytest.raises(InsufficientFunds):
        await pay(world, amount=1 << 50)
    await pay(world)

    def changed(block: bytes) -> bytes:
        return block[:-1] + bytes([block[-1] ^ 1])

    for spoil, why in (
        (lambda page: page[:1] + page[2:], "invalid block"),
        (lambda page: [(changed(block), rows) for block, rows in page], "invalid block"),
        (lambda page: [(block, b"") for block, _ in page], "1 signed a different log"),
        (lambda page: page[:0], "is missing part of the log"),
    ):
        with pytest.raises(BackupError, match=why):
            await run(world, backup, spoil=spoil)
        assert Backup(backup.storage.path).contents.tree.size == 0
    await run(world, backup)
    assert audited(backup) == world.node.kernel.state_digest()


async def test_a_backup_stops_at_newer_rules_but_not_at_one_nodes_claim(
    world: PartiesNode, backup: Backup, monkeypatch: pytest.MonkeyPatch
) -> None:
    def upgraded(page):
        return [(block[:6] + b"\x06\x00" + block[8:], rows) for block, rows in page]

    with pytest.raises(BackupError, match="rules version 6") as claimed:
        await run(world, backup, spoil=upgraded)
    assert not is_final(claimed.value)
    monkeypatch.setattr(
        "tallystick.resources.rules.RulesState.version", property(lambda _: 6, Mock())
    )
    with pytest.raises(LaterFormatError, match="rules version 6") as stopped:
        await run(world, backup, spoil=upgraded)
    assert is_final(stopped.value)


async def test_backup_falls_back_to_another_node_on_invalid_block(
    world: PartiesNode, backup: Backup, monkeypatch: pytest.MonkeyPatch
) -> None:
    await pay(world)
    endpoint, pages = world.layout.endpoints[0], 0

    def once(page: list[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
        nonlocal pages
        pages += 1
        return page if pages > 1 else page[1:]

    survey = backing_up.find_sources
    monkeypatch.setattr(
        backing_up, "find_sources", lambda *given: replace(survey(*given), endpoints=[endpoint] * 2)
    )
    (complaint,) = await run(world, backup, spoil=once)
    assert complaint.startswith(f"switched to another node: {endpoint}: invalid block at record 1")
    assert audited(backup) == world.node.kernel.state_digest()


async def test_tampered_backup_with_updated_hashes_is_detected(
    world: PartiesNode, backup: Backup
) -> None:
    """The nodes' signatures expose the edit."""
    await pay(world, 2)
    await run(world, backup)
    (part,) = backup.contents.parts
    with backup.log() as log:
        blocks = [*FileBlocks(log)]
    shorter = b"".join(blocks[:-1])
    (backup.storage.path / part.name).write_bytes(gzip.compress(shorter))
    hashed = LogFileEntry(
        part.first_sequence, len(shorter), hashlib.sha256(shorter).hexdigest(), gzip=True
    )
    edited = replace(backup.contents, parts=(hashed,))
    (backup.storage.path / CONTENTS_FILE).write_bytes(edited.encode())
    found = Backup(backup.storage.path)
    found.verify_checksums()
    with pytest.raises(AuditError, match="this log is shorter"):
        audited(found)
    edited = replace(edited, tree=Frontier().extended([bytes(32)] * (edited.tree.size - 1)))
    (backup.storage.path / CONTENTS_FILE).write_bytes(edited.encode())
    with pytest.raises(BackupError, match="does not match the checkpoint that nodes signed"):
        Backup(backup.storage.path).signed_checkpoint()


@pytest.mark.parametrize(
    "change",
    [
        {"format": 4},
        {"format": 3},
        {"format": 3, "epoch": {"number": 1, "name": "../x"}},
        {"next_sequence": 0},
        {"next_sequence": "7"},
        {"rules_version": 99},
        {"tree": {"size": 1, "peaks": []}},
        {"tree": {"size": "1", "peaks": ["00" * 32]}},
        {"parts": [{"first_sequence": "../../x", "size_bytes": 1, "sha256": ""}]},
        {"parts": [{"first_sequence": 1, "size_bytes": -1, "sha256": ""}]},
        {"parts": None},
    ],
)
async def test_invalid_backup_manifest_is_rejected(backup: Backup, change: dict[str, Any]) -> None:
    path = backup.storage.path / CONTENTS_FILE
    path.write_text(json.dumps(json.loads(path.read_text()) | change))
    with pytest.raises(BackupError):
        Backup(backup.storage.path)


def kept(world: PartiesNode, directory: Path) -> Path:
    """Copies the node's identity and settings, which an operator stores separately."""
    home = world.layout.node_directory(1)
    shutil.copytree(home / IDENTITY_DIRECTORY, directory / IDENTITY_DIRECTORY)
    shutil.copy(home / CONFIG_FILE, directory)
    return directory


async def test_tampered_restore_decision_is_rejected(
    world: PartiesNode, backup: Backup, tmp_path: Path
) -> None:
    await run(world, backup)
    home = kept(world, tmp_path / "node-1")
    with pytest.raises(InvalidArgument, match="have not signed a decision"):
        restore(Options(), backup.storage.path, [home])
    good = decided(world.operator, backup)
    path = backup.storage.path / RESTORED_FILE
    path.write_text(good.encode().replace("restored/v1", "restored/v2"))
    with pytest.raises(CommandFailed, match="invalid restore statement"):
        restore(Options(), backup.storage.path, [home])
    path.write_text(good.encode().replace("\n-\n", f"\n{'A' * 43}=\n"))
    with pytest.raises(CommandFailed, match="invalid signature"):
        restore(Options(), backup.storage.path, [home])
    assert not (home / INCARNATION_FILE).exists()


async def test_restore_of_running_ledger_is_rejected(
    world: PartiesNode, backup: Backup, monkeypatch: pytest.MonkeyPatch
) -> None:
    await run(world, backup)
    home = world.layout.directory
    monkeypatch.setenv("TALLYSTICK_PROFILE", str(home))
    decide = partial(
        restore, Options(key=Path("operator")), backup.storage.path, decide=True, yes=True
    )
    with pytest.raises(InvalidArgument, match="Cannot restore a running ledger"):
        await asyncio.to_thread(decide)
    assert not (backup.storage.path / RESTORED_FILE).exists()


@pytest.mark.extended
async def test_node_with_forked_log_does_not_change_backup(tmp_path: Path) -> None:
    """Two nodes share a genesis but never met, so the second one's log is fabricated."""
    layout = create_cluster(tmp_path / "cluster", node_count=1, now_ns=time.time_ns())
    home, other = layout.node_directory(1), tmp_path / "other"
    shutil.copytree(home, other)
    for directory, payments in ((home, 1), (other, 3)):
        async with node_at(directory), client_of(layout) as client:
            market = await new_market(client)
            await history_tools.pay(client, market, payments)
    backup = tmp_path / "backup"
    add(Options(), backup, node=home)
    before = Backup(backup).contents
    assert (before.tree.size, len(Backup(backup).private_keys())) == (10, 0)
    with pytest.raises(CommandFailed, match="This is a different log, or it was modified"):
        add(Options(), backup, node=other)
    assert Backup(backup).contents == before
    add(Options(), backup, node=home)
    assert Backup(backup).contents == before


async def test_restore_requires_genesis_operator_quorum(tmp_path: Path) -> None:
    layout = create_cluster(tmp_path / "cluster", node_count=1, now_ns=time.time_ns())
    thief, other = layout.operator_key, SigningKey(b"\x52" * 32)
    operators = sorted(key.public_key for key in (thief, other))
    genesis = Genesis.decode(layout.genesis)
    renew(layout, replace(genesis, operators=operators, operator_quorum=2))
    home, backup, new = layout.node_directory(1), tmp_path / "backup", tmp_path / "node-1"
    async with node_at(home), client_of(layout) as client:
        await new_market(client)
    add(Options(), backup, node=home)
    shutil.copytree(home / IDENTITY_DIRECTORY, new / IDENTITY_DIRECTORY)
    shutil.copy(home / CONFIG_FILE, new)
    key = tmp_path / "operator.key"
    for _ in range(2):
        shutil.copy(layout.directory / KEYS_DIRECTORY / OPERATOR_KEY_FILE, key)
        with pytest.raises(InvalidArgument, match="needs 1 more operator"):
            restore(Options(key=key), backup, [new], decide=True, yes=True)
    write_key_file(key, new_key_file(b"\x52" * 32), replace=True)
    restore(Options(key=key), backup, [new], decide=True, yes=True)
    assert NodeIdentity.load(new, 1).restorations == Backup(backup).restorations


async def test_revoked_key_cannot_authorize_restore(tmp_path: Path) -> None:
    """A decision that the key's thief signed earlier cannot restore nodes either."""
    layout = create_cluster(tmp_path / "cluster", node_count=1, now_ns=time.time_ns())
    heir, thief = SigningKey(b"\x52" * 32), layout.operator_key
    home, backup, new = layout.node_directory(1), tmp_path / "backup", tmp_path / "node-1"
    async with node_at(home), client_of(layout) as client:
        await client.keys.add(heir, Scope.OPERATE)
        signer = Signer(heir, operator_principal(client.ledger_id, 0))
        await client.keys.revoke(thief.public_key, signer=signer)
    add(Options(), backup, node=home)
    key = layout.directory / KEYS_DIRECTORY / OPERATOR_KEY_FILE
    with pytest.raises(InvalidArgument, match="was revoked"):
        restore(Options(key=key), backup, decide=True, yes=True)
    found = Backup(backup)
    found.write_restorations([decided(thief, found)])
    shutil.copytree(home / IDENTITY_DIRECTORY, new / IDENTITY_DIRECTORY)
    shutil.copy(home / CONFIG_FILE, new)
    with pytest.raises(InvalidArgument, match="needs 1 more operator"):
        restore(Options(), backup, [new])
    assert not (new / INCARNATION_FILE).exists()


async def test_backup_respects_rate_limit() -> None:
    now_s, rests = 0.0, list[float]()
    pace = Throttle(100.0, lambda: now_s)
    for size_bytes, pause_s in ((50, 0.0), (50, 1.0), (50, 10.0), (100, 0.0)):
        rests.append(pace.rest_s(size_bytes))
        now_s += pause_s
    assert rests == [0.5, 1.0, 0.5, 1.0]  # idle time earns no burst


async def test_restored_node_has_same_state_and_tree_root(
    world: PartiesNode, backup: Backup, tmp_path: Path
) -> None:
    await pay(world, 2)
    await run(world, backup)
    home = kept(world, tmp_path / "node-1")
    check_directory(home, backup, 1)
    restore_node(home, backup, 1, [decided(world.operator, backup)])
    identity = NodeIdentity.load(home, 1)
    assert identity.restore_epoch != identity.ledger_id == world.ledger_id
    with pytest.raises(AlreadyInitialisedError, match="may have acknowledged entries"):
        check_directory(home, backup, 1)
    client, peer = free_addresses(2)
    addresses = {"listen_client": client, "listen_peer": peer, "listen_metrics": None}
    node = Node(NodeConfig.load(home).model_copy(update=addresses), identity)
    await node.start()
    try:
        assert node.kernel.state_digest() == world.node.kernel.state_digest()
        assert node.kernel.status().tree_root == world.node.kernel.status().tree_root
    finally:
        await node.stop()
