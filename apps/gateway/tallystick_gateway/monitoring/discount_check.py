"""Finds the discounts that keep API keys from calling models with length bands."""

import asyncio
from collections.abc import AsyncIterator
from functools import partial
from typing import Final

from tallystick_gateway.api_keys import ApiKey
from tallystick_gateway.billing.payer import Payee
from tallystick_gateway.customers.discounts import grant_ratio
from tallystick_gateway.problems.seller_problems import Problem, ProblemKind
from tallystick_gateway.routing.catalog import Catalog, Upstream
from tallystick_gateway.store.async_database import AsyncDatabase
from tallystick_gateway.store.key_scan import parent_keys
from tallystick_gateway.top_up.diagnosis import owner_option, principal_name

# API keys are read slowly, so that their number does not slow calls.
_PAGE_KEYS: Final = 100
_PAGE_PAUSE_S: Final = 0.5


async def discount_problems(
    database: AsyncDatabase, catalog: Catalog, seller: Payee
) -> AsyncIterator[Problem]:
    """Yields a problem for each valid API key that has a discount and allows a model with bands.

    A discount needs a quote, and quotes have no length bands. The problem's advice is a command
    that replaces the discount by a grant. `AMOUNT` and `SELLER` in it are for the seller to fill
    in. The keys are read in pages by name, and `after` is the last name of the previous page.
    """
    banded, after = [each for each in catalog.upstreams if each.has_bands], ""
    read = partial(parent_keys, database.blocking, size=_PAGE_KEYS)
    while banded and (keys := await database.run(partial(read, after))):
        now_ns = database.blocking.now_ns()
        for key in (each for each in keys if each.discount and each.is_valid_at(now_ns)):
            if allowed := [each for each in banded if _allows(key, each)]:
                yield ProblemKind.DISCOUNT_WITH_BANDS.of(
                    key=key.name,
                    model=allowed[0].model,
                    account=seller.account.hex(),
                    customer=key.principal,
                    needed=f"AMOUNT {catalog.settings.unit}",
                    ratio=grant_ratio(key.discount),
                    provider=principal_name(catalog.settings, seller.signer.principal) or "SELLER",
                    owner=owner_option(catalog.settings, seller.signer.principal),
                )
        after = keys[-1].name
        await asyncio.sleep(_PAGE_PAUSE_S)


def _allows(key: ApiKey, upstream: Upstream) -> bool:
    """Whether an API key may call an upstream. A restriction that is empty allows everything."""
    return (
        (not key.models or upstream.model in key.models)
        and (not key.providers or upstream.provider.name in key.providers)
        and (not key.regions or upstream.region in key.regions)
    )
