"""Clients that do not give up: each envelope is sent until it is decided, through every failure.

`RawClient` speaks the wire format and does by hand what an SDK does. It knows no more than the
interface promises, so its findings are faults of the nodes. `SdkClient` is the SDK itself, which
tests its retries and receipts, too.
"""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Final, Protocol

import grpc
from grpc import aio

from tallystick.async_client import AsyncClient
from tallystick.errors import Refused
from tallystick.results import OUTCOME, Receipt
from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.node_status import DIRECT
from tallystick_cluster.traffic import UNDECIDED, Traffic, async_submitter
from tallystick_demo.acknowledgements import Acknowledgement, AcknowledgementLog
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.envelope import Envelope
from tallystick_proto.transport import wire

ATTEMPT_TIMEOUT_S: Final = 5.0
# Between two attempts of one worker: together they still ask hundreds of times a second.
PAUSE_S: Final = 0.2
# Before its next envelope a worker waits up to so long; longer while a node starts, which needs
# processor time.
THINK_S: Final = 0.3
THINK_WHILE_STARTING_S: Final = 3.0
# One in so many decided envelopes is sent again, to compare the answers.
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
        """Sends the same bytes until the outcome is known; True if it was ordered.

        Args:
            envelope: The bytes.
            sent_after: `AcknowledgementLog.newest` before the first time.
        """

    async def close(self) -> None:
        """Closes its connections."""


class RawClient:
    """Sends one envelope a message by the wire format alone."""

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
        """As `PersistentClient.decide`."""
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
                self._witness.refuse(envelope, Code(code))
                return False
            results = answer.results if any(answer.results) else b""
            self._witness.tell(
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
    """Sends through the SDK's `AsyncClient`, and afterwards asks for every envelope by its id.

    Attributes:
        looked_up: Envelopes whose receipts were compared with GetEnvelope.
    """

    def __init__(
        self, layout: ClusterLayout, traffic: Traffic, witness: AcknowledgementLog
    ) -> None:
        self._witness = witness
        self._traffic = traffic
        self._client = AsyncClient(layout.endpoints, layout.genesis, tls=layout.ca_pem)
        self._receipts: list[tuple[bytes, Receipt]] = []
        self.looked_up = 0

    async def decide(self, envelope: bytes, sent_after: int) -> bool:
        """As `PersistentClient.decide`.

        Raises:
            TallystickError: The SDK gave up, which is a finding.
        """
        signer = self._traffic.signer_of(envelope)
        try:
            receipt = await self._client.submit(envelope, signer=signer, deadline_s=SDK_DEADLINE_S)
        except Refused as refusal:
            self._witness.refuse(envelope, Code[refusal.code])
            return False
        self._witness.tell(envelope, _told(receipt), sent_after)
        self._receipts.append((envelope, receipt))
        return True

    async def look_up(self) -> None:
        """Compares every receipt since the last call with what the ledger has by its envelope's id.

        Raises:
            TallystickError: The ledger could not be asked.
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
    """Settings of the workers.

    Attributes:
        think_s: Before its next envelope, each waits up to so long.
    """

    think_s: float = THINK_S


@asynccontextmanager
async def under_load(
    client: PersistentClient,
    traffic: Traffic,
    witness: AcknowledgementLog,
    *,
    workers: int,
    seed: int,
) -> AsyncIterator[Load]:
    """Keeps `workers` workers busy; at the end, each envelope they have begun is decided first.

    If the body fails, what is under way is given up.

    Raises:
        ExceptionGroup: A worker failed, or the body did.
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
