"""The state of a message on its way through the write pipeline."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from tallystick_core import Admission

from tallystick_proto.transport.wire import SubmitResponse

NOBODY: Final = bytes(16)


@dataclass(slots=True)
class Submission:
    """A submitted message, from arrival to response.

    Attributes:
        admission, position: The message's batch and its position in it, set after verification.
        admitted_ns: The time that its ids and expiries were checked against.
        payer: The principal that is charged: the one that signed most of the ordered data.
        weight_bytes: How much of a block's capacity the message uses.
        retry_after_ms: When the client may resend the envelopes that were rejected.
        storage_full: Whether it was rejected because the disk is full.
        clock_jump_left_ms: How long the node will ignore the clock that a rejected id fits.
        upgrades_to: The rules version that it upgrades the ledger to, or 0.
        changes_members: Whether it contains a membership change.
        cites_old_records: Whether it may be ordered only while a prefetch is valid.
        abandoned: Whether the client has disconnected, so that ordering can be skipped.
        on_executed: Called as soon as ``reply`` reports that all envelopes were executed, one event
            loop iteration before the callbacks of ``reply``.
    """

    message: bytes
    connection: str
    reply: asyncio.Future[SubmitResponse]
    arrived_s: float
    admission: Admission | None = None
    position: int = 0
    admitted_ns: int = 0
    body: bytes = b""
    payer: bytes = NOBODY
    weight_bytes: int = 0
    retry_after_ms: int = 0
    storage_full: bool = False
    clock_jump_left_ms: int = 0
    ordered_envelopes: int = 0
    ordered_records: int = 0
    upgrades_to: int = 0
    changes_members: bool = False
    cites_old_records: bool = False
    abandoned: bool = False
    on_executed: Callable[[], None] | None = None


@dataclass(slots=True)
class ProposedBlock:
    """A proposed block that has not been applied yet."""

    term: int
    submissions: list[Submission]
    proposed_s: float
