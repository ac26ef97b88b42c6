"""How a hub accepts a provider's offer, and what it is shown of it."""

import asyncio
import hashlib
import logging
from dataclasses import dataclass
from functools import partial
from typing import Final

from tallystick import AsyncClient, InvalidArgument, PrincipalId, UnitId
from tallystick.texts.address_book import AddressBook
from tallystick_gateway.apis.json_codec import Json
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.hub.terms import Terms, read_offer
from tallystick_gateway.problems.errors import NotFound
from tallystick_gateway.settings import Settings
from tallystick_gateway.store import audit_log
from tallystick_gateway.store.async_database import AsyncDatabase
from tallystick_gateway.store.database import Database
from tallystick_gateway.store.providers import JoinedProvider, ProviderFile, ProviderStore
from tallystick_gateway.upstreams.networks import LINK_LOCAL
from tallystick_gateway.upstreams.server_check import check_server

_LOG: Final = logging.getLogger("tallystick.gateway")


@dataclass(frozen=True, slots=True)
class OfferReview:
    """A provider's offer. Each of `models` has its server, region, limits and prices."""

    name: str
    account: str
    hidden_reasoning: bool
    models: list[Json]
    warnings: list[str]

    @property
    def fingerprint(self) -> str:
        return hashlib.sha256(repr((self.account, self.models)).encode()).hexdigest()


def describe_models(
    file: ProviderFile, terms: Terms, settings: Settings, amounts: AmountFormat
) -> list[Json]:
    models = []
    for model, route in file.routes.items():
        own, bands = settings.routes.get(model), terms.prices.get(route.sold_as or model, {})
        limit = own.max_output if own else terms.output_limit(settings)
        prices = [
            {"above": length} | {meter: amounts.decimal(price) for meter, price in band.items()}
            for length, band in bands.items()
        ]
        models.append(
            route.model_dump(include={"upstream", "image_tokens"})
            | {"model": model, "max_output": min(limit, route.max_output), "prices": prices}
            | {"networks": sorted(terms.networks_for(route.upstream))}
            | {"region": route.region or file.region}
        )
    return models


def require_party(book: AddressBook, name: str, principal: PrincipalId) -> None:
    """Refuses a file whose sender is not the party that was invited under this name."""
    if book.principals.get(name, principal) != principal:
        raise InvalidArgument(
            f"The file is not from the principal that is known as {name}.",
            advice=f"If it is from the right party, run `tallystick principal add {name} "
            f"{principal.hex()} --replace`.",
        )


async def review(
    file: ProviderFile, terms: Terms, settings: Settings, amounts: AmountFormat
) -> OfferReview:
    """Describes what the terms accept, and tests the provider's servers."""
    models, warnings, servers = (
        describe_models(file, terms, settings, amounts),
        [],
        dict[str, list[str]](),
    )
    for model, route in zip(models, file.routes.values(), strict=True):
        name, limit = model["model"], model["max_output"]
        servers.setdefault(route.upstream, []).append(route.model or name)
        if not model["prices"]:
            warnings.append(f"{name} has no usable price, and gets no calls until you accept one.")
        if route.max_output > limit:
            warnings.append(f"{name} gets {limit:,} output tokens, not {route.max_output:,}.")
    for url in [each for each in servers if LINK_LOCAL in terms.networks_for(each)]:
        del servers[url]
        warnings.append(
            f"{url} is link-local, like a cloud's metadata service, and was not tested."
        )
    secret = file.upstream_secret
    tests = (check_server(x, secret, names, terms.networks_for(x)) for x, names in servers.items())
    warnings += [each for found in await asyncio.gather(*tests) for each in found]
    return OfferReview(file.name, file.account, terms.hidden_reasoning, models, warnings)


async def load_members(
    client: AsyncClient, database: AsyncDatabase, unit: UnitId, amounts: AmountFormat
) -> list[JoinedProvider]:
    """Returns a hub's providers. What one without terms offers now is accepted first."""
    store = ProviderStore(database.blocking)
    members = await database.run(store.all)
    new = [each for each in members if not (each.terms or each.is_removed)]
    for member in new:
        try:
            terms = await read_offer(client, member.file, unit, amounts, Terms.of(member))
        except InvalidArgument:  # an invalid price, for which the catalog leaves it out
            continue
        keep_first = partial(lambda own, stored: stored or own, terms.model_dump(mode="json"))
        await database.run(partial(store.update_terms, member.file.account, keep_first))
    return await database.run(store.all) if new else members


def pause_provider(database: Database, name: str, *, is_paused: bool) -> None:
    """Stops or resumes routing to a provider. Its running calls finish and are charged.

    Raises:
        NotFound: There is no such provider, or no gateway has run since the upgrade.
    """
    store = ProviderStore(database)
    with database.change() as change:
        known = (x for x in store.all() if x.file.name == name and x.terms and not x.is_removed)
        if (member := next(known, None)) is None:
            raise NotFound(f"Provider {name} not found.")
        store.update_terms(member.file.account, lambda terms: terms | {"is_paused": is_paused})
        action = "provider.paused" if is_paused else "provider.resumed"
        audit_log.record(change, action, name, account=member.file.account)


def warn_of_hidden_reasoning(members: list[JoinedProvider]) -> None:
    for each in (x for x in members if not x.is_removed and Terms.of(x).is_inherited):
        _LOG.warning(
            "The provider %s joined before the upgrade, so it is paid for hidden reasoning, which "
            "the hub cannot check. Decide with `tallystick gateway accept-provider %s "
            "--no-hidden-reasoning` or `--allow-hidden-reasoning`.",
            *[each.file.name] * 2,
        )
