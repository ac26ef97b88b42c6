"""The records that charge for usage, in a form that is cheap to build and to encode.

Each form produces the same bytes as the ledger's record class of its kind. For the two records of
a hold, that class also validates any unusual value, so the errors are the same too.
"""

import struct
from dataclasses import dataclass, replace
from hashlib import sha256
from typing import Final

from tallystick import limits
from tallystick.building.draft import build
from tallystick_ledger.encoding import continuation_records
from tallystick_ledger.encoding.continuation_records import CONT_DOMAIN
from tallystick_ledger.ids import NO_ID, AccountId, HoldId, MandateId, TimestampNs
from tallystick_ledger.limits import (
    CONT_PAYLOAD_BYTES,
    ID_BYTES,
    MAX_U64,
    MAX_U128,
    NONCE_BYTES,
    RECORD_BYTES,
)
from tallystick_ledger.records import (
    Capture,
    CaptureSource,
    CardTerms,
    Destination,
    Flags,
    Kind,
    Meter,
    Reserve,
    ReserveMode,
    SignedQuote,
)
from tallystick_ledger.records.pricing_terms import TERMS_CONTS

NO_MANDATE: Final = MandateId(NO_ID)
_U128_BYTES: Final = 16
_UNIQUE: Final = int(Flags.UNIQUE)
_MANDATED: Final = int(Flags.MANDATED)
_FINAL: Final = int(Flags.FINAL)
_BEFORE_MANDATE: Final = CardTerms.LAYOUT.slice_of("mandate").start  # the last field
# A CONT record is its kind, a payload and a nonce. `pack` cuts or pads each value to its field.
_CONT: Final = int(Kind.CONT)
_pack_cont: Final = struct.Struct(f"<H6x{CONT_PAYLOAD_BYTES}s{NONCE_BYTES}s").pack
_pack_reserve: Final = Reserve.LAYOUT.whole.pack
_pack_capture: Final = Capture.LAYOUT.whole.pack
_pack_meter: Final = Meter.LAYOUT.whole.pack
_KEYED_AND_DATED: Final = int(Flags.UNIQUE | Flags.DATED)
# By the identity of the terms, which an entry keeps alive. Hashing them costs as much as encoding.
_ENCODED_TERMS: Final[dict[int, tuple[CardTerms, ReserveMode, bytes]]] = {}


@dataclass(slots=True)
class ReserveRecord:
    """A `Reserve` whose mandate is separate, so that all payers can share one `terms` object."""

    payer_account: AccountId
    payee_account: AccountId
    maximum: int
    expires_at_ns: TimestampNs
    reference: int = 0
    unique: bool = False
    terms: CardTerms | None = None
    quote: SignedQuote | None = None
    destination: Destination | None = None
    mandate: MandateId = NO_MANDATE

    def check(self) -> None:
        """Raises `InvalidArgument` unless the record is valid."""
        payer, payee, mandate = self.payer_account, self.payee_account, self.mandate
        is_ordinary = (
            type(payer) is type(payee) is bytes
            and type(mandate) is bytes
            and len(payer) == len(payee) == len(mandate) == ID_BYTES
            and payer != payee
            and type(self.maximum) is type(self.reference) is type(self.expires_at_ns) is int
            and 0 < self.maximum <= MAX_U128
            and bool(self.unique) <= self.reference <= MAX_U128
            and 0 <= self.expires_at_ns <= MAX_U64
            and self.destination is None
            and not (self.terms and self.terms.debt_limit)
        )
        if not is_ordinary:
            self.to_record()

    def to_record(self) -> Reserve:
        return build(
            Reserve,
            self.payer_account,
            self.payee_account,
            self.maximum,
            self.expires_at_ns,
            self.reference,
            self.unique,
            self.terms and build(replace, self.terms, mandate=self.mandate),
            self.quote,
            self.destination,
        )

    @property
    def nonce_bytes(self) -> int:
        if self.terms is None:
            return NONCE_BYTES
        return NONCE_BYTES * (1 + TERMS_CONTS + (self.quote.cont_count if self.quote else 0))

    def encode(self, nonces: bytes, /) -> bytes:
        if self.terms is None:
            return self.to_record().encode(nonces)
        _, mode, content = _ENCODED_TERMS.get(id(self.terms)) or _encode_terms(self.terms)
        content += self.mandate
        if self.quote is not None:
            content = content.ljust(TERMS_CONTS * CONT_PAYLOAD_BYTES, b"\0") + self.quote.encode()
        conts = _encode_conts(content, nonces)
        head = _pack_reserve(
            Reserve.KIND,
            (_UNIQUE if self.unique else 0) | (_MANDATED if self.mandate != NO_ID else 0),
            len(conts) // RECORD_BYTES,
            mode,
            self.payer_account,
            self.payee_account,
            self.maximum.to_bytes(_U128_BYTES, "little"),
            self.reference.to_bytes(_U128_BYTES, "little"),
            self.expires_at_ns,
            sha256(CONT_DOMAIN + conts).digest(),
            nonces,
        )
        return head + conts


def _encode_terms(terms: CardTerms) -> tuple[CardTerms, ReserveMode, bytes]:
    if len(_ENCODED_TERMS) >= limits.MAX_PREPARED:
        _ENCODED_TERMS.clear()
    mode = ReserveMode.CARD if terms.quote == NO_ID else ReserveMode.QUOTE
    entry = terms, mode, terms.encode()[:_BEFORE_MANDATE]
    if type(terms.tiers) is type(terms.regions) is tuple:  # a list could change
        _ENCODED_TERMS[id(terms)] = entry
    return entry


@dataclass(slots=True)
class PricedCapture:
    """A `Capture` of usage that the SDK has priced. `usage` is an encoded `ServedUsage`."""

    hold: HoldId
    amount: int
    source: CaptureSource
    final: bool
    usage: bytes

    def to_record(self) -> Capture:
        return Capture.decode(self.encode(b"\x01" * self.nonce_bytes))

    @property
    def nonce_bytes(self) -> int:
        return NONCE_BYTES * (1 + continuation_records.cont_count(len(self.usage)))

    def encode(self, nonces: bytes, /) -> bytes:
        if self.amount > MAX_U128:
            build(Capture, self.hold, self.amount, self.source)
        conts = _encode_conts(self.usage, nonces)
        head = _pack_capture(
            Capture.KIND,
            _FINAL if self.final else 0,
            len(conts) // RECORD_BYTES,
            self.source,
            self.hold,
            self.amount.to_bytes(_U128_BYTES, "little"),
            0,  # delivered
            0,  # occurred_at_ns
            sha256(CONT_DOMAIN + conts).digest(),
            nonces,
        )
        return head + conts


def meter_record_count(content: bytes) -> int:
    return 1 + continuation_records.cont_count(len(content))


def encode_dated_meter(
    payer: AccountId,
    payee: AccountId,
    amount: int,
    key: int,
    occurred_at_ns: int,
    content: bytes,
    nonces: bytes,
) -> bytes:
    """Encodes a `Meter` with an idempotency key and the prices of its time, from valid values.

    `content` is the card, the model, the mandate, the tag and the encoded usage.
    """
    conts = _encode_conts(content, nonces)
    head = _pack_meter(
        Meter.KIND,
        _KEYED_AND_DATED,
        len(conts) // RECORD_BYTES,
        CaptureSource.PROVIDER_REPORTED,
        False,  # by_quote
        payer,
        payee,
        amount.to_bytes(_U128_BYTES, "little"),
        key.to_bytes(_U128_BYTES, "little"),
        occurred_at_ns,
        sha256(CONT_DOMAIN + conts).digest(),
        nonces,
    )
    return head + conts


def _encode_conts(content: bytes, nonces: bytes) -> bytes:
    """Returns the CONT records of `content`. The first nonce is their head's."""
    conts = b""
    while content:
        nonces = nonces[NONCE_BYTES:]
        conts += _pack_cont(_CONT, content, nonces)
        content = content[CONT_PAYLOAD_BYTES:]
    return conts
