"""Credits payments made through Stripe Payment Links: https://docs.stripe.com/webhooks.

Stripe repeats an event for days until it gets a 2xx status. So the status is 200 if the payment is
committed, or if repeating the event cannot help. A paid top-up that cannot be credited is
first recorded as failed, for the seller to assign. Nothing here calls Stripe.
"""

import logging
import re
from typing import Final

import stripe
from pydantic import BaseModel, Field, StrictBool, StrictInt, ValidationError

from tallystick import AccountId, ConnectionFailed, InvalidArgument
from tallystick_gateway.isolation.fairness import RateLimit
from tallystick_gateway.problems.errors import (
    CreditConflict,
    CreditFailed,
    CreditPending,
    DatabaseUnavailable,
    DebitPending,
)
from tallystick_gateway.settings import Settings, Stripe
from tallystick_gateway.top_up import TopUps
from tallystick_gateway.top_up.refunds import STRIPE_SOURCE, Report, decimal

SOURCE: Final = STRIPE_SOURCE
MAX_AGE_S: Final = 300  # of the signature, which Stripe renews for each delivery
_PAID_EVENTS: Final = {"checkout.session.completed", "checkout.session.async_payment_succeeded"}
_REFUND_EVENTS: Final = {"charge.refunded", "charge.dispute.created", "charge.dispute.closed"}
_WON: Final = {"won", "warning_closed"}  # the second ends an inquiry that never became a dispute
_ID: Final = re.compile("[0-9a-f]{32}")
_log = logging.getLogger("tallystick.gateway")
_rejections = RateLimit(per_minute=1)  # in the log, since anybody can cause them
_Response = tuple[int, dict[str, str]]

stripe.enable_telemetry = False


class _EventData(BaseModel):
    object: dict[str, object]


class _StripeEvent(BaseModel):
    type: str
    livemode: StrictBool
    data: _EventData


class _SessionTotals(BaseModel):
    amount_tax: StrictInt = Field(default=0, ge=0)


class _CheckoutSession(BaseModel):
    id: str = Field(pattern=r"^cs_[A-Za-z0-9_]{1,250}$")
    mode: str
    payment_link: str = Field(pattern=r"^plink_\w{1,100}$")
    currency: str = Field(pattern="^[a-z]{3}$")
    amount_total: StrictInt = Field(ge=0, lt=2**63)
    total_details: _SessionTotals | None = None
    client_reference_id: str | None = None
    payment_intent: str | None = Field(default=None, pattern=r"^[A-Za-z0-9_]{1,100}$")


class _RefundOrDispute(BaseModel):
    """A refunded Charge, or a Dispute, which has no `amount_refunded`."""

    id: str = Field(default="dispute", pattern=r"^[A-Za-z0-9_]{1,40}$")
    status: str = ""
    payment_intent: str = Field(pattern=r"^[A-Za-z0-9_]{1,60}$")
    amount: StrictInt = Field(ge=0)
    amount_refunded: StrictInt | None = Field(default=None, ge=0)
    refunded: StrictBool = False


async def receive(top_ups: TopUps, settings: Settings, body: bytes, signature: str) -> _Response:
    """Handles one delivery, and returns the HTTP status and the JSON body.

    `body` must be unchanged, and `signature` is the Stripe-Signature header.
    """
    options = settings.top_up.stripe if settings.top_up else None
    if options is None:
        return 404, {"error": "This gateway takes no payments through Stripe."}
    try:
        stripe.WebhookSignature.verify_header(body.decode(), signature, options.secret, MAX_AGE_S)
    except (stripe.SignatureVerificationError, ValueError, TypeError):  # the last two: not ASCII
        if not _rejections.wait_s(SOURCE):
            _rejections.add(SOURCE)
            _log.warning("Rejected a Stripe signature. Check %s.", options.secret_variable)
        return 400, {"error": f"The signature is invalid, or older than {MAX_AGE_S} seconds."}
    try:
        try:
            return await _handle(top_ups, options, _StripeEvent.model_validate_json(body))
        except ValidationError as error:
            return await _refuse_unreadable(top_ups, body, error)
    except (ConnectionFailed, CreditPending, DatabaseUnavailable, DebitPending) as error:
        _log.warning("Stripe's event gets 503, and will be sent again. %s", error.message)
        return 503, {"error": error.message}


async def _refuse_unreadable(top_ups: TopUps, body: bytes, error: ValidationError) -> _Response:
    place = ".".join(map(str, error.errors()[0]["loc"])) or "JSON"
    _log.warning("Stripe sent an event with an invalid %s.", place)
    named = re.search(rb"\bevt_\w{1,100}", body)
    await top_ups.note_unreadable(named[0].decode() if named else "without an ID")
    advice = "The webhook needs snapshot events, not thin ones."
    return 400, {"error": f"The event is malformed: invalid {place}. {advice}"}


async def _handle(top_ups: TopUps, options: Stripe, event: _StripeEvent) -> _Response:
    if reason := _reason_to_ignore(event, options):
        return 200, {"status": "ignored", "reason": reason}
    if event.type in _REFUND_EVENTS:
        return await _refund(top_ups, _RefundOrDispute.model_validate(event.data.object))
    return await _credit(
        top_ups, options, event, _CheckoutSession.model_validate(event.data.object)
    )


def _reason_to_ignore(event: _StripeEvent, options: Stripe) -> str:
    session = event.data.object
    if event.type not in _PAID_EVENTS | _REFUND_EVENTS:
        return "the event is of another type"
    if options.live_mode and not event.livemode:
        return "the event is from test mode"
    if event.type in _REFUND_EVENTS:
        return "" if session.get("payment_intent") else "the payment is not a top-up"
    status = session.get("payment_status")
    if status != "paid" and (status, session.get("amount_total")) != ("no_payment_required", 0):
        return "the session is not paid"  # a delayed payment sends another event
    link, reference = session.get("payment_link"), str(session.get("client_reference_id"))
    # An unknown link with an account's id may be a mistake in the settings, so it is recorded.
    if link not in [each.id for each in options.links] and not (link and _ID.fullmatch(reference)):
        return "the payment is not a top-up"
    return ""


def _require_top_up(event: _StripeEvent, session: _CheckoutSession, options: Stripe) -> AccountId:
    """Returns the account to credit. Raises InvalidArgument with the reason if there is none."""
    if event.livemode and not options.live_mode:
        raise InvalidArgument("The payment is real, but top_up.stripe.live_mode is false.")
    if session.payment_link not in [each.id for each in options.links]:
        raise InvalidArgument(f"The link {session.payment_link} is not in top_up.stripe.links.")
    if session.mode != "payment":
        raise InvalidArgument("The link is for a subscription.")
    if not _ID.fullmatch(reference := session.client_reference_id or ""):
        raise InvalidArgument("client_reference_id is missing, or is not an account's id.")
    return AccountId(bytes.fromhex(reference))


async def _credit(
    top_ups: TopUps, options: Stripe, event: _StripeEvent, session: _CheckoutSession
) -> _Response:
    tax = session.total_details.amount_tax if session.total_details else 0  # the seller owes it
    paid = decimal(session.amount_total, session.currency)
    note = f"{paid} {session.currency.upper()} {session.payment_intent or ''}".strip()
    amount = 0
    try:
        if session.currency != options.currency:
            raise InvalidArgument(f"The currency is {session.currency}, not {options.currency}.")
        fixed = next((x.credit for x in options.links if x.id == session.payment_link), None)
        net = decimal(max(0, session.amount_total - tax), session.currency)
        amount = top_ups.read_amount(fixed or net)
        account = _require_top_up(event, session, options)
        _require_payment(amount)
        await top_ups.credit(SOURCE, session.id, account, amount, note, is_automatic=True)
    except InvalidArgument as error:
        await top_ups.record_failure(SOURCE, session.id, amount, note, error.message)
        return _failure_response(session, error.message)
    except (CreditFailed, CreditConflict) as error:  # both are recorded already
        return _failure_response(session, error.message)
    return 200, {"status": "credited"}


def _require_payment(amount: int) -> None:
    if not amount:
        raise InvalidArgument("Nothing was paid, and the link has no fixed `credit`.")


async def _refund(top_ups: TopUps, refund: _RefundOrDispute) -> _Response:
    if refund.amount_refunded is None:
        is_won = refund.status in _WON
        report = Report(refund.payment_intent, 0, False, refund.id, refund.amount, is_won)
    else:
        is_full = refund.refunded or refund.amount_refunded == refund.amount
        report = Report(refund.payment_intent, refund.amount_refunded, is_full, paid=refund.amount)
    status = "recorded"
    for credit in await top_ups.refund(report):
        status = credit.status
        _log.warning("%s was refunded or disputed. Its status is: %s.", credit.name, status)
    return 200, {"status": status}


def _failure_response(session: _CheckoutSession, reason: str) -> _Response:
    _log.warning("Stripe's payment %s was not credited. %s", session.id, reason)
    return 200, {"status": "failed", "reason": reason}
