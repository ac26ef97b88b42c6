"""The ledger's side of a hub: its fee card, and how a provider joins and leaves.

    publish_fee_card(client, "USD", "2", owner=hub)
    file = join_hub(client, "lab-a", hub.principal, routes, unit="USD", commission="2", owner=lab)
    leave_hub(client, file, owner=lab)

A provider keeps its OWNER key. The hub gets a mandate for the commission, and a METER key. That key
is valid for all accounts of the provider's principal, so a provider should use a principal of its
own for each hub: see docs/operations/security.md.
"""

import time
from collections.abc import Callable, Container, Mapping
from contextlib import suppress
from typing import Final

from tallystick import (
    AccountId,
    CardId,
    Client,
    HistoryFilter,
    HoldRefused,
    InvalidArgument,
    KeyRefused,
    KeyStatus,
    Kind,
    LimitOf,
    MandateId,
    NameKind,
    Outcome,
    Price,
    PrincipalId,
    Scope,
    Signer,
    SigningKey,
)
from tallystick.environment import MACHINE
from tallystick.renewals.mandates import Terms, renew_mandate
from tallystick.resources.price_lists import NO_CARD
from tallystick.statements.commission import FEE_METER, FEE_MODEL, fee_rate
from tallystick.texts.settings_files import validate_settings
from tallystick_gateway import limits
from tallystick_gateway.billing.pricing import PROMPT_METERS, is_banded
from tallystick_gateway.hub.commission import fee_mandates
from tallystick_gateway.settings import FREE, Route, commission_rate
from tallystick_gateway.settings.price_bands import by_band
from tallystick_gateway.store.providers import ProviderFile

_MANDATE_S: Final = 399 * 86_400  # the ledger allows 400 days
_MAX_COMMISSION: Final = "1000"
_DAILY_REFUNDS: Final = "10"
_NOTICE_S: Final = 70  # the ledger requires 60 s


def publish_fee_card(client: Client, unit: str, commission: str, *, owner: Signer) -> None:
    """Publishes the card by which a hub charges `commission` percent, unless it exists or is 0."""
    if rate := commission_rate(commission):
        wanted = (NameKind.MODEL, FEE_MODEL), (NameKind.METER, FEE_METER)
        names = client.names.ensure(wanted, signer=owner)
        lines = [Price(NO_CARD, names[wanted[0]], names[wanted[1]], rate)]
        if client.cards.find(unit, lines, signer=owner) is None:
            client.cards.publish(unit, lines, effective_in_s=_NOTICE_S, signer=owner)


def join_hub(
    client: Client,
    name: str,
    hub: PrincipalId,
    routes: Mapping[str, Route],
    *,
    unit: str,
    commission: str,
    owner: Signer,
    region: str | None = None,
    upstream_secret: str = "",
    max_commission: str | None = None,
    daily_refunds: str | None = None,
    shares_price_key: bool = False,
    account: AccountId | None = None,
    previous: ProviderFile | None = None,
    save: Callable[[ProviderFile], None] = lambda _: None,
) -> ProviderFile:
    """Sets up or updates a provider's account for a hub, and returns the file that the hub needs.

    The `prices` of `routes` become a rate card that takes effect in 70 seconds, unless the hub gets
    a PRICE key (`shares_price_key`). `commission` is in percent. `max_commission` caps the mandate,
    and `daily_refunds` the hub's refunds, both in `unit`. Without `account`, it opens one.

    The valid keys, limit and mandate of the `previous` file are kept. `save` stores the next call's
    `previous`, and is called before new keys are registered, so that a crash loses nothing.

    Raises:
        ConfigurationError, InvalidArgument: An argument is invalid, or there is no such fee card.
    """
    cap = client.read_amount(f"{max_commission or _MAX_COMMISSION} {unit}")
    refunds = client.read_amount(f"{daily_refunds or _DAILY_REFUNDS} {unit}")
    fee_card = find_fee_card(client, hub, commission, owner)
    active = active_keys(client, owner)
    old = (previous.meter_key, previous.price_key) if previous else (None, None)
    meter, price = (_kept_or_new(seed, active) for seed in old)
    content = {
        "name": name,
        "principal": owner.principal.hex(),
        "account": (account or bytes(16)).hex(),
        "meter_key": meter.seed.hex(),
        "price_key": price.seed.hex() if shares_price_key else None,
        "fee_card": fee_card and fee_card.hex(),
        "region": region,
        "upstream_secret": upstream_secret,
        "routes": {
            model: route if shares_price_key else route.model_copy(update={"prices": None})
            for model, route in routes.items()
        },
    }
    file = validate_settings(ProviderFile, content, "The options")
    file.require_printable()
    lines = register_prices(client, routes, unit, owner)
    for seed in {*filter(None, old)} - {file.meter_key, file.price_key}:
        revoke_with_successors(client, file.signer(seed).key, owner)
    if lines and not shares_price_key:
        sold = [*routes.items(), *(previous.routes.items() if previous else ())]
        _publish_prices(client, unit, lines, {x.sold_as or model for model, x in sold}, owner)
    save(file)
    if account is None:
        opened = client.accounts.open(unit, signer=owner)
        save(file := file.model_copy(update={"account": opened.id.hex()}))
    for key, scope in ((meter, Scope.METER), (price, Scope.PRICE))[: 1 + shares_price_key]:
        if key.public_key not in active:
            client.keys.add(key, scope, signer=owner)
    of_key = LimitOf.key(meter.public_key)
    if daily_refunds or all(x.subject != of_key.subject for x in client.limits(signer=owner)):
        client.limits.set(of_key, unit, refunds, signer=owner)
    _give_mandate(client, file, hub, cap, owner, is_default=not max_commission)
    return file


def active_keys(client: Client, owner: Signer) -> set[bytes]:
    return {x.key for x in client.keys(signer=owner) if x.status is KeyStatus.ACTIVE}


def revoke_with_successors(client: Client, key: SigningKey, owner: Signer) -> None:
    """Revokes a key even if it is revoked already: the hub may have rotated it to another one."""
    if any(each.key == key.public_key for each in client.keys(signer=owner)):
        with suppress(KeyRefused):
            client.keys.revoke(key.public_key, signer=owner)


def _kept_or_new(seed: str | None, active: Container[bytes]) -> SigningKey:
    key = SigningKey(bytes.fromhex(seed)) if seed else None
    return key if key and key.public_key in active else SigningKey(MACHINE.random_bytes(32))


def _publish_prices(
    client: Client, unit: str, lines: list[Price], models: set[str], owner: Signer
) -> None:
    """Publishes prices unless they are the newest for `models`. The previous card is superseded
    unless it also has other models.
    """
    labels = sorted(PROMPT_METERS)
    names = client.names.find(NameKind.METER, labels, signer=owner) if is_banded(lines) else []
    meters = [*{each.id for each in names} & {line.meter for line in lines}]
    same, newest = client.cards.find(unit, lines, length_meters=meters, signer=owner), None
    rows, found = client.cards(owner=owner, signer=owner), client.units.get(unit, signer=owner)
    wanted = found and found.unit
    for row in sorted(rows, key=lambda each: -each.effective_from_ns):
        is_current = row.is_published and not row.superseded_from_ns and row.unit == wanted
        card = client.cards.read(row.card, signer=owner) if is_current else None
        if card and (priced := {*map(card.text, card.models)}) & models:
            if same and same.card == row.card:
                return
            newest = row.card if priced <= models else None
            break
    client.cards.publish(
        unit,
        lines,
        length_meters=meters,
        effective_in_s=_NOTICE_S,
        supersedes=newest or NO_CARD,
        signer=owner,
    )


def _give_mandate(
    client: Client,
    file: ProviderFile,
    hub: PrincipalId,
    cap: int,
    owner: Signer,
    *,
    is_default: bool,
) -> None:
    """Leaves the hub exactly one mandate on the account, or none without a commission."""
    account, card, now_ns = file.account_id, file.fee_card_id, client.now_ns()
    rows = client.mandates(signer=owner)
    old = [x for x in rows if (x.payer_account, x.payee) == (account, hub) and any(x.card)]
    live = [x for x in old if not x.is_over(now_ns)]
    if is_default and old:
        cap = max(old, key=lambda each: each.created_at_ns).cap
    if card is None:
        for row in live:
            client.mandates.end(row.mandate, signer=owner)
    elif not any(x.card == card and (is_default or x.cap == cap) for x in live):
        renew_mandate(client, old, Terms(account, hub, cap, cap, card), _MANDATE_S * 10**9, owner)


def renew_commission(
    client: Client, file: ProviderFile, *, owner: Signer, cap: str | None = None
) -> tuple[MandateId, int]:
    """Replaces the mandate for a hub's commission. Returns the new one, and its cap in minor units.

    `cap` is in the unit. It defaults to the last mandate's, until the ledger has pruned that.
    """
    account = client.accounts.get(file.account_id, signer=owner)
    if account is None or account.owner != owner.principal:
        raise InvalidArgument(f"The signing key does not belong to the provider {file.name}.")
    card = client.cards.read(file.fee_card_id, signer=owner) if file.fee_card_id else None
    if card is None:
        raise InvalidArgument(f"{file.name} pays no commission, so there is nothing to renew.")
    old = fee_mandates(client.mandates(signer=owner), account.account, card.row.card)
    if old and not cap:
        amount: int = max(old, key=lambda each: each.created_at_ns).cap
    else:
        unit = client.write_amount(0, account.unit).partition(" ")[2]
        amount = client.read_amount(f"{(cap or _MAX_COMMISSION).removesuffix(unit)} {unit}")
    terms = Terms(account.account, card.row.owner, amount, amount, card.row.card)
    return renew_mandate(client, old, terms, _MANDATE_S * 10**9, owner).id, amount


def leave_hub(
    client: Client,
    file: ProviderFile,
    *,
    owner: Signer,
    on_wait: Callable[[float], None] = lambda _: None,
) -> int:
    """Revokes the hub's keys and mandate, and releases the holds that the hub can no longer end.

    After a recent sale, it first waits for the hub to collect its commission, and passes the
    seconds to `on_wait`. An interrupt ends only that wait, because the hub may be hostile.

    Returns the number of those holds, whose calls are free. It is safe to call this again.
    """
    if owner.principal.hex() != file.principal:
        raise InvalidArgument(f"The signing key does not belong to the provider {file.name}.")
    wait_s = limits.COMMISSION_EVERY_S + limits.CLOCK_MARGIN_S
    since_ns = client.now_ns() - int(wait_s * 10**9)
    sales = HistoryFilter((Kind.CAPTURE, Kind.PAY_CLAIM), Outcome.EXECUTED, since_ns=since_ns)
    if file.fee_card and client.history.page(file.account_id, wanted=sales, signer=owner).records:
        with suppress(KeyboardInterrupt):
            on_wait(wait_s)
            time.sleep(wait_s)
    for seed in filter(None, (file.meter_key, file.price_key)):
        revoke_with_successors(client, file.signer(seed).key, owner)
    for row in client.mandates(signer=owner):
        if row.payer_account == file.account_id and not row.is_over(client.now_ns()):
            client.mandates.end(row.mandate, signer=owner)
    time.sleep(2 * limits.PROVIDER_CHECK_S)  # until all workers have noticed
    holds = client.holds.list_open(file.account_id, signer=owner)
    for hold in holds:
        with suppress(HoldRefused):
            client.holds.release(hold.hold, signer=owner)
    return len(holds)


def register_prices(
    client: Client, routes: Mapping[str, Route], unit: str, owner: Signer
) -> list[Price]:
    """Registers the names of the routes' models and meters, and returns their price lines."""
    prices = {
        ((NameKind.MODEL, route.sold_as or model), (NameKind.METER, meter), above): (
            0 if price == FREE else client.read_amount(f"{price} {unit}")
        )
        for model, route in routes.items()
        for above, band in by_band(route.prices or {}).items()
        for meter, price in band.items()
    }
    names = (
        client.names.ensure({x for key in prices for x in key[:2]}, signer=owner) if prices else {}
    )
    return [
        Price(NO_CARD, names[model], names[meter], price, above=above, free=not price)
        for (model, meter, above), price in prices.items()
    ]


def fee_cards(client: Client, hub: PrincipalId, owner: Signer) -> dict[int, CardId]:
    """Returns a hub's fee cards by their rates in millionths, oldest first."""
    found: dict[int, CardId] = {}
    for row in sorted(client.cards(owner=hub, signer=owner), key=lambda x: x.published_at_ns):
        is_candidate = row.is_published and row.line_count == 1 and not row.superseded_from_ns
        card = client.cards.read(row.card, signer=owner) if is_candidate else None
        if card is not None and (rate := fee_rate(card)):
            found.setdefault(rate, row.card)
    return found


def find_fee_card(
    client: Client, hub: PrincipalId, commission: str, owner: Signer
) -> CardId | None:
    rate = commission_rate(commission)
    card = fee_cards(client, hub, owner).get(rate) if rate else None
    if rate and card is None:
        raise InvalidArgument(
            f"The hub has published no fee card for a commission of {commission} %.",
            advice="Ask the hub for an invitation, or pass its commission as --commission.",
        )
    return card
