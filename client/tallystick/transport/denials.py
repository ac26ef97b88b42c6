"""Reads why a node has denied a request."""

import re
from typing import Final

import grpc
import grpc.aio

from tallystick.errors import AccessDenied
from tallystick_ledger.ids import PrincipalId
from tallystick_proto.transport.denials import PRINCIPAL_KEY, REASON_KEY, Reason

_UNKNOWN_ADVICE: Final = "Use a key that is registered and active, and check this machine's clock."
_PRINCIPAL: Final = re.compile("[0-9a-f]{32}")


def access_denied(error: grpc.aio.AioRpcError, message: str) -> AccessDenied:
    """Converts the status UNAUTHENTICATED or PERMISSION_DENIED, with its reason code."""
    is_unknown = error.code() is grpc.StatusCode.UNAUTHENTICATED
    denied = AccessDenied(message, advice=_UNKNOWN_ADVICE if is_unknown else "")
    metadata = dict(iter(error.trailing_metadata() or ()))
    if REASON_KEY not in metadata:
        metadata = {**_reason_in_words(message)}
    reason, principal = metadata.get(REASON_KEY), str(metadata.get(PRINCIPAL_KEY))
    denied.is_token_invalid = reason == Reason.INVALID_TOKEN
    if reason == Reason.OTHER_PRINCIPAL and _PRINCIPAL.fullmatch(principal):
        denied.key_principal = PrincipalId(bytes.fromhex(principal))
    return denied


def _reason_in_words(message: str) -> dict[str, str]:
    """Returns the metadata that a node of 0.12.0 does not send, during a rolling upgrade."""
    if "token is not good" in message:
        return {REASON_KEY: Reason.INVALID_TOKEN}
    if found := re.search("this key belongs to ([0-9a-f]{32})", message):
        return {REASON_KEY: Reason.OTHER_PRINCIPAL, PRINCIPAL_KEY: found[1]}
    return {}
