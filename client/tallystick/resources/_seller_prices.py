"""Finds the rate card that prices a usage, for `payments.meter` and `payments.meter_many`."""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Self, TypedDict

from tallystick.base.connection import Connection
from tallystick.base.rate_card_reader import CardReader
from tallystick.errors import InvalidArgument
from tallystick.keys.keyfile import Signer
from tallystick.reading.price_comparison import ListedCard
from tallystick.resources.accounts import Accounts
from tallystick.resources.cards import Cards
from tallystick.resources.names import Names
from tallystick.resources.rows import Rows
from tallystick.texts.escaping import for_shell
from tallystick.texts.hexadecimal import bytes_of
from tallystick.texts.timestamps import format_instant
from tallystick_ledger.config.toml_json_parsing import did_you_mean
from tallystick_ledger.ids import NO_ID, AccountId, CardId, MandateId, NameId, PrincipalId, UnitId
from tallystick_ledger.records import NameKind
from tallystick_ledger.state_rows import MandateRow


class ReadArguments(TypedDict):
    signer: Signer | None
    deadline_s: float | None


async def mandated_cards(
    connection: Connection, mandates: Sequence[MandateId], reading: ReadArguments
) -> dict[MandateId, CardId]:
    """Returns the card of each mandate that is limited to one."""
    rows = await Rows(connection).get(MandateRow, mandates, **reading) if mandates else []
    return {row.mandate: row.card for row in rows if row and row.card != NO_ID}


async def read_card(connection: Connection, card: CardId, reading: ReadArguments) -> ListedCard:
    listed = await Cards(connection).read(card, **reading)
    if listed is None:
        raise InvalidArgument(
            f"Rate card {card.hex()} not found.", advice="See `tallystick card list`."
        )
    return listed


@dataclass(frozen=True)
class Seller:
    """The owner of a payee's account, and the account's unit if that is known."""

    connection: Connection
    principal: PrincipalId
    unit: UnitId | None

    @classmethod
    async def of(
        cls, connection: Connection, payer: AccountId, payee: AccountId, reading: ReadArguments
    ) -> Self:
        """Reads the accounts.

        A payer cannot read another's account, so the owner is then taken from the account's name,
        `OWNER.UNIT`. A wrong guess is safe: the ledger refuses a card of anybody but the owner.

        Raises:
            InvalidArgument: The owner is unknown.
        """
        paying, paid = await Accounts(connection).get_many([payer, payee], **reading)
        if paid is not None:
            return cls(connection, paid.owner, paid.unit)
        book = connection.ids.known
        name = book.account_name(payee)
        if seller := book.principals.get(name.rpartition(".")[0]):
            return cls(connection, seller, None if paying is None else paying.unit)
        raise InvalidArgument(
            f"Cannot find the prices of {name}: its owner is unknown.",
            advice="Check the payee's account. A single charge can also name a card or a quote.",
        )

    async def cards(self, model: str, since_ns: int, reading: ReadArguments) -> list[ListedCard]:
        """Returns the cards for a model, by name or hex ID, that apply at `since_ns` or later."""
        ids = [NameId(bytes_of(model))]
        if len(ids[0]) != len(NO_ID):
            named = await Names(self.connection).find(NameKind.MODEL, [model], **reading)
            ids = [each.id for each in named]
        wanted = [
            (row, each)
            for each in ids
            for row in await Cards(self.connection)(owner=self.principal, model=each, **reading)
            if row.is_published
            and self.unit in (None, row.unit)
            and not 0 < row.superseded_from_ns <= since_ns
        ]
        listed = await CardReader(self.connection).load_listings(wanted, **reading)
        return [card for card in listed if not card.is_end]

    def card_at(self, cards: Sequence[ListedCard], model: str, at_ns: int) -> ListedCard:
        """Returns the only one of a model's `cards` that is in effect at a time.

        Raises:
            InvalidArgument: There is no such card, or there are several.
        """
        found = [card for card in cards if card.row.is_effective(at_ns)]
        if len(found) == 1:
            return found[0]
        advice = "Choose one from `tallystick card list` with --card, or withdraw the others."
        if not found:
            starts = [x for card in cards if (x := card.row.effective_from_ns) > at_ns]
            advice = f"Its next card applies from {_utc(min(starts))}." if starts else self._listing
        raise InvalidArgument(
            f"{self._name} has {len(found) or 'no'} rate cards in effect at {_utc(at_ns)} for "
            f"{model!r} in this account's unit.",
            advice=advice,
        )

    async def unsold_model_advice(self, model: str, reading: ReadArguments) -> str:
        """Explains why no card has a model: it is in another unit, or misspelled."""
        listing = await Cards(self.connection).compare(providers=[self.principal], **reading)
        if any(each.model_text == model for each in listing.offers):
            return f"It sells this model only in another unit. {self._listing}"
        sold = [x.model_text for x in listing.offers if self.unit in (None, x.card.row.unit)]
        return f"It sells no model of this name{did_you_mean(model, sold) or '.'} {self._listing}"

    @cached_property
    def _name(self) -> str:
        return self.connection.ids.known.principal_name(self.principal)

    @property
    def _listing(self) -> str:
        return f"See `tallystick card list --owner {for_shell(self._name)}`."


def _utc(at_ns: int) -> str:
    return f"{format_instant(at_ns)} UTC"
