"""The ASGI application: passes each request to its route, and sends the errors."""

from collections.abc import Sequence
from typing import Final

from starlette.datastructures import URL
from starlette.middleware.cors import CORSMiddleware
from starlette.types import Receive, Scope, Send

from tallystick import X402Offer
from tallystick_gateway.apis import CHAT, MESSAGES
from tallystick_gateway.apis.json_codec import dumps
from tallystick_gateway.asgi.exchange import Disconnected, Exchange
from tallystick_gateway.asgi.responder import Responder
from tallystick_gateway.http.console_proxy import is_for_console
from tallystick_gateway.http.routes import Dispatcher, HttpRoute
from tallystick_gateway.metrics import Metrics
from tallystick_gateway.problems import refusals
from tallystick_gateway.problems.errors import (
    ApiError,
    DatabaseUnavailable,
    PaymentRequired,
    drop_frames,
    log_bug,
    log_failure,
)

_EXPOSED_HEADERS: Final = (
    *(f"x-tallystick-{name}" for name in ("hold", "cost", "receipt", "dropped", "provider")),
    "payment-required",
    "payment-response",
    "retry-after",
    "x-request-id",
)


class GatewayApp:
    def __init__(
        self, routes: Sequence[HttpRoute], cors_origins: Sequence[str], metrics: Metrics
    ) -> None:
        self._dispatcher = Dispatcher(routes)
        self._metrics = metrics
        self._with_cors = CORSMiddleware(  # the API ignores cookies, so any origin is safe
            self._handle,
            allow_origins=cors_origins,
            allow_methods=("GET", "POST"),
            allow_headers=("*",),
            expose_headers=_EXPOSED_HEADERS,
        )

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serves one HTTP request. Only browsers' API requests go through the CORS middleware."""
        is_browser = any(name == b"origin" for name, _ in scope["headers"])
        handle = self._with_cors if is_browser and not is_for_console(scope) else self._handle
        await handle(scope, receive, send)

    async def _handle(self, scope: Scope, receive: Receive, send: Send) -> None:
        exchange = Exchange(scope, receive, Responder(send, self._metrics))
        try:
            await self._dispatcher.dispatch(exchange)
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
