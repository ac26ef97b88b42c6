"""Pays through a node in this process, backs it up, and decides on its restore."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from tests.node.access_tools import PartiesNode

from tallystick import Client, Signer, SigningKey
from tallystick_admin.backup.archive.files import Backup
from tallystick_admin.backup.archive.writer import BackupWriter
from tallystick_admin.backup.audit.replay import FileBlocks, audit
from tallystick_admin.backup.copying import back_up
from tallystick_ledger.governance import restore as restoration
from tallystick_ledger.governance.restore import Restoration
from tallystick_ledger.ids import NO_ID, PrincipalId
from tallystick_ledger.proofs.checkpoints import origin_of
from tallystick_ledger.proofs.signed_notes import Note
from tallystick_node.throttle import Throttle


@contextmanager
def reading(world: PartiesNode, key: SigningKey) -> Iterator[Client]:
    layout, signer = world.layout, Signer(key, PrincipalId(NO_ID))
    with Client(layout.endpoints, layout.genesis, tls=layout.ca_pem, signer=signer) as client:
        yield client


async def run(
    world: PartiesNode,
    backup: Backup,
    *,
    key: SigningKey | None = None,
    part_bytes: int = 1 << 20,
    spoil: Callable[[list[tuple[bytes, bytes]]], list[tuple[bytes, bytes]]] = lambda page: page,
) -> list[str]:
    """Runs a backup in a thread, as the command would. `spoil` alters the node's responses."""

    def work() -> list[str]:
        writer = BackupWriter(backup, part_bytes=part_bytes)
        try:
            with (
                reading(world, key or world.auditor) as client,
                pytest.MonkeyPatch.context() as patch,
            ):
                ask = client.proofs.blocks

                def blocks(*args: Any, **more: Any) -> list[tuple[bytes, bytes]]:
                    return spoil(ask(*args, **more))

                patch.setattr(client.proofs, "blocks", blocks)
                return back_up(client, backup, writer, Throttle(1 << 30)).warnings
        finally:
            writer.close()

    return await asyncio.to_thread(work)


async def pay(world: PartiesNode, count: int = 1, amount: int = 1) -> None:
    alice, bob = world.alice, world.bob
    for _ in range(count):
        await world.client.payments.transfer(alice.account, bob.account, amount, signer=alice.owner)
    world.node.proofs._newest_at_s -= 10  # or the newest checkpoint may be a second old


def audited(backup: Backup) -> bytes:
    """Replays the backup and returns the state digest."""
    signed = backup.signed_checkpoint()
    assert signed is not None
    backup.verify_checksums()
    with backup.log() as log:
        tree = signed.checkpoint
        return audit(backup.genesis, FileBlocks(log), signed={tree.size: tree.root}).state_digest


def decided(operator: SigningKey, backup: Backup) -> Note:
    genesis, contents = backup.genesis, backup.contents
    text = Restoration(
        origin_of(genesis),
        contents.tree.size,
        contents.tree.root(),
        contents.next_sequence - 1,
        contents.next_timestamp_ns,
    ).encode()
    return restoration.sign(text, genesis, operator)
