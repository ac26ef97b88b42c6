"""`client.cards`: rate cards, which a provider publishes whole and never changes.

card = await client.cards.publish(unit, lines, length_meters=[prompt_tokens], effective_in_s=90)
listing = await client.cards.compare("input=1500,output=200")

`tallystick_ledger.pricing.price` computes what usage costs by a card, as every node does. Every key
of the ledger can read published cards; only the owner can read a draft.
"""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from tallystick import limits
from tallystick.base.card_reader import CardReader
from tallystick.base.connection import Connection
from tallystick.building.draft import Draft, build
from tallystick.errors import InvalidArgument
from tallystick.keys.keyfile import Signer
from tallystick.prices.errors import Unpriced, UnpricedReason
from tallystick.prices.lines import STANDARD
from tallystick.prices.usage import Usage, parse_usage
from tallystick.reading.market import WITHDRAWN, ListedCard, Listing, offers_of
from tallystick.reading.reads import all_rows
from tallystick.resources.base import Resource
from tallystick.resources.names import Names
from tallystick.results import Created
from tallystick.texts.named_ids import Party
from tallystick.texts.names import each_text
from tallystick.transport.nodes import LIST_CARDS
from tallystick_ledger.ids import CardId, NameId, PrincipalId, TimestampNs, UnitId
from tallystick_ledger.limits import HASH_BYTES, MAX_CARD_LINES, MAX_RECORDS
from tallystick_ledger.proofs.merkle import root_of_hashes
from tallystick_ledger.records import Card, CardPublish, NameKind, Price, Record
from tallystick_ledger.signing.keys import SigningKey
from tallystick_ledger.state_rows import CardRow
from tallystick_proto.v1 import ledger_pb2

# The notice period is 60 s of log time, counted from when the card is applied.
DEFAULT_NOTICE_S: Final = 90.0
_NO_CARD = CardId(bytes(16))
_RECORDS_A_LINE: Final = 2
_ENDING_METER: Final = "request"
# What fits beside a CARD with all its length meters (up to 4 records) and CARD_PUBLISH.
LINES_PER_ENVELOPE: Final = (MAX_RECORDS - 5) // _RECORDS_A_LINE


class Cards(Resource):
    """Publishes rate cards for providers, and reads and compares them for everybody."""

    def __init__(self, connection: Connection) -> None:
        """Made by the client."""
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
        """Lists published cards, and own drafts, by their ids.

        Args:
            owner: Only those of this principal.
            model: Only those with lines for this NAME.
            signer: Whose key signs the request.
            deadline_s: When to give up each request.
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
            answer = await self._connection.ask(LIST_CARDS, request, signer, deadline_s)
            found += all_rows(CardRow, answer.rows)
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
        """Reads cards by their ids: published ones, and own drafts.

        Returns:
            Their rows in this order; None for a card that this key cannot read.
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
        """Reads a card with its lines and the texts of its names; asks the ledger once for both.

        Args:
            card: Its id.
            model: Only lines for this NAME.
            signer: Whose key signs the request.
            deadline_s: When to give up each request.

        Returns:
            None if this key can read no such card.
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
        """Finds the card by which a provider sells a model at this moment.

        Call this before each request: the client keeps the answer for half a minute, and providers
        publish new prices a minute before they begin. So a service needs no restart for them.

        Args:
            owner: The provider: a principal, its signer, or its name in the address book.
            model: The model's name, or its id.
            signer: Whose key signs the request.
            deadline_s: When to give up each request.

        Returns:
            The card with its lines for this model; if several are in force, the newest.

        Raises:
            Unpriced: No published card in force has the model.
        """
        whose = self._ids.principal(owner)
        kept, at_ns = self._connection.kept_cards, self._connection.time_in(0)
        found = kept.in_force(whose, model, self._connection.environment.now_ns())
        if found is not None and found.row.is_effective(at_ns):
            return found
        ids = [NameId(model)] if isinstance(model, bytes) else []
        if isinstance(model, str):
            named = await self._names.find(
                NameKind.MODEL, [model], signer=signer, deadline_s=deadline_s
            )
            ids = [each.id for each in named]
        selling = [
            (row, each)
            for each in ids
            for row in await self(owner=whose, model=each, signer=signer, deadline_s=deadline_s)
            if row.is_effective(at_ns)
        ]
        if not selling:
            text = model if isinstance(model, str) else model.hex()
            raise Unpriced(whose.hex(), text, "a request", UnpricedReason.NO_CARD)
        newest = max(selling, key=lambda each: each[0].effective_from_ns)
        (listed,) = await self._catalogue.listed([newest], signer, deadline_s)
        kept.sells(whose, model, (newest[0].card, newest[1]))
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
        """Lists the offers on the ledger, and what usage would cost with each.

        Args:
            usage: What to price, as `input=1500,output=200`; None to price nothing.
            models: Only these, by name.
            providers: Only these, by registered PROVIDER name or by principal.
            tier: The service tier; `standard` also fits cards without tiers.
            region: The region that must serve it; empty for any.
            at_ns: When the hold would be made, nanoseconds since 1970; None for now. Cards that
                begin later are listed without a price.
            signer: Whose key signs the request.
            deadline_s: When to give up each request.

        Returns:
            Priced offers, the cheapest first; then the others, each with why it has no price.
        """
        models = each_text(models)
        providers = [providers] if isinstance(providers, str | bytes) else providers
        counted = parse_usage(usage) if isinstance(usage, str) else usage
        moment_ns = self._connection.environment.now_ns() if at_ns is None else at_ns
        texts = {each for each in providers if isinstance(each, str)}
        owners, unknown = await self._owners(providers, signer, deadline_s)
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
        listed = await self._catalogue.listed(list(wanted.values()), signer, deadline_s)
        fitting = [
            card
            for card in listed
            if not providers or card.row.owner in providers or texts & set(card.providers)
        ]
        found = offers_of(fitting, counted, moment_ns, models=models, tier=tier, region=region)
        return replace(found, unknown=unknown)

    async def _owners(
        self,
        providers: Sequence[str | PrincipalId],
        signer: Signer | SigningKey | None,
        deadline_s: float | None,
    ) -> tuple[list[PrincipalId | None], tuple[str, ...]]:
        """Returns the principals to ask for, None for any, and the names that nobody registered."""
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
        """Drafts a card, adds its lines and publishes it. Signed by OWNER or PRICE.

        Up to 4,092 lines fit into one envelope, which takes effect as a whole or not at all. More
        lines take several envelopes. If one of these fails, the draft has no effect, and the ledger
        forgets it after a day. The same call continues it, if its notice period allows that.

        Args:
            unit: The unit of its prices.
            lines: Its lines, in order, at most 4,096; their `card` is set here.
            length_meters: Meters whose sum is a request's length, for lines with a threshold.
            effective_in_s: Seconds until it takes effect: at least 60 and the time that the
                envelopes take. A continued draft keeps its own time.
            supersedes: A published card of the signer that this one replaces; zero for none.
            signer: The provider.
            deadline_s: When to give up each envelope.

        Returns:
            The card's id, and the receipt of its publication.

        Raises:
            UnitNotFound: There is no such unit.
            CardNotFound: The signer has no such card to supersede.
            NameNotFound: A model, meter, tier or region is not registered as such.
            CardRefused: Two lines overlap, the notice is too short, or the other card is already
                superseded.
            CapExceeded: The provider has too many cards or lines.
        """
        unit, supersedes = self._ids.unit(unit), self._ids.plain(CardId, supersedes)
        if not lines:
            raise InvalidArgument("A card has at least one line.")
        if len(lines) > MAX_CARD_LINES:
            raise InvalidArgument(
                f"A card has at most {MAX_CARD_LINES:,} lines, not {len(lines):,}.",
                advice="Publish several cards, each for some of the models.",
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
            """Adds the card and the lines that fit; returns its id and how many they are."""
            card, begins_ns = CardId(draft.next_id()), self._connection.time_in(effective_in_s)
            own = _of(card, lines)
            draft.add(replace(wanted, effective_from_ns=begins_ns, lines_root=_root(own)))
            done = len(own) if is_whole else (MAX_RECORDS - draft.record_count) // _RECORDS_A_LINE
            _add_all(draft, own[:done])
            if is_whole:
                draft.add(build(CardPublish, card))
            return card, done

        begun = None if is_whole else await self._begun(wanted, lines, signer, deadline_s)
        if begun is None:
            made, receipt = await self._connection.make(begin, signer, deadline_s, atomic=True)
            if is_whole:
                return Created(made[0], receipt)
            begun = made
        card, done = begun
        rest = [*_of(card, lines[done:]), build(CardPublish, card)]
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
        """Withdraws a card of the signer: afterwards no new hold can use it.

        A published card never changes, so this publishes another one that supersedes it and sells
        nothing. Existing holds keep their prices.

        Args:
            card: Its id.
            effective_in_s: Seconds until it ends: at least 60 and the time that the envelopes take.
            signer: The provider. The first call registers two names, which needs an OWNER key.
            deadline_s: When to give up each envelope.

        Returns:
            The id of the card that ends it, and the receipt of its publication.

        Raises:
            LookupError: This key can read no such card.
            CardRefused: The card is already superseded, or the notice is too short.
        """
        card = self._ids.plain(CardId, card)
        (row,) = await self.get([card], signer=signer, deadline_s=deadline_s)
        if row is None:
            raise LookupError(f"there is no card {card.hex()} that this key may see")
        wanted = [(NameKind.MODEL, WITHDRAWN), (NameKind.METER, _ENDING_METER)]
        names = await self._names.ensure(wanted, signer=signer, deadline_s=deadline_s)
        model, meter = (names[each] for each in wanted)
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
        """Finds the signer's published card with exactly these lines, unless it was superseded.

        With it, a program can publish the same price list repeatedly without making new cards.

        Args:
            unit: The unit of its prices.
            lines: All its lines, in order; their `card` is ignored.
            length_meters: Meters whose sum is a request's length.
            at_ns: Also find a card that is superseded after this time, nanoseconds since 1970.
            signer: The provider.
            deadline_s: When to give up each request.
        """
        unit = self._ids.unit(unit)
        whose = self._connection.signers.default if signer is None else signer
        meters = tuple(sorted(length_meters))
        for row in await self(owner=whose.principal, signer=signer, deadline_s=deadline_s):
            ends_ns = row.superseded_from_ns
            is_in_force = not ends_ns or (at_ns is not None and ends_ns > at_ns)
            said = (row.unit, row.line_count, row.length_meters)
            if not (row.is_published and is_in_force) or said != (unit, len(lines), meters):
                continue
            if _root(_of(row.card, lines)) == row.lines_root:
                return row
        return None

    async def _begun(
        self, wanted: Card, lines: Sequence[Price], signer: Signer | None, deadline_s: float | None
    ) -> tuple[CardId, int] | None:
        """Finds a draft of these lines that can still be published; also counts its lines."""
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
            if _root(_of(row.card, lines)) == row.lines_root:
                there = await self._catalogue.lines(row.card, None, signer, deadline_s)
                return row.card, len(there)
        return None


def _of(card: CardId, lines: Sequence[Price]) -> list[Price]:
    return [build(replace, line, card=card) for line in lines]


def _root(lines: Sequence[Price]) -> bytes:
    return root_of_hashes(line.leaf_hash for line in lines)


def _add_all(draft: Draft, records: Sequence[Record]) -> None:
    for record in records:
        draft.add(record)
