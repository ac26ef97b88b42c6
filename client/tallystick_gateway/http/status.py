"""The bodies of `/v1/models`, `/health` and `/ready`."""

import asyncio
from dataclasses import dataclass
from decimal import Decimal

from tallystick import AsyncClient, Meter
from tallystick.errors import TallystickError
from tallystick_gateway import limits
from tallystick_gateway.apis.base import model_not_found
from tallystick_gateway.json_codec import Json
from tallystick_gateway.service import Caller, Service
from tallystick_gateway.upstream import Upstreams


@dataclass(frozen=True, slots=True)
class ModelInfo:
    """A model as one caller sees it. Prices are per million tokens, in minor units."""

    name: str
    max_output: int
    context_length: int | None
    prices: dict[Meter, int] | None


async def models(
    service: Service, upstreams: Upstreams, caller: Caller, name: str
) -> list[ModelInfo]:
    """Returns the model with the given name, or all models if the name is empty.

    Raises:
        ApiError: There is no such model.
    """
    routes = service.settings.routes
    if name and name not in routes:
        raise model_not_found(name)
    routes = {name: routes[name]} if name else routes
    servers = await upstreams.check(each for each in routes.values() if not each.context_length)
    prices = await service.list_prices(routes, caller)
    found = []
    for model, route in routes.items():
        length = route.context_length
        if length is None:
            reported = servers[route.upstream].context_lengths
            length = reported.get(route.model or model, reported.get(""))
        found.append(ModelInfo(model, route.max_output, length, prices.get(model)))
    return found


def model_list(service: Service, found: list[ModelInfo], *, is_single: bool) -> Json:
    """Returns a model list that has the fields of both OpenAI's format and Anthropic's."""
    data = [
        {
            "id": model.name,
            "object": "model",
            "created": 0,
            "owned_by": "tallystick",
            "type": "model",
            "display_name": model.name,
            "created_at": "1970-01-01T00:00:00Z",
            "context_length": model.context_length,
            "max_output_tokens": model.max_output,
            "pricing": model.prices and _pricing(service, model.prices),
        }
        for model in found
    ]
    if is_single:
        return data[0]
    page = {"has_more": False, "first_id": found[0].name, "last_id": found[-1].name}
    return {"object": "list", "data": data, **page}


def _pricing(service: Service, prices: dict[Meter, int]) -> Json:
    amounts = {
        meter.label: f"{Decimal(service.format_amount(price).partition(' ')[0]):f}"
        for meter, price in prices.items()
    }
    return {"unit": service.settings.unit, "per_tokens": 1_000_000, **amounts}


async def health(
    service: Service, upstreams: Upstreams, *, is_overloaded: bool
) -> tuple[int, Json]:
    """Returns the HTTP status and body for `/health`. The endpoint is public, so the body names no
    model or server.
    """
    servers = await upstreams.check(service.settings.routes.values())
    down = sum(not server.is_up for server in servers.values())
    body = {
        "ledger": "away" if service.holds.is_unreachable else "ok",
        "journal": "ok" if service.holds.journal.is_writable() else "full",
        "load": "overloaded" if is_overloaded else "ok",
        "upstreams": "down" if down == len(servers) else "degraded" if down else "ok",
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
