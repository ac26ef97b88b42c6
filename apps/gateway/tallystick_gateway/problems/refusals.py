"""The errors that a client gets when the gateway or the ledger refuses its call.

| cause | status |
|---|---|
| the customer's other calls hold the money, or it or the provider has used up a quota | 429 |
| the balance is too low, or a limit or a mandate is used up | 402 |
| the ledger or the database is unreachable, or the journal cannot be written | 503 |
"""

from math import inf
from typing import Final

from tallystick import (
    AccountRefused,
    CapExceeded,
    ClaimOpen,
    FundsHeld,
    FundsRefused,
    IdConflict,
    InvalidEnvelope,
    KeyRefused,
    LimitExceeded,
    MandateNotFound,
    MandateRefused,
    NodeClockJumped,
    PayeeOverloaded,
    RecordRefused,
    TallystickError,
    TooLate,
    UnknownKey,
    Unpriced,
)
from tallystick_gateway.problems.errors import (
    ApiError,
    CardPending,
    ClaimAwaitsFunds,
    DatabaseUnavailable,
    FundsBusy,
    JournalFull,
    PaymentRefused,
    Throttled,
    drop_frames,
    retry_after_header,
)

SPEND_KEY_REVOKED: Final = "The SPEND key that signs this API key's payments was revoked."
_RENEW: Final = "Renew it with `tallystick mandate renew`."
_ENDED: Final = (
    "This API key's mandate has expired or was cancelled. Give a new one, and ask the seller to "
    "attach it."
)
_OWES: Final = "Your account owes the provider: see the open claim in /v1/balance."
_CLAIM_AWAITS_FUNDS: Final = f"{_OWES} It is paid once you add funds."
_CLAIM_OPEN: Final = (
    f"{_OWES} If you have your account's key, run `tallystick claim pay`. Otherwise ask the seller."
)
_EXPIRED: Final = {
    "MANDATE_ENDED": _ENDED,
    "MANDATE_NOT_FOUND": _ENDED,
    "MANDATE_EXCEEDED": f"This API key's mandate does not cover this call. {_RENEW}",
    "KEY_EXPIRED": "The key that signs this API key's payments has expired. Ask the seller.",
    "ZONE_HORIZON": "The time zone table of your spending limit has expired. An operator renews "
    "it with `tallystick zone renew`.",
}
_RETRY_SOON: Final = {"Retry-After": "1"}
# After these errors, an x402 payment certainly holds no money for this call.
PAYMENT_FAILED: Final = (
    PaymentRefused,
    RecordRefused,
    UnknownKey,
    TooLate,
    IdConflict,
    InvalidEnvelope,
)


def unauthorized() -> ApiError:
    return ApiError(401, "invalid_api_key", "This API key is not valid.")


def forbidden(code: str, message: str) -> ApiError:
    return ApiError(403, code, message)


def no_match(field: str, what: str) -> ApiError:
    message = f"No provider of this model {what}: see /v1/models."
    return ApiError(400, "no_matching_provider", message, param=field)


def no_provider(*, is_suspended: bool = False) -> ApiError:
    message = "No provider sells this model at the moment."
    if is_suspended:
        message += " Its provider owes commission, and must renew its mandate or add funds."
    return ApiError(503, "no_provider", message, headers={"Retry-After": "10"})


def database_unavailable() -> ApiError:
    message = "The gateway cannot use its database at the moment."
    return ApiError(503, "database_unavailable", message, headers=_RETRY_SOON)


def quote_limit() -> ApiError:
    return rate_limited(
        "This call needs a new price quote, but you have reached the ledger's limit of 64 quotes, "
        "or its limit on open holds. A quote is kept for up to three weeks. Ask the seller to "
        "publish a rate card.",
        inf,
        "ledger_cap_reached",
    )


def rate_limited(message: str, retry_after_s: float = 1, code: str = "") -> ApiError:
    headers = retry_after_header(retry_after_s)
    return ApiError(429, code or "rate_limit_exceeded", message, headers=headers)


def overloaded() -> ApiError:
    return rate_limited("The gateway is overloaded. Retry in a moment.", code="gateway_overloaded")


def provider_quota_reached() -> ApiError:
    return rate_limited(PayeeOverloaded.summary, code="provider_quota_reached")


def too_many_bytes() -> ApiError:
    return rate_limited(
        "Your running requests take too much of the gateway's memory. Retry when they finish.",
        code="too_many_bytes",
    )


def ledger_unreachable() -> ApiError:
    message = "Payments are not available at the moment."
    return ApiError(503, "payments_unavailable", message, headers=_RETRY_SOON)


def journal_full() -> ApiError:
    message = "The gateway cannot record charges, because its journal's disk is full or failing."
    return ApiError(503, "journal_full", message, headers={"Retry-After": "10"})


def internal_error() -> ApiError:
    return ApiError(500, "internal_error", "The gateway failed to serve the request.")


def shutting_down() -> ApiError:
    return ApiError(503, "shutting_down", "The gateway is stopping.", headers=_RETRY_SOON)


def hold_expired() -> ApiError:
    return ApiError(503, "hold_expired", "The call's hold could not be renewed.")


def no_price() -> ApiError:
    return ApiError(503, "no_price", "This model has no price at the moment.")


def card_pending(wait_s: float | None) -> ApiError:
    """Returns the error for a call that only a rate card with length bands can price.

    `wait_s` is the time until that card takes effect, or None if it is not published yet.
    """
    message = (
        "This model's rate card is not in effect yet. Until then, only short prompts without "
        "images or files are served."
    )
    headers = retry_after_header(inf if wait_s is None else wait_s + 1)
    return ApiError(503, "no_price", message, headers=headers)


def payment_required(code: str, message: str) -> ApiError:
    return ApiError(402, code, message)


def mandate_ends_too_soon() -> ApiError:
    message = f"This API key's mandate expires before this call's hold would. {_RENEW}"
    return payment_required("not_permitted", message)


def too_many_abandoned(retry_after_s: float) -> ApiError:
    message = (
        "Too many of your requests disconnected and left output unpaid. Increase your client's "
        "timeout, or let responses finish."
    )
    return rate_limited(message, retry_after_s, "too_many_abandoned")


def for_call(error: TallystickError, *, has_lagged: bool, is_x402: bool = False) -> ApiError:
    """Returns what a client gets for any error before its call is sent. `has_lagged` if the
    gateway's own delay can explain a timeout.
    """
    if isinstance(error, ApiError):
        refusal = error
    else:
        refusal = for_hold(error, is_x402=is_x402)
        refusal.reason = str(error)
        if refusal.code == "payments_unavailable" and has_lagged:
            refusal = overloaded()
    drop_frames(error)
    return refusal


def for_hold(  # noqa: PLR0911 - one result for each kind of error
    error: TallystickError, *, is_x402: bool = False
) -> ApiError:
    """Returns the client's error for a hold that could not be placed.

    `is_x402` is whether the caller pays by x402 instead of with an API key. An error that is not
    recognized is reported as an unreachable ledger.
    """
    # These messages are about what pays for an API key, which an x402 caller does not have.
    if error.code in _EXPIRED and not is_x402:
        return payment_required("not_permitted", _EXPIRED[error.code])
    refusal = _customer_refusal(error)
    if refusal is not None:
        return refusal
    if isinstance(error, CardPending):
        return card_pending(error.wait_s)
    for kind, refuse in (
        (Unpriced, no_price),
        (PayeeOverloaded, provider_quota_reached),
        (NodeClockJumped, ledger_unreachable),
        (JournalFull, journal_full),
        (DatabaseUnavailable, database_unavailable),
    ):
        if isinstance(error, kind):
            return refuse()
    if is_x402 and isinstance(error, PAYMENT_FAILED):
        return payment_required("payment_refused", error.message)
    if isinstance(error, UnknownKey):
        return payment_required("not_permitted", SPEND_KEY_REVOKED)
    return ledger_unreachable()


def is_busy(error: TallystickError) -> bool:
    """Whether a hold was rejected only because other holds have reserved the funds."""
    return isinstance(error, FundsBusy | FundsHeld) or getattr(error, "by_holds", False)


def _customer_refusal(error: TallystickError) -> ApiError | None:
    if is_busy(error):
        return rate_limited(
            "Your balance or spending limit is reserved by your other requests. Retry when they "
            "finish."
        )
    if isinstance(error, Throttled):
        return rate_limited(error.message, error.retry_after_s)
    if isinstance(error, CapExceeded):
        message = "You have reached the ledger's limit on open holds. Retry later."
        return rate_limited(message, inf, "ledger_cap_reached")
    for kinds, code, message in (
        (LimitExceeded, "limit_reached", error.message),
        (FundsRefused, "insufficient_funds", "The balance is too low."),
        (
            (MandateRefused, MandateNotFound, KeyRefused),
            "not_permitted",
            "The mandate or signing key that pays for this request is exhausted or invalid.",
        ),
        (AccountRefused, "not_permitted", "An account is frozen or closed."),
        (ClaimAwaitsFunds, "not_permitted", _CLAIM_AWAITS_FUNDS),
        (ClaimOpen, "not_permitted", _CLAIM_OPEN),
    ):
        if isinstance(error, kinds):
            return payment_required(code, message)
    return None


def model_paused(model: str) -> ApiError:
    message = f"The seller has paused the model {model!r}: see /v1/models."
    error = ApiError(404, "model_not_found", message, param="model")
    error.model = model
    return error
