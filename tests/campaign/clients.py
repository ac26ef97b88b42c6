"""Clients that resend each envelope through any failure until its outcome is known.

`RawClient` uses the wire format directly and relies only on what the interface guarantees, so its
findings are node bugs. `SdkClient` uses the SDK, and so also tests its retries and receipts.
"""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Protocol

import grpc
from grpc import aio
from tests.campaign.acknowledgements import AcknowledgementLog
from tests.cluster.random_transfers import RandomTransfers

from tallystick.async_client import AsyncClient
from tallystick.errors import Refused
from tallystick.results import OUTCOME, Receipt
from tallystick_admin.node_status import DIRECT
from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.raw_submission import UNDECIDED, async_submitter
from tallystick_demo.log_replay import Acknowledgement
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.envelope import Envelope
from tallystick_proto.transport import wire

ATTEMPT_TIMEOUT_S: Final = 5.0
# Between a worker's attempts. Together the workers still send hundreds of requests a second.
PAUSE_S: Final = 0.2
# Maximum pause before a worker's next envelope. It is longer while a node starts, to free up CPU
# time.
THINK_S: Final = 0.3
THINK_WHILE_STARTING_S: Final = 3.0
# One in this many decided envelopes is resent, to compare the responses.
RESEND_ONE_IN: Final = 20
CHANNEL_OPTIONS: Final = (
    *DIRECT,
    ("grpc.initial_reconnect_backoff_ms", 50),
    ("grpc.max_reconnect_backoff_ms", 200),
)
SDK_DEADLINE_S: Final = 120.0


class PersistentClient(Protocol):
    """A client that workers send through."""

    async def decide(self, envelope: bytes, sent_after: int) -> bool:
        """Resends the same bytes until the outcome is known. Returns True if it was committed.

        Args:
            envelope: The encoded envelope.
            sent_after: `AcknowledgementLog.newest` before the first attempt.
        """

    async def close(self) -> None:
        """Closes its connections."""


class RawClient:
    """Sends one envelope per message, using only the wire format."""

    def __init__(self, layout: ClusterLayout, witness: AcknowledgementLog) -> None:
        self._witness = witness
        self._addresses = layout.endpoints
        credentials = grpc.ssl_channel_credentials(layout.ca_pem)
        self._channels = [
            aio.secure_channel(address, credentials, options=CHANNEL_OPTIONS)
            for address in self._addresses
        ]
        self._submit = [async_submitter(channel) for channel in self._channels]
        self._target = 0

    async def decide(self, envelope: bytes, sent_after: int) -> bool:
        """See `PersistentClient.decide`."""
        while True:
            node = self._target
            try:
                answer = await self._submit[node](envelope, timeout=ATTEMPT_TIMEOUT_S)
            except (aio.AioRpcError, asyncio.InvalidStateError):
                await self._look_elsewhere(node, None)
                continue
            code, _, _, first_sequence, timestamp_ns = OUTCOME.unpack_from(answer.outcomes)
            if code in UNDECIDED:
                await self._look_elsewhere(node, answer.leader)
                continue
            if code not in (Code.OK, Code.DUPLICATE):
                self._witness.record_rejection(envelope, Code(code))
                return False
            results = answer.results if any(answer.results) else b""
            self._witness.record(
                envelope, Acknowledgement(first_sequence, timestamp_ns, results), sent_after
            )
            return True

    async def _look_elsewhere(self, asked: int, hint: wire.LeaderHint | None) -> None:
        if self._target == asked:
            if hint is not None and hint.address in self._addresses:
                self._target = self._addresses.index(hint.address)
            else:
                self._target = (asked + 1) % len(self._submit)
        await asyncio.sleep(PAUSE_S)

    async def close(self) -> None:
        """Closes all channels."""
        for channel in self._channels:
            await channel.close()


class SdkClient:
    """Sends through the SDK's `AsyncClient`, and later looks up every envelope by id.

    Attributes:
        looked_up: Envelopes whose receipts were compared with GetEnvelope.
    """

    def __init__(
        self,
        layout: ClusterLayout,
        traffic: RandomTransfers,
        witness: AcknowledgementLog,
        profile: Path | None = None,
    ) -> None:
        self._witness = witness
        self._traffic = traffic
        self._client = (
            AsyncClient(layout.endpoints, layout.genesis, tls=layout.ca_pem)
            if profile is None
            else AsyncClient.from_profile(profile)
        )
        self._receipts: list[tuple[bytes, Receipt]] = []
        self.looked_up = 0

    async def decide(self, envelope: bytes, sent_after: int) -> bool:
        """See `PersistentClient.decide`.

        Raises:
            TallystickError: The SDK gave up, which is a finding.
        """
        signer = self._traffic.signer_of(envelope)
        try:
            receipt = await self._client.submit(envelope, signer=signer, deadline_s=SDK_DEADLINE_S)
        except Refused as refusal:
            self._witness.record_rejection(envelope, Code[refusal.code])
            return False
        self._witness.record(envelope, _told(receipt), sent_after)
        self._receipts.append((envelope, receipt))
        return True

    async def look_up(self) -> None:
        """Compares each receipt since the last call with the ledger's copy of its envelope.

        Raises:
            TallystickError: The lookup failed.
        """
        receipts, self._receipts = self._receipts, []
        for start in range(0, len(receipts), 64):
            await asyncio.gather(*(self._look_up(*each) for each in receipts[start : start + 64]))

    async def _look_up(self, envelope: bytes, receipt: Receipt) -> None:
        found = await self._client.get_envelope(
            Envelope.parse(envelope).header.envelope_id, signer=self._traffic.signer_of(envelope)
        )
        self.looked_up += 1
        if found.receipt is None or found.envelope != envelope:
            self._witness.contradictions.append(f"told {receipt}, found {found}")
        elif _told(found.receipt) != _told(receipt):
            self._witness.contradictions.append(f"told {receipt}, found {found.receipt}")

    async def close(self) -> None:
        """Closes the SDK's client."""
        await self._client.close()


def _told(receipt: Receipt) -> Acknowledgement:
    return Acknowledgement(receipt.sequence, receipt.timestamp_ns, receipt.result_bytes)


@dataclass(slots=True)
class Load:
    """Worker settings.

    Attributes:
        think_s: Maximum pause before a worker's next envelope.
    """

    think_s: float = THINK_S


@asynccontextmanager
async def under_load(
    client: PersistentClient,
    traffic: RandomTransfers,
    witness: AcknowledgementLog,
    *,
    workers: int,
    seed: int,
) -> AsyncIterator[Load]:
    """Runs `workers` workers. On exit, waits for the outcome of every envelope in flight.

    If the body fails, envelopes in flight are abandoned.

    Raises:
        ExceptionGroup: A worker or the body failed.
    """
    running, load = True, Load()

    async def work(generator: random.Random) -> None:
        while running:
            envelope, sent_after = traffic.envelope(generator), witness.newest
            if await client.decide(envelope, sent_after) and not generator.randrange(RESEND_ONE_IN):
                await client.decide(envelope, sent_after)
            await asyncio.sleep(generator.random() * load.think_s)

    async with asyncio.TaskGroup() as group:
        for number in range(workers):
            group.create_task(work(random.Random(seed * 1_000 + number)))
        yield load
        running = False
