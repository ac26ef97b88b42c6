"""Citations: the earlier payments that refunds, disputes and reprices refer to.

The state does not store every past payment. To apply a block, the caller looks up the cited
payments in the log and passes them along with the block:

    cited_sequences(block)     the records to look up, from the block's bytes alone; at most 256
    posting_of(record, …)      a record's payment, from its bytes, result and effects
    Citation                   sequence number, time, payer, payee, amount, the parts paid by
                               grants, and the rate card or quote: 208 bytes
    Citations                  a block's citations, validated to be exactly the required ones

`Postings` indexes a whole log in memory for the specification, auditors and tests. A node reads its
store instead. Source: format.md section 8, semantics.md 1.
"""

import struct
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final, Self

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.binary_layout import BytesLike
from tallystick_ledger.encoding.block import Block
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.ids import (
    NO_ID,
    AccountId,
    Amount,
    CardId,
    GrantId,
    SequenceNumber,
    TimestampNs,
)
from tallystick_ledger.records.kinds import Kind
from tallystick_ledger.results import Cause

CITING_KINDS: Final = frozenset({Kind.REFUND, Kind.DISPUTE, Kind.DISPUTE_ANSWER, Kind.REPRICE})
# Effects that are payments. A record has at most one, followed by one more for each grant that paid
# part of it.
PAYING_CAUSES: Final = frozenset({Cause.CAPTURE, Cause.VOUCHER, Cause.METER, Cause.PAY_CLAIM})
# The payments that a grant can subsidize.
_GRANTED_CAUSES: Final = frozenset({Cause.CAPTURE, Cause.METER})

_CITATION: Final = struct.Struct(f"<QQ16s16s16s{32 * limits.MAX_SHARES}s16s")
_LEG: Final = struct.Struct("<16s16s")  # grant; amount
_HEAD: Final = struct.Struct("<H6xQ")  # kind; cited sequence number, for the kinds that have one
_CONT_COUNT: Final = slice(4, 6)
_TRANSFER: Final = struct.Struct("<8x16s16s16s")  # debit; credit; amount
# cause, flags, index; debit; credit; amount; origin; card; grant
_EFFECT: Final = struct.Struct("<HHI16s16s16s16x16s16s")


class CitationError(LedgerError, ValueError):
    """The citations are malformed or do not match the records that the block cites."""


@dataclass(frozen=True, slots=True)
class Leg:
    """The part of a cited payment that one grant paid.

    `amount` is in minor units and is at least 1.
    """

    grant: GrantId
    amount: Amount


@dataclass(frozen=True, slots=True)
class Citation:
    """The accounts and amounts of an earlier payment that a refund, dispute or reprice refers to.

    Attributes:
        sequence_number: The cited record's sequence number.
        timestamp_ns: The cited record's timestamp. This and all later fields are zero if the record
            made no refundable payment.
        payer_account: The debited account.
        payee_account: The credited account.
        amount: The total in minor units, including the parts paid by grants.
        legs: Up to 4 parts paid by grants, in payment order. The payer paid the remainder, if any.
        card: The rate card or quote that priced the payment, or zero.
    """

    sequence_number: SequenceNumber
    timestamp_ns: TimestampNs = TimestampNs(0)  # noqa: RUF009 - a number
    payer_account: AccountId = AccountId(NO_ID)  # noqa: RUF009 - bytes
    payee_account: AccountId = AccountId(NO_ID)  # noqa: RUF009 - bytes
    amount: Amount = Amount(0)  # noqa: RUF009 - a number
    legs: tuple[Leg, ...] = ()
    card: CardId = CardId(NO_ID)  # noqa: RUF009 - bytes

    def encode(self) -> bytes:
        legs = b"".join(
            _LEG.pack(leg.grant, leg.amount.to_bytes(16, "little")) for leg in self.legs
        )
        return _CITATION.pack(
            self.sequence_number,
            self.timestamp_ns,
            self.payer_account,
            self.payee_account,
            self.amount.to_bytes(16, "little"),
            legs,
            self.card,
        )

    @classmethod
    def decode(cls, data: BytesLike) -> Self:
        if len(data) != limits.CITATION_BYTES:
            raise CitationError(
                f"invalid citation length: expected {limits.CITATION_BYTES} bytes, got {len(data)}"
            )
        sequence, timestamp, payer, payee, amount, packed, card = _CITATION.unpack(data)
        legs = tuple(
            Leg(GrantId(grant), Amount(int.from_bytes(part, "little")))
            for grant, part in _LEG.iter_unpack(packed)
            if any(grant)
        )
        return cls(
            SequenceNumber(sequence),
            TimestampNs(timestamp),
            AccountId(payer),
            AccountId(payee),
            Amount(int.from_bytes(amount, "little")),
            legs,
            CardId(card),
        )


class Citations:
    """The details of the earlier payments that one block corrects, indexed by sequence number.

    Attributes:
        first_sequence: The block's first sequence number. Only earlier records can be cited.
    """

    def __init__(self, block: Block, data: bytes) -> None:
        """Decodes `data` and checks that it describes exactly the earlier records that `block`
        refers to.

        Raises:
            CitationError: The citations differ from `cited_sequences(block)` or are out of order.
        """
        size = limits.CITATION_BYTES
        parts = [data[at : at + size] for at in range(0, len(data), size)]
        given = [Citation.decode(part) for part in parts]
        expected = cited_sequences(block)
        numbers = tuple(each.sequence_number for each in given)
        if numbers != expected:
            raise CitationError(
                "the payment records attached to the block do not match those that it cites: got "
                f"records {numbers}, but the block cites {expected}"
            )
        self.first_sequence = block.header.first_sequence
        self._by_number = {each.sequence_number: each for each in given}

    def get(self, sequence_number: SequenceNumber) -> Citation | None:
        return self._by_number.get(sequence_number)


def cited_sequences(block: Block) -> tuple[SequenceNumber, ...]:
    """Returns the sorted sequence numbers of the earlier records that a block's corrections refer
    to.

    These are the first 256 distinct records named by the block's corrections (`CITING_KINDS`),
    whether or not the corrections are valid.
    """
    numbers: set[int] = set()
    for envelope in block.envelopes:
        records = envelope.records
        for at in range(0, len(records), limits.RECORD_BYTES):
            kind, cited = _HEAD.unpack_from(records, at)
            is_earlier = kind in CITING_KINDS and 0 < cited < block.header.first_sequence
            if is_earlier and len(numbers) < limits.MAX_CITED_RECORDS:
                numbers.add(cited)
    return tuple(SequenceNumber(number) for number in sorted(numbers))


def posting_of(
    sequence_number: SequenceNumber,
    timestamp_ns: TimestampNs,
    record: BytesLike,
    result: bytes,
    effects: Iterable[bytes],
) -> Citation:
    """Builds the `Citation` (accounts and amounts paid) of an executed record from its result and
    effects.

    The citation is empty if the record made no refundable payment. `record` and each effect are 128
    bytes, and `result` is 16 bytes.
    """
    found: tuple[bytes, bytes] | None = None
    total, legs, priced_by = 0, [], NO_ID
    if _HEAD.unpack_from(record)[0] == Kind.TRANSFER:
        # An exchange is not refundable, since both of its legs would have to be reversed.
        is_exchange = any(record[_CONT_COUNT])
        if int.from_bytes(result[:2], "little") == Code.OK and not is_exchange:
            *accounts, moved = _TRANSFER.unpack_from(record)
            found, total = (accounts[0], accounts[1]), int.from_bytes(moved, "little")
    else:
        for effect in effects:
            cause, _, _, debit, credit, moved, card, grant = _EFFECT.unpack_from(effect)
            if cause not in PAYING_CAUSES:
                continue
            amount = Amount(int.from_bytes(moved, "little"))
            total += amount
            if grant == NO_ID or cause not in _GRANTED_CAUSES:
                found, priced_by = (debit, credit), card
            else:
                legs.append(Leg(GrantId(grant), amount))
    if found is None:
        return Citation(sequence_number)
    return Citation(
        sequence_number,
        timestamp_ns,
        AccountId(found[0]),
        AccountId(found[1]),
        Amount(total),
        tuple(legs),
        CardId(priced_by),
    )


class Postings:
    """An in-memory index of past payments, used to look up the payments that a new block
    corrects.
    """

    def __init__(self) -> None:
        self._moved: dict[int, Citation] = {}

    def add(
        self, block: bytes, results: bytes, effects: bytes, effect_counts: Iterable[int]
    ) -> None:
        """Indexes the payments of an applied block.

        `results` has 16 bytes per record and `effects` 128 per effect. `effect_counts` is per
        envelope.
        """
        parsed = Block.parse(block)
        first, timestamp_ns = parsed.header.first_sequence, parsed.header.timestamp_ns
        place = effects_before = 0
        for envelope, effect_count in zip(parsed.envelopes, effect_counts, strict=True):
            own = _effects_by_index(effects, effects_before, effect_count)
            for index in range(envelope.header.record_count):
                posting = posting_of(
                    SequenceNumber(first + place),
                    TimestampNs(timestamp_ns + place),
                    envelope.record(index),
                    results[limits.RESULT_BYTES * place :][: limits.RESULT_BYTES],
                    own.get(index, ()),
                )
                if posting.amount:
                    self._moved[posting.sequence_number] = posting
                place += 1
            effects_before += effect_count

    def __iter__(self) -> Iterator[Citation]:
        return iter(self._moved.values())

    def of(self, block: bytes) -> bytes:
        """Returns the encoded details of the earlier payments that `block` corrects."""
        return b"".join(
            self._moved.get(number, Citation(number)).encode()
            for number in cited_sequences(Block.parse(block))
        )


def _effects_by_index(effects: bytes, first: int, count: int) -> dict[int, list[bytes]]:
    """Groups one envelope's effects by the index of the record that caused them."""
    by_index: dict[int, list[bytes]] = {}
    for number in range(first, first + count):
        effect = effects[limits.EFFECT_BYTES * number :][: limits.EFFECT_BYTES]
        by_index.setdefault(_EFFECT.unpack_from(effect)[2], []).append(effect)
    return by_index
