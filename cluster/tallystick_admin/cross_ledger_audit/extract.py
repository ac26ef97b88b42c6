"""What one log says about payments between ledgers, collected while an audit applies it.

Theory of operation. `Extract.add` gets each block with the results and effects that the audit has
computed itself. It keeps the holds that have a destination and how they ended, who owns which
account in which unit, and what was refunded. Any transfer with a reference may turn out to pay a
hold of the other ledger, and a log may have many millions. So those go to a file, and only the
other log decides which of them are read.
"""

import struct
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from typing import IO, Final, NamedTuple

from tallystick_core import Applied

from tallystick_ledger.citations import CITING_KINDS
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

_HEAD: Final = struct.Struct("<H2xH2x16s")  # kind, CONTs; the hold of a CAPTURE or RELEASE
_CITED: Final = struct.Struct("<8xQ")
_EFFECT: Final = struct.Struct("<H2xI32x16s16s56x")  # cause, record index; amount; origin
_ENVELOPE: Final = struct.Struct("<32x16s")  # of `Applied.envelopes`: the signer's principal
_FILED: Final = struct.Struct("<QQI")  # sequence number, time, bytes of the transfer behind
_REFERENCE: Final = Transfer.LAYOUT.slice_of("reference")
_DESTINATION: Final = slice(80, 112)  # of a FLAT RESERVE
_GIVING_BACK: Final = frozenset({Cause.REFUND, Cause.DISPUTE, Cause.REPRICE})


@dataclass(slots=True)
class Held:
    """A hold with a destination.

    Attributes:
        hold: Its id.
        sequence: Of its RESERVE.
        timestamp_ns: Likewise.
        payer_account: Who pays.
        agent_account: Whom the hold is for.
        maximum: What it holds, in the smallest steps of the payer's unit.
        expires_at_ns: When it returns by itself.
        destination: Whom the payer wants to pay, and how much.
        status: At the end of the log.
        ended_at: Sequence number of its CAPTURE or RELEASE; 0 without one.
        charged: What the capture took.
        delivered: The sequence number on the other ledger that the capture cites.
        reason: That of its RELEASE.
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


class Opened(NamedTuple):
    """Whose an account is, and what it counts."""

    owner: PrincipalId
    unit: UnitId


class Filed(NamedTuple):
    """A transfer that succeeded and has a reference."""

    sequence: int
    timestamp_ns: int
    record: bytes

    @property
    def hold(self) -> HoldId:
        """Its reference, read as the id of a hold."""
        return HoldId(self.record[_REFERENCE])


class Extract:
    """One ledger's side of all payments between it and others.

    Attributes:
        ledger_id: Which ledger.
        last_sequence: Where its log ends.
        holds: Those with a destination, in the order of the log.
        accounts: All but those of grants, which no transfer or hold can name.
        units: Symbol and decimal places of each.
        refunded: What went back, by the sequence number of the record that had paid it.
    """

    def __init__(self, ledger_id: LedgerId, file: IO[bytes]) -> None:
        """Begins before the first block.

        Args:
            ledger_id: Which ledger.
            file: An empty temporary one, for the transfers.
        """
        self.ledger_id = ledger_id
        self.last_sequence = 0
        self.holds: dict[HoldId, Held] = {}
        self.accounts: dict[AccountId, Opened] = {}
        self.units: dict[UnitId, tuple[str, int]] = {}
        self.refunded: Counter[int] = Counter()
        self._file = file

    def add(self, block: bytes, applied: Applied) -> None:
        """Reads the next block."""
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
            self._effects(envelope, effects[: effect_count * EFFECT_BYTES])
            effects = effects[effect_count * EFFECT_BYTES :]
        self.last_sequence = first + place - 1

    def transfers(self) -> Iterator[Filed]:
        """Yields the transfers with a reference, in order. Call it after the last block."""
        self._file.seek(0)
        while head := self._file.read(_FILED.size):
            sequence, timestamp_ns, size = _FILED.unpack(head)
            yield Filed(sequence, timestamp_ns, self._file.read(size))

    def _record(
        self, envelope: Envelope, signer: PrincipalId, index: int, sequence: int, at_ns: int
    ) -> None:
        """Notes a record that succeeded."""
        records, start = envelope.records, index * RECORD_BYTES
        kind, cont_count, hold = _HEAD.unpack_from(records, start)
        data = bytes(records[start : start + RECORD_BYTES * (1 + cont_count)])

        def new_id() -> bytes:
            return object_id(self.ledger_id, signer, envelope.header.envelope_id, index)

        if kind == Kind.TRANSFER and any(data[_REFERENCE]):
            self._file.write(_FILED.pack(sequence, at_ns, len(data)) + data)
        elif kind == Kind.RESERVE and not cont_count and any(data[_DESTINATION]):
            self._reserved(HoldId(new_id()), Reserve.decode(data), sequence, at_ns)
        elif kind in (Kind.CAPTURE, Kind.RELEASE) and hold in self.holds:
            ending = Capture.decode(data) if kind == Kind.CAPTURE else Release.decode(data)
            _end(self.holds[hold], ending, sequence)
        elif kind == Kind.ACCOUNT:
            account = Account.decode(data)
            if account.operation is AccountOperation.OPEN:
                self.accounts[AccountId(new_id())] = Opened(signer, account.unit)
        elif kind == Kind.UNIT:
            unit, unit_id = Unit.decode(data), UnitId(new_id())
            self.units[unit_id] = unit.symbol, unit.exponent
            self.accounts[issuance_account(unit_id)] = Opened(unit.issuer, unit_id)

    def _reserved(self, hold: HoldId, record: Reserve, sequence: int, at_ns: int) -> None:
        if record.destination is not None:
            terms = record.maximum, record.expires_at_ns, record.destination
            self.holds[hold] = Held(
                hold, sequence, at_ns, record.payer_account, record.payee_account, *terms
            )

    def _effects(self, envelope: Envelope, effects: memoryview) -> None:
        for cause, index, amount, origin in _EFFECT.iter_unpack(effects):
            if cause == Cause.EXPIRY and origin in self.holds and not self.holds[origin].charged:
                self.holds[origin].status = HoldStatus.EXPIRED
            elif cause in _GIVING_BACK:
                record = envelope.record(index)
                if _HEAD.unpack_from(record)[0] in CITING_KINDS:
                    (cited,) = _CITED.unpack_from(record)
                    self.refunded[cited] += int.from_bytes(amount, "little")


def _end(held: Held, record: Capture | Release, sequence: int) -> None:
    """The first record decides: a hold that paid a part without a delivery never gets one."""
    if isinstance(record, Capture):
        held.charged = record.amount  # cumulative; a repeated capture has the same
    if held.status is not HoldStatus.OPEN:
        return
    held.ended_at = sequence
    if isinstance(record, Release):
        held.status, held.reason = HoldStatus.RELEASED, record.reason
    elif record.amount or record.delivered:
        held.status, held.delivered = HoldStatus.CAPTURED, record.delivered
    else:
        held.status = HoldStatus.RELEASED
