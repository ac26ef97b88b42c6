"""Converts an account's history entries to postings, the individual changes to its balances.

An account has four balances: debits and credits, each pending and posted. A *posting* changes the
pending balance, the posted balance, or both, on one side. It comes from a record (TRANSFER,
RESERVE) or from an effect that the ledger computed (CAPTURE, EXPIRY).

Every record kind and effect cause must be in `OF_RECORDS`, `OF_EFFECTS` or `MOVE_NOTHING`. Anything
else raises, so that no amount is silently omitted.

EXTEND, TOP_UP and captures identify a hold or channel but no account, and captures omit the model.
Both come from the earlier RESERVE or CHANNEL (`Step.learned`). The model is known only if that
record's CONTs were read.

Source: semantics.md section 3, format.md sections 6 and 7.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Final, TypeAlias

from tallystick.errors import TallystickError
from tallystick.reading.history import HistoryRecord
from tallystick_ledger.ids import (
    AccountId,
    EnvelopeId,
    PublicKey,
    SequenceNumber,
    TimestampNs,
    issuance_account,
)
from tallystick_ledger.limits import ID_BYTES
from tallystick_ledger.records import (
    RECORD_TYPES,
    Booking,
    Burn,
    Capture,
    CaptureSource,
    Channel,
    Extend,
    Issue,
    Kind,
    Meter,
    Raw,
    Record,
    Refund,
    Reprice,
    Reserve,
    TopUp,
    Transfer,
)
from tallystick_ledger.results import Cause, Effect


class UnknownMovement(TallystickError):  # noqa: N818 - a public name
    """A record or effect moves funds in a way that this version does not support."""

    code = "UNKNOWN_MOVEMENT"
    default_advice = "Upgrade tallystick to a version that supports it."


class Side(StrEnum):
    DEBIT = "debit"
    CREDIT = "credit"


class Authority(StrEnum):
    PAYER = "payer-signed"
    PAYEE = "payee-claimed"
    RULE = "rule"  # applied automatically, such as on expiry


@dataclass(frozen=True, slots=True)
class Rule:
    """How a kind of record or effect changes the pending and posted balances, each as a factor of
    +1, -1 or 0.
    """

    pending: int
    posted: int
    authority: Authority


_POST: Final = Rule(0, +1, Authority.PAYER)
_PIN: Final = Rule(+1, 0, Authority.PAYER)

_UNDER_MANDATE: Final = Rule(0, +1, Authority.PAYEE)

_OF_BOOKINGS: Final = {Booking.POSTED: _POST, Booking.PENDING: _PIN}
OF_RECORDS: Final[Mapping[Kind, Rule]] = {
    record.KIND: _OF_BOOKINGS[record.BOOKED]
    for record in RECORD_TYPES.values()
    if record.BOOKED in _OF_BOOKINGS
}
OF_EFFECTS: Final[Mapping[Cause, Rule]] = {
    Cause.CAPTURE: Rule(-1, +1, Authority.PAYEE),
    Cause.RELEASE: Rule(-1, 0, Authority.PAYEE),
    Cause.EXPIRY: Rule(-1, 0, Authority.RULE),
    Cause.VOUCHER: Rule(-1, +1, Authority.PAYER),  # the payer's channel key signed it
    Cause.CHANNEL_CLOSE: Rule(-1, 0, Authority.PAYEE),
    Cause.METER: _POST,  # signed by the payer, or by the payee under a mandate
    # Corrections are signed by the original payee, who is the payer of this posting.
    Cause.REFUND: _POST,
    Cause.DISPUTE: _POST,
    Cause.REPRICE: _POST,
    Cause.GRANT_RETURN: Rule(0, +1, Authority.RULE),
    Cause.CLAW_BACK: _POST,  # the sponsor signs, and the funds are its own
    Cause.GRANT: _POST,
    Cause.PIN: _PIN,
    Cause.INCREASE: _PIN,
    # Netting offsets the members' debts automatically.
    Cause.NETTING: Rule(0, +1, Authority.RULE),
    Cause.NETTED: Rule(-1, +1, Authority.RULE),
    Cause.POSITION: Rule(+1, 0, Authority.RULE),
    # A claim affects no balance until it is paid.
    Cause.CLAIM: Rule(0, 0, Authority.PAYEE),
    Cause.PAY_CLAIM: _POST,
    Cause.EXCHANGE: _POST,  # the maker signed the quote; the other half is the TRANSFER itself
}
# The part of a CAPTURE beyond the hold, which the payer authorized through the debt limit.
_BEYOND: Final = Rule(0, +1, Authority.PAYEE)
# The causes with which a payee refunds a payment to each of its sources.
GIVES_BACK: Final = frozenset({Cause.REFUND.name, Cause.DISPUTE.name, Cause.REPRICE.name})
# The causes that bills count as charges, and the usage sources that they count as estimates.
CHARGES: Final = frozenset({"CAPTURE", "METER", "VOUCHER", "PAY_CLAIM"})
ESTIMATES: Final = frozenset(each.name for each in CaptureSource if each.is_estimate)
# Kinds that move nothing directly. CAPTURE, METER, REFUND and the like act through effects.
MOVE_NOTHING: Final = frozenset(
    {record.KIND for record in RECORD_TYPES.values() if record.BOOKED is Booking.NOTHING}
    | {Kind.CONT}
)
# Kinds whose fields are still needed: the usage time, the reference and the cited record.
_WITH_METADATA: Final = frozenset(
    {Kind.CAPTURE, Kind.METER, Kind.REFUND, Kind.REPRICE, Kind.DISPUTE_ANSWER}
)
_IGNORED: Final = MOVE_NOTHING - _WITH_METADATA
_Dated: TypeAlias = Capture | Meter | Refund | Reprice
_ORIGIN: Final = slice(8, 24)  # the hold or channel ID in the records below
_NAMES_ORIGIN: Final = frozenset(
    {Kind.CAPTURE, Kind.RELEASE, Kind.VOUCHER, Kind.CHANNEL_CLOSE, Kind.EXTEND, Kind.TOP_UP}
)
# Effects that an expiry sweep can attach to an unrelated record.
_SWEEPS: Final = frozenset({Cause.EXPIRY, Cause.CHANNEL_CLOSE, Cause.GRANT_RETURN})
# Effects whose origin is a deferred unit, not a hold or channel. The same applies to the RELEASE of
# a POSITION by a FAIL, which is recognized through `Step.learned`.
_NETTING: Final = frozenset({Cause.NETTING, Cause.NETTED, Cause.POSITION})
_CHARGES_OF_HOLDS: Final = frozenset({Cause.CAPTURE, Cause.CLAIM, Cause.PAY_CLAIM})
_NOTHING: Final = bytes(ID_BYTES)


@dataclass(frozen=True, slots=True)
class Origin:
    """The details of a hold or channel that later postings need.

    `side` is this account's. `model` comes from a priced hold, or empty if unknown.
    """

    side: Side
    counterparty: AccountId
    model: bytes = b""
    has_expired: bool = False


# A sentinel that marks an origin as a deferred unit.
_UNIT: Final = Origin(Side.DEBIT, AccountId(b""))


@dataclass(frozen=True, slots=True)
class Posting:
    """One change to an account's pending or posted balance.

    Attributes:
        sequence: The sequence number of the record at which it occurred.
        part: Its index among this account's postings for that record, from 0.
        timestamp_ns: When it was booked, which is the record's timestamp.
        occurred_at_ns: When the usage occurred according to the payee, or 0 if unknown.
        cause: The name of the record's kind or the effect's cause.
        side: Debit or credit.
        pending: The multiplier of `amount` for the pending balance: +1, 0 or -1.
        posted: The multiplier of `amount` for the posted balance: +1 or 0.
        amount: The amount, in minor units.
        authority: The party that vouches for the amount.
        counterparty: The other account, or empty if not yet known.
        origin: The hold, channel or mandate, or empty.
        end_state: How the origin ended, if it did here: captured, released, expired or closed.
        source: The party that counted the usage of a CAPTURE or METER.
        card: The rate card that priced or repriced the charge, or empty.
        model: The name ID of the model, or empty if unknown.
        grant: The grant that paid or was clawed back, or empty.
        envelope_id: The record's envelope. Empty, like `signer`, if the record is unrelated.
        signer: The key that signed the record.
        reference: The record's reference, or 0.
        cited: The sequence number of the payment that this refunds, or 0.
    """

    sequence: SequenceNumber
    part: int
    timestamp_ns: TimestampNs
    occurred_at_ns: int
    cause: str
    side: Side
    pending: int
    posted: int
    amount: int
    authority: Authority
    counterparty: bytes
    origin: bytes = b""
    end_state: str = ""
    source: str = ""
    card: bytes = b""
    grant: bytes = b""
    model: bytes = b""
    envelope_id: bytes = b""
    signer: bytes = b""
    reference: int = 0
    cited: int = 0

    @property
    def posted_change(self) -> int:
        """The signed change to the posted balance, in minor units."""
        return self.posted * (self.amount if self.side is Side.CREDIT else -self.amount)


@dataclass(frozen=True, slots=True)
class Step:
    """The postings of one history entry, in order, and the hold or channel details that the entry
    added or changed, by ID.
    """

    postings: tuple[Posting, ...] = ()
    learned: Mapping[bytes, Origin] = field(default_factory=dict)


@dataclass(slots=True)  # not frozen, which would double the time to create one
class _PartialPosting:
    """A posting without the fields that come from its history entry."""

    cause: str
    rule: Rule
    side: Side
    amount: int
    counterparty: bytes
    origin: bytes = b""
    end_state: str = ""
    card: bytes = b""
    grant: bytes = b""
    model: bytes = b""
    is_of_record: bool = True


def postings_of(entry: HistoryRecord, account: AccountId, origins: Mapping[bytes, Origin]) -> Step:
    """Returns the postings (balance changes) that one history entry causes on an account.

    `origins` has the holds and channels from all earlier entries.

    Raises:
        UnknownMovement: The record kind or an effect's cause has no posting rule.
        LedgerError: The record cannot be decoded.
    """
    learned: dict[bytes, Origin] = {}
    moves = [
        move
        for effect in entry.effects
        for move in _effect_moves(effect, entry, account, {**origins, **learned}, learned)
    ]
    record = _executed_record(entry)
    if record is not None:
        moves += _record_moves(record, entry, account, {**origins, **learned}, learned)
    postings = []
    for part, move in enumerate(moves):
        known = record if move.is_of_record else None
        postings.append(
            Posting(
                entry.sequence,
                part,
                entry.timestamp_ns,
                known.occurred_at_ns if isinstance(known, _Dated) else 0,
                move.cause,
                move.side,
                move.rule.pending,
                move.rule.posted,
                move.amount,
                move.rule.authority,
                move.counterparty,
                move.origin,
                move.end_state,
                known.source.name if isinstance(known, Capture | Meter) else "",
                move.card,
                move.grant,
                move.model,
                (entry.envelope_id or EnvelopeId(b"")) if move.is_of_record else b"",
                (entry.signer or PublicKey(b"")) if move.is_of_record else b"",
                getattr(known, "reference", 0),
                getattr(known, "cited", 0),
            )
        )
    fresh = {key: value for key, value in learned.items() if origins.get(key) != value}
    return Step(tuple(postings), fresh)


def is_split(entry: HistoryRecord) -> bool:
    """Whether grants fund part of a RESERVE or EXTEND, so that its effects give each share."""
    return any(effect.cause in {Cause.PIN, Cause.INCREASE} for effect in entry.effects)


def _executed_record(entry: HistoryRecord) -> Record | None:
    """Returns the entry's record if it took effect and is relevant to postings."""
    if not (entry.ok and entry.data):
        return None
    if entry.kind in _IGNORED:
        return None
    record = entry.record
    if record is None or isinstance(record, Raw):
        raise UnknownMovement(f"Unsupported record kind: {entry.kind:#06x}.")
    return record


def _effect_moves(
    effect: Effect,
    entry: HistoryRecord,
    account: AccountId,
    origins: Mapping[bytes, Origin],
    learned: dict[bytes, Origin],
) -> Iterator[_PartialPosting]:
    rule = OF_EFFECTS.get(effect.cause)
    if rule is None:
        raise UnknownMovement(f"Unsupported effect cause: {effect.cause.name}.")
    kind = entry.kind if entry.ok else None
    is_own = kind in _NAMES_ORIGIN and entry.data[_ORIGIN] == effect.origin
    is_swept = effect.cause in _SWEEPS and not is_own
    if effect.cause is Cause.METER and effect.origin != _NOTHING:
        rule = _UNDER_MANDATE
    is_netting = effect.cause in _NETTING or origins.get(effect.origin) == _UNIT
    if is_swept or is_netting:
        rule = Rule(rule.pending, rule.posted, Authority.RULE)
    debit, credit = effect.debit_account, effect.credit_account
    for side, mine, other in ((Side.DEBIT, debit, credit), (Side.CREDIT, credit, debit)):
        if mine == account:
            origin = b"" if is_netting or effect.origin == _NOTHING else effect.origin
            if effect.cause is Cause.POSITION:
                learned[effect.origin] = _UNIT
            known = origins.get(effect.origin)
            # The payee's counterparty is the payer, not a grant or an account that pays the claim.
            # A mandate is not a hold, so skip it.
            is_from_payer = effect.grant == _NOTHING and effect.cause is not Cause.PAY_CLAIM
            tells = side is Side.DEBIT or is_from_payer
            if origin and effect.cause is not Cause.METER and tells:
                before = known or _UNIT
                has_expired = before.has_expired or effect.cause is Cause.EXPIRY
                model = before.model or _reserved_model(effect, entry)
                learned[effect.origin] = Origin(side, other, model, has_expired)
            move = _PartialPosting(
                effect.cause.name,
                rule,
                side,
                effect.amount - effect.beyond,
                other,
                origin,
                "" if is_netting else _end_state(effect, entry),
                _id_or_empty(effect.card),
                _id_or_empty(effect.grant),
                _model(effect, entry, known),
                not is_swept,
            )
            if move.amount or not effect.beyond:
                yield move
            if effect.beyond:
                yield replace(move, rule=_BEYOND, amount=effect.beyond, end_state="")


def _model(effect: Effect, entry: HistoryRecord, known: Origin | None) -> bytes:
    """Returns a charge's model, from its METER record or its hold's RESERVE record, if known."""
    if effect.cause in _CHARGES_OF_HOLDS and known is not None:
        return known.model
    record = entry.record if effect.cause is Cause.METER else None
    return _id_or_empty(record.model) if isinstance(record, Meter) else b""


def _reserved_model(effect: Effect, entry: HistoryRecord) -> bytes:
    """Returns the model of a grant-funded hold, from the RESERVE record whose PIN effect reserved
    the grant's funds.
    """
    record = entry.record if effect.cause is Cause.PIN and entry.ok else None
    terms = record.terms if isinstance(record, Reserve) else None
    return b"" if terms is None else terms.model


def _end_state(effect: Effect, entry: HistoryRecord) -> str:
    if effect.cause is Cause.EXPIRY:
        return "expired"
    if effect.cause is Cause.CHANNEL_CLOSE:
        return "closed"
    if effect.cause is Cause.RELEASE:
        return "captured" if entry.kind == Kind.CAPTURE else "released"
    if effect.cause is Cause.CAPTURE:
        record = entry.record
        is_last = isinstance(record, Capture) and record.final
        frees = any(each.cause is Cause.RELEASE for each in entry.effects)
        return "captured" if is_last and not frees else ""
    return ""


def _record_moves(
    record: Record,
    entry: HistoryRecord,
    account: AccountId,
    origins: Mapping[bytes, Origin],
    learned: dict[bytes, Origin],
) -> Iterator[_PartialPosting]:
    kind = record.KIND
    if kind in MOVE_NOTHING:
        return
    rule = OF_RECORDS.get(kind)
    if rule is None:
        raise UnknownMovement(f"Unsupported record kind: {kind.name}.")
    if is_split(entry):
        return
    if isinstance(record, Extend | TopUp):
        amount = record.additional if isinstance(record, Extend) else record.amount
        origin = bytes(entry.data[_ORIGIN])
        known = origins.get(origin)
        side, other = (known.side, known.counterparty) if known else (Side.CREDIT, AccountId(b""))
        if amount:
            yield _PartialPosting(kind.name, rule, side, amount, other, origin)
        return
    debit, credit, amount = _debit_and_credit(record)
    terms = record.terms if isinstance(record, Reserve) else None
    for side, mine, other in ((Side.DEBIT, debit, credit), (Side.CREDIT, credit, debit)):
        if mine == account:
            if entry.made:
                learned[entry.made] = Origin(side, other, terms.model if terms else b"")
            yield _PartialPosting(kind.name, rule, side, amount, other, entry.made)


def _debit_and_credit(record: Record) -> tuple[AccountId, AccountId, int]:
    match record:
        case Issue():
            return issuance_account(record.unit), record.credit_account, record.amount
        case Burn():
            return record.debit_account, issuance_account(record.unit), record.amount
        case Transfer():
            return record.debit_account, record.credit_account, record.amount
        case Reserve():
            return record.payer_account, record.payee_account, record.maximum
        case Channel():
            return record.payer_account, record.payee_account, record.deposit
        case _:
            raise UnknownMovement(
                f"{type(record).__name__} does not have a debit and a credit account."
            )


def _id_or_empty(data: bytes) -> bytes:
    return b"" if data == _NOTHING else data
