"""Adds, accepts and lists the providers of a hub, for the commands, admin API and console."""

import asyncio

from tallystick import (
    AccessDenied,
    AsyncClient,
    KeyRow,
    Scope,
    Signer,
    UnitId,
)
from tallystick.profile import find_profile
from tallystick.statements.commission import fee_rate
from tallystick.texts.address_book import load_book
from tallystick.texts.amounts import format_amount
from tallystick_gateway.apis.json_codec import Json
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.hub.acceptance import OfferReview, require_party, review
from tallystick_gateway.hub.terms import Terms, read_offer
from tallystick_gateway.problems.errors import ConfigurationError, NameTaken, NotFound
from tallystick_gateway.settings import Settings, commission_rate
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.providers import JoinedProvider, ProviderFile, ProviderStore


class Providers:
    """`client` signs with the gateway's own key."""

    def __init__(self, client: AsyncClient, database: Database, settings: Settings) -> None:
        self._client = client
        self._store = ProviderStore(database)
        self._settings = settings
        self._amounts = AmountFormat(client, settings.unit)

    async def add_provider(
        self, file: ProviderFile, *, hidden_reasoning: bool | None = None, is_dry_run: bool = False
    ) -> OfferReview:
        """Checks a provider's file against the ledger, adds or updates the provider, and accepts
        its offer. `hidden_reasoning` is None to leave that as it is, which at first is unpaid.

        Raises:
            ConfigurationError: The hub could not charge for its calls, or not collect its
                commission.
        """
        own = await self._client.accounts.get(self._settings.account)
        if own is None or file.name == self._settings.name:
            raise NameTaken(f"The name {file.name} belongs to the gateway's own provider.")
        signer = file.signer(file.meter_key)
        if profile := find_profile(self._settings.profile):
            require_party(load_book(profile.parent), file.name, signer.principal)
        for seed, scope in ((file.meter_key, Scope.METER), (file.price_key, Scope.PRICE)):
            if seed and await scope_of(self._client, file.signer(seed), signer) is not scope:
                raise _cannot_add_error(
                    file,
                    f"its {scope.name.lower()}_key is not a valid {scope.name} key for it",
                )
        row = await self._client.accounts.get(file.account_id, signer=signer)
        if row is None or row.owner != signer.principal or row.account == own.account:
            raise _cannot_add_error(
                file,
                "its account was not found, does not belong to it, or is the hub's own account",
            )
        if row.unit != own.unit:
            raise _cannot_add_error(
                file, f"its account is not denominated in {self._settings.unit}"
            )
        rate, fee_card = commission_rate(self._settings.commission or "0"), file.fee_card_id
        card = fee_card and await self._client.cards.read(fee_card)
        is_ours = card and (card.row.owner, card.row.unit) == (own.owner, own.unit)
        if (fee_rate(card) if card and is_ours else 0) != rate or (fee_card and not rate):
            percent = format_amount(rate, "%", 4)
            raise _cannot_add_error(
                file, f"it has not agreed to this hub's commission of {percent}"
            )
        return await self._accept(file, own.unit, hidden_reasoning, is_dry_run=is_dry_run)

    async def accept_provider(
        self, name: str, *, hidden_reasoning: bool | None = None, is_dry_run: bool = False
    ) -> OfferReview:
        """Accepts the prices that a provider has published, and where its host names lead now."""
        member, unit = await self._find(name)
        return await self._accept(member.file, unit, hidden_reasoning, is_dry_run=is_dry_run)

    async def set_hidden_reasoning(
        self, name: str, *, is_paid: bool, is_dry_run: bool = False
    ) -> OfferReview:
        """Decides whether hidden reasoning is paid, without accepting new prices or networks."""
        member, unit = await self._find(name)
        file, terms = member.file, Terms.of(member).with_hidden_reasoning(is_paid=is_paid)
        offer = await read_offer(self._client, file, unit, self._amounts, terms)
        if not member.terms:  # the hub would accept this offer at its next start
            terms = offer
        if not is_dry_run:
            await asyncio.to_thread(self._store.add, file, terms.model_dump(mode="json"))
        found = await review(file, terms, self._settings, self._amounts)
        if offer != terms:
            found.warnings.append(
                f"{name} has a new offer, which was not accepted. See `tallystick gateway "
                f"accept-provider {name} --dry-run`."
            )
        return found

    async def _find(self, name: str) -> tuple[JoinedProvider, UnitId]:
        """Returns a provider and the hub's unit."""
        members = await asyncio.to_thread(self._store.all)
        member = next((x for x in members if x.file.name == name and not x.is_removed), None)
        own = await self._client.accounts.get(self._settings.account)
        if member is None or own is None:
            raise NotFound(f"Provider {name} not found.")
        return member, own.unit

    async def _accept(
        self, file: ProviderFile, unit: UnitId, hidden_reasoning: bool | None, *, is_dry_run: bool
    ) -> OfferReview:
        file.require_printable()
        members = await asyncio.to_thread(self._store.all)
        known = (Terms.of(x) for x in members if x.file.account == file.account)
        before = next(known, Terms(prices={}, networks={}))
        if hidden_reasoning is not None:
            before = before.with_hidden_reasoning(is_paid=hidden_reasoning)
        terms = await read_offer(self._client, file, unit, self._amounts, before)
        if not is_dry_run:
            await asyncio.to_thread(self._store.add, file, terms.model_dump(mode="json"))
        return await review(file, terms, self._settings, self._amounts)

    async def providers(self) -> list[Json]:
        members = await asyncio.to_thread(self._store.all)
        return [self._describe(each) for each in members]

    def _describe(self, member: JoinedProvider) -> Json:
        file, totals = member.file, member.totals
        amounts = {
            "routed": totals.routed,
            "collected": totals.collected,
            "arrears": member.arrears,
        }
        state = "suspended" if member.is_suspended else "active"
        state = "paused" if Terms.of(member).is_paused else state
        return {
            **file.model_dump(include={"name", "principal", "account", "region"}),
            "state": "removed" if member.is_removed else state,
            "upstreams": {model: route.upstream for model, route in file.routes.items()},
            "hidden_reasoning": Terms.of(member).hidden_reasoning,
            "unit": self._settings.unit,
            **{name: file.fee_card and self._amounts.decimal(x) for name, x in amounts.items()},
        }


async def scope_of(client: AsyncClient, signer: Signer, reader: Signer) -> Scope | None:
    """Returns a key's scope, or None if the key is not its principal's, or `reader` is invalid."""
    try:
        (row,) = await client.rows.get(KeyRow, [signer.public_key], signer=reader)
    except AccessDenied:
        return None
    return row.scope if row is not None and row.principal == signer.principal else None


def _cannot_add_error(file: ProviderFile, reason: str) -> ConfigurationError:
    return ConfigurationError(
        f"Cannot add the provider {file.name}: {reason}.",
        advice="Ask it to run `tallystick gateway join` again.",
    )
