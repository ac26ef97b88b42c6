"""Rate cards: `client.cards`.

    card = await client.cards.publish(unit, lines, length_meters=[prompt_tokens], effective_in_s=90)
    listing = await client.cards.compare("input=1500,output=200")

Published cards are immutable, and any key on the ledger can read them. Only the owner can read a
draft. `tallystick_ledger.pricing.price` prices usage exactly as the nodes do.
"""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from tallystick import limits
from tallystick.base.connection import Connection
from tallystick.base.rate_card_reader import CardReader
from tallystick.building.draft import Draft, build
from tallystick.errors import InvalidArgument, LookupFailed
from tallystick.keys.keyfile import Signer
from tallystick.prices.errors import Unpriced, UnpricedReason
from tallystick.prices.price_lines import STANDARD
from tallystick.prices.usage import Usage, parse_usage
from tallystick.reading.price_comparison import WITHDRAWN, ListedCard, Listing, offers_of
from tallystick.reading.row_codec import decode_present_rows
from tallystick.resources.base import Resource
from tallystick.resources.confirmed_reads import resolve_unit
from tallystick.resources.names import Names
from tallystick.results import Created
from tallystick.texts.id_resolution import Party
from tallystick.texts.name_validation import each_text
from tallystick.texts.timestamps import format_instant
from tallystick.transport.nodes import LIST_CARDS
from tallystick_ledger.ids import CardId, NameId, PrincipalId, TimestampNs, UnitId
from tallystick_ledger.limits import HASH_BYTES, MAX_CARD_LINES, MAX_RECORDS
from tallystick_ledger.proofs.merkle import root_of_hashes
from tallystick_ledger.records import Card, CardPublish, NameKind, Price, Record
from tallystick_ledger.signing.keys import SigningKey
from tallystick_ledger.state_rows import CardRow
from tallystick_proto.v1 import ledger_pb2

# The minimum notice is 60 s of log time, counted from when the card is applied.
DEFAULT_NOTICE_S: Final = 90.0
_NO_CARD = CardId(bytes(16))
_RECORDS_A_LINE: Final = 2
# The model and the meter of the one line on a card that withdraws another.
WITHDRAWAL_NAMES: Final = ((NameKind.MODEL, WITHDRAWN), (NameKind.METER, "request"))
# The lines that fit alongside a CARD with its length meters (up to 4 records) and CARD_PUBLISH.
LINES_PER_ENVELOPE: Final = (MAX_RECORDS - 5) // _RECORDS_A_LINE


class Cards(Resource):
    """Publishes, reads and compares rate cards."""

    def __init__(self, connection: Connection) -> None:
        super().__init__(connection)
        self._catalogue = CardReader(connection)
        self._names = Names(connection)

    async def __call__(
        self,
        *,
        owner: Party | None = None,
        model: NameId | str | None = None,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> list[CardRow]:
        """Lists published rate cards and the caller's drafts, sorted by ID.

        Args:
            owner: Only cards of this principal.
            model: Only cards with prices for this model's name ID.
            signer: Signs the request.
            deadline_s: Timeout in seconds for each request.
        """
        if owner is not None:
            owner = self._ids.principal(owner)
        if model is not None:
            model = self._ids.plain(NameId, model)
        found: list[CardRow] = []
        request = ledger_pb2.ListCardsRequest(
            owner=owner or b"", model=model or b"", page_size=limits.MAX_PAGE_RECORDS
        )
        while True:
            answer = await self._connection.call(LIST_CARDS, request, signer, deadline_s)
            found += decode_present_rows(CardRow, answer.rows)
            request.page_token = answer.page_token
            if not answer.page_token:
                return found

    async def get(
        self,
        cards: Sequence[CardId | str],
        *,
        stale: bool = False,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> list[CardRow | None]:
        """Retrieves published rate cards, or the caller's drafts, by ID.

        A superseded card stays readable after it has been pruned from the list of cards.

        Returns:
            The rows in order, with None for any card that the key cannot read.
        """
        ids = [self._ids.plain(CardId, card) for card in cards]
        return await self._catalogue.rows(ids, signer, deadline_s, stale=stale)

    async def read(
        self,
        card: CardId | str,
        *,
        model: NameId | str | None = None,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> ListedCard | None:
        """Retrieves a rate card with its prices and names, which are then cached.

        Args:
            card: The card's ID.
            model: Only include prices for this model's name ID.
            signer: Signs the request.
            deadline_s: Timeout in seconds for each request.

        Returns:
            The card, or None if it does not exist or the key cannot read it.
        """
        card = self._ids.plain(CardId, card)
        if model is not None:
            model = self._ids.plain(NameId, model)
        return await self._catalogue.read(card, model, signer, deadline_s)

    async def current(
        self,
        owner: Party,
        model: NameId | str,
        *,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> ListedCard:
        """Returns a provider's rate card that is currently in effect for a model.

        Call this before each request. The result is cached for 30 seconds, and new prices need at
        least a minute's notice, so a running service picks them up in time.

        Args:
            owner: The provider's principal, signer, or address book name.
            model: The model's name or ID.
            signer: Signs the request.
            deadline_s: Timeout in seconds for each request.

        Returns:
            The card with its prices for this model. If several are in effect, the newest.

        Raises:
            Unpriced: None of the provider's cards in effect includes the model.
        """
        whose = self._ids.principal(owner)
        kept, at_ns = self._connection.card_cache, self._connection.time_in(0)
        found = kept.current_card(whose, model, self._connection.environment.now_ns())
        if found is not None and found.row.is_effective(at_ns):
            return found
        read = partial(self._read_current, whose, model, signer, deadline_s)
        request = ("current card", whose, model)
        return await self._connection.shared_read(
            request, read, signer, deadline_s, lambda card: card.row.is_effective(at_ns)
        )

    async def _read_current(
        self,
        whose: PrincipalId,
        model: NameId | str,
        signer: Signer | SigningKey | None,
        deadline_s: float | None,
    ) -> ListedCard:
        kept, at_ns = self._connection.card_cache, self._connection.time_in(0)
        ids = [NameId(model)] if isinstance(model, bytes) else []
        if isinstance(model, str):
            named = await self._names.find(
                NameKind.MODEL, [model], signer=signer, deadline_s=deadline_s
            )
            ids = [each.id for each in named]
        found = [
            (row, each)
            for each in ids
            for row in await self(owner=whose, model=each, signer=signer, deadline_s=deadline_s)
        ]
        selling = [(row, each) for row, each in found if row.is_effective(at_ns)]
        if not selling:
            text = model if isinstance(model, str) else model.hex()
            name = self._ids.known.principal_name(whose)
            raise _missing_card_error(whose, name, text, [row for row, _ in found], at_ns)
        newest = max(selling, key=lambda each: each[0].effective_from_ns)
        (listed,) = await self._catalogue.load_listings([newest], signer, deadline_s)
        kept.set_current_card(whose, model, (newest[0].card, newest[1]))
        return listed

    async def compare(
        self,
        usage: Usage | str | None = None,
        *,
        models: Sequence[str] = (),
        providers: Sequence[str | PrincipalId] = (),
        tier: str = STANDARD,
        region: str = "",
        at_ns: TimestampNs | None = None,
        signer: Signer | SigningKey | None = None,
        deadline_s: float | None = None,
    ) -> Listing:
        """Compares what `usage` costs across providers and models, cheapest first.

        Args:
            usage: The usage to price, such as `input=1500,output=200`. None lists offers without
                prices.
            models: Only these models, by name.
            providers: Only these providers, by registered PROVIDER name or by principal.
            tier: The service tier. `standard` also matches cards without tiers.
            region: The serving region, or empty for any.
            at_ns: When the hold would be created, in Unix nanoseconds. Defaults to now. Cards that
                take effect later are listed without a price.
            signer: Signs the request.
            deadline_s: Timeout in seconds for each request.

        Returns:
            Priced offers, cheapest first, followed by unpriced offers with the reason for each.
        """
        models = each_text(models)
        providers = [providers] if isinstance(providers, str | bytes) else providers
        counted = parse_usage(usage) if isinstance(usage, str) else usage
        moment_ns = self._connection.environment.now_ns() if at_ns is None else at_ns
        texts = {each for each in providers if isinstance(each, str)}
        owners, unknown = await self._resolve_owners(providers, signer, deadline_s)
        ids: list[NameId | None] = [None]
        if models:
            named = await self._names.find(
                NameKind.MODEL, models, signer=signer, deadline_s=deadline_s
            )
            ids = [each.id for each in named]
        wanted = {
            (row.card, model): (row, model)
            for owner in owners
            for model in ids
            for row in await self(owner=owner, model=model, signer=signer, deadline_s=deadline_s)
            if row.is_published and not 0 < row.superseded_from_ns <= moment_ns
        }
        listed = await self._catalogue.load_listings(list(wanted.values()), signer, deadline_s)
        fitting = [
            card
            for card in listed
            if not providers or card.row.owner in providers or texts & set(card.providers)
        ]
        found = offers_of(fitting, counted, moment_ns, models=models, tier=tier, region=region)
        return replace(found, unknown=unknown)

    async def _resolve_owners(
        self,
        providers: Sequence[str | PrincipalId],
        signer: Signer | SigningKey | None,
        deadline_s: float | None,
    ) -> tuple[list[PrincipalId | None], tuple[str, ...]]:
        """Resolves providers to their principals, or to `[None]` for any provider. Also returns the
        names that were not found.
        """
        if not providers:
            return [None], ()
        texts = [each for each in providers if isinstance(each, str)]
        owners = [each for each in providers if not isinstance(each, str)]
        named = await self._names.find(
            NameKind.PROVIDER, texts, signer=signer, deadline_s=deadline_s
        )
        known = {each.text for each in named}
        found: list[PrincipalId | None] = [
            *dict.fromkeys([*owners, *(each.owner for each in named)])
        ]
        return found, tuple(each for each in texts if each not in known)

    async def publish(
        self,
        unit: UnitId | str,
        lines: Sequence[Price],
        *,
        length_meters: Sequence[NameId] = (),
        effective_in_s: float = DEFAULT_NOTICE_S,
        supersedes: CardId | str = _NO_CARD,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Created[CardId]:
        """Creates and publishes a rate card. Requires an OWNER or PRICE key.

        A card with up to 4,092 lines is published atomically in one envelope. A larger card needs
        several. If one of them fails, the card remains a draft, which has no effect and is deleted
        after a day. Repeating the call resumes the draft if enough notice remains.

        Args:
            unit: The unit of the prices.
            lines: The price lines in order, at most 4,096. Their `card` field is filled in.
            length_meters: The meters whose sum is a request's length, for lines with a threshold.
            effective_in_s: Seconds until the card takes effect: at least 60, plus time for
                submission. A resumed draft keeps its original time.
            supersedes: The signer's published card that this one replaces, if any.
            signer: The provider's signer.
            deadline_s: Timeout in seconds for each envelope.

        Returns:
            The card's ID, and the receipt of its publication.

        Raises:
            UnitNotFound: The unit does not exist.
            CardNotFound: The card to supersede does not exist or is not the signer's.
            NameNotFound: A model, meter, tier or region is not registered with that kind.
            CardRefused: Two lines overlap, the notice is too short, or the old card is already
                superseded.
            CapExceeded: The provider has too many cards or lines.
        """
        unit = await resolve_unit(self._connection, unit, signer, deadline_s)
        supersedes = self._ids.plain(CardId, supersedes)
        if not lines:
            raise InvalidArgument("A rate card must have at least one line.")
        if len(lines) > MAX_CARD_LINES:
            raise InvalidArgument(
                f"A rate card can have at most {MAX_CARD_LINES:,} lines, not {len(lines):,}.",
                advice="Split the models across several cards.",
            )
        wanted = build(
            Card,
            unit,
            self._connection.time_in(effective_in_s),
            len(lines),
            bytes(HASH_BYTES),
            tuple(sorted(length_meters)),
            supersedes,
        )
        is_whole = wanted.record_count + _RECORDS_A_LINE * len(lines) + 1 <= MAX_RECORDS

        def begin(draft: Draft) -> tuple[CardId, int]:
            """Adds a rate card and as many price lines as fit to a draft envelope. Returns the
            card's ID and the number of lines added.
            """
            card, begins_ns = CardId(draft.next_id()), self._connection.time_in(effective_in_s)
            own = _lines_for_card(card, lines)
            draft.add(replace(wanted, effective_from_ns=begins_ns, lines_root=_lines_root(own)))
            done = len(own) if is_whole else (MAX_RECORDS - draft.record_count) // _RECORDS_A_LINE
            _add_all(draft, own[:done])
            if is_whole:
                draft.add(build(CardPublish, card))
            return card, done

        begun = None if is_whole else await self._find_unfinished(wanted, lines, signer, deadline_s)
        if begun is None:
            made, receipt = await self._connection.make(begin, signer, deadline_s, atomic=True)
            if is_whole:
                return Created(made[0], receipt)
            begun = made
        card, done = begun
        rest = [*_lines_for_card(card, lines[done:]), build(CardPublish, card)]
        _, receipt = await self._connection.make(
            partial(_add_all, records=rest), signer, deadline_s, atomic=True
        )
        return Created(card, receipt)

    async def end(
        self,
        card: CardId | str,
        *,
        effective_in_s: float = DEFAULT_NOTICE_S,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> Created[CardId]:
        """Withdraws one of the signer's rate cards, so that new holds cannot use it.

        Published cards are immutable, so this publishes an empty successor. Existing holds keep
        their prices.

        Args:
            card: The card's ID.
            effective_in_s: Seconds until the withdrawal takes effect: at least 60, plus time for
                submission.
            signer: The provider's signer. The first call registers two names, so it needs an OWNER
                key.
            deadline_s: Timeout in seconds for each envelope.

        Returns:
            The successor card's ID, and the receipt of its publication.

        Raises:
            LookupFailed: The card does not exist, or the key cannot read it.
            CardRefused: The card is already superseded, or the notice is too short.
        """
        card = self._ids.plain(CardId, card)
        (row,) = await self.get([card], signer=signer, deadline_s=deadline_s)
        if row is None:
            raise LookupFailed(f"Rate card {card.hex()} not found, or not visible to this key.")
        names = await self._names.ensure(WITHDRAWAL_NAMES, signer=signer, deadline_s=deadline_s)
        model, meter = (names[each] for each in WITHDRAWAL_NAMES)
        return await self.publish(
            row.unit,
            [build(Price, _NO_CARD, model, meter, 0, free=True)],
            effective_in_s=effective_in_s,
            supersedes=card,
            signer=signer,
            deadline_s=deadline_s,
        )

    async def find(
        self,
        unit: UnitId | str,
        lines: Sequence[Price],
        *,
        length_meters: Sequence[NameId] = (),
        at_ns: TimestampNs | None = None,
        signer: Signer | None = None,
        deadline_s: float | None = None,
    ) -> CardRow | None:
        """Finds the signer's published rate card with exactly these prices, if any.

        Superseded cards are skipped. Use this to avoid publishing the same prices twice.

        Args:
            unit: The unit of the prices.
            lines: All price lines, in order. Their `card` field is ignored.
            length_meters: The meters whose sum is a request's length.
            at_ns: Also match a card that is superseded after this time, in Unix nanoseconds.
            signer: The provider's signer.
            deadline_s: Timeout in seconds for each request.
        """
        unit = await resolve_unit(self._connection, unit, signer, deadline_s)
        whose = self._connection.signers.default if signer is None else signer
        meters = tuple(sorted(length_meters))
        for row in await self(owner=whose.principal, signer=signer, deadline_s=deadline_s):
            ends_ns = row.superseded_from_ns
            is_in_force = not ends_ns or (at_ns is not None and ends_ns > at_ns)
            said = (row.unit, row.line_count, row.length_meters)
            if not (row.is_published and is_in_force) or said != (unit, len(lines), meters):
                continue
            if _lines_root(_lines_for_card(row.card, lines)) == row.lines_root:
                return row
        return None

    async def _find_unfinished(
        self, wanted: Card, lines: Sequence[Price], signer: Signer | None, deadline_s: float | None
    ) -> tuple[CardId, int] | None:
        """Finds a matching rate card whose publication was left unfinished, and returns its ID and
        its number of price lines.
        """
        signer = self._connection.signers.get(signer)
        rows = await self(owner=signer.principal, signer=signer, deadline_s=deadline_s)
        for row in rows:
            said = (row.unit, row.line_count, row.length_meters, row.supersedes)
            is_alike = said == (
                wanted.unit,
                wanted.line_count,
                wanted.length_meters,
                wanted.supersedes,
            )
            in_time = row.effective_from_ns >= self._connection.time_in(DEFAULT_NOTICE_S * 3 / 4)
            if row.is_published or not is_alike or not in_time:
                continue
            if _lines_root(_lines_for_card(row.card, lines)) == row.lines_root:
                there = await self._catalogue.lines(row.card, None, signer, deadline_s)
                return row.card, len(there)
        return None


def _lines_for_card(card: CardId, lines: Sequence[Price]) -> list[Price]:
    return [build(replace, line, card=card) for line in lines]


def _lines_root(lines: Sequence[Price]) -> bytes:
    return root_of_hashes(line.leaf_hash for line in lines)


def _add_all(draft: Draft, records: Sequence[Record]) -> None:
    for record in records:
        draft.add(record)


def _missing_card_error(
    owner: PrincipalId, name: str, model: str, rows: Sequence[CardRow], at_ns: int
) -> Unpriced:
    """Returns the error for a model none of whose rate cards, `rows`, is in effect."""
    error = Unpriced(owner.hex(), model, "a request", UnpricedReason.NO_CARD)
    starts = [row.effective_from_ns for row in rows if row.is_published]
    if later := [each for each in starts if each > at_ns]:
        reason = f"its rate card takes effect at {format_instant(min(later))} UTC"
        error.advice = f"Try again when {reason}."
    else:
        reason = UnpricedReason.NO_CARD.value
        error.advice = (
            "Check the names of the model and the provider, or publish a rate card for the model."
        )
    error.message = error.details = f"{name} has no price for {model}: {reason}."
    error.args = (error.details,)
    return error
