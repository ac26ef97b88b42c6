"""The ledger's side of a hub: its fee card, and how a provider joins and leaves.

    publish_fee_card(client, "USD", "2", owner=hub)
    file = join_hub(client, "lab-a", hub.principal, routes, unit="USD", commission="2", owner=lab)
    leave_hub(client, file, owner=lab)

A provider keeps its OWNER key. The hub gets a mandate for the commission, and a METER key. That key
is valid for all accounts of the provider's principal, so a provider should use a principal of its
own for each hub: see docs/operations/security.md.
"""

import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from tallystick import (
    CardId,
    Client,
    HoldRefused,
    InvalidArgument,
    KeyRefused,
    LimitOf,
    MandateId,
    NameKind,
    Price,
    PrincipalId,
    Scope,
    Signer,
    SigningKey,
)
from tallystick.environment import MACHINE
from tallystick.resources.price_lists import NO_CARD
from tallystick.statements._renewals import Terms, renew_mandate
from tallystick.statements.commission import FEE_METER, FEE_MODEL, fee_rate
from tallystick.texts.settings_files import validate_settings
from tallystick_gateway import limits
from tallystick_gateway.hub.commission import fee_mandates
from tallystick_gateway.settings import FREE, Route, commission_rate
from tallystick_gateway.store.providers import ProviderFile

_MANDATE_S: Final = 399 * 86_400  # the ledger allows 400 days
_MAX_COMMISSION: Final = "1000"
_NOTICE_S: Final = 70  # the ledger requires 60 s


def publish_fee_card(client: Client, unit: str, commission: str, *, owner: Signer) -> None:
    """Publishes the card by which a hub charges `commission` percent, unless it exists or is 0."""
    if rate := commission_rate(commission):
        wanted = (NameKind.MODEL, FEE_MODEL), (NameKind.METER, FEE_METER)
        names = client.names.ensure(wanted, signer=owner)
        lines = [Price(NO_CARD, names[wanted[0]], names[wanted[1]], rate)]
        _publish_once(client, unit, lines, owner)


def _publish_once(client: Client, unit: str, lines: list[Price], owner: Signer) -> None:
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
    max_commission: str = _MAX_COMMISSION,
    daily_refunds: str = "10",
    shares_price_key: bool = False,
) -> ProviderFile:
    """Opens a provider's account for a hub, and returns the file that the hub needs.

    Args:
        client: A client of the ledger.
        name: The provider's name at the hub.
        hub: The hub's principal.
        routes: What it sells. Their `prices` are published as a rate card, which takes effect in 70
            seconds. For routes without prices, its existing rate card applies.
        unit: The hub's unit, as in the address book.
        commission: The percentage that it agrees to pay.
        owner: The provider, with its OWNER key.
        region: Where its servers are.
        upstream_secret: The API key of its servers.
        max_commission: The most that the hub can ever take under this mandate, in the unit.
        daily_refunds: The most that the hub can refund to customers in a day, in the unit.
        shares_price_key: Give the hub a PRICE key instead of publishing a rate card. The hub can
            then give discounts, and sign any price.

    Raises:
        ConfigurationError, InvalidArgument: An argument is invalid, or the hub has no such fee
            card.
    """
    cap, refunds = (client.read_amount(f"{x} {unit}") for x in (max_commission, daily_refunds))
    fee_card = _find_fee_card(client, hub, commission, owner)
    meter, price = (SigningKey(MACHINE.random_bytes(32)) for _ in range(2))
    content = {
        "name": name,
        "principal": owner.principal.hex(),
        "account": bytes(16).hex(),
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
    if shares_price_key:
        client.keys.add(price, Scope.PRICE, signer=owner)
    elif lines:
        _publish_once(client, unit, lines, owner)
    account = client.accounts.open(unit, signer=owner).id
    client.keys.add(meter, Scope.METER, signer=owner)
    client.limits.set(LimitOf.key(meter.public_key), unit, refunds, signer=owner)
    if fee_card is not None:
        client.mandates.give(
            account, hub, cap, expires_in_s=_MANDATE_S, card=fee_card, signer=owner
        )
    return file.model_copy(update={"account": account.hex()})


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


def leave_hub(client: Client, file: ProviderFile, *, owner: Signer) -> int:
    """Revokes the hub's keys and mandate, and releases the holds that the hub can no longer end.

    Returns the number of those holds, whose calls are free. It is safe to call this again.
    """
    if owner.principal.hex() != file.principal:
        raise InvalidArgument(f"The signing key does not belong to the provider {file.name}.")
    for seed in filter(None, (file.meter_key, file.price_key)):
        with suppress(KeyRefused):
            client.keys.revoke(file.signer(seed).public_key, signer=owner)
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
        ((NameKind.MODEL, route.sold_as or model), (NameKind.METER, meter)): (
            0 if price == FREE else client.read_amount(f"{price} {unit}")
        )
        for model, route in routes.items()
        for meter, price in (route.prices or {}).items()
    }
    names = (
        client.names.ensure({x for pair in prices for x in pair}, signer=owner) if prices else {}
    )
    return [
        Price(NO_CARD, names[model], names[meter], price, free=not price)
        for (model, meter), price in prices.items()
    ]


def _find_fee_card(
    client: Client, hub: PrincipalId, commission: str, owner: Signer
) -> CardId | None:
    if not (rate := commission_rate(commission)):
        return None
    for row in client.cards(owner=hub, signer=owner):
        is_candidate = row.is_published and row.line_count == 1 and not row.superseded_from_ns
        card = client.cards.read(row.card, signer=owner) if is_candidate else None
        if card is not None and fee_rate(card) == rate:
            return row.card
    raise InvalidArgument(
        f"The hub has published no fee card for a commission of {commission} %.",
        advice="Ask the hub for its commission, and pass that as --commission.",
    )
