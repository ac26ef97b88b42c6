"""Converts a model server's errors to errors for the client, keeping their meaning and removing
secrets.

Errors about the request keep their status, code and message. Errors about the provider's own key or
credit become a plain 502, because the client can do nothing about them and must not see them.
"""

import re
from typing import Final

from tallystick_gateway import limits
from tallystick_gateway.errors import UpstreamError
from tallystick_gateway.json_codec import Json, as_object
from tallystick_gateway.settings import Route

CONTEXT_LENGTH: Final = "context_length_exceeded"
_CONTEXT: Final = re.compile(
    r"context[ _](length|size|window)|prompt is too long|too large to process"
    r"|maximum (model|prompt) length|range of input length|max_model_len",
    re.IGNORECASE,
)
_INPUT_TOO_LARGE: Final = re.compile(r"input \([0-9]+ tokens\) is too large to process[\w .():]*")
_ABOUT_PROVIDER: Final = frozenset({401, 402, 403, 407})
_PROVIDER_CODES: Final = frozenset(
    {"insufficient_quota", "invalid_api_key", "billing_error", "Arrearage"}
)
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
_RETRY_AFTER: Final = re.compile(r"[0-9]{1,6}(\.[0-9]{1,6})?|[\w ,:]{25,29} GMT", re.ASCII)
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
    converted = _convert(route, model, body, status, retry_after)
    converted.is_refusal = 400 <= status < 500
    return converted


def _convert(route: Route, model: str, body: Json, status: int, retry_after: str) -> UpstreamError:
    error = as_object(body.get("error")) or body
    texts = (error.get("message"), body.get("error"), body.get("detail"))
    message = next((each for each in texts if type(each) is str), "")
    code, kind, param = (_name(route, error.get(name)) for name in ("code", "type", "param"))
    is_context = _CONTEXT.search(f"{code} {kind} {message}")
    is_about_request = status < 500 and (status or _CONTEXT.search(f"{code} {kind}"))
    if not is_about_request and not _INPUT_TOO_LARGE.fullmatch(message):
        message = ""  # it can quote the output, which a failed call does not pay for
    status, message = status or 500, _redacted(route, model, message)
    if status in _ABOUT_PROVIDER or {code, kind} & _PROVIDER_CODES:
        return UpstreamError(
            502,
            "upstream_unavailable",
            "The model server denied the gateway access (authentication, permission or billing).",
        )
    if status in _BUSY:
        headers = {"Retry-After": retry_after if _RETRY_AFTER.fullmatch(retry_after) else "1"}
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
    message = f"The model server failed: {message}" if message else "The model server failed."
    headers = {"Retry-After": retry_after} if _RETRY_AFTER.fullmatch(retry_after) else {}
    status = 504 if status in {408, 504} else 502
    return UpstreamError(status, code or "upstream_unavailable", message, headers=headers)


def broke_off() -> UpstreamError:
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


def _redacted(route: Route, model: str, message: str) -> str:
    if route.secret:
        message = message.replace(route.secret, "[redacted]")
    if route.model:
        message = re.sub(rf"(?<!\w){re.escape(route.model)}(?!\w)", lambda _: model, message)
    return _KEY.sub("[redacted]", message)[: limits.MAX_ERROR_CHARACTERS]
