"""Audits of a real node's ledger pass, and detect any change to it."""

import io
import random
import stat
import time
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

import pytest
import pytest_asyncio
from tests.node.history_tools import client_of, new_market, node_at, pay

from tallystick_admin.backup.audit.replay import (
    AuditError,
    AuditResult,
    FileBlocks,
    audit,
    write_log,
)
from tallystick_cluster.layout import create_cluster
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.limits import BLOCK_HEADER_BYTES
from tallystick_ledger.proofs.checkpoints import Checkpoint

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.thorough]


@dataclass(frozen=True)
class Ledger:
    """A log file, the node's signed checkpoints for it, and the node's final status."""

    genesis: Genesis
    log: bytes
    signed: dict[int, bytes]
    tree_root: bytes
    state_digest: bytes

    def audited(self, log: bytes | None = None, **options: object) -> AuditResult:
        file = io.BufferedReader(io.BytesIO(self.log if log is None else log))
        wanted = {"signed": self.signed} | options
        return audit(self.genesis, FileBlocks(file), **wanted)  # type: ignore[arg-type]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def ledger(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Ledger]:
    """A ledger with holds and a refund that cites a payment."""
    directory = tmp_path_factory.mktemp("audit") / "cluster"
    layout = create_cluster(directory, node_count=1, now_ns=time.time_ns())
    async with node_at(layout.node_directory(1)) as node, client_of(layout) as client:
        market = await new_market(client)
        await pay(client, market, 5)
        first = Checkpoint.parse((await client.proofs.checkpoint()).text)
        alice, bob = market.accounts["alice"], market.accounts["bob"]
        hold = await client.holds.reserve(alice, bob, 10, signer=market.alice, payee=market.bob)
        captured = await hold.capture(7, final=True)
        await client.payments.refund(captured.sequence, 3, signer=market.bob)
        node.proofs._newest_at_s -= 10
        last = Checkpoint.parse((await client.proofs.checkpoint()).text)
        status = node.kernel.status()
        payloads = [payload for _, payload in node.store.payloads(1, node.store.last_index + 1)]
        yield Ledger(
            Genesis.decode(layout.genesis),
            b"".join(payloads),
            {first.size: first.root, last.size: last.root},
            status.tree_root,
            node.kernel.state_digest(),
        )


@pytest.mark.parametrize("by_specification", [False, True])
async def test_intact_ledger_passes_audit(ledger: Ledger, by_specification: bool) -> None:
    seen: list[int] = []
    found = ledger.audited(by_specification=by_specification, on_block=seen.append)
    assert (found.tree_root, found.state_digest) == (ledger.tree_root, ledger.state_digest)
    assert found.compared == sorted(ledger.signed)
    assert seen == list(range(1, found.blocks + 1))
    assert found.signatures >= found.envelopes == found.tree_size == max(ledger.signed)


async def test_audit_detects_any_flipped_bit(ledger: Ledger) -> None:
    """The audit detects any flipped bit, because the last tree head was signed."""
    chance = random.Random(5)
    for at in [*range(BLOCK_HEADER_BYTES), *chance.sample(range(len(ledger.log)), 300)]:
        changed = bytearray(ledger.log)
        changed[at] ^= 1 << chance.randrange(8)
        with pytest.raises(AuditError):
            ledger.audited(bytes(changed))


async def test_audit_detects_missing_blocks(ledger: Ledger) -> None:
    blocks = [*FileBlocks(io.BufferedReader(io.BytesIO(ledger.log)))]
    assert b"".join(blocks) == ledger.log
    with pytest.raises(AuditError, match="this log is shorter"):
        ledger.audited(b"".join(blocks[:-1]))
    with pytest.raises(AuditError, match="block 3"):
        ledger.audited(b"".join(blocks[:2] + blocks[3:]))
    for end in (len(ledger.log) - 1, len(b"".join(blocks[:-1])) + 5):
        with pytest.raises(AuditError, match="is truncated"):
            ledger.audited(ledger.log[:end])
    assert ledger.audited(b"", signed={}).blocks == 0


async def test_audit_rejects_log_that_differs_from_signed_checkpoint(ledger: Ledger) -> None:
    size = max(ledger.signed)
    with pytest.raises(AuditError, match="This is a different log, or it was modified"):
        ledger.audited(signed={size: bytes(32)})


async def test_exported_log_has_owner_only_permissions(tmp_path: Path) -> None:
    """The export contains the whole ledger in plain text."""
    path = tmp_path / "ledger.log"
    assert write_log([b"one", b"two"], path) == 2
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
