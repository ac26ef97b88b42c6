"""Stage 2: reads and validates a request, and finds the upstreams that may serve it."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from tallystick_gateway import limits
from tallystick_gateway.apis.base import Api
from tallystick_gateway.apis.json_codec import Json, JsonLimits, parse_request
from tallystick_gateway.asgi.exchange import Exchange
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.billing.payer import ANONYMOUS
from tallystick_gateway.calls.x402 import PAYMENT_HEADER, X402
from tallystick_gateway.isolation.fairness import CpuBudget
from tallystick_gateway.isolation.memory import Allocation, size_of
from tallystick_gateway.problems import refusals
from tallystick_gateway.problems.errors import ApiError
from tallystick_gateway.routing.catalog import Catalog
from tallystick_gateway.routing.plan import Caller, Plan

_JSON_LIMITS: Final = JsonLimits()
_X402_JSON_LIMITS: Final = JsonLimits(
    _JSON_LIMITS.containers // limits.X402_JSON_DIVISOR,
    _JSON_LIMITS.values // limits.X402_JSON_DIVISOR,
)


class RequestParser:
    def __init__(
        self, catalog: Catalog, amounts: AmountFormat, cpu: CpuBudget, x402: X402 | None
    ) -> None:
        self._catalog = catalog
        self._amounts = amounts
        self._cpu = cpu
        self._x402 = x402

    async def read(self, exchange: Exchange, caller: Caller, memory: Allocation) -> bytes:
        """Returns the body, once the caller's budget allows parsing it."""
        settings = self._catalog.settings
        size = settings.max_body_bytes
        if caller.payer is None:
            size = min(size, settings.max_x402_body_bytes)
        body = await self._cpu.run(caller.family, exchange.body(size, memory=memory))
        await self._cpu.wait(caller.family)
        return body

    def decode(
        self, body: bytes, headers: Mapping[str, str], caller: Caller, memory: Allocation
    ) -> tuple[Json, Caller]:
        """Returns a request's JSON, and the caller with its verified x402 payment, if any."""
        with self._cpu.spend(caller.family):
            if self._x402 is not None and PAYMENT_HEADER in headers:
                payment = self._x402.parse(headers[PAYMENT_HEADER])
                terms = payment.reserve.terms
                is_quoted = terms is not None and any(terms.quote)
                principal = payment.principal if is_quoted else ANONYMOUS
                caller = replace(caller, principal=principal, payment=payment)
            given = parse_request(body, _X402_JSON_LIMITS if caller.payer is None else _JSON_LIMITS)
            # The second term is for the copy that is sent upstream.
            if len(body) >= limits.BULK_BYTES and not memory.resize(size_of(given) + len(body)):
                raise refusals.too_many_bytes()
            return given, caller

    def parse(self, api: Api, given: Json, headers: Mapping[str, str], caller: Caller) -> Plan:
        """Validates a decoded request."""
        with self._cpu.spend(caller.family):
            try:
                return Plan(self._catalog, api, given, headers, caller, self._amounts.read)
            except ApiError as error:
                route = error.code == "model_not_found" and self._catalog.settings.routes.get(
                    given["model"]
                )
                if route and route.paused:
                    raise refusals.model_paused(given["model"]) from None
                raise

    def parse_for_own_models(self, api: Api, given: Json, caller: Caller) -> Plan:
        """Validates a decoded request, and leaves out all providers that have joined."""
        return Plan(self._catalog, api, given, {}, caller, self._amounts.read, is_own_only=True)
