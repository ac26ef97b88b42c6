"""Backup files across membership changes, and the repair of damaged ones."""

import asyncio
import gzip
import io
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio
from tallystick_core import block_header
from tests.ledger.governance import membership_history as members
from tests.node.access_tools import PartiesNode, world_in
from tests.node.backups.in_process import audited, pay, reading, run

from tallystick_admin.backup.archive.files import Backup, BackupError, DamagedBackupError
from tallystick_admin.backup.audit.replay import FileBlocks
from tallystick_admin.backup.repair import repair
from tallystick_ledger.genesis import Genesis
from tallystick_node.throttle import Throttle

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.thorough]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def world(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[PartiesNode]:
    async with world_in(tmp_path_factory.mktemp("backup-files") / "cluster") as made:
        yield made


async def test_directory_with_only_lost_and_found_counts_as_empty(tmp_path: Path) -> None:
    (tmp_path / "lost+found").mkdir()
    Backup.create(tmp_path, members.genesis_of())


async def test_damage_is_located_and_repaired(world: PartiesNode, tmp_path: Path) -> None:
    backup = Backup.create(tmp_path, Genesis.decode(world.layout.genesis))
    await pay(world, 3)
    await run(world, backup, part_bytes=2_000)
    first, *_, last = backup.contents.parts
    path = tmp_path / first.name
    log = gzip.decompress(path.read_bytes())
    one, two, *_ = FileBlocks(io.BytesIO(log))
    damaged = bytearray(gzip.compress(one) + gzip.compress(log[len(one) :]))
    damaged[-20] ^= 1
    path.write_bytes(damaged)
    (tmp_path / last.name).unlink()
    start = block_header(two).first_sequence
    with pytest.raises(DamagedBackupError, match=rf"starts at record {start}\. .*--repair"):
        backup.verify_checksums()

    def work(*, is_honest: bool) -> list[str]:
        with reading(world, world.auditor) as client, pytest.MonkeyPatch.context() as patch:
            if not is_honest:
                patch.setattr(client.proofs, "blocks", lambda *_, **__: [(one, b"")])
            return repair(client, backup.storage, Throttle(1 << 30))

    with pytest.raises(BackupError, match="no file or node has records"):
        await asyncio.to_thread(work, is_honest=False)
    assert path.read_bytes() == damaged
    assert await asyncio.to_thread(work, is_honest=True) == [first.name, last.name]
    assert audited(backup) == world.node.kernel.state_digest()
