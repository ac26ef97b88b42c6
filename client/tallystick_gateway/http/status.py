"""The bodies of `/v1/models`, `/health` and `/ready`."""

import asyncio
from dataclasses import dataclass
from typing import Final

from tallystick import AsyncClient, Meter
from tallystick.errors import TallystickError
from tallystick_gateway import limits
from tallystick_gateway.apis.base import model_not_found
from tallystick_gateway.apis.json_codec import Json
from tallystick_gateway.calls.service import Service
from tallystick_gateway.routing.catalog import Upstream
from tallystick_gateway.routing.plan import Caller
from tallystick_gateway.upstreams.client import Upstreams

_MAIN: Final = (Meter.INPUT, Meter.OUTPUT)
_MODEL: Final = {
    "object": "model",
    "created": 0,
    "owned_by": "tallystick",
    "type": "model",
    "created_at": "1970-01-01T00:00:00Z",
}


@dataclass(frozen=True, slots=True)
class Offer:
    """An upstream as one caller sees it. Prices are per million tokens, in minor units."""

    upstream: Upstream
    context_length: int | None
    prices: dict[Meter, int] | None


async def models(
    service: Service, upstreams: Upstreams, caller: Caller, name: str
) -> dict[str, list[Offer]]:
    """Returns the offers that a caller can use, cheapest first, for one model or for all.

    Raises:
        ApiError: There is no such model.
    """
    usable = [
        each
        for each in service.catalog.upstreams
        if name in {"", each.model} and each.provider.is_selling
        if caller.may_call(each.model) and caller.may_reach(each)
    ]
    if name and not usable:
        raise model_not_found(name)
    servers = await upstreams.check(each.route for each in usable if not each.route.context_length)
    found: dict[str, list[Offer]] = {}
    for each in usable:
        route, length = each.route, each.route.context_length
        if length is None:
            reported = servers[route.upstream].context_lengths
            length = reported.get(route.model or each.model, reported.get(""))
        offer = Offer(each, length, await service.list_prices(each, caller))
        found.setdefault(each.model, []).append(offer)
    for offers in found.values():
        offers.sort(key=lambda x: (not x.prices, sum((x.prices or {}).get(m, 0) for m in _MAIN)))
    return found


def model_list(service: Service, found: dict[str, list[Offer]], *, is_single: bool) -> Json:
    """Returns a model list that has the fields of both OpenAI's format and Anthropic's. A model's
    own limits and prices come from its cheapest provider.
    """
    data = []
    for name, offers in found.items():
        terms = [_terms(service, offer) for offer in offers]
        providers = [
            {"name": upstream.provider.name, "region": upstream.region, **each}
            for upstream, each in zip((x.upstream for x in offers), terms, strict=True)
        ]
        data.append(
            {"id": name, **_MODEL, "display_name": name, **terms[0], "providers": providers}
        )
    if is_single:
        return data[0]
    names = [*found] or [""]
    page = {"has_more": False, "first_id": names[0], "last_id": names[-1]}
    return {"object": "list", "data": data, **page}


def _terms(service: Service, offer: Offer) -> Json:
    pricing: Json | None = None
    if offer.prices:
        amounts = {meter.label: service.decimal(price) for meter, price in offer.prices.items()}
        pricing = {"unit": service.settings.unit, "per_tokens": 1_000_000, **amounts}
    most = offer.upstream.route.max_output
    return {"context_length": offer.context_length, "max_output_tokens": most, "pricing": pricing}


async def health(
    service: Service, upstreams: Upstreams, *, is_overloaded: bool
) -> tuple[int, Json]:
    """Returns the HTTP status and body for `/health`. The endpoint is public, so the body names no
    model or server.
    """
    servers = await upstreams.check(each.route for each in service.catalog.upstreams)
    down = sum(not server.is_up for server in servers.values())
    database = "read_only" if service.state.is_read_only else "ok"
    body = {
        "ledger": "away" if service.holds.is_unreachable else "ok",
        "journal": "ok" if service.holds.journal.is_writable() else "full",
        "database": "away" if service.state.is_unreachable else database,
        "load": "overloaded" if is_overloaded else "ok",
        "upstreams": "down" if 0 < down == len(servers) else "degraded" if down else "ok",
    }
    return 200 if {*body.values()} <= {"ok", "degraded"} else 503, body


class LedgerProbe:
    """Checks that the ledger has a quorum. Callers share each check, because `/ready` is public."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client
        self._check: asyncio.Task[bool] | None = None
        self._valid_until_s = 0.0

    async def has_quorum(self) -> bool:
        now_s = asyncio.get_running_loop().time()
        if self._check is None or (self._check.done() and now_s >= self._valid_until_s):
            self._check = asyncio.create_task(self._ask())
            self._valid_until_s = now_s + limits.PROBE_EVERY_S
        return await asyncio.shield(self._check)

    async def _ask(self) -> bool:
        try:
            await self._client.status(linearizable=True, deadline_s=limits.PROBE_DEADLINE_S)
        except TallystickError:
            return False
        return True


async def ready(service: Service, upstreams: Upstreams, ledger: LedgerProbe) -> tuple[int, Json]:
    """Returns the HTTP status and body for `/ready`.

    Unlike `health`, this asks the ledger, so it notices an outage without any calls. It ignores
    overload, because taking a busy gateway out of rotation would overload the others.
    """
    has_quorum, (code, body) = await asyncio.gather(
        ledger.has_quorum(), health(service, upstreams, is_overloaded=False)
    )
    del body["load"]
    return (code, body) if has_quorum else (503, body | {"ledger": "away"})
