"""Receives Stripe's events in the workers, so that no report of the console delays a payment."""

from collections.abc import Callable

from tallystick_gateway import limits
from tallystick_gateway.apis.json_codec import dumps
from tallystick_gateway.asgi.exchange import Exchange
from tallystick_gateway.http.console_proxy import BODY_TIMEOUT_S
from tallystick_gateway.problems.errors import ApiError, ConfigurationError
from tallystick_gateway.settings import Settings
from tallystick_gateway.store.audit_log import acting_as
from tallystick_gateway.top_up import TopUps


class StripeEvents:
    def __init__(self, top_ups: Callable[[], TopUps], settings: Settings) -> None:
        from tallystick_gateway.top_up import stripe_webhook  # noqa: PLC0415 - `stripe` is optional

        self._receive = stripe_webhook.receive
        self._top_ups = top_ups
        self._settings = settings

    async def receive(self, exchange: Exchange) -> None:
        body = await exchange.body(limits.MAX_CONSOLE_BODY_BYTES, BODY_TIMEOUT_S)
        signature = exchange.headers.get("stripe-signature", "")
        try:
            with exchange.keep_open(is_call=False), acting_as("stripe"):
                status, content = await self._receive(
                    self._top_ups(), self._settings, body, signature
                )
        except ConfigurationError as error:  # such as a missing key; Stripe sends the event again
            refusal = ApiError(503, "top_ups_unavailable", "Top-ups are unavailable.")
            refusal.reason = str(error)
            raise refusal from None
        await exchange.responder.json(status, dumps(content))
