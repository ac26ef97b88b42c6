"""Decides which upstreams may serve one request, and in which order to try them.

Upstreams that the API key or the request excludes are never tried. The others are ordered by:

1. health: those that are unhealthy, or have just failed this customer, come last, unless this
   request is the trial of a demoted upstream;
2. the providers that the request lists in `provider.order`;
3. the upstream that served this conversation while its prompt cache is warm;
4. whether they can generate as many tokens as the request asks for;
5. the model's `order`: this request's expected cost, the latency, or a priority;
6. the number of running calls.
"""

import hashlib
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import takewhile
from typing import Final

from tallystick import PrincipalId, X402Payment
from tallystick_gateway import limits
from tallystick_gateway.api_keys import ApiKey
from tallystick_gateway.apis.base import Api, Request, generated_text
from tallystick_gateway.apis.json_codec import Json, objects_in
from tallystick_gateway.billing.payer import ANONYMOUS, Payer
from tallystick_gateway.billing.pricing import Pricing
from tallystick_gateway.problems import refusals
from tallystick_gateway.problems.errors import ApiError, drop_frames
from tallystick_gateway.routing.catalog import Catalog, Upstream
from tallystick_gateway.routing.count_ratio import BY_X402
from tallystick_gateway.routing.preferences import FIELD, read_preferences
from tallystick_gateway.settings import Route

_TRACEPARENT: Final = re.compile("[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}")
_TRACESTATE: Final = re.compile("[ -~]{1,512}")


@dataclass(frozen=True, slots=True)
class Caller:
    """The sender of a request to the gateway.

    Attributes:
        name: The API key's name; empty for x402.
        principal: Whose prices apply; `ANONYMOUS` for those of the published rate card.
        payer: Who pays for the API key; None for x402.
        key: The API key; None for x402.
        payment: The x402 payment, if the request has one.
        front_end: The API key that sent the request, if that key acts for the member with `key`.
    """

    name: str
    principal: PrincipalId
    payer: Payer | None = None
    key: ApiKey | None = None
    payment: X402Payment | None = None
    front_end: ApiKey | None = None

    @property
    def family(self) -> str:
        """Whose limits apply. A key shares them with its children, and so do all x402 callers."""
        key = self.front_end or self.key
        return "" if key is None else key.family

    @property
    def customer(self) -> PrincipalId:
        return self.principal if self.payment is None else self.payment.principal

    @property
    def counted_as(self) -> bytes:
        """Identifies the caller in a `CountRatio`. x402 callers can be anybody, so they are one."""
        return BY_X402 if self.key is None else self.principal

    def may_call(self, model: str) -> bool:
        return self.key is None or not self.key.models or model in self.key.models

    def may_reach(self, upstream: Upstream) -> bool:
        """Whether the API key's providers, regions and mandates allow an upstream."""
        key, payer = self.key, self.payer
        return (
            key is None
            or payer is None
            or (
                (not key.providers or upstream.provider.name in key.providers)
                and (not key.regions or upstream.region in key.regions)
                and bool(payer.signer or payer.mandate_to(upstream.provider.payee))
            )
        )

    def has_price_at(self, upstream: Upstream) -> bool:
        """Whether the caller's discount, if it has one, can apply. A rate card has none."""
        has_quotes = upstream.prices is not None and not upstream.has_bands
        return has_quotes or not (self.payer and self.payer.discount)

    async def pricing_at(self, upstream: Upstream, at_ns: int = 0) -> Pricing:
        """Returns the prices at which this caller buys from an upstream: a rate card's or a quote.

        A card is required if the route has no prices or the caller is anonymous. It is preferred
        if the route has length bands, which quotes lack. `at_ns` chooses among the route's own
        cards, and 0 means now.

        A quote for a route with bands does not price every call: see `Upstream.require_priced`.
        """
        prices, quotes = upstream.prices, upstream.provider.quotes
        if prices is None or quotes is None:
            return await upstream.card_pricing()
        is_anonymous = self.principal == ANONYMOUS  # so it can have no quote
        if (prices.has_bands or is_anonymous) and (published := upstream.published_pricing(at_ns)):
            return published
        if is_anonymous and prices.has_bands:
            raise upstream.card_pending()
        if is_anonymous:
            return await upstream.card_pricing()
        if self.payer is None:  # an x402 quote travels in a header, so it has only this model
            return quotes.pricing(prices, self.principal, is_single=True)
        discount = self.payer.discount
        # A card has the same prices for everybody, so only a quote can carry a discount.
        by_card = None if discount else quotes.card_pricing(prices, at_ns)
        return by_card or quotes.pricing(prices, self.principal, discount)


class Plan:
    """The upstreams that are left to try for one request.

    Attributes:
        caller: Who sent the request.
        preferences: What the request says about providers.
        candidates: The upstreams that have not been tried.
        upstream: The one that is being tried.
        request: The request as it is sent to that upstream.
        first: The first upstream that was tried, with the prompt and output tokens of its hold.
        trial: The demoted upstream that this request tries first, if any.
        attempts: How many holds were placed.
        has_choice: Whether the model has several upstreams.
        conversation: Identifies the conversation if there is a choice of upstreams; else empty.
        is_continued: Whether the conversation can have had earlier calls.
    """

    upstream: Upstream
    request: Request

    def __init__(
        self,
        catalog: Catalog,
        api: Api,
        given: Json,
        headers: Mapping[str, str],
        caller: Caller,
        read_price: Callable[[str], int],
        *,
        is_own_only: bool = False,
    ) -> None:
        """Validates a request. `is_own_only` leaves out all providers that have joined.

        Raises:
            ApiError: The request is invalid, or no upstream may serve it.
        """
        name = given.get("model")
        if type(name) is str and name not in catalog.models:
            name = given["model"] = catalog.full_name(name)
        model = catalog.models.get(name) if type(name) is str else None
        if model is None:
            api.parse(given, {})  # raises the error for this kind of value
            raise refusals.internal_error()
        if not caller.may_call(str(name)):
            raise refusals.forbidden("model_not_allowed", "This API key may not call this model.")
        # A route can forward the field instead, to an upstream that is itself a router.
        upstreams = [each for each in model.upstreams if _is_own(each) or not is_own_only]
        routers = [
            x for x in upstreams if _is_own(x) and FIELD in x.route.fields and FIELD in given
        ]
        wishes = None if routers else given.pop(FIELD, None)
        self.preferences = read_preferences(wishes, headers, read_price)
        self.preferences.limit_prices(model.max_price.items(), read_price)
        if caller.key and caller.key.max_price:
            pairs = (each.partition("=")[::2] for each in caller.key.max_price.split(","))
            self.preferences.limit_prices(pairs, read_price)
        self.caller, self.attempts = caller, 0
        self.trial: Upstream | None = None
        self._max_attempts = limits.MAX_ATTEMPTS
        self.first: tuple[Upstream, int, int] | None = None
        self._api, self._given, self._order = api, given, self.preferences.sort or model.order
        self._headers, self._trace = api.forwarded_headers(headers), _trace_context(headers)
        self.candidates = self._filter_allowed(routers or upstreams)
        self._parse_first()
        self.conversation, self.is_continued = "", False
        self.has_choice = len(model.upstreams) > 1
        if self.has_choice:
            self.conversation, self.is_continued = _conversation_id(caller, given)

    @property
    def may_fall_back(self) -> bool:
        """Whether another attempt is allowed if this one fails before its first token."""
        is_bound = self.caller.payer is None or not self.preferences.allows_fallbacks
        return bool(self.candidates) and self.attempts < self._max_attempts and not is_bound

    def rank(self, costs: Mapping[Upstream, float], warm: str | None) -> None:
        """Orders the candidates, and drops those without a cost. `warm` is an `Upstream.id`."""
        order, customer = self._order, self.caller.customer

        def position(upstream: Upstream) -> tuple[float, ...]:
            health, name = upstream.health, upstream.provider.name
            merit = 0 if isinstance(order, str) else _position_in(order, name)
            return (
                _position_in(self.preferences.order, name),
                upstream.id != warm,
                upstream.route.max_output < self.request.asked_cap,
                health.latency_s if order == "latency" else merit,
                *(() if order == "priority" else (costs[upstream], health.running)),
            )

        ranked = sorted((x for x in self.candidates if x in costs), key=position)
        demoted = [x for x in ranked if x.health.is_unhealthy or x.health.has_failed(customer)]
        if len(demoted) < len(ranked) and self.may_fall_back:
            self._choose_trial(takewhile(lambda each: each in demoted, ranked))
        self.candidates = sorted(ranked, key=lambda x: x in demoted and x is not self.trial)

    def _choose_trial(self, preferred: Iterable[Upstream]) -> None:
        """`preferred` has the demoted upstreams that would otherwise come before all others."""
        for upstream in preferred:
            is_stream = replace(self.request, route=upstream.route).streams_upstream
            if upstream.health.is_due_for_trial(is_stream=is_stream):
                upstream.health.postpone_trial()
                self.trial = upstream
                self.allow_another_attempt()
                return

    def take(self) -> Request:
        """Moves on to the next candidate, and returns the request for it.

        Raises:
            ApiError: That upstream does not accept the request.
        """
        upstream = self.candidates.pop(0)
        if upstream is not self.upstream or self.request.id:
            self.request = self._parse(upstream)
        self.upstream = upstream
        return self.request

    def allow_another_attempt(self) -> None:
        self._max_attempts = min(self._max_attempts + 1, limits.MAX_ACCOUNT_ATTEMPTS)

    def commit(self) -> None:
        """Gives up the other candidates, and the memory that they need."""
        self.candidates, self._given = [], {}

    def _filter_allowed(self, upstreams: list[Upstream]) -> list[Upstream]:
        caller, wishes = self.caller, self.preferences
        if not upstreams:
            raise refusals.no_provider()
        if not (found := [each for each in upstreams if caller.may_reach(each)]):
            message = (
                "No provider of this model is allowed by this API key's providers, regions and"
            )
            raise refusals.forbidden("provider_not_allowed", f"{message} mandates.")
        if not (found := [x for x in found if wishes.allow(x.provider.name, x.region)]):
            raise refusals.no_match("provider", "has the requested name and region")
        if not (found := [each for each in found if caller.has_price_at(each)]):
            message = "This API key's discount cannot apply, because a rate card prices this model."
            raise refusals.forbidden("discount_not_applicable", f"{message} Ask the seller.")
        if not (selling := [each for each in found if each.provider.is_selling]):
            raise refusals.no_provider(is_suspended=any(x.provider.is_suspended for x in found))
        return selling

    def _parse_first(self) -> None:
        """Parses the request for the first candidate that accepts it, and drops those before."""
        errors: dict[object, ApiError] = {}
        for index, upstream in enumerate(self.candidates):
            rules = _validation_settings(upstream.route)
            if rules not in errors and len(errors) < limits.MAX_ATTEMPTS:
                try:
                    self.request, self.upstream = self._parse(upstream), upstream
                except ApiError as error:
                    drop_frames(error)
                    errors[rules] = error
                else:
                    rest = self.candidates[index:]
                    self.candidates = [
                        x for x in rest if _validation_settings(x.route) not in errors
                    ]
                    return
        raise next(iter(errors.values()))

    def _parse(self, upstream: Upstream) -> Request:
        request = self._api.parse(self._given, {upstream.model: upstream.route})
        request.headers = (
            self._headers | self._trace if upstream.route.forward_trace else self._headers
        )
        return request


def _trace_context(headers: Mapping[str, str]) -> dict[str, str]:
    """Returns the valid headers of W3C Trace Context. Without a parent, the state means nothing."""
    parent, state = headers.get("traceparent", ""), headers.get("tracestate", "")
    if not (parent and _TRACEPARENT.fullmatch(parent)):
        return {}
    return {"traceparent": parent} | ({"tracestate": state} if _TRACESTATE.fullmatch(state) else {})


def _is_own(upstream: Upstream) -> bool:
    return upstream.provider.payee.is_own


def _validation_settings(route: Route) -> object:
    """Returns the settings that decide whether a route accepts a request."""
    media = bool(route.image_tokens), bool(route.file_tokens)
    return bool(route.max_output), media, route.fields, route.refused_fields


def _position_in(names: Sequence[str], name: str) -> int:
    return names.index(name) if name in names else len(names)


def _conversation_id(caller: Caller, given: Json) -> tuple[str, bool]:
    """Identifies a conversation by its `prompt_cache_key`, or else by the text up to the user's
    first message. Also returns whether the request can be a later turn.
    """
    text, is_continued = given.get("prompt_cache_key"), True
    if type(text) is not str:
        turns = given.get("messages", given.get("input"))
        items = [{"role": "user", "content": turns}] if type(turns) is str else objects_in(turns)
        roles = [each.get("role") for each in items]
        if "user" not in roles:
            return "", False
        length = roles.index("user") + 1
        text = generated_text(items[:length])
        is_continued = any(role != "user" for role in roles[length:])
    content = f"{caller.customer.hex()} {given['model']} {text}".encode("utf-8", "surrogatepass")
    return f"conversation {hashlib.sha256(content).hexdigest()[:32]}", is_continued
