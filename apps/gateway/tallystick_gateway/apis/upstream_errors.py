"""Converts a model server's errors to errors for the client, keeping their meaning and removing
secrets.

Errors about the request keep their status, code and message. Errors about the provider's account
at a vendor become a plain 502, because the client can do nothing about them and must not see them.
"""

import re
from email.utils import parsedate_to_datetime
from typing import Final

from tallystick.environment import MACHINE
from tallystick_gateway import limits
from tallystick_gateway.apis.json_codec import Json, as_object
from tallystick_gateway.problems.errors import UpstreamError, retry_after_header
from tallystick_gateway.problems.server_faults import ServerFault, VendorLimit
from tallystick_gateway.settings import Route

CONTEXT_LENGTH: Final = "context_length_exceeded"
# The finish reasons and statuses of an aborted call. A tuple, since a server can send any value.
ABORT_REASONS: Final = (
    *("abort", "aborted", "canceled", "cancelled"),
    *("insufficient_system_resource", "network_error"),
)
# Those of a call that the model, its cap or a content filter has ended, possibly without output.
ORDERLY_REASON: Final = re.compile(
    r"stop(_sequence)?|eos(_token)?|(end|pause)_turn|completed?|incomplete"
    r"|tool_(calls|use)|function_call|(model_)?length|max_(output_)?tokens"
    r"|content_filter.*|refusal|sensitive|safety|recitation|prohibited_content|blocklist",
    re.IGNORECASE,
)
_CONTEXT: Final = re.compile(
    r"context[ _](length|size|window)|prompt is too long|too large to process"
    r"|maximum (model|prompt) length|range of input length|max_model_len",
    re.IGNORECASE,
)
_INPUT_TOO_LARGE: Final = re.compile(r"input \([0-9]+ tokens\) is too large to process[\w .():]*")
_ABOUT_PROVIDER: Final = frozenset({401, 402, 403, 407})
# Vendors also report problems of an account with status 400, 413, 422 or 429, or inside a stream.
_ACCOUNT_CODE: Final = re.compile(
    r"billing|arrearage|overdue|insufficient_(user_)?(quota|balance|credit|fund)|current_quota"
    r"|api_?key|budget_exceeded|(account|organization|subscription)_|access_?(denied|terminated)"
    r"|unsupported_country|failed_precondition|payment_required|terms_required|blocked_api_access"
    r"|spend(ing)?_(limit|cap)",
    re.IGNORECASE,
)
# Phrases and not single words, because an error can quote the request.
_ACCOUNT_MESSAGE: Final = re.compile(
    r"credit balance|balance is (too low|insufficient)|plans? (&|and) billing|good standing"
    r"|(insufficient|not enough|out of|purchase|more) (account )?(balance|credits?|funds|quota)\b"
    r"|(usage|spend|spending|billing hard) limit|(current|free tier) quota|quota (is )?ex[ch]"
    r"|budget has been exceeded|(enable|requires) billing|billing (is not|account)|extra usage"
    r"|(your|this|in|for) (organization|workspace|subscription)\b|\borg[-_][a-z0-9]{20}"
    r"|(account|organization|project) (has been|is|was) (disabled|suspended|deactivated|not )"
    r"|(invalid|incorrect) (x-)?api.key|api key (is )?(not valid|not found|invalid|expired)"
    r"|location is not supported|unsupported countr|have access to (the |this )?model"
    r"|余额不足|额度不足|欠费",
    re.IGNORECASE,
)
# With status 429, only these mean an empty account. Rate limits also mention quotas and billing.
_EMPTY_ACCOUNT: Final = re.compile(
    r"insufficient (account )?(balance|credit|fund)|credit balance|balance is insufficient"
    r"|all available credits|credits are depleted|free allocated quota|余额不足|额度不足|欠费"
    r"|(reached|exceeded|hit) [\w' ]{0,40}((spend(ing)?|billing)( hard)? (limit|cap)|usage limits)"
    r"|(spend|spending) (limit|cap) (has been |was |is )?(reached|exceeded)"
    r"|monthly (api )?(usage|spend|spending) (limit|cap|threshold)|budget has been exceeded",
    re.IGNORECASE,
)
_RATE_LIMIT_CODE: Final = re.compile(
    r"rate_?limit|throttling|limit_(requests|burst)", re.IGNORECASE
)
_RATE_LIMIT_MESSAGE: Final = re.compile(
    r"#(token|rate)-limit|rate limit|allocated quota|too many requests"
    r"|per.?(sec|min)|\b[rtq]p[sm]\b|限流|速率限制|频率过高|并发数过高",
    re.IGNORECASE,
)
_ABOUT_CREDIT: Final = re.compile(
    r"credit|balance|billing|quota|fund|budget|payment|arrearage|overdue|good standing"
    r"|(usage|spend|spending|key)[ _](limit|cap|threshold)|余额|额度|欠费",
    re.IGNORECASE,
)
_ABOUT_KEY: Final = re.compile(r"api.?key", re.IGNORECASE)
_NO_MODEL: Final = re.compile(
    r"model.{0,100}(not.found|not exist|decommissioned|deprecated|retired)"
    r"|(invalid|unknown|not a valid).model|模型不存在",
    re.IGNORECASE,
)
_ENCRYPTED: Final = re.compile(r"invalid_encrypted_content|encrypted.content.{0,200}could not be")
_SIGNED: Final = re.compile(
    r"invalid `?(signature|data)`? in `?(redacted_)?thinking"
    r"|(corrupted|invalid) thought.signature|thought.signature is not valid",
    re.IGNORECASE,
)
# Anthropic advises fewer tokens, whichever limit was exceeded.
_LIMIT_ADVICE: Final = re.compile(r"reduce the prompt length[\w ]{0,60}", re.IGNORECASE)
_INPUT_LIMIT: Final = re.compile(
    r"(input|prompt).?tokens?|requests?.?per.?(sec|min|hour|day)|\b(rp[smhd]|qp[sm]|itpm)\b"
    r"|number of requests|(call|request) rate limit|concurren",
    re.IGNORECASE,
)
_TOKEN_LIMIT: Final = re.compile(r"token|\bo?tp[md]\b", re.IGNORECASE)
_BUSY: Final = frozenset({429, 503, 529})
# For errors inside a stream, which have no status of their own.
_STATUS_BY_NAME: Final = {
    "invalid_request_error": 400,
    "BadRequestError": 400,
    "invalid_prompt": 400,
    "authentication_error": 401,
    "permission_error": 403,
    "request_too_large": 413,
    "rate_limit_error": 429,
    "rate_limit_exceeded": 429,
    "overloaded_error": 529,
}
_CODE: Final = re.compile(r"[A-Za-z][\w.\[\]-]{0,63}", re.ASCII)
_RETRY_AFTER: Final = re.compile(r"[0-9]{1,9}(\.[0-9]{1,6})?|[\w ,:]{25,29} GMT", re.ASCII)
_KEY: Final = re.compile(r"\b(sk-|Bearer )[\w*.-]{6,}")


def upstream_error(
    route: Route, model: str, body: Json, status: int | None = None, retry_after: str = ""
) -> UpstreamError:
    """Returns the client's error for an upstream error response or event.

    `model`, the route's name, replaces the server's name for the model. `status` is None for an
    error inside a 200 response. `retry_after` is the server's Retry-After header.
    """
    error = as_object(body.get("error")) or body
    status = status or _status_of(error, *(_name(route, error.get(x)) for x in ("code", "type")))
    if status == 403 and "flagged_input" in as_object(error.get("metadata")):  # OpenRouter
        status, body = 400, {"message": "The vendor's moderation refused the prompt."}
    if status in {0, 429} and _is_rate_limit(error):
        # Clients do not retry after a code that usually means an empty account.
        is_misleading = _ACCOUNT_CODE.search(_name(route, error.get("code")) or "")
        status, body = 429, {} if is_misleading else {"code": error.get("code")}
    wait_s = _seconds_of(retry_after)
    converted = _convert(route, model, body, status, wait_s)
    converted.is_refusal = 400 <= status < 500
    text = str(error)[: limits.MAX_ERROR_BYTES]
    converted.server_status, converted.retry_after_s = status, wait_s
    converted.fault = _account_fault(status, text) if converted.is_denial else _fault(status, text)
    if status == 402 and wait_s:  # running calls hold the seller's credit
        converted.headers |= retry_after_header(wait_s)
    converted.limit = _limit_in(text)
    return converted


def _is_rate_limit(error: Json) -> bool:
    """Whether an error is a rate limit, which waiting cures, rather than a problem of the account.

    DashScope reports its limit per minute with OpenAI's code and sentence for an empty account.
    Only the rest of the message tells them apart.
    """
    detail = as_object(error.get("details")).get("error_code")
    names = [str(each)[:100] for each in (*map(error.get, ("code", "type", "status")), detail)]
    text = f"{error.get('message')} {error.get('metadata')}"[: limits.MAX_ERROR_BYTES]
    of_account = {x for x in names if _ACCOUNT_CODE.search(x) and not _RATE_LIMIT_CODE.search(x)}
    # `insufficient_quota` is the code that DashScope also uses, so it does not decide by itself.
    if _EMPTY_ACCOUNT.search(text) or of_account - {"insufficient_quota"}:
        return False
    # With that code, only the message can show a rate limit.
    has_limit_code = not of_account and any(map(_RATE_LIMIT_CODE.search, names))
    return has_limit_code or bool(_RATE_LIMIT_MESSAGE.search(text))


def _limit_in(text: str) -> VendorLimit:
    rest, input_count = _INPUT_LIMIT.subn("", _LIMIT_ADVICE.sub("", text))
    if _TOKEN_LIMIT.search(rest):
        return VendorLimit.UNKNOWN if input_count else VendorLimit.OUTPUT
    return VendorLimit.INPUT if input_count else VendorLimit.UNKNOWN


def _seconds_of(retry_after: str) -> float:
    """Returns the wait that a Retry-After header asks for, or 0 if it is invalid."""
    if not _RETRY_AFTER.fullmatch(retry_after):
        return 0.0
    if not retry_after.endswith("GMT"):
        return min(float(retry_after), limits.MAX_RETRY_AFTER_S)
    try:
        wait_s = parsedate_to_datetime(retry_after).timestamp() - MACHINE.now_ns() / 1e9
    except (ValueError, OverflowError):
        return 0.0
    return min(max(0.0, wait_s), limits.MAX_RETRY_AFTER_S)


def _account_fault(status: int, text: str) -> ServerFault:
    if status == 402 or _ABOUT_CREDIT.search(text):
        return ServerFault.CREDIT
    if status == 404:
        return ServerFault.NO_MODEL
    return ServerFault.KEY if status == 401 or _ABOUT_KEY.search(text) else ServerFault.ACCESS


def _fault(status: int, text: str) -> ServerFault:
    if status in {404, 405, 410, 501} or _NO_MODEL.search(text):
        return ServerFault.NO_MODEL
    if status in {429, 529}:
        return ServerFault.BUSY
    if 0 < status < 400:
        return ServerFault.BAD_RESPONSE
    return ServerFault.REFUSED if 400 <= status < 500 and status != 408 else ServerFault.FAILED


def _convert(route: Route, model: str, body: Json, status: int, wait_s: float) -> UpstreamError:
    error = as_object(body.get("error")) or body
    texts = (error.get("message"), body.get("error"), body.get("detail"))
    message = next((each for each in texts if type(each) is str), "")[: limits.MAX_ERROR_BYTES]
    code, kind, param = (_name(route, error.get(name)) for name in ("code", "type", "param"))
    raw = str(as_object(error.get("metadata")).get("raw"))  # OpenRouter wraps a vendor's error
    detail = _name(route, as_object(error.get("details")).get("error_code"))  # Anthropic
    names = f"{code} {kind} {detail} {_name(route, error.get('status'))}"
    if found := _account_error(status, names, f"{message} {raw[: limits.MAX_ERROR_BYTES]}"):
        return found
    is_context = _CONTEXT.search(f"{code} {kind} {message}")
    is_about_request = status < 500 and (status or _CONTEXT.search(f"{code} {kind}"))
    if not is_about_request and not _INPUT_TOO_LARGE.fullmatch(message):
        message = ""  # it can quote the output, which a failed call does not pay for
    status, message = status or 500, _redact(route, model, message)
    if status in _BUSY:
        headers = retry_after_header(wait_s)
        return UpstreamError(status, code or "upstream_busy", "The model is busy.", headers=headers)
    if is_context:
        message = message or "The prompt is too long for the model."
        return UpstreamError(400, CONTEXT_LENGTH, message, param=param)
    if status in {404, 405, 501}:
        message = "The model server does not serve this model with this API."
        return UpstreamError(404, "unsupported_endpoint", message)
    if 400 <= status < 500 and status != 408:
        message = message or "The model server refused the request."
        return UpstreamError(status, code or "refused_upstream", message, param=param)
    message = "The model server failed."
    headers = retry_after_header(wait_s) if wait_s else {}
    status = 504 if status in {408, 504} else 502
    return UpstreamError(status, code or "upstream_unavailable", message, headers=headers)


def _account_error(status: int, names: str, message: str) -> UpstreamError | None:
    """Returns the client's error if another account at the vendor might serve the request."""
    if _ENCRYPTED.search(f"{names} {message}"):
        text = "The encrypted content could not be verified. Remove the items that have it."
        error = UpstreamError(400, "invalid_encrypted_content", text)
        error.needs_other_account = True
    elif _SIGNED.search(message):
        text = "Invalid `signature` in `thinking` block. Remove the earlier turns' thinking."
        error = UpstreamError(400, "refused_upstream", text)
        error.needs_other_account = True
    elif (
        status in _ABOUT_PROVIDER
        or _ACCOUNT_CODE.search(names)
        or _EMPTY_ACCOUNT.search(message)
        or (status not in _BUSY and "rate_limit" in names)
        or (status not in _BUSY and _ACCOUNT_MESSAGE.search(message))
    ):
        text = "The model server denied the gateway access (authentication, permission or billing)."
        error = UpstreamError(502, "upstream_unavailable", text)
        error.is_denial = True
    else:
        return None
    return error


def interrupted_response() -> UpstreamError:
    """Returns the error for a model server response that ended before it was complete."""
    return UpstreamError(
        502, "upstream_unavailable", "The model server's response ended before it was complete."
    )


def _status_of(error: Json, code: str | None, kind: str | None) -> int:
    for value in (error.get("code"), error.get("status"), error.get("status_code")):
        if re.fullmatch("[45][0-9][0-9]", str(value)):
            return int(str(value))
    return _STATUS_BY_NAME.get(code or "") or _STATUS_BY_NAME.get(kind or "", 0)


def _name(route: Route, value: object) -> str | None:
    """Returns a value only if it looks like an error code or a field name, which makes it safe to
    log.
    """
    if type(value) is not str or not _CODE.fullmatch(value) or _KEY.search(value):
        return None
    return None if route.secret and route.secret in value else value


def _redact(route: Route, model: str, message: str) -> str:
    if route.secret:
        message = message.replace(route.secret, "[redacted]")
    if route.model:
        message = re.sub(rf"(?<!\w){re.escape(route.model)}(?!\w)", lambda _: model, message)
    return _KEY.sub("[redacted]", message)[: limits.MAX_ERROR_CHARACTERS]
