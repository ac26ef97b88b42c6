"""Finds the hold that an earlier `holds.reserve` placed under the same idempotency key."""

from collections.abc import Callable
from dataclasses import dataclass, replace

from tallystick.base.connection import Connection
from tallystick.base.repeated_requests import compared, first_result, has_ended
from tallystick.building.references import Reference
from tallystick.errors import ReferenceUsed
from tallystick.holding.reservation import Hold
from tallystick.keys.keyfile import Signer
from tallystick.resources.confirmed_reads import Confirmed
from tallystick.results import Receipt
from tallystick_ledger.ids import NS_PER_S, HoldId
from tallystick_ledger.records import Reserve
from tallystick_ledger.state_rows import HoldRow


@dataclass(frozen=True, slots=True)
class HoldRequest:
    """The arguments of `holds.reserve` that decide the result of a repeated call.

    `worst` reserves the whole maximum. `is_sized` is whether a hold may start below that amount.
    """

    worst: Reserve
    key: Reference
    replay: bool
    is_sized: bool
    signer: Signer | None
    note_id: Callable[[HoldId], None] | None

    async def is_replay(self, connection: Connection, deadline_s: float | None) -> bool:
        """Whether the call asks for a replay, and its idempotency key has been used."""
        if not self.replay:
            return False
        signer = connection.signers.get(self.signer)
        finder = connection.key_finder(signer.principal, signer, deadline_s)
        (original,) = await finder.find(self.worst.GROUP, [self.worst.reference])
        return bool(original)

    async def first_hold(
        self,
        connection: Connection,
        error: ReferenceUsed,
        wrap: Callable[[HoldId, Reserve, Receipt], Hold],
        deadline_s: float | None,
    ) -> Hold:
        """Returns the earlier hold in its current state. `wrap` creates the `Hold` object.

        Raises:
            ReferenceUsed: `replay` is false, the requests may differ, or the hold has ended.
        """
        record, original = self.worst, error.original
        if original is not None and isinstance(original.record, Reserve):
            record = original.record
            if self.is_sized and not error.same_request:
                size = min(record.maximum, self.worst.maximum)
                error = compared(error, replace(self.worst, maximum=size), original)
                if error.same_request and size < self.worst.maximum:
                    _mark_as_unknown(error, original.made)
        first = first_result(error, self.key, replay=self.replay)
        (row,) = await Confirmed(connection).rows(
            HoldRow, [first.id], signer=connection.signers.get(self.signer), deadline_s=deadline_s
        )
        if row is None or not row.is_open or row.expires_at_ns <= connection.time_in(0):
            raise has_ended(error, "hold")
        if self.note_id is not None:
            self.note_id(row.hold)
        current = replace(record, maximum=row.maximum, expires_at_ns=row.expires_at_ns)
        hold = wrap(row.hold, current, first.receipt)
        hold.life_s = (record.expires_at_ns - row.created_at_ns) / NS_PER_S
        hold.captured_before(row.captured)
        return hold


def _mark_as_unknown(error: ReferenceUsed, hold: bytes) -> None:
    """Withdraws the comparison, because a record does not show the maximum of a sized hold."""
    error.same_request = None
    error.say(
        f"The idempotency key was already used by record {error.original_sequence}, for a smaller "
        "hold whose maximum is unknown.",
        is_alone=True,
    )
    error.advice = f"Check hold {hold.hex()}. To replay a hold reliably, place it without sizing."
