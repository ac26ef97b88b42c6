"""The results and effects that the ledger produces when it executes records.

Results are checked by the thousand, so `all_ok` and `failures` work on raw bytes and decode only
failures. Source: format.md section 7.
"""

import struct
from collections.abc import Iterator
from dataclasses import dataclass
from enum import IntEnum
from typing import Final, Self

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.errors import RowError
from tallystick_ledger.ids import (
    NO_ID,
    AccountId,
    Amount,
    CardId,
    ChannelId,
    ClaimId,
    GrantId,
    HoldId,
    MandateId,
)
from tallystick_ledger.records.kinds import LimitTarget, LimitWindow

# code, flags, detail, reserved
_RESULT: Final = struct.Struct("<HHI8x")
# cause, flags, record index; debit; credit; amount; origin; card; grant or claim; beyond; reserved
_EFFECT: Final = struct.Struct("<HHI16s16s16s16s16s16s16s8x")

OK_RESULT: Final = bytes(limits.RESULT_BYTES)


class Cause(IntEnum):
    CAPTURE = 1
    RELEASE = 2
    EXPIRY = 3
    VOUCHER = 4
    CHANNEL_CLOSE = 5
    METER = 6
    REFUND = 7
    DISPUTE = 8
    GRANT_RETURN = 10
    CLAW_BACK = 11
    GRANT = 12
    PIN = 13
    NETTING = 14
    NETTED = 15
    POSITION = 16
    CLAIM = 17
    PAY_CLAIM = 18
    EXCHANGE = 19
    REPRICE = 20
    INCREASE = 21


_OF_CHANNELS: Final = (Cause.VOUCHER, Cause.CHANNEL_CLOSE)


@dataclass(frozen=True, slots=True)
class LimitDetail:
    """The decoded `detail` of a LIMIT_EXCEEDED result, which identifies the limit.

    Attributes:
        target: The type of subject that is limited.
        window: The period over which spending is counted. None if the key has limits only in other
            units, and so cannot spend in this one.
        above: For a KEY limit, how many levels above the signing key it is set; 0 for that key.
        resets_in_s: Seconds from the record's timestamp until the limit resets, rounded up; 0 if it
            never resets.
        by_holds: Whether closing holds or channels may free up room. Always false before rules
            version 3.
    """

    target: LimitTarget
    window: LimitWindow | None
    above: int
    resets_in_s: int
    by_holds: bool = False

    def encode(self) -> int:
        where = self.target | (self.window or 0) << 3 | self.above << 6 | self.by_holds << 9
        return where | self.resets_in_s << 10

    @classmethod
    def decode(cls, detail: int) -> Self:
        try:
            target, number = LimitTarget(detail & 7), detail >> 3 & 7
            window = None if (target, number) == (LimitTarget.KEY, 0) else LimitWindow(number)
        except ValueError as error:
            raise RowError(f"invalid LIMIT_EXCEEDED detail: {detail:#x}") from error
        return cls(target, window, detail >> 6 & 7, detail >> 10, bool(detail >> 9 & 1))


@dataclass(frozen=True, slots=True)
class Result:
    """The result of one record: a code and a code-specific detail.

    Attributes:
        code: OK, or the reason why the record was rejected.
        detail: For ATOMIC_ABORTED, the index of the failed record. For LIMIT_EXCEEDED, a
            `LimitDetail`. For a SETTLE blocked by a member, the index of its position. For a
            pending proposal, the number of missing signatures. Otherwise 0.
    """

    code: Code = Code.OK
    detail: int = 0

    @property
    def is_ok(self) -> bool:
        return self.code is Code.OK

    def encode(self) -> bytes:
        return _RESULT.pack(self.code, 0, self.detail)

    @classmethod
    def decode(cls, data: bytes) -> Self:
        _require_length("result", data, limits.RESULT_BYTES)
        code, _, detail = _RESULT.unpack(data)
        try:
            result = cls(Code(code), detail)
        except ValueError as error:
            raise RowError(f"unknown result code {code}") from error
        if result.code.is_refusal or result.encode() != data:
            raise RowError(f"invalid record result: {data.hex()}")
        return result


# Effects with these causes store a claim id in place of the grant id.
_OF_CLAIMS: Final = frozenset({Cause.CLAIM, Cause.PAY_CLAIM})


@dataclass(frozen=True, slots=True)
class Effect:
    """A posting that the ledger computed while executing a record.

    Attributes:
        cause: Determines the posting. PIN makes amounts pending for a RESERVE that grants partly
            fund, and INCREASE for such an EXTEND.
            CAPTURE, VOUCHER and NETTED move pending amounts to posted; a CAPTURE with a debt
            limit also takes available funds. METER, NETTING, PAY_CLAIM and EXCHANGE post amounts.
            REFUND, DISPUTE and REPRICE return posted amounts. GRANT, GRANT_RETURN and CLAW_BACK
            move money between a sponsor's pool and a grant. POSITION makes amounts pending. CLAIM
            moves nothing. All other causes release pending amounts.
        record_index: The index, in its envelope, of the record that caused the effect.
        debit_account: The payer's account, or a grant's for its share. For REFUND, DISPUTE and
            REPRICE, the original payee's.
        credit_account: The counterparty's account.
        amount: The amount in minor units.
        origin: The hold or channel. For METER, the mandate, or zero if the payer signed. For
            netting, the deferred unit. Zero for REFUND, DISPUTE, REPRICE and EXCHANGE.
        card: The rate card or quote that priced it, or that a REPRICE names; zero for none.
        grant: The grant that the money belongs to; zero for none.
        claim: The claim that was increased or paid; zero for none.
        beyond: The part of a CAPTURE's amount that was not on hold; otherwise 0.
    """

    cause: Cause
    record_index: int
    debit_account: AccountId
    credit_account: AccountId
    amount: Amount
    origin: HoldId | ChannelId | MandateId
    card: CardId = CardId(NO_ID)  # noqa: RUF009 - a constant
    grant: GrantId = GrantId(NO_ID)  # noqa: RUF009
    claim: ClaimId = ClaimId(NO_ID)  # noqa: RUF009
    beyond: Amount = Amount(0)  # noqa: RUF009

    def encode(self) -> bytes:
        return _EFFECT.pack(
            self.cause,
            0,
            self.record_index,
            self.debit_account,
            self.credit_account,
            self.amount.to_bytes(16, "little"),
            self.origin,
            self.card,
            self.claim if self.cause in _OF_CLAIMS else self.grant,
            self.beyond.to_bytes(16, "little"),
        )

    @classmethod
    def decode(cls, data: bytes) -> Self:
        _require_length("effect", data, limits.EFFECT_BYTES)
        cause, _, record_index, debit, credit, amount, origin, *more = _EFFECT.unpack(data)
        is_of_claim = cause in _OF_CLAIMS
        try:
            effect = cls(
                Cause(cause),
                record_index,
                AccountId(debit),
                AccountId(credit),
                Amount(int.from_bytes(amount, "little")),
                _origin(cause, origin),
                CardId(more[0]),
                GrantId(NO_ID if is_of_claim else more[1]),
                ClaimId(more[1] if is_of_claim else NO_ID),
                Amount(int.from_bytes(more[2], "little")),
            )
        except ValueError as error:
            raise RowError(f"unknown cause {cause} of a balance effect") from error
        if effect.encode() != data:
            raise RowError("reserved bytes of a balance effect are not zero")
        return effect


def _origin(cause: int, origin: bytes) -> HoldId | ChannelId | MandateId:
    if cause == Cause.METER:
        return MandateId(origin)
    return ChannelId(origin) if cause in _OF_CHANNELS else HoldId(origin)


def decode_results(data: bytes) -> list[Result]:
    """Decodes concatenated 16-byte results.

    Raises:
        RowError: The data is malformed.
    """
    return [Result.decode(part) for part in _split(data, limits.RESULT_BYTES)]


def decode_effects(data: bytes) -> list[Effect]:
    """Decodes concatenated 128-byte effects.

    Raises:
        RowError: The data is malformed.
    """
    return [Effect.decode(part) for part in _split(data, limits.EFFECT_BYTES)]


def all_ok(data: bytes) -> bool:
    return data.count(0) == len(data)


def failures(data: bytes) -> Iterator[tuple[int, Result]]:
    """Yields the index and result of each record that did not succeed.

    Raises:
        RowError: A result is malformed.
    """
    if all_ok(data):
        return
    for index, part in enumerate(_split(data, limits.RESULT_BYTES)):
        if part != OK_RESULT:
            yield index, Result.decode(part)


def _split(data: bytes, size: int) -> Iterator[bytes]:
    if len(data) % size:
        raise RowError(f"invalid length: {len(data)} bytes is not a multiple of {size}")
    for start in range(0, len(data), size):
        yield data[start : start + size]


def _require_length(what: str, data: bytes, length: int) -> None:
    if len(data) != length:
        raise RowError(f"invalid {what} length: expected {length} bytes, got {len(data)}")
