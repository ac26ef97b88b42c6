"""The ASGI application: authenticates requests, and routes them to the endpoints.

Before a caller is known, only its headers are looked at. Prompts and responses are never logged.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from typing import Final

from starlette.datastructures import URL, Headers
from starlette.middleware.cors import CORSMiddleware
from starlette.types import Receive, Scope, Send

from tallystick import X402Offer
from tallystick_gateway import limits, refusals
from tallystick_gateway.api_keys import PREFIX
from tallystick_gateway.apis import APIS, CHAT, MESSAGES
from tallystick_gateway.apis.base import Api, Request
from tallystick_gateway.apis.json_codec import Json, JsonLimits, dumps, parse_request
from tallystick_gateway.asgi.exchange import Disconnected, Exchange
from tallystick_gateway.asgi.responder import Responder
from tallystick_gateway.calls.relay import Relay
from tallystick_gateway.calls.service import PaymentRequired, Service
from tallystick_gateway.calls.x402 import ANONYMOUS, claimed_principal
from tallystick_gateway.customers.call_history import CallHistory
from tallystick_gateway.errors import (
    ApiError,
    DatabaseUnavailable,
    UpstreamError,
    drop_frames,
    log_bug,
    log_failure,
)
from tallystick_gateway.http import customer, status
from tallystick_gateway.http.admin import AdminApi
from tallystick_gateway.http.console_proxy import ConsoleProxy, is_for_console
from tallystick_gateway.isolation.fairness import CallSlots, RateLimit
from tallystick_gateway.isolation.memory import Allocation, size_of
from tallystick_gateway.routing.plan import Caller, Plan
from tallystick_gateway.routing.preferences import PROVIDER_HEADER
from tallystick_gateway.upstreams.client import NETWORK_ERRORS, Upstreams
from tallystick_gateway.upstreams.estimates import count_tokens_body

_LOG: Final = logging.getLogger("tallystick.gateway")
_COUNT_TOKENS: Final = "/v1/messages/count_tokens"
_MODELS: Final = "/v1/models"
_PAYMENT: Final = "payment-signature"
_CALLS: Final = {f"/v1/{path}": api for path, api in APIS.items()}
_EXPOSED_HEADERS: Final = (
    *(f"x-tallystick-{name}" for name in ("hold", "cost", "receipt", "dropped", "provider")),
    *("payment-required", "payment-response", "retry-after"),
)
# If one of these prevents a fallback, the client gets it instead of the upstream's error.
_OWN_FAILURES: Final = frozenset({"payments_unavailable", "gateway_overloaded", "journal_full"})
_JSON_LIMITS: Final = JsonLimits()
_X402_JSON_LIMITS: Final = JsonLimits(
    _JSON_LIMITS.containers // limits.X402_JSON_DIVISOR,
    _JSON_LIMITS.values // limits.X402_JSON_DIVISOR,
)


class Application:
    def __init__(self, service: Service, upstreams: Upstreams, console_socket: str = "") -> None:
        settings = service.settings
        self._service = service
        self._upstreams = upstreams
        self._admin = AdminApi(service)
        self._console = ConsoleProxy(console_socket, settings.console) if console_socket else None
        self._history = CallHistory(service.holds.client)
        self._reads = RateLimit(limits.MAX_READS_PER_MINUTE)
        self._slots = CallSlots(settings.max_calls, settings.max_calls_each)
        self._parsing = service.parsing
        self._abandoned = RateLimit(settings.max_abandoned)
        self._counts = RateLimit(limits.MAX_COUNTS_PER_MINUTE)
        self._calls: dict[asyncio.Task[None], Exchange] = {}
        self._is_stopping = False
        self._statuses: dict[str, Json] = {}  # the latest of /health and /ready
        self._ledger = status.LedgerProbe(service.holds.client)
        self._with_cors = CORSMiddleware(  # the API ignores cookies, so any origin is safe
            self._handle,
            allow_origins=settings.cors_origins,
            allow_methods=("GET", "POST"),
            allow_headers=("*",),
            expose_headers=_EXPOSED_HEADERS,
        )
        service.metrics.gauge("calls", "Calls that are running", lambda: self._slots.in_use)
        service.metrics.gauge(
            "buffered_bytes", "Memory of requests and responses", lambda: service.memory.used_bytes
        )
        service.metrics.gauge("overloaded", "1 while overloaded", lambda: self.is_overloaded)

    @property
    def is_overloaded(self) -> bool:
        """Whether the gateway is overloaded, and so rejects new calls from all callers."""
        return self._slots.is_full or self._service.monitor.is_overloaded

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serves one HTTP request. Only browsers' API requests go through the CORS middleware."""
        if self._console is not None and is_for_console(scope):
            exchange = Exchange(scope, receive, Responder(send, self._service.metrics))
            await self._console.handle(exchange, send)
            return
        is_browser = any(name == b"origin" for name, _ in scope["headers"])
        await (self._with_cors if is_browser else self._handle)(scope, receive, send)

    def abort_calls(self) -> None:
        """Ends all running calls with an error, and charges for the output already delivered."""
        self._is_stopping = True
        for exchange in self._calls.values():
            if exchange.relay is not None:
                exchange.relay.abort(refusals.shutting_down())

    async def close(self) -> None:
        """Waits until all calls have been charged. Runs after the web server has stopped."""
        if self._calls:
            await asyncio.wait([*self._calls])
        if self._console is not None:
            await self._console.close()

    async def _handle(self, scope: Scope, receive: Receive, send: Send) -> None:
        exchange = Exchange(scope, receive, Responder(send, self._service.metrics))
        try:
            await self._endpoint(scope["method"], scope["path"])(exchange)
        except Disconnected:
            return
        except ApiError as error:
            await _send_error(exchange, error)
        except DatabaseUnavailable as error:
            refusal = refusals.database_unavailable()
            refusal.reason = str(error)
            await _send_error(exchange, refusal)
        except Exception as error:  # noqa: BLE001 - uvicorn would log its message
            log_bug(error)
            if not exchange.responder.has_started:
                await _send_error(exchange, refusals.internal_error())

    def _endpoint(self, method: str, path: str) -> Callable[[Exchange], Awaitable[None]]:
        if path in _CALLS or path == _COUNT_TOKENS:
            allowed, endpoint = ["POST"], self._call if path in _CALLS else self._count_tokens
        elif path in {"/health", "/ready"}:
            allowed, endpoint = ["GET", "HEAD"], self._health if path == "/health" else self._ready
        elif path == _MODELS or path.startswith(f"{_MODELS}/"):
            allowed, endpoint = ["GET", "HEAD"], self._models
        elif customer.PATHS.fullmatch(path):
            allowed, endpoint = ["GET"], self._customer
        elif path.startswith("/admin/") and self._admin.is_enabled:
            return self._admin.handle
        else:
            paths = ", ".join([*_CALLS, _MODELS, "/v1/balance", "/v1/calls"])
            raise ApiError(404, "unknown_url", f"Unknown path {path[:100]!r}. Expected {paths}.")
        if method not in allowed:
            message, headers = f"Use {allowed[0]} for this path.", {"Allow": ", ".join(allowed)}
            raise ApiError(405, "method_not_allowed", message, headers=headers)
        return endpoint

    async def _authenticate(self, headers: Headers) -> Caller:
        """Identifies the caller from the request's headers. Does not verify an x402 payment.

        Raises:
            ApiError: There is no valid API key, and x402 is off or not asked for.
        """
        scheme, _, bearer = headers.get("authorization", "").partition(" ")
        keys = [bearer.strip() if scheme.lower() == "bearer" else scheme, headers.get("x-api-key")]
        if self._service.x402 is not None and _PAYMENT in headers:
            return Caller("", ANONYMOUS)
        for key in filter(None, keys):
            if key.startswith(PREFIX) and (caller := await self._service.authenticate(key)):
                return caller
        principal = claimed_principal(keys[0] or keys[1] or "")
        if self._service.x402 is None or principal is None:
            raise refusals.unauthorized()
        return Caller("", principal)

    @contextmanager
    def _admitted(self, exchange: Exchange, caller: Caller) -> Iterator[Allocation]:
        """Occupies one of the caller's slots, and yields the memory for its request."""
        self._parsing.note_caller(caller.family)
        memory = Allocation(self._service.memory, {caller.family: 1})
        with self._slots.slot(caller.family), exchange.keep_open(), closing(memory):
            yield memory

    async def _call(self, exchange: Exchange) -> None:
        caller = await self._authenticate(exchange.headers)
        if self._service.monitor.is_overloaded:
            raise refusals.overloaded()
        with self._admitted(exchange, caller) as memory:
            plan = await self._parse(exchange, _CALLS[exchange.scope["path"]], caller, memory)
            # In a task of its own, the call is settled even if the web server cancels this one.
            task = asyncio.create_task(self._serve(exchange, plan))
            self._calls[task] = exchange
            task.add_done_callback(self._calls.pop)
            watcher = asyncio.create_task(exchange.watch())
            try:
                await asyncio.shield(task)
            except asyncio.CancelledError:  # shutdown, after `abort_calls`
                exchange.responder.abandon()
                raise
            finally:
                watcher.cancel()

    async def _parse(
        self, exchange: Exchange, api: Api, caller: Caller, memory: Allocation
    ) -> Plan:
        """Reads and validates a request, and verifies the signature of any x402 payment."""
        settings, x402, limit = self._service.settings, self._service.x402, _JSON_LIMITS
        size = settings.max_body_bytes
        if caller.payer is None:
            size, limit = min(size, settings.max_x402_body_bytes), _X402_JSON_LIMITS
        body = await self._parsing.run(caller.family, exchange.body(size, memory=memory))
        await self._parsing.wait(caller.family)
        caller = await self._authenticate(exchange.headers)  # the key may have changed meanwhile
        with self._parsing.spend(caller.family):
            if x402 is not None and _PAYMENT in exchange.headers:
                payment = x402.parse(exchange.headers[_PAYMENT])
                terms = payment.reserve.terms
                is_quoted = terms is not None and any(terms.quote)
                principal = payment.principal if is_quoted else ANONYMOUS
                caller = replace(caller, principal=principal, payment=payment)
            given = parse_request(body, limit)
            # The second term is for the copy that is sent upstream.
            if len(body) >= limits.BULK_BYTES and not memory.resize(size_of(given) + len(body)):
                raise refusals.too_many_bytes()
            return self._service.plan(api, given, exchange.headers, caller)

    async def _serve(self, exchange: Exchange, plan: Plan) -> None:
        """Tries upstreams until one serves the call, or no other may be tried."""
        caller = plan.caller
        offender = caller.family if caller.payment is None else caller.payment.principal
        if wait_s := self._abandoned.wait_s(offender):
            message = (
                "Too many of your requests disconnected and left output unpaid. Increase your "
                "client's timeout, or let responses finish."
            )
            raise refusals.rate_limited(message, wait_s, "too_many_abandoned")
        while True:
            failed = exchange.relay
            try:
                if failed is not None:
                    with suppress(DatabaseUnavailable):  # an outage does not end running calls
                        await self._authenticate(exchange.headers)
                call = await self._service.open(plan)
            except ApiError as error:
                if failed is None:
                    raise
                await failed.send_failure(error if error.code in _OWN_FAILURES else None)
                return
            exchange.responder.name_dropped(call.request.prompt.dropped)
            call.request.prompt.dropped.clear()
            relay = Relay(self._service, self._upstreams, call, plan, exchange.responder, failed)
            exchange.relay = relay
            if exchange.has_left:
                relay.client_left()
            if self._is_stopping:
                relay.abort(refusals.shutting_down())
            share = call.request.share = self._service.share(plan)
            if await share.run(relay.run(on_abandoned=lambda: self._abandoned.add(offender))):
                return

    async def _customer(self, exchange: Exchange) -> None:
        caller = await self._authenticate(exchange.headers)
        if caller.payer is None:
            raise refusals.unauthorized()
        if wait_s := self._reads.wait_s(caller.family):
            raise refusals.rate_limited(
                "Too many requests to /v1/balance and /v1/calls. Retry later.", wait_s
            )
        self._reads.add(caller.family)
        with self._slots.slot(caller.family), exchange.keep_open():
            await customer.handle(self._service, exchange, caller.payer, self._history)

    async def _count_tokens(self, exchange: Exchange) -> None:
        """Forwards a `count_tokens` request to the model server. The endpoint is free, so it
        requires an API key and is rate limited.
        """
        caller = await self._authenticate(exchange.headers)
        if caller.payer is None:
            raise refusals.unauthorized()
        if wait_s := self._counts.wait_s(caller.family):
            raise refusals.rate_limited("Too many requests to count tokens.", wait_s)
        self._counts.add(caller.family)
        with self._admitted(exchange, caller) as memory:
            plan = await self._parse(exchange, MESSAGES, caller, memory)
            if len(plan.candidates) > 1 or plan.preferences.max_prices:
                await self._service.rank(plan)
            while True:
                request = plan.take()
                plan.attempts += 1
                exchange.responder.name_dropped(request.prompt.dropped)
                exchange.responder.headers[PROVIDER_HEADER] = plan.upstream.provider.name
                share = request.share = self._service.share(plan)
                try:
                    counted = dumps(await share.run(self._count(request)))
                    return await exchange.responder.json(200, counted)
                except UpstreamError as error:
                    if error.is_about_request or not plan.may_fall_back:
                        raise

    async def _count(self, request: Request) -> Json:
        path, body = _COUNT_TOKENS.removeprefix("/v1/"), count_tokens_body(request)
        try:
            async with asyncio.timeout(limits.MAX_COUNT_TIMEOUT_S):
                response = await self._upstreams.post(request, path, body)
                if response.status != 200:
                    raise await self._upstreams.error_of(request, response)
                with closing(self._upstreams.body_of(request, response)) as source:
                    counted = source.parse(await source.read_all(limit=limits.MAX_ERROR_BYTES))
        except NETWORK_ERRORS as error:
            raise self._upstreams.unreachable(request.route, error) from None
        if type(counted.get("input_tokens")) is not int:
            raise UpstreamError(502, "bad_upstream", "The model server returned no token count.")
        return counted

    async def _models(self, exchange: Exchange) -> None:
        caller = await self._authenticate(exchange.headers)
        name = exchange.scope["path"].removeprefix(_MODELS).removeprefix("/")
        with self._slots.slot(caller.family):
            await self._parsing.wait(caller.family)
            models = await status.models(self._service, self._upstreams, caller, name)
            with self._parsing.spend(caller.family):
                body = dumps(status.model_list(self._service, models, is_single=bool(name)))
        await exchange.responder.json(200, body)

    async def _health(self, exchange: Exchange) -> None:
        code, body = await status.health(
            self._service, self._upstreams, is_overloaded=self.is_overloaded
        )
        await self._send_status(exchange, code, body)

    async def _ready(self, exchange: Exchange) -> None:
        code, body = await status.ready(self._service, self._upstreams, self._ledger)
        await self._send_status(exchange, code, body)

    async def _send_status(self, exchange: Exchange, code: int, body: Json) -> None:
        path = exchange.scope["path"]
        if code >= 500 and body != self._statuses.get(path):  # probes repeat every few seconds
            _LOG.warning("%r failed with %d: %s", path, code, body)
        self._statuses[path] = body
        await exchange.responder.json(code, dumps(body))


async def _send_error(exchange: Exchange, error: ApiError) -> None:
    """Sends an error in the format of the API that was called."""
    drop_frames(error)
    log_failure(error, exchange.scope["path"])
    is_anthropic = exchange.scope["path"].startswith("/v1/messages")
    api = MESSAGES if is_anthropic or "anthropic-version" in exchange.headers else CHAT
    headers = error.headers
    if isinstance(error, PaymentRequired):  # x402 clients reject a 402 without this header
        url = URL(scope={**exchange.scope, "query_string": b""})
        if exchange.headers.get("x-forwarded-proto") == "https":
            url = url.replace(scheme="https")
        offer = X402Offer.header(error.message, str(url)[:512], error.accepts)
        headers = headers | {"PAYMENT-REQUIRED": offer}
    await exchange.responder.json(error.status, dumps(api.error_body(error)), headers)
