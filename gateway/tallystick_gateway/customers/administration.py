"""What a seller does to a gateway's customers, API keys and providers. The commands and the admin
API both use this module.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from typing import Final

from tallystick import (
    AccessDenied,
    AccountId,
    AsyncClient,
    InvalidArgument,
    KeyFile,
    KeyRefused,
    KeyRow,
    LimitOf,
    MandateId,
    MandateRow,
    PrincipalId,
    Scope,
    Signer,
    SigningKey,
    UnitId,
    UnknownKey,
)
from tallystick.environment import MACHINE
from tallystick.profile import find_profile
from tallystick.statements.commission import fee_rate
from tallystick.texts.address_book import load_book, require_name
from tallystick.texts.amounts import format_amount, parse_amount
from tallystick_gateway.api_keys import ApiKey, ApiKeys, Restrictions
from tallystick_gateway.apis.json_codec import Json
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.billing.payer import Payer
from tallystick_gateway.billing.pricing import FULL_PRICE
from tallystick_gateway.customers.managed import (
    CustomerDetails,
    Customers,
    clean_contact,
    split_name,
)
from tallystick_gateway.customers.teams import Teams
from tallystick_gateway.errors import ConfigurationError, NameTaken, NotFound
from tallystick_gateway.hub.acceptance import OfferReview, require_party, review
from tallystick_gateway.hub.terms import Terms, read_offer
from tallystick_gateway.settings import Settings, commission_rate
from tallystick_gateway.store import customers
from tallystick_gateway.store.customers import Customer
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.key_scan import KnownMandates
from tallystick_gateway.store.providers import JoinedProvider, ProviderFile, ProviderStore

_READS_AT_ONCE: Final = 20


@dataclass(frozen=True, slots=True)
class NewCustomer:
    """A customer that was just added. The gateway keeps neither `owner` nor `api_key`."""

    owner: KeyFile
    account: AccountId
    api_key: str = ""


class Administration:
    """Changes a gateway's customers and providers. `client` signs with the gateway's own key."""

    def __init__(self, client: AsyncClient, keys: ApiKeys, settings: Settings) -> None:
        self._client = client
        self._keys = keys
        self._settings = settings

    async def add_customer(
        self,
        name: str,
        registrar: Signer,
        daily_limit: int,
        *,
        zone: str = "UTC",
        restrictions: Restrictions | None = None,
        hand_over: Callable[[NewCustomer], None] = lambda _: None,
    ) -> NewCustomer:
        """Registers a customer with an account, a daily limit and an API key of the same name.

        `registrar` is a REGISTER or OPERATE key. `hand_over` is called before the API key is
        stored. After an error, call this again: nobody knows the empty account that is left.
        """
        client, unit = self._client, self._settings.unit
        await asyncio.to_thread(self._require_free, name)
        key, spender = (SigningKey(MACHINE.random_bytes(32)) for _ in range(2))
        owner = Signer(key, (await client.principals.register(key, signer=registrar)).id, name)
        account = (await client.accounts.open(unit, signer=owner)).id
        await client.keys.add(spender, Scope.SPEND, signer=owner)
        of_key = LimitOf.key(spender.public_key)
        await client.limits.set(of_key, unit, daily_limit, zone=zone, signer=owner)
        customer = NewCustomer(KeyFile(key, owner.principal, name), account)
        hand_over(customer)
        payer = Payer(account, owner.principal, Signer(spender, owner.principal, name))
        secret = await asyncio.to_thread(self._keys.make, name, payer, restrictions)
        return replace(customer, api_key=secret)

    async def customers(self, after: str = "", size: int | None = None) -> list[Json]:
        """Returns the customers whose accounts follow `after`. A balance is None unless the gateway
        has a SPEND key that can read it.
        """

        async def add_balance(row: Json) -> None:
            row |= {"available": None, "held": None, "unit": self._settings.unit}
            payer = payers.get(row["account"])
            async with turns:
                with suppress(AccessDenied):  # the customer has revoked that key
                    if payer and (
                        x := await client.accounts.get(payer.account, signer=payer.signer)
                    ):
                        row["available"], row["held"] = map(
                            self._decimal, (x.available, x.debits_pending)
                        )

        client, turns = self._client, asyncio.Semaphore(_READS_AT_ONCE)
        found = await asyncio.to_thread(customers.page, self._keys.database, after, size)
        readers = await asyncio.to_thread(customers.spenders, self._keys, [x.id for x in found])
        rows, payers = [x.describe() for x in found], {x.account.hex(): x for x in readers}
        await asyncio.gather(*map(add_balance, rows))
        return rows

    async def add_mandated_key(
        self, name: str, mandates: set[MandateId], customer: PrincipalId, restrictions: Restrictions
    ) -> str:
        """Like `setup.issue_mandated_key`."""
        payer = await self._load_mandated_payer(mandates, customer)
        return await asyncio.to_thread(self._keys.make, name, payer, restrictions)

    async def attach(self, name: str, mandates: set[MandateId], spender: SigningKey | None) -> None:
        """Gives an API key and its children a new SPEND key, or new mandates to some providers.

        Raises:
            InvalidArgument: They cannot pay from the key's account, or it pays in the other way.
        """
        key = await asyncio.to_thread(self._keys.get, name)
        old = await asyncio.to_thread(self._keys.payer_of, name)
        if key.revoked_at or key.parent:
            raise InvalidArgument(f"The API key {name} is revoked, or is a child key.")
        if key.member:
            advice = "Remove the member, and add it again."
            raise InvalidArgument(f"{name} pays with a member's budget.", advice=advice)
        if bool(spender) != bool(old.signer) or bool(mandates) == bool(old.signer):
            option = "--spend-key" if old.signer else "--mandate"
            raise InvalidArgument(f"The API key {name} needs {option}, and no other option.")
        if spender:
            signer = Signer(spender, old.principal, name)
            if await self._scope_of(signer, signer) is not Scope.SPEND:
                raise InvalidArgument(f"That is not a valid SPEND key of the customer of {name}.")
            limited = {row.subject.hex() for row in await self._client.limits(signer=signer)}
            if key.spend_key in limited and signer.public_key.hex() not in limited:
                raise InvalidArgument(
                    f"The SPEND key of {name} has a spending limit, but the new one has none.",
                    advice="Its owner sets one with `tallystick limit set --of-key`.",
                )
            new = replace(old, signer=signer)
        else:
            new = await self._load_mandated_payer(mandates, old.principal)
            if new.account != old.account:
                raise InvalidArgument(f"That mandate is not from the account {key.account}.")
            merged = tuple((dict(old.mandates) | dict(new.mandates)).items())
            new = replace(new, mandate=new.mandate or old.mandate, mandates=merged)
        for mandate in mandates:  # a restore can have lost its successor
            await asyncio.to_thread(KnownMandates(self._keys.database).forget_successor, mandate)
        await asyncio.to_thread(self._keys.replace_payer, old, lambda _: new)

    async def _load_mandated_payer(self, mandates: set[MandateId], customer: PrincipalId) -> Payer:
        joined, rows = await asyncio.to_thread(joined_signers, self._keys), []
        for signer in (self._client.signer, *joined):
            with suppress(AccessDenied):  # that provider has left
                given = await self._client.rows.get(MandateRow, [*mandates], signer=signer)
                rows += [row for row in given if row and row.payee == signer.principal]
        try:
            payer = mandated_payer(rows, mandates, customer, joined)
        except LookupError as error:
            raise InvalidArgument(f"Invalid mandates: {error}.") from error
        await asyncio.to_thread(KnownMandates(self._keys.database).assign, rows)
        return payer

    async def revoke(self, name: str) -> ApiKey:
        """Revokes an API key, and its SPEND key unless another API key has that too."""
        key, spender = await asyncio.to_thread(revoke_key, self._keys, name)
        teams = Teams(self._client, self._keys, self._settings)
        if spender is not None and await teams.retire_spend_key(key):
            return key
        if spender is not None:
            with suppress(KeyRefused, UnknownKey):  # it is revoked already
                await self._client.keys.revoke(spender.public_key, signer=spender)
        return key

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
            if seed and await self._scope_of(file.signer(seed), signer) is not scope:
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
        members = await asyncio.to_thread(ProviderStore(self._keys.database).all)
        file = next((x.file for x in members if x.file.name == name and not x.is_removed), None)
        own = await self._client.accounts.get(self._settings.account)
        if file is None or own is None:
            raise NotFound(f"Provider {name} not found.")
        return await self._accept(file, own.unit, hidden_reasoning, is_dry_run=is_dry_run)

    async def _accept(
        self, file: ProviderFile, unit: UnitId, hidden_reasoning: bool | None, *, is_dry_run: bool
    ) -> OfferReview:
        file.require_printable()
        store, amounts = (
            ProviderStore(self._keys.database),
            AmountFormat(self._client, self._settings.unit),
        )
        members = await asyncio.to_thread(store.all)
        known = (Terms.of(x) for x in members if x.file.account == file.account)
        before = next(known, Terms(prices={}, networks={}))
        if hidden_reasoning is not None:
            choice = {"hidden_reasoning": hidden_reasoning, "is_inherited": False}
            before = before.model_copy(update=choice)
        terms = await read_offer(self._client, file, unit, amounts, before)
        if not is_dry_run:
            await asyncio.to_thread(store.add, file, terms.model_dump(mode="json"))
        return await review(file, terms, self._settings, amounts)

    async def providers(self) -> list[Json]:
        members = await asyncio.to_thread(ProviderStore(self._keys.database).all)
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
            **{name: file.fee_card and self._decimal(x) for name, x in amounts.items()},
        }

    async def _scope_of(self, signer: Signer, reader: Signer) -> Scope | None:
        try:
            (row,) = await self._client.rows.get(KeyRow, [signer.public_key], signer=reader)
        except AccessDenied:
            return None
        return row.scope if row is not None and row.principal == signer.principal else None

    def _require_free(self, name: str) -> None:
        self._keys.require_free(name)
        if customers.accounts_named(self._keys.database, name):
            raise NameTaken(f"Customer {name} already exists.")

    def _decimal(self, amount: int) -> str:
        return self._client.write_amount(amount, self._settings.unit).partition(" ")[0]


async def add_any_customer(
    service: Customers,
    details: CustomerDetails,
    registrar: Signer,
    hand_over: Callable[[KeyFile], None] | None,
) -> tuple[Customer, str]:
    """Like `Customers.create`. An unmanaged customer with only a daily limit gets no team key: its
    API key's own SPEND key has that limit, which `gateway limit` changes.
    """
    daily = details.limit.get("daily")
    if hand_over is None or daily is None or len(details.limit) > 1:
        return await service.create(details, registrar, hand_over)
    name, shown = split_name(require_name(details.name), details.display_name)
    details = replace(details, display_name=shown, contact=clean_contact(details.contact))
    new = await Administration(service.client, service.keys, service.settings).add_customer(
        *(name, registrar, daily),
        zone=details.zone or "UTC",
        restrictions=details.restrictions,
        hand_over=lambda each: hand_over(each.owner),
    )
    return await asyncio.to_thread(
        describe_new, service.database, new.account, details
    ), new.api_key


def describe_new(database: Database, account: AccountId, details: CustomerDetails) -> Customer:
    """Stores what was said about a customer that its first API key has created."""
    given = {x: getattr(details, x) for x in ("display_name", "contact", "zone")}
    values = {name: value for name, value in given.items() if value}
    return customers.update(database, customers.get(database, account.hex()), "", **values)


def describe_key(key: ApiKey) -> Json:
    return {**asdict(key), "hash": None}


def copy_key(keys: ApiKeys, name: str, original: str, restrictions: Restrictions) -> str:
    """Creates an API key that pays like another, and so shares its limit. It has that key's
    discount, and its restrictions unless they are passed. Returns its secret.
    """
    key = keys.get(original)
    if key.revoked_at:
        raise ConfigurationError(f"The API key {original} is revoked.")
    if key.parent:  # the copy would outlive the parent
        raise ConfigurationError(f"{original} is a child key.", advice="Use its parent.")
    own = {each: getattr(key, each) for each in Restrictions.model_fields}
    own |= restrictions.model_dump(exclude_unset=True)
    return keys.make(name, keys.payer_of(original), Restrictions(**own), key.discount)


def joined_signers(keys: ApiKeys) -> list[Signer]:
    """Returns the METER keys of the providers that have joined."""
    files = [each.file for each in ProviderStore(keys.database).all() if not each.is_removed]
    return [file.signer(file.meter_key) for file in files]


def mandated_payer(
    received: list[MandateRow], wanted: set[MandateId], customer: PrincipalId, joined: list[Signer]
) -> Payer:
    """Returns a payer with the wanted mandates, out of those that the providers have received.

    Raises:
        LookupError: One is missing.
        InvalidArgument: They are from different accounts, or two are to one provider.
    """
    found = {row.mandate: row for row in received if row.mandate in wanted}
    for missing in wanted - found.keys():
        raise LookupError(f"mandate {missing.hex()} not found, or not given to this provider")
    by_payee = {row.payee: row.mandate for row in found.values()}
    accounts = {row.payer_account for row in found.values()}
    if len(by_payee) < len(found) or len(accounts) != 1:
        raise InvalidArgument(
            "All mandates must be for the same payer account, with at most one mandate per "
            "provider."
        )
    others = {each.principal for each in joined}
    own = next((mandate for payee, mandate in by_payee.items() if payee not in others), None)
    mandates = tuple(each for each in by_payee.items() if each[0] in others)
    return Payer(accounts.pop(), customer, mandate=own, mandates=mandates)


def revocation_warning(keys: ApiKeys, key: ApiKey) -> str | None:
    """Says what it means for a customer if a key that was just revoked was its last one."""
    customer = customers.get(keys.database, key.account)
    if keys.select(account=key.account, revoked_at=0, limit=1):
        return None
    if customer.is_managed:
        return (
            f"{customer.name} has no API key left. Run `tallystick gateway customer replace-key`."
        )
    return (
        f"{customer.name} has no API key left, and the gateway can no longer spend or read its "
        "money. A new key needs the customer's OWNER key. After a mere leak, rotate a key instead."
    )


def revoke_key(keys: ApiKeys, name: str) -> tuple[ApiKey, Signer | None]:
    """Revokes an API key. Returns it, and its SPEND key if that should now be revoked too."""
    key = keys.revoke(name)
    return key, None if key.parent or keys.is_spend_key_used(key) else keys.signer(key)


def set_discount(keys: ApiKeys, settings: Settings, name: str, percent: str) -> int:
    """Gives an API key a discount, and returns it in basis points."""
    keys.set_discount(name, discount := read_discount(keys, settings, name, percent))
    return discount


def read_discount(
    keys: ApiKeys,
    settings: Settings,
    name: str,
    percent: str,
    restrictions: Restrictions | None = None,
) -> int:
    """Returns a discount for an API key in basis points. `restrictions` are those that the key is
    about to get.

    Raises:
        InvalidArgument: It is invalid, or a rate card prices a model that the key can call.
    """
    discount = parse_amount(percent.replace("%", ""), {"%": 2}, unit="%").steps
    if discount >= FULL_PRICE:
        raise InvalidArgument(
            f"Invalid discount: {percent}.", advice="Expected a percentage below 100."
        )
    key = replace(keys.get(name), **(restrictions or Restrictions()).model_dump(exclude_unset=True))
    sold = [(model, route, route.provider or settings.name) for model, route in settings.upstreams]
    for file in (each.file for each in ProviderStore(keys.database).all() if not each.is_removed):
        sold += [(model, route, file.name) for model, route in file.routes.items()]
    for model, route, provider in sold if discount else ():
        is_allowed = model in (key.models or [model]) and provider in (key.providers or [provider])
        if is_allowed and route.prices is None:
            whose = "your rate card" if provider == settings.name else f"{provider}'s rate card"
            raise InvalidArgument(
                f"Cannot give a discount: {model} is priced by {whose}, which is the same for all "
                "customers.",
                advice="Set `prices` on the model's route, or limit the key to other models or "
                "providers: see docs/guides/gateway.md.",
            )
    return discount


def _cannot_add_error(file: ProviderFile, reason: str) -> ConfigurationError:
    return ConfigurationError(
        f"Cannot add the provider {file.name}: {reason}.",
        advice="Ask it to run `tallystick gateway join` again.",
    )
