"""Collects what the ledger knows about a provider's account, and saves it for offline use.

An evidence file has a signed receipt for each payment, and the members file to verify them with.
Its `context` is not signed: prices and names are outside the account's history, and no receipt
can prove that a hold is still open. Nor can the file prove that it contains every payment.
"""

from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import Annotated, Final, Literal, TypeAlias

from pydantic import BaseModel, BeforeValidator, Field, PlainSerializer, ValidationError

from tallystick import limits
from tallystick.client import Client
from tallystick.environment import MACHINE
from tallystick.errors import InvalidArgument, ProtocolError, TallystickError
from tallystick.prices.limits import MAX_UNIT_EXPONENT
from tallystick.reading.history import HistoryFilter, HistoryRecord, Outcome
from tallystick.reading.price_comparison import ListedCard
from tallystick.statements import commission
from tallystick.texts.text_files import read_text, write_text
from tallystick.texts.timestamps import LAST_NS
from tallystick_ledger import pricing
from tallystick_ledger.errors import LedgerError, ProofError
from tallystick_ledger.genesis import Genesis
from tallystick_ledger.governance.members_file import MembersFile
from tallystick_ledger.ids import NO_ID, AccountId, CardId, NameId, SequenceNumber
from tallystick_ledger.limits import RECORD_BYTES
from tallystick_ledger.proofs.receipts import SignedReceipt
from tallystick_ledger.records import Capture, Extend, Kind, Mandate, Meter, PayClaim, Reserve
from tallystick_ledger.records.pricing_terms import TERMS_CONTS
from tallystick_ledger.records.quote import SignedQuote
from tallystick_ledger.results import Cause

FORMAT: Final = "tallystick/evidence/v1"
# Where records name their hold and their parties. A claim has the ID of its hold.
_HOLD: Final[dict[int | None, slice]] = {
    Kind.CAPTURE: Capture.LAYOUT.slice_of("hold"),
    Kind.EXTEND: Extend.LAYOUT.slice_of("hold"),
    Kind.PAY_CLAIM: PayClaim.LAYOUT.slice_of("claim"),
}
_PAYER: Final[dict[int | None, slice]] = {
    each.KIND: each.LAYOUT.slice_of("payer_account") for each in (Mandate, Meter)
}
_PAYEE: Final = Reserve.LAYOUT.slice_of("payee_account")
_ENDINGS: Final[dict[Cause, Literal["released", "expired"]]] = {
    Cause.RELEASE: "released",
    Cause.EXPIRY: "expired",
}
_FEW_QUOTES: Final = 100  # below this number, expired quotes are not worth looking for

_FROM_HEX: Final = BeforeValidator(lambda text: bytes.fromhex(str(text)))
_TO_HEX: Final = PlainSerializer(bytes.hex, return_type=str)
_Card: TypeAlias = Annotated[CardId, _FROM_HEX, _TO_HEX]
_Name: TypeAlias = Annotated[NameId, _FROM_HEX, _TO_HEX]
_NO_NAME: Final = NameId(NO_ID)


class InvalidEvidence(TallystickError):  # noqa: N818 - named like InvalidArgument
    """An evidence file is malformed, or fails verification."""

    code = "INVALID_EVIDENCE"
    default_advice = (
        "Do not trust its contents. Check the genesis file, or save the evidence again."
    )


@dataclass(slots=True)
class Hold:
    """A hold of which the account is the payee. `card` is its rate card or quote, or zero.

    `tier` and `region` are the first that its terms permit. `maximum` includes extensions, and is
    None in the evidence files of earlier releases.
    """

    created_ns: int
    card: _Card = CardId(NO_ID)  # noqa: RUF009 - a constant
    model: _Name = _NO_NAME
    tier: _Name = _NO_NAME
    region: _Name = _NO_NAME
    state: Literal["open", "captured", "released", "expired"] = "open"
    maximum: int | None = None


@dataclass(frozen=True, slots=True)
class PriceLine:
    """A line of a rate card or quote. See `pricing.Line`."""

    model: _Name
    meter: _Name
    tier: _Name
    region: _Name
    above: int
    window: pricing.Window
    price: int
    same_as: _Name


@dataclass(frozen=True, slots=True)
class Prices:
    lines: tuple[PriceLine, ...]
    length_meters: tuple[_Name, ...]


@dataclass(frozen=True, slots=True)
class Fee:
    """A fee card with its rate in millionths, and the time from which it applies."""

    since_ns: int
    card: _Card
    rate: int


@dataclass(slots=True)
class Context:
    """The facts that explain an account's payments, as of `read_at_ns`.

    `has_claims` is false in files of earlier releases, which omit payments and waivers of claims.
    """

    account: Annotated[AccountId, _FROM_HEX, _TO_HEX]
    symbol: str
    exponent: Annotated[int, Field(ge=0, le=MAX_UNIT_EXPONENT)]
    read_at_ns: Annotated[int, Field(ge=0, le=LAST_NS)]
    holds: dict[Annotated[bytes, _FROM_HEX, _TO_HEX], Hold] = field(default_factory=dict)
    prices: dict[_Card, Prices] = field(default_factory=dict)
    names: dict[_Name, str] = field(default_factory=dict)
    fees: list[Fee] = field(default_factory=list)
    has_claims: bool = False


@dataclass(frozen=True, slots=True)
class Evidence:
    """An account's charges, settled claims and refunds, oldest first, with their context."""

    context: Context
    payments: list[HistoryRecord]


class _EvidenceFile(BaseModel):
    format: Literal["tallystick/evidence/v1"]
    context: Context
    members: str
    receipts: list[str]


def read_history(client: Client, account: AccountId) -> Iterator[HistoryRecord]:
    """Returns the records for a `Collector`."""
    return client.history(
        account,
        wanted=HistoryFilter(outcome=Outcome.EXECUTED),
        oldest_first=True,
        page_size=limits.MAX_PAGE_RECORDS,
        with_conts=True,
    )


class Collector:
    """Builds the evidence from an account's executed records, oldest first.

    Only the records that it keeps are decoded.
    """

    def __init__(
        self,
        client: Client,
        account: AccountId,
        symbol: str,
        exponent: int,
        needs_hold: Callable[[bytes, int], bool] | None = None,
    ) -> None:
        """`needs_hold` gets each hold's ID and time, and selects the calls to keep. Without it, the
        evidence has all holds and payments.
        """
        self.context: Final = Context(account, symbol, exponent, MACHINE.now_ns(), has_claims=True)
        self._client, self._needs_hold = client, needs_hold
        self._payments: dict[int, HistoryRecord] = {}
        self._rates: dict[CardId, int | None] = {}  # of the cards that the account pays by
        self._quotes: dict[CardId, SignedQuote] = {}
        self._max_quotes = _FEW_QUOTES

    def add(self, entry: HistoryRecord) -> None:
        context, kind = self.context, entry.kind
        for effect in entry.effects:
            if effect.origin in context.holds and effect.cause in _ENDINGS:
                context.holds[effect.origin].state = _ENDINGS[effect.cause]
        if not entry.ok:
            return
        if kind is Kind.RESERVE and entry.data[_PAYEE] == context.account:
            self._add_hold(entry)
        elif kind in _HOLD and (hold := context.holds.get(entry.data[_HOLD[kind]])):
            record = entry.record
            if isinstance(record, Capture) and record.final:
                hold.state = "captured"
            if isinstance(record, Extend):
                hold.maximum = (hold.maximum or 0) + record.additional
        elif kind in _PAYER and entry.data[_PAYER[kind]] == context.account:
            self._add_fee(entry)
        if kind in commission.KINDS and self._needs_payment(entry):
            self._payments[entry.sequence] = entry

    def _needs_payment(self, entry: HistoryRecord) -> bool:
        if self._needs_hold is None:
            return True
        if place := _HOLD.get(entry.kind):
            return entry.data[place] in self.context.holds
        return commission.cited_by(entry) in self._payments

    def _add_hold(self, entry: HistoryRecord) -> None:
        is_needed = self._needs_hold is None or self._needs_hold(entry.made, entry.timestamp_ns)
        has_quote = len(entry.conts) > TERMS_CONTS * RECORD_BYTES
        if not (is_needed or has_quote) or not isinstance(record := entry.record, Reserve):
            return
        if record.terms and record.quote:
            self._add_quote(record.terms.priced_by, record.quote, entry.timestamp_ns)
        if not is_needed:
            return
        hold = self.context.holds[entry.made] = Hold(entry.timestamp_ns, maximum=record.maximum)
        if terms := record.terms:
            hold.card, hold.model = terms.priced_by, terms.model
            hold.tier, hold.region = (*terms.tiers, _NO_NAME)[0], (*terms.regions, _NO_NAME)[0]
        if hold.card in self._quotes and hold.card not in self.context.prices:
            self.context.prices[hold.card] = _prices(self._quotes[hold.card].lines, ())

    def _add_quote(self, card: CardId, quote: SignedQuote, now_ns: int) -> None:
        """Keeps a quote while holds can use it, because only its first use has its prices."""
        if len(self._quotes) >= self._max_quotes:
            self._quotes = {x: y for x, y in self._quotes.items() if y.not_after_ns >= now_ns}
            self._max_quotes = _FEW_QUOTES + 2 * len(self._quotes)
        self._quotes[card] = quote

    def _add_fee(self, entry: HistoryRecord) -> None:
        record = entry.record
        if not isinstance(record, Mandate | Meter):
            return
        # A charge is the first to name a fee card if its mandate allows any card.
        if record.card not in self._rates:
            listed = self._read_card(record.card)
            self._rates[record.card] = commission.fee_rate(listed) if listed else None
        elif isinstance(record, Meter):
            return
        if (rate := self._rates[record.card]) is not None:
            self.context.fees.append(Fee(entry.timestamp_ns, record.card, rate))

    def _read_card(self, card: CardId) -> ListedCard | None:
        listed = None if card == NO_ID else self._client.cards.read(card)
        if listed:
            self.context.prices[card] = _prices(listed.lines, listed.row.length_meters)
        return listed

    def finish(self) -> Evidence:
        """Reads the rate cards and names that the kept records refer to."""
        context, payments = self.context, [*self._payments.values()]
        for card in {hold.card for hold in context.holds.values()} - context.prices.keys():
            self._read_card(card)
        lines = [line for prices in context.prices.values() for line in prices.lines]
        names = {name for line in lines for name in (line.meter, line.model)}
        names |= {hold.model for hold in context.holds.values()}
        for entry in payments:
            if isinstance(record := entry.record, Capture) and record.usage:
                names.update(meter for meter, _ in record.usage.lines)
        found = self._client.names.get(sorted(names - {_NO_NAME}))
        context.names = {name: registered.text for name, registered in found.items()}
        return Evidence(context, payments)


def _prices(lines: Iterable[pricing.Line], length_meters: tuple[NameId, ...]) -> Prices:
    names = [each.name for each in fields(PriceLine)]
    copied = (PriceLine(*(getattr(line, name) for name in names)) for line in lines)
    return Prices(tuple(copied), length_meters)


def save(
    client: Client,
    evidence: Evidence,
    path: Path,
    quorum: int | None,
    track: Callable[[Iterable[str], int], Iterable[str]],
) -> None:
    """Fetches a signed receipt for each payment, and writes the evidence file.

    `track` gets the receipts and their number, to show the progress.

    Raises:
        ConnectionFailed: Fewer than `quorum` nodes signed. The default is all of them.
        ProtocolError: A node has no valid receipt for a payment.
        OSError: The file cannot be written.
    """

    def fetch(entry: HistoryRecord) -> str:
        receipt = client.proofs.receipt(evidence.context.account, entry.sequence, quorum=quorum)
        if receipt is None:
            raise ProtocolError(f"A node returned no receipt for record {entry.sequence}.")
        return receipt.encode()

    with ThreadPoolExecutor(limits.RECEIPTS_AT_ONCE) as pool:
        receipts = [*track(pool.map(fetch, evidence.payments), len(evidence.payments))]
    members = client.proofs.members().encode()
    file = _EvidenceFile(
        format=FORMAT, context=evidence.context, members=members, receipts=receipts
    )
    write_text(path, file.model_dump_json(indent=1) + "\n", mode=0o600)


def load(
    path: Path,
    genesis: Genesis,
    quorum: int | None,
    track: Callable[[Iterable[str], int], Iterable[str]],
) -> Evidence:
    """Reads an evidence file and verifies its receipts against the genesis, offline.

    `track` gets the receipts and their number, to show the progress.

    Raises:
        InvalidArgument: The file cannot be read.
        InvalidEvidence: It is malformed, or a receipt is invalid, repeated, or signed by fewer than
            `quorum` nodes. The default is all of them.
    """
    text = read_text(path, max_bytes=limits.MAX_RECONCILED_BYTES, error_type=InvalidArgument)
    try:
        file = _EvidenceFile.model_validate_json(text)
    except ValidationError as error:
        first = error.errors()[0]
        where = ".".join(map(str, first["loc"])) or "the content"
        raise InvalidEvidence(f"Invalid evidence file {path}: {where}: {first['msg']}.") from error
    payments: list[HistoryRecord] = []
    part = "members"
    try:
        history = MembersFile.parse(file.members).verify(genesis)
        for number, encoded in enumerate(track(file.receipts, len(file.receipts)), 1):
            part = f"receipt {number}"
            receipt = SignedReceipt.parse(encoded)
            history.verify(receipt).require(quorum)
            payments.append(_receipt_to_record(receipt, payments[-1].sequence if payments else 0))
    except LedgerError as error:
        raise InvalidEvidence(f"{path} failed verification: {part}: {error}.") from error
    return Evidence(file.context, payments)


def _receipt_to_record(receipt: SignedReceipt, previous: int) -> HistoryRecord:
    """Converts a verified receipt to a history record that must follow the sequence number
    `previous`, or raises ProofError.
    """
    if receipt.sequence <= previous:
        raise ProofError(f"record {receipt.sequence} is repeated or out of order")
    entry = HistoryRecord(
        sequence=receipt.sequence,
        timestamp_ns=receipt.timestamp_ns,
        hold_expired=False,
        envelope_id=receipt.header.envelope_id,
        envelope_sequence=SequenceNumber(receipt.leaf.first_sequence),
        signer=receipt.header.signer,
        code=receipt.outcome.code,
        detail=receipt.outcome.detail,
        data=receipt.record[:RECORD_BYTES],
        effects=receipt.decoded_effects(),
        conts=receipt.record[RECORD_BYTES:],
    )
    if not entry.ok or entry.kind not in commission.KINDS:
        raise ProofError(f"record {receipt.sequence} is not an executed payment")
    return entry
