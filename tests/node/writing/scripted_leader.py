"""The leader's write path with a real kernel and a scripted Raft."""

import asyncio
import os
import random
import struct
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from functools import partial

import pytest
from prometheus_client import CollectorRegistry
from tallystick_core import Admission, Kernel
from tests.cluster.random_transfers import Party
from tests.node.pipeline_world import FundedKernel, encoded, make_world

from tallystick_cluster.funded_principals import fresh_id, sign_envelope
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.envelope import seal
from tallystick_ledger.ids import Amount, SequenceNumber, TimestampNs, new_envelope_id
from tallystick_ledger.records import CorrectionReason, Refund, Transfer
from tallystick_node.applying.operator_keys import find_active_operator
from tallystick_node.consensus.replica import ChainTip, CommittedEntry
from tallystick_node.errors import NotLeaderError, ProposalRefusedError
from tallystick_node.metrics import WritePathMetrics
from tallystick_node.writing.daily_write_quota import DailyWriteQuota
from tallystick_node.writing.full_disk_admission import FullDiskAdmission
from tallystick_node.writing.pipeline import Pipeline
from tallystick_node.writing.responses import OUTCOME, OriginalResult
from tallystick_node.writing.verify import Verifier
from tallystick_proto.transport.wire import LeaderHint, SubmitResponse

HINT = LeaderHint(2, "127.0.0.1:1")
DAILY_BYTES = 64 << 20


class ScriptedLog:
    """Accepts proposals like Raft, and commits and applies them on demand."""

    def __init__(self, kernel: Kernel) -> None:
        status = kernel.status()
        self.kernel = kernel
        self.tip = ChainTip(status.next_sequence, status.min_next_timestamp_ns)
        self.may_propose = True
        self.leads = True
        self.room = 1_000
        self.term = 1
        self.blocks: dict[int, bytes] = {}
        self.next_index = 1
        self.changed = asyncio.Event()

    def propose(self, block: bytes, tip: ChainTip) -> tuple[int, int]:
        if not self.leads:
            raise NotLeaderError(2)
        if self.room == 0:
            raise ProposalRefusedError("full")
        self.room -= 1
        index = self.next_index
        self.next_index += 1
        self.blocks[index] = block
        self.changed.set()
        self.tip = tip
        return self.term, index


class DuplicateLookup:
    """Remembers outcomes by first sequence number, as the store would."""

    def __init__(self) -> None:
        self.known: dict[int, OriginalResult] = {}

    async def by_sequence(self, first_sequences: Sequence[int]) -> Mapping[int, OriginalResult]:
        return {first: self.known[first] for first in first_sequences}

    async def by_header(self, envelopes: Sequence[bytes]) -> Sequence[OriginalResult | Code]:
        return [Code.TOO_LATE] * len(envelopes)


class CountingVerifier(Verifier):
    """Records the number of messages in each batch."""

    def __init__(self, kernel: Kernel) -> None:
        super().__init__(kernel, threads=1, entropy=os.urandom)
        self.batches: list[int] = []

    def check(self, messages: list[bytes], now_ns: int) -> Admission:
        self.batches.append(len(messages))
        return super().check(messages, now_ns)


class Rig:
    """A pipeline over a scripted log."""

    def __init__(self, world: FundedKernel) -> None:
        self.world = world
        self.kernel = world.kernel
        self.log = ScriptedLog(world.kernel)
        self.duplicate_lookup = DuplicateLookup()
        self.now_ns = time.time_ns()
        self.others_take_until_ns = 0
        self.now_s = 0.0
        self.budget = DailyWriteQuota(world.kernel, DAILY_BYTES, lambda: self.now_s)
        self.verifier = CountingVerifier(world.kernel)
        self.registry = CollectorRegistry()
        self.pipeline = Pipeline(
            proposer=self.log,
            verifier=self.verifier,
            duplicate_lookup=self.duplicate_lookup,
            metrics=WritePathMetrics(self.registry),
            clock_ns=lambda: self.now_ns,
            leader_hint=lambda: HINT,
            yields_leadership=lambda id_time_ns: id_time_ns < self.others_take_until_ns,
            full_disk=FullDiskAdmission(
                is_full=lambda: self.storage_full,
                find_operator=partial(find_active_operator, world.kernel),
            ),
            write_quota=self.budget,
        )
        # A stall must not look like distance, at which several blocks are proposed at once.
        self.pipeline._group_commit.pacer.record = lambda *_: None
        self.storage_full = False
        self.pipeline.leadership_changed(leading=True)
        self.task = asyncio.get_running_loop().create_task(self.pipeline.run())
        self.generator = random.Random(7)

    def envelope(self) -> bytes:
        return self.world.traffic.envelope(self.generator)

    def submit(self, message: bytes, connection: str = "c1") -> asyncio.Task[SubmitResponse]:
        return asyncio.get_running_loop().create_task(self.pipeline.submit(message, connection))

    async def proposed(self, count: int) -> None:
        """Waits until the given total number of blocks has been proposed."""
        async with asyncio.timeout(30):
            while len(self.log.blocks) < count:
                await self.log.changed.wait()
                self.log.changed.clear()

    def commit(self, index: int, citations: bytes = b"") -> None:
        """Commits and applies one proposed block."""
        applied = self.kernel.apply(self.log.blocks[index], citations=citations)
        sequence = applied.first_sequence
        for at in range(0, len(applied.outcomes), OUTCOME.size):
            _, _, count, first, timestamp, _ = OUTCOME.unpack_from(applied.outcomes, at)
            start = (first - sequence) * 16
            self.duplicate_lookup.known[first] = OriginalResult(
                first, timestamp, count, applied.results[start : start + 16 * count]
            )
        self.pipeline.on_committed([CommittedEntry(index, self.log.term, b"")])
        self.pipeline.on_applied(index, self.log.term, applied)


@pytest.fixture
async def rig() -> AsyncIterator[Rig]:
    rig = Rig(make_world())
    yield rig
    rig.task.cancel()


def codes(answer: SubmitResponse) -> list[int]:
    return [
        struct.unpack_from("<H", answer.outcomes, at)[0]
        for at in range(0, len(answer.outcomes), OUTCOME.size)
    ]


def refunds(rig: Rig, party: Party, numbers: range) -> bytes:
    records = b"".join(
        encoded([Refund(SequenceNumber(number), 1, CorrectionReason.OTHER)]) for number in numbers
    )
    return sign_envelope(rig.world.genesis.ledger_id, party.key, fresh_id(), records)


def payment(rig: Rig, payer: Party, *, late: bool = False) -> bytes:
    """Builds a transfer. If `late`, it has expired, so its signature is not verified."""
    made_ns = rig.now_ns - (2 * 10**9 if late else 0)
    payee = next(each for each in rig.world.traffic.parties if each.account != payer.account)
    record = encoded([Transfer(payer.account, payee.account, Amount(1))])
    envelope_id = new_envelope_id(made_ns // 1_000_000, os.urandom(10))
    until = TimestampNs(made_ns + (10**9 if late else 60 * 10**9))
    ledger_id = rig.world.genesis.ledger_id
    return seal(
        payer.key,
        ledger_id=ledger_id,
        envelope_id=envelope_id,
        valid_until_ns=until,
        records=record,
    )
