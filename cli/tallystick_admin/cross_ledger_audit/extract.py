"""Extracts the data for a cross-ledger audit while a log is replayed.

`Extract.add` receives each block with the results and effects that the audit computed. It keeps the
holds that have a destination and their outcomes, each account's owner and unit, and refunds. Any
transfer with a reference could pay a hold on the other ledger, and there can be millions, so
transfers are spooled to a file and filtered once the other log is known.
"""

import struct
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from typing import IO, Final, NamedTuple

from tallystick_core import Applied

from tallystick_ledger.cited_payments import CITING_KINDS
from tallystick_ledger.encoding.block import Block
from tallystick_ledger.encoding.envelope import Envelope
from tallystick_ledger.ids import (
    AccountId,
    HoldId,
    LedgerId,
    PrincipalId,
    UnitId,
    issuance_account,
    object_id,
)
from tallystick_ledger.limits import EFFECT_BYTES, RECORD_BYTES, RESULT_BYTES
from tallystick_ledger.records import (
    Account,
    AccountOperation,
    Capture,
    Destination,
    Kind,
    Release,
    Reserve,
    Transfer,
    Unit,
)
from tallystick_ledger.results import OK_RESULT, Cause
from tallystick_ledger.state_rows import HoldStatus

_HEAD: Final = struct.Struct("<H2xH2x16s")  # kind, CONT count; hold ID of a CAPTURE or RELEASE
_CITED: Final = struct.Struct("<8xQ")
_EFFECT: Final = struct.Struct("<H2xI32x16s16s56x")  # cause, record index; amount; origin
_ENVELOPE: Final = struct.Struct("<32x16s")  # the signer's principal in `Applied.envelopes`
_FILED: Final = struct.Struct("<QQI")  # sequence number, time, size of the transfer that follows
_REFERENCE: Final = Transfer.LAYOUT.slice_of("reference")
_DESTINATION: Final = slice(80, 112)  # in a FLAT RESERVE record
_GIVING_BACK: Final = frozenset({Cause.REFUND, Cause.DISPUTE, Cause.REPRICE})


@dataclass(slots=True)
class FundingHold:
    """A hold that funds a cross-ledger payment, and its state at the end of the log.

    `sequence` and `timestamp_ns` are the RESERVE's, and `agent_account` is the relayer's. Amounts
    are in the payer's minor units. `ended_at` is the sequence number of the CAPTURE or RELEASE, or
    0. `delivered` is the one on the other ledger that the capture cites, and `reason` the RELEASE's
    code.
    """

    hold: HoldId
    sequence: int
    timestamp_ns: int
    payer_account: AccountId
    agent_account: AccountId
    maximum: int
    expires_at_ns: int
    destination: Destination
    status: HoldStatus = HoldStatus.OPEN
    ended_at: int = 0
    charged: int = 0
    delivered: int = 0
    reason: int = 0


class OpenedAccount(NamedTuple):
    owner: PrincipalId
    unit: UnitId


class StoredTransfer(NamedTuple):
    """An encoded transfer that has a reference, as stored in the audit's temporary file."""

    sequence: int
    timestamp_ns: int
    record: bytes

    @property
    def hold(self) -> HoldId:
        """The transfer's reference, interpreted as a hold ID."""
        return HoldId(self.record[_REFERENCE])


class Extract:
    """The holds, accounts, units and transfers of one ledger that the audit needs.

    `holds` are those with a destination, in log order. `accounts` omits grant accounts, which
    transfers and holds cannot use. `units` has symbols and decimal places. `refunded` is by the
    original payment's sequence number.
    """

    def __init__(self, ledger_id: LedgerId, file: IO[bytes]) -> None:
        """Creates an empty extract that spools transfers to an empty temporary `file`."""
        self.ledger_id = ledger_id
        self.last_sequence = 0
        self.holds: dict[HoldId, FundingHold] = {}
        self.accounts: dict[AccountId, OpenedAccount] = {}
        self.units: dict[UnitId, tuple[str, int]] = {}
        self.refunded: Counter[int] = Counter()
        self._file = file

    def add(self, block: bytes, applied: Applied) -> None:
        results, effects = applied.results, memoryview(applied.effects)
        first, place = applied.first_sequence, 0
        for envelope, (principal,), (effect_count,) in zip(
            Block.parse(block).envelopes,
            _ENVELOPE.iter_unpack(applied.envelopes),
            struct.iter_unpack("<I", applied.effect_counts),
            strict=True,
        ):
            for index in range(envelope.header.record_count):
                if results[place * RESULT_BYTES : (place + 1) * RESULT_BYTES] == OK_RESULT:
                    self._record(
                        envelope, principal, index, first + place, applied.timestamp_ns + place
                    )
                place += 1
            self._apply_effects(envelope, effects[: effect_count * EFFECT_BYTES])
            effects = effects[effect_count * EFFECT_BYTES :]
        self.last_sequence = first + place - 1

    def transfers(self) -> Iterator[StoredTransfer]:
        """Yields the transfers that have a reference, in log order.

        Call this only after the last block was added.
        """
        self._file.seek(0)
        while head := self._file.read(_FILED.size):
            sequence, timestamp_ns, size = _FILED.unpack(head)
            yield StoredTransfer(sequence, timestamp_ns, self._file.read(size))

    def _record(
        self, envelope: Envelope, signer: PrincipalId, index: int, sequence: int, at_ns: int
    ) -> None:
        records, start = envelope.records, index * RECORD_BYTES
        kind, cont_count, hold = _HEAD.unpack_from(records, start)
        data = bytes(records[start : start + RECORD_BYTES * (1 + cont_count)])

        def new_id() -> bytes:
            return object_id(self.ledger_id, signer, envelope.header.envelope_id, index)

        if kind == Kind.TRANSFER and any(data[_REFERENCE]):
            self._file.write(_FILED.pack(sequence, at_ns, len(data)) + data)
        elif kind == Kind.RESERVE and not cont_count and any(data[_DESTINATION]):
            self._add_hold(HoldId(new_id()), Reserve.decode(data), sequence, at_ns)
        elif kind in (Kind.CAPTURE, Kind.RELEASE) and hold in self.holds:
            ending = Capture.decode(data) if kind == Kind.CAPTURE else Release.decode(data)
            _close_hold(self.holds[hold], ending, sequence)
        elif kind == Kind.ACCOUNT:
            account = Account.decode(data)
            if account.operation is AccountOperation.OPEN:
                self.accounts[AccountId(new_id())] = OpenedAccount(signer, account.unit)
        elif kind == Kind.UNIT:
            unit, unit_id = Unit.decode(data), UnitId(new_id())
            self.units[unit_id] = unit.symbol, unit.exponent
            self.accounts[issuance_account(unit_id)] = OpenedAccount(unit.issuer, unit_id)

    def _add_hold(self, hold: HoldId, record: Reserve, sequence: int, at_ns: int) -> None:
        if record.destination is not None:
            terms = record.maximum, record.expires_at_ns, record.destination
            self.holds[hold] = FundingHold(
                hold, sequence, at_ns, record.payer_account, record.payee_account, *terms
            )

    def _apply_effects(self, envelope: Envelope, effects: memoryview) -> None:
        for cause, index, amount, origin in _EFFECT.iter_unpack(effects):
            if cause == Cause.EXPIRY and origin in self.holds and not self.holds[origin].charged:
                self.holds[origin].status = HoldStatus.EXPIRED
            elif cause in _GIVING_BACK:
                record = envelope.record(index)
                if _HEAD.unpack_from(record)[0] in CITING_KINDS:
                    (cited,) = _CITED.unpack_from(record)
                    self.refunded[cited] += int.from_bytes(amount, "little")


def _close_hold(held: FundingHold, record: Capture | Release, sequence: int) -> None:
    """Updates a hold's state for a capture or release.

    The first such record determines the outcome: a hold that was partly captured without a delivery
    never gets one.
    """
    if isinstance(record, Capture):
        held.charged = record.amount  # cumulative, so a repeated capture has the same amount
    if held.status is not HoldStatus.OPEN:
        return
    held.ended_at = sequence
    if isinstance(record, Release):
        held.status, held.reason = HoldStatus.RELEASED, record.reason
    elif record.amount or record.delivered:
        held.status, held.delivered = HoldStatus.CAPTURED, record.delivered
    else:
        held.status = HoldStatus.RELEASED
