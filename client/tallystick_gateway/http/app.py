"""The ASGI application: authenticates requests, and routes them to the endpoints.

Before a caller is known, only its headers are looked at. Prompts and responses are never logged.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, closing, nullcontext
from dataclasses import replace
from typing import Final

from starlette.datastructures import URL, Headers
from starlette.middleware.cors import CORSMiddleware
from starlette.types import Receive, Scope, Send

from tallystick import X402Offer
from tallystick_gateway import limits, refusals
from tallystick_gateway.api_keys import ApiKeys
from tallystick_gateway.apis import APIS, CHAT, MESSAGES
from tallystick_gateway.apis.base import Api, Request
from tallystick_gateway.errors import ApiError, UpstreamError, log_bug
from tallystick_gateway.estimates import count_tokens_body
from tallystick_gateway.fairness import CallSlots, ParseBudget, RateLimit
from tallystick_gateway.http import status
from tallystick_gateway.http.connection_limits import CONNECTION
from tallystick_gateway.http.relay import Relay
from tallystick_gateway.http.responder import Responder
from tallystick_gateway.json_codec import JsonLimits, dumps, parse_request, parse_response
from tallystick_gateway.service import Caller, PaymentRequired, Service
from tallystick_gateway.upstream import NETWORK_ERRORS, Upstreams, read_all
from tallystick_gateway.x402 import ANONYMOUS, claimed_principal

_COUNT_TOKENS: Final = "/v1/messages/count_tokens"
_MODELS: Final = "/v1/models"
_PAYMENT: Final = "payment-signature"
_CALLS: Final = {f"/v1/{path}": api for path, api in APIS.items()}
_EXPOSED_HEADERS: Final = (
    *(f"x-tallystick-{name}" for name in ("hold", "cost", "receipt", "dropped")),
    *("payment-required", "payment-response", "retry-after"),
)
_JSON_LIMITS: Final = JsonLimits()
_X402_JSON_LIMITS: Final = JsonLimits(
    _JSON_LIMITS.containers // limits.X402_JSON_DIVISOR,
    _JSON_LIMITS.values // limits.X402_JSON_DIVISOR,
)


class _Disconnected(Exception):  # noqa: N818 - not an error of the gateway
    """The client disconnected before sending its whole request."""


class _Exchange:
    def __init__(self, scope: Scope, receive: Receive, responder: Responder) -> None:
        self.scope = scope
        self.headers = Headers(scope=scope)
        self.receive = receive
        self.responder = responder
        self.relay: Relay | None = None
        self.has_left = False

    def keep_open(self) -> AbstractContextManager[None]:
        """Returns a context manager that exempts the connection from the limits on idle
        connections.
        """
        connection = self.scope.get("state", {}).get(CONNECTION)
        return nullcontext() if connection is None else connection.busy()

    async def body(self, limit: int) -> bytes:
        """Reads the request body, up to `limit` bytes.

        Raises:
            ApiError: It is too large, or too slow.
            _Disconnected: The client left.
        """
        parts, size = [], 0
        is_too_large = int(self.headers.get("content-length", 0)) > limit
        try:
            async with asyncio.timeout(limits.CLIENT_TIMEOUT_S):
                while not is_too_large:
                    message = await self.receive()
                    if message["type"] == "http.disconnect":
                        raise _Disconnected
                    parts.append(message.get("body", b""))
                    size += len(parts[-1])
                    is_too_large = size > limit
                    if not is_too_large and not message.get("more_body"):
                        return b"".join(parts)
        except TimeoutError:
            raise ApiError(408, "request_timeout", "The request did not arrive in time.") from None
        raise ApiError(413, "request_too_large", f"The request body exceeds {limit:,} bytes.")

    async def watch(self) -> None:
        """Waits until the HTTP exchange ends or the client disconnects, and then notifies the
        call's `relay`.
        """
        while (await self.receive())["type"] != "http.disconnect":
            pass
        self.has_left = True
        if self.relay is not None:
            self.relay.client_left()


class Application:
    def __init__(self, service: Service, upstreams: Upstreams, keys: ApiKeys) -> None:
        settings = service.settings
        self._service = service
        self._upstreams = upstreams
        self._keys = keys
        self._slots = CallSlots(settings.max_calls, settings.max_calls_each)
        self._parsing = ParseBudget()
        self._abandoned = RateLimit(settings.max_abandoned)
        self._counts = RateLimit(limits.MAX_COUNTS_PER_MINUTE)
        self._calls: dict[asyncio.Task[None], _Exchange] = {}
        self._is_stopping = False
        self._ledger = status.LedgerProbe(service.holds.client)
        self._with_cors = CORSMiddleware(  # there are no cookies, so even any origin is safe
            self._handle,
            allow_origins=settings.cors_origins,
            allow_methods=("GET", "POST"),
            allow_headers=("*",),
            expose_headers=_EXPOSED_HEADERS,
        )
        service.metrics.gauge("calls", "Calls that are running", lambda: self._slots.in_use)
        service.metrics.gauge("overloaded", "1 while overloaded", lambda: self.is_overloaded)

    @property
    def is_overloaded(self) -> bool:
        """Whether the gateway is overloaded, and so rejects new calls from all callers."""
        return self._slots.is_full or self._service.monitor.is_overloaded

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serves one HTTP request. Only requests from browsers go through the CORS middleware."""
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

    async def _handle(self, scope: Scope, receive: Receive, send: Send) -> None:
        exchange = _Exchange(scope, receive, Responder(send, self._service.metrics))
        try:
            await self._endpoint(scope["method"], scope["path"])(exchange)
        except _Disconnected:
            return
        except ApiError as error:
            await _send_error(exchange, error)
        except Exception as error:  # noqa: BLE001 - uvicorn would log its message
            log_bug(error)
            if not exchange.responder.has_started:
                await _send_error(exchange, refusals.internal_error())

    def _endpoint(self, method: str, path: str) -> Callable[[_Exchange], Awaitable[None]]:
        if path in _CALLS or path == _COUNT_TOKENS:
            allowed, endpoint = ["POST"], self._call if path in _CALLS else self._count_tokens
        elif path in {"/health", "/ready"}:
            allowed, endpoint = ["GET", "HEAD"], self._health if path == "/health" else self._ready
        elif path == _MODELS or path.startswith(f"{_MODELS}/"):
            allowed, endpoint = ["GET", "HEAD"], self._models
        else:
            paths = ", ".join([*_CALLS, _MODELS])
            raise ApiError(404, "unknown_url", f"Unknown path {path[:100]!r}. Expected {paths}.")
        if method not in allowed:
            message, headers = f"Use {allowed[0]} for this path.", {"Allow": ", ".join(allowed)}
            raise ApiError(405, "method_not_allowed", message, headers=headers)
        return endpoint

    def _authenticate(self, headers: Headers) -> Caller:
        """Identifies the caller from the request's headers. Does not verify an x402 payment.

        Raises:
            ApiError: There is no valid API key, and x402 is off or not asked for.
        """
        scheme, _, bearer = headers.get("authorization", "").partition(" ")
        keys = [bearer.strip() if scheme.lower() == "bearer" else scheme, headers.get("x-api-key")]
        if self._service.x402 is not None and _PAYMENT in headers:
            return Caller("", ANONYMOUS)
        for key in filter(None, keys):
            if found := self._keys.payer(key):
                return Caller(found[0], found[1].principal, found[1])
        principal = claimed_principal(keys[0] or keys[1] or "")
        if self._service.x402 is None or principal is None:
            raise refusals.unauthorized()
        return Caller("", principal)

    async def _call(self, exchange: _Exchange) -> None:
        caller = self._authenticate(exchange.headers)
        if self._service.monitor.is_overloaded:
            raise refusals.overloaded()
        with self._slots.slot(caller.name), exchange.keep_open():
            request, caller = await self._parse(exchange, _CALLS[exchange.scope["path"]], caller)
            # In a task of its own, the call is settled even if the web server cancels this one.
            task = asyncio.create_task(self._serve(exchange, request, caller))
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

    async def _parse(self, exchange: _Exchange, api: Api, caller: Caller) -> tuple[Request, Caller]:
        """Reads and validates a request. Returns the request and the caller, with any x402 payment
        verified.
        """
        settings, x402, limit = self._service.settings, self._service.x402, _JSON_LIMITS
        size = settings.max_body_bytes
        if caller.payer is None:
            size, limit = min(size, settings.max_x402_body_bytes), _X402_JSON_LIMITS
        body = await exchange.body(size)
        await self._parsing.wait(caller.name)
        with self._parsing.spend(caller.name):
            if x402 is not None and _PAYMENT in exchange.headers:
                payment = x402.parse(exchange.headers[_PAYMENT])
                terms = payment.reserve.terms
                is_quoted = terms is not None and any(terms.quote)
                principal = payment.principal if is_quoted else ANONYMOUS
                caller = replace(caller, principal=principal, payment=payment)
            request = api.parse(parse_request(body, limit), self._service.settings.routes)
            request.headers = api.forwarded_headers(exchange.headers)
            exchange.responder.name_dropped(request.prompt.dropped)
            request.prompt.dropped.clear()
        return request, caller

    async def _serve(self, exchange: _Exchange, request: Request, caller: Caller) -> None:
        offender = caller.name if caller.payment is None else caller.payment.principal
        if wait_s := self._abandoned.wait_s(offender):
            message = "Too many of your calls were abandoned before any output. Raise the timeout."
            raise refusals.rate_limited(message, wait_s, "too_many_abandoned")
        call = await self._service.open(request, caller)
        relay = Relay(self._service, self._upstreams, call, caller, exchange.responder)
        exchange.relay = relay
        if exchange.has_left:
            relay.client_left()
        if self._is_stopping:
            relay.abort(refusals.shutting_down())
        await relay.run(on_abandoned=lambda: self._abandoned.add(offender))

    async def _count_tokens(self, exchange: _Exchange) -> None:
        """Forwards a `count_tokens` request to the model server. The endpoint is free, so it
        requires an API key and is rate limited.
        """
        caller = self._authenticate(exchange.headers)
        if caller.payer is None:
            raise refusals.unauthorized()
        if wait_s := self._counts.wait_s(caller.name):
            raise refusals.rate_limited("Too many requests to count tokens.", wait_s)
        self._counts.add(caller.name)
        with self._slots.slot(caller.name), exchange.keep_open():
            request, _ = await self._parse(exchange, MESSAGES, caller)
            path, body = _COUNT_TOKENS.removeprefix("/v1/"), count_tokens_body(request)
            try:
                async with asyncio.timeout(limits.MAX_COUNT_TIMEOUT_S):
                    with closing(await self._upstreams.post(request, path, body)) as response:
                        if response.status != 200:
                            raise await self._upstreams.error_of(request, response)
                        data = await read_all(response, limit=limits.MAX_ERROR_BYTES)
            except NETWORK_ERRORS as error:
                raise self._upstreams.unreachable(request.route, error) from None
            counted = parse_response(data)
            if type(counted.get("input_tokens")) is not int:
                raise UpstreamError(
                    502, "bad_upstream", "The model server returned no token count."
                )
            await exchange.responder.json(200, dumps(counted))

    async def _models(self, exchange: _Exchange) -> None:
        caller = self._authenticate(exchange.headers)
        name = exchange.scope["path"].removeprefix(_MODELS).removeprefix("/")
        with self._slots.slot(caller.name):
            await self._parsing.wait(caller.name)
            models = await status.models(self._service, self._upstreams, caller, name)
            with self._parsing.spend(caller.name):
                body = dumps(status.model_list(self._service, models, is_single=bool(name)))
        await exchange.responder.json(200, body)

    async def _health(self, exchange: _Exchange) -> None:
        code, body = await status.health(
            self._service, self._upstreams, is_overloaded=self.is_overloaded
        )
        await exchange.responder.json(code, dumps(body))

    async def _ready(self, exchange: _Exchange) -> None:
        code, body = await status.ready(self._service, self._upstreams, self._ledger)
        await exchange.responder.json(code, dumps(body))


async def _send_error(exchange: _Exchange, error: ApiError) -> None:
    """Sends an error in the format of the API that was called."""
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
