"""Checks and prices the events of `payments.meter_many`, and encodes their records.

`ModelPrices` and `encode_dated_meter` give the amounts and the bytes of `payments.meter`, without
an object for each record.
"""

import operator
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache

from tallystick.building.draft import build
from tallystick.building.references import key_to_pay_with, tag_id
from tallystick.building.usage_events import UsageEvent
from tallystick.errors import InvalidArgument, RecordRefused
from tallystick.errors.refusals import record_refused, unsent_receipt
from tallystick.holding._prices_fast_path import ModelPrices
from tallystick.holding._records_fast_path import encode_dated_meter, meter_record_count
from tallystick.prices.errors import UsageRefused
from tallystick.prices.price_lines import STANDARD
from tallystick.prices.usage import Usage, parse_usage
from tallystick.reading.price_comparison import ListedCard
from tallystick.resources._seller_prices import Seller
from tallystick.resources._stated_usage import StatedUsage
from tallystick.texts.hexadecimal import bytes_of
from tallystick.texts.id_resolution import NamedIds
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import AccountId, CardId, MandateId, NameId
from tallystick_ledger.limits import ID_BYTES, MAX_RECORDS, MAX_U64, MAX_U128, NONCE_BYTES


@dataclass(slots=True)
class UsageRow(StatedUsage):
    """A valid event, at the position `index` of its batch. `content` is for its CONT records."""

    usage: Usage
    index: int
    key: int
    tag: bytes
    mandate: MandateId
    amount: int = 0
    content: bytes = b""


class EventReader:
    """Checks the events of one batch. It reads the address book once, and hashes a tag once."""

    def __init__(self, ids: NamedIds, payee: AccountId) -> None:
        self._ids = ids
        self._payee = payee
        self._book = ids.book
        self._tag = cache(tag_id)

    def _account(self, account: AccountId | str) -> AccountId:
        """Resolves an account without suggesting a similar name, which is slow in a large book."""
        if not isinstance(account, str):
            return account
        if found := self._book.find_account(account) or bytes_of(account):
            return AccountId(found)
        raise InvalidArgument(
            f"{account!r} is neither an account in the address book nor an ID.",
            advice="Import the customer, or add its account with `tallystick account add`.",
        )

    def read(self, index: int, event: UsageEvent) -> UsageRow:
        """Returns an event's row, or raises `InvalidArgument`."""
        try:
            row = UsageRow(
                self._account(event.account),
                self._payee,
                event.model,
                _usage_of(event.usage),
                event.tier,
                event.region,
                operator.index(event.occurred_at_ns),
                index,
                key_to_pay_with(event.key),
                self._tag(event.tag),
                self._ids.plain(MandateId, event.mandate),
            )
        except (AttributeError, TypeError, UnicodeError, UsageRefused) as error:
            problem = error.message.removesuffix(".") if isinstance(error, UsageRefused) else error
            raise InvalidArgument(
                f"Invalid event: {problem}.", advice="Counts and times must be whole numbers."
            ) from error
        if invalid := _invalid_field(row):
            raise InvalidArgument(f"Invalid {invalid} in the event {event.key!r}.")
        return row


def _usage_of(usage: Mapping[str, int] | Usage | str) -> Usage:
    if isinstance(usage, str):
        return parse_usage(usage)
    if isinstance(usage, Usage):
        return usage
    if not usage.keys():  # unlike a count of zero, this is a fault of the sender
        raise InvalidArgument("The event's usage names no meter.")
    return Usage(usage)


def _invalid_field(row: UsageRow) -> str:
    if type(row.payer) is not bytes or len(row.payer) != ID_BYTES or row.payer == row.payee:
        return "account"
    if type(row.mandate) is not bytes or len(row.mandate) != ID_BYTES:
        return "mandate"
    if not 0 < row.dated_at_ns <= MAX_U64:
        return "occurred_at_ns"
    are_texts = _is_text(row.model) and _is_text(row.tier) and _is_text(row.region)
    return "" if are_texts else "model, tier or region"


def _is_text(value: object) -> bool:
    return isinstance(value, str) and value.isprintable()


@dataclass(slots=True)
class BatchPrices:
    """The cards that a batch needs: the seller's by model, and those of limited mandates."""

    seller: Seller
    by_model: Mapping[str, Sequence[ListedCard]]
    by_mandate: Mapping[MandateId, ListedCard]
    _prepared: dict[tuple[CardId, str], tuple[NameId, ModelPrices]] = field(default_factory=dict)

    def price(self, row: UsageRow) -> None:
        """Sets a row's `amount` and `content`.

        Raises:
            InvalidArgument, Unpriced: No single card prices the usage at its time.
            CardRefused: The mandate's card does not apply at that time.
        """
        at_ns, card = row.dated_at_ns, self.by_mandate.get(row.mandate)
        if card is None:
            card = self.seller.card_at(self.by_model[row.model], row.model, at_ns)
        elif not card.row.is_effective(at_ns):
            raise unsent_refusal(Code.CARD_NOT_EFFECTIVE)
        key = card.row.card, row.model
        if key not in self._prepared:
            model = card.model(row.model)
            self._prepared[key] = model, ModelPrices(card, model)
        model, prices = self._prepared[key]
        amount, usage = build(
            prices.price, row.usage, row.tier or STANDARD, row.region, None, at_ns
        )
        if amount > MAX_U128:
            raise InvalidArgument(f"The usage {row.usage} costs more than any account can hold.")
        row.amount, row.content = amount, card.row.card + model + row.mandate + row.tag + usage


def unsent_refusal(code: Code) -> RecordRefused:
    """Returns the error that the ledger would give for a record that is not sent."""
    return record_refused(code, 0, 0, unsent_receipt(code))


def encode_envelopes(
    rows: Iterable[UsageRow], random_bytes: Callable[[int], bytes]
) -> Iterator[bytes]:
    """Yields the records of priced rows, in as few envelopes as hold them."""
    envelope: list[tuple[UsageRow, int]] = []
    record_count = 0
    for row in rows:
        count = meter_record_count(row.content)
        if record_count + count > MAX_RECORDS:
            yield _encode(envelope, random_bytes(record_count * NONCE_BYTES))
            envelope, record_count = [], 0
        envelope.append((row, count))
        record_count += count
    if envelope:
        yield _encode(envelope, random_bytes(record_count * NONCE_BYTES))


def _encode(rows: Iterable[tuple[UsageRow, int]], nonces: bytes) -> bytes:
    records, end = [], 0
    for row, record_count in rows:
        start, end = end, end + record_count * NONCE_BYTES
        head = row.payer, row.payee, row.amount, row.key, row.dated_at_ns
        records.append(encode_dated_meter(*head, row.content, nonces[start:end]))
    return b"".join(records)
