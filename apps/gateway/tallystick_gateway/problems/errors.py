"""The gateway's errors.

TallystickError
├── ConfigurationError       invalid settings, API keys or journal: the gateway does not start
│   ├── NotFound             there is no such API key or provider
│   └── NameTaken            there is one already
├── DatabaseUnavailable      the database does not answer
├── CreditPending            an outside payment is recorded, and will be credited later
│   ├── DebitPending         a debit is recorded, and will be taken later
│   └── FloatExhausted       the float is empty, or has reached its daily limit
├── CreditConflict           the payment is recorded with another account or amount
├── CreditFailed             the account cannot receive the payment
│   └── CreditHeld           another source may have credited it already
├── CodeRefused              a redemption code is of no use
│   └── CodeNotFound, CodeUsed, CodeExpired
├── JournalFull              the journal cannot be written
├── FundsBusy                the customer's other calls hold the money
├── ClaimAwaitsFunds         a `ClaimOpen` that the gateway ends once the customer has the funds
├── Throttled                a signer has used up its own quota on the ledger
├── CardPending              a route with length bands has no rate card for this call yet
├── PaymentRefused           an x402 payment does not pay for the call
└── ApiError                 what a client gets instead of a response
    ├── PaymentRequired      a 402, with its x402 offers
    └── UpstreamError        the model server refused or failed the call
        └── MemoryBusy       other calls hold the memory that its response needs
"""

import logging
import traceback
from collections.abc import Mapping
from math import ceil
from types import MappingProxyType
from typing import Final

from tallystick import ClaimOpen, TallystickError, Unpriced
from tallystick import ConfigurationError as ConfigurationError  # noqa: PLC0414 - re-exported
from tallystick.prices.errors import UnpricedReason
from tallystick_gateway import limits
from tallystick_gateway.problems.server_faults import ServerFault, VendorLimit

_NO_HEADERS: Final[Mapping[str, str]] = MappingProxyType({})
_OPENAI_TYPES: Final = {402: "insufficient_quota", 429: "requests"}


class NotFound(ConfigurationError):  # noqa: N818 - named like the SDK's errors
    """The gateway has no API key or provider with this name."""


class NameTaken(ConfigurationError):  # noqa: N818 - as above
    """The gateway already has an API key or provider with this name."""


class Rejected(ConfigurationError):  # noqa: N818 - as above
    """A change to a customer or a model is invalid. `field` names the input at fault, if any. The
    console translates `template`.
    """

    def __init__(self, template: str, field: str = "", /, **values: object) -> None:
        inner = {x: y.message for x, y in values.items() if isinstance(y, Rejected)}
        super().__init__(template % (values | inner))
        self.template, self.field, self.values = template, field, values


class Conflict(Rejected):
    """A change is valid, but the settings cannot take it in their present state."""


class AlreadyTaken(Rejected, NameTaken):
    """A customer or a member with this name exists."""


class DatabaseUnavailable(TallystickError):  # noqa: N818 - as above
    """The gateway's database does not answer, or cannot be opened."""

    code = "DATABASE_UNAVAILABLE"
    retryable = True


class CreditPending(TallystickError):  # noqa: N818 - as above
    """An outside payment is recorded, but its transfer is not known to be committed."""

    code = "CREDIT_PENDING"
    retryable = True
    default_advice = "A running gateway completes it. It is also safe to repeat the request."


class FloatExhausted(CreditPending):
    """A payment stays pending because the float is empty, or has reached its daily limit."""

    code = "FLOAT_EXHAUSTED"
    default_advice = "`tallystick gateway status` has the cure. It is safe to repeat the request."


class DebitPending(CreditPending):
    """A debit is recorded, but its transfer is not known to be committed."""

    code = "DEBIT_PENDING"


class CreditConflict(TallystickError):  # noqa: N818 - as above
    """An outside payment is already recorded with another account or amount."""

    code = "CREDIT_CONFLICT"
    default_advice = "Check the payment's id. Each payment needs its own."


class CreditFailed(TallystickError):  # noqa: N818 - as above
    """The account cannot receive the payment. Nothing was transferred."""

    code = "CREDIT_FAILED"
    default_advice = "Credit the same payment to another account."


class CreditHeld(CreditFailed):
    """The account has a payment with the same ID and amount from another source."""

    code = "CREDIT_HELD"


class CreditCancelled(CreditFailed):
    """The seller has cancelled the payment permanently."""

    code = "CREDIT_CANCELLED"
    default_advice = "To credit it after all, use another id."


class CodeRefused(TallystickError):  # noqa: N818 - as above
    """A redemption code cannot be redeemed."""

    default_advice = "Check the code, or ask its seller."


class CodeNotFound(CodeRefused):
    """There is no such redemption code."""

    code = "CODE_NOT_FOUND"


class CodeUsed(CodeRefused):
    """Another account has redeemed the code."""

    code = "CODE_USED"


class CodeExpired(CodeRefused):
    """The code has expired, or its batch was revoked."""

    code = "CODE_EXPIRED"


class JournalFull(TallystickError):  # noqa: N818 - as above
    """The gateway's journal of open holds cannot be written, usually because the disk is full."""

    code = "JOURNAL_FULL"
    retryable = True


class FundsBusy(TallystickError):  # noqa: N818 - as above
    """A call timed out waiting for funds that are on hold for the same customer's other calls."""

    code = "NO_ROOM_YET"
    retryable = True

    def __init__(self) -> None:
        super().__init__("The funds are still on hold for other requests.")


class ClaimAwaitsFunds(ClaimOpen):
    """Open claims block a hold, and the gateway will pay them once the customer has the funds."""


class Throttled(TallystickError):  # noqa: N818 - as above
    """The ledger is temporarily rejecting this signer's envelopes because the signer exceeded its
    quota.
    """

    code = "THROTTLED"
    retryable = True

    def __init__(self, retry_after_s: float) -> None:
        super().__init__("The ledger is rate limiting your payments. Retry later.")
        self.retry_after_s = retry_after_s


class CardPending(Unpriced):
    """A route with length bands has no rate card in effect, and no quote can price the call.

    `wait_s` is the time until its card takes effect, or None if it has not been published.
    """

    def __init__(self, provider: str, model: str, wait_s: float | None) -> None:
        super().__init__(provider, model, "a request", UnpricedReason.NO_CARD)
        self.advice = "New length bands take about 100 s. See `tallystick gateway status`."
        self.wait_s = wait_s


class PaymentRefused(TallystickError):  # noqa: N818 - as above
    """An x402 payment was rejected, so the call was not served."""

    code = "PAYMENT_REFUSED"


class ApiError(TallystickError):
    """An HTTP error response for a client. `param` is the request field that caused it, if any.

    `reason` is for the log only. `model` names a model of the settings that is not on sale.
    """

    reason = ""
    model = ""

    def __init__(
        self,
        status: int,
        code: str,
        message: str,
        *,
        param: str | None = None,
        headers: Mapping[str, str] = _NO_HEADERS,
    ) -> None:
        super().__init__(message)
        self.status = status
        self.code = code
        self.param = param
        self.headers = dict(headers)

    @property
    def type(self) -> str:
        default = "server_error" if self.status >= 500 else "invalid_request_error"
        return _OPENAI_TYPES.get(self.status, default)

    @property
    def body(self) -> dict[str, object]:
        error = {"message": self.message, "type": self.type, "param": self.param, "code": self.code}
        return {"error": error}


class PaymentRequired(ApiError):  # noqa: N818 - the name of the status
    """An HTTP 402 error. `accepts` lists the x402 offers with which the client can pay for the
    call.
    """

    def __init__(self, error: ApiError, accepts: list[dict[str, object]]) -> None:
        super().__init__(error.status, error.code, error.message)
        self.accepts = accepts


class UpstreamError(ApiError):
    """The model server refused or failed a call. `is_refusal` if its own status was 4xx.

    `is_denial` if the seller's account at the vendor is at fault, and `needs_other_account` if the
    request has content that another account has encrypted or signed. `server_status` is the
    server's own status, or 0. `fault` is the cause, provided that the request was valid.
    """

    is_refusal = is_denial = needs_other_account = False
    limit = VendorLimit.UNKNOWN
    server_status = 0
    retry_after_s = 0.0  # as the server has asked
    fault = ServerFault.BAD_RESPONSE

    @property
    def is_about_request(self) -> bool:
        """Whether the request is at fault, so that another server would refuse it too. Another one
        may have a longer context.
        """
        may_differ = self.needs_other_account or self.code == "context_length_exceeded"
        return self.status in {400, 413, 422} and not may_differ


class CallAborted(UpstreamError):  # noqa: N818 - as above
    """The server has ended a call early with status 200, as vLLM does when it shuts down."""

    fault = ServerFault.FAILED

    def __init__(self) -> None:
        super().__init__(502, "upstream_unavailable", "The model server aborted the call.")


class MemoryBusy(UpstreamError):  # noqa: N818 - as above
    """A response does not fit into memory now. `is_callers` if no other provider's would."""

    def __init__(self, *, is_callers: bool) -> None:
        message = "The gateway has too little memory for this response. Retry in a moment."
        super().__init__(429, "gateway_overloaded", message, headers={"Retry-After": "1"})
        self.is_callers = is_callers


def retry_after_header(wait_s: float) -> dict[str, str]:
    """Returns the `Retry-After` header for a wait, within the range that all clients obey."""
    return {"Retry-After": str(max(1, ceil(min(wait_s, limits.MAX_CLIENT_RETRY_AFTER_S))))}


def invalid_request(param: str | None, message: str, code: str = "invalid_value") -> ApiError:
    return ApiError(400, code, message, param=param)


def malformed_response() -> UpstreamError:
    return UpstreamError(502, "bad_upstream", "The model server's response is malformed.")


def drop_frames(error: BaseException | None) -> None:
    """Removes the tracebacks of an error and its causes.

    Their frames refer to the request and the response. If the error is cached or part of a cycle,
    these would stay in memory after their budget was released.
    """
    while error is not None:
        error.__traceback__ = error.__context__ = None
        error = error.__cause__


def log_failure(error: ApiError, subject: str) -> None:
    """Logs why a request gets a 5xx error. Such errors never quote a model server."""
    if error.status >= 500:
        cause = error.__cause__ if isinstance(error.__cause__, TallystickError) else ""
        reason = f"{error.message} {error.reason or cause}".strip()
        logger = logging.getLogger("tallystick.gateway")
        logger.warning("%r failed with %d %s: %s", subject[:100], error.status, error.code, reason)


def log_bug(error: Exception) -> None:
    """Logs an unexpected error's type and traceback, but not its message, which could contain a
    prompt or a secret.
    """
    for each in error.exceptions if isinstance(error, ExceptionGroup) else ():
        log_bug(each)
    frames = "".join(traceback.format_tb(error.__traceback__))
    logging.getLogger("tallystick.gateway").error("Unexpected %s\n%s", type(error).__name__, frames)
