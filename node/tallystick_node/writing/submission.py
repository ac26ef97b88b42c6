"""A client's message on its way through the pipeline, and the block that it is in."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from tallystick_core import Admission

from tallystick_proto.transport.wire import SubmitResponse

NOBODY: Final = bytes(16)


@dataclass(slots=True)
class Submission:
    """One message on its way. ``admission``/``position`` are set once it is verified.

    ``payer``: principal that it is charged to: whoever signed most of what is ordered.
    ``weight_bytes``: what it takes of a block.
    ``retry_after_ms``: when what was turned away of it may come back.
    ``storage_full``: it was turned away for want of room.
    ``upgrades_to``: the version of the rules that it changes the ledger over to; 0 for none.
    ``changes_members``: it holds the next configuration of nodes.
    ``abandoned``: its client has gone away; what has not been ordered need not be.
    ``on_executed``: called as soon as ``reply`` says that all of it was executed, which is a turn
    of the event loop before the callbacks of ``reply``.
    """

    message: bytes
    connection: str
    reply: asyncio.Future[SubmitResponse]
    arrived_s: float
    admission: Admission | None = None
    position: int = 0
    body: bytes = b""
    payer: bytes = NOBODY
    weight_bytes: int = 0
    retry_after_ms: int = 0
    storage_full: bool = False
    ordered_envelopes: int = 0
    ordered_records: int = 0
    upgrades_to: int = 0
    changes_members: bool = False
    abandoned: bool = False
    on_executed: Callable[[], None] | None = None


@dataclass(slots=True)
class Proposed:
    """A block that was proposed and not yet applied."""

    term: int
    submissions: list[Submission]
    proposed_s: float
