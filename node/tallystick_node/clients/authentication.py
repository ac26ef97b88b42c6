"""Authenticates read RPCs with signed, request-bound tokens.

Handlers receive the request as raw bytes, because the token signs those bytes and nothing is
re-encoded for verification. Each call goes through these steps:

1. The size is checked. If the RPC's rule (`access.RULES`) requires a token, so are its format,
   expiry and signature. This needs no state, and stops any caller without a key.
2. The request is decoded.
3. The method waits until the state is fresh enough, and only then gets the `Reader` from its
   `Caller`. A key that was registered or revoked before a linearizable read began is therefore seen
   as such on every node.

A call with an AUDIT key is written to the audit log before the first response is sent
(audited_calls.py). If that fails, the call ends with UNAVAILABLE and the client can try another
node.

Errors from `access` become UNAUTHENTICATED or PERMISSION_DENIED. A streaming method looks up the
reader again before each response. The token may expire during the call, but revoking the key ends
it. Any other error or panic raises an alarm and becomes UNAVAILABLE, so the SDK asks another node.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, Final, NoReturn, TypeAlias, TypeVar

import grpc
from google.protobuf.message import DecodeError, Message
from grpc import aio
from tallystick_core import Kernel

from tallystick_ledger.errors import TokenError
from tallystick_ledger.ids import LedgerId, PublicKey
from tallystick_ledger.signing.read_token import METADATA_KEY, ReadToken, signed_bytes
from tallystick_ledger.state_rows import Table
from tallystick_node.clients.access import RULES, Reader, TokenRequirement, look_up_reader
from tallystick_node.clients.audited_calls import AuditedCalls
from tallystick_node.clients.grpc_call import Call
from tallystick_node.errors import (
    AccessError,
    ArchiveUnavailableError,
    AuditLogError,
    DamagedLogError,
    DeniedError,
    HistoryLostError,
    UnauthenticatedError,
)
from tallystick_node.fatal_errors import is_failure
from tallystick_node.limits import CACHED_READERS, MAX_READ_REQUEST_BYTES
from tallystick_node.writing.verify import signature_is_valid
from tallystick_proto.transport.denials import REASON_KEY, Reason

_HINT: Final = (
    "sign this call with a registered key, and send the read token in the gRPC metadata "
    f"{METADATA_KEY} (see format.md section 12)"
)
# These replace the error's own message, which may contain a path on the node.
_DAMAGED: Final = "this part of the log is damaged on this node: ask another node"
# SDKs look for "is in the archive, which is unavailable".
_ARCHIVED: Final = "this part of the log is in the archive, which is unavailable: try again later"
_LOST: Final = "this part of the log was lost from the archive, as the operators have declared"
_FAILED: Final = "the read failed on this node, whose log has the reason: ask another node"

_STATUS: Final[dict[type[BaseException], grpc.StatusCode]] = {
    UnauthenticatedError: grpc.StatusCode.UNAUTHENTICATED,
    DeniedError: grpc.StatusCode.PERMISSION_DENIED,
}

# Clients reuse a token for a repeated read. Its expiry and its key are still checked each time.
_is_signed: Final = lru_cache(CACHED_READERS)(signature_is_valid)

RequestT = TypeVar("RequestT", bound=Message)
ResponseT = TypeVar("ResponseT", bound=Message)

RawContext: TypeAlias = Call
# This type is generic only for the type checker.
Handler: TypeAlias = "grpc.RpcMethodHandler[Any, Any]"


@dataclass(slots=True)
class Caller:
    """The caller of one RPC, authenticated on demand."""

    authenticator: "Authenticator"
    method: str
    request: bytes
    context: RawContext
    _key: PublicKey | None = None
    _reader: Reader | None = None

    def verify_token(self) -> PublicKey:
        """Verifies the call's read token, once, and returns the key that signed it.

        Checks only the token's bytes and expiry, not the state.

        Raises:
            UnauthenticatedError: The token is missing or invalid for this call.
        """
        if self._key is None:
            tokens = [
                value
                for name, value in self.context.invocation_metadata() or ()
                if name == METADATA_KEY
            ]
            if len(tokens) != 1:
                count = "no read token" if not tokens else "more than one read token"
                raise UnauthenticatedError(f"the call has {count}: {_HINT}")
            self._key = self.authenticator.verify(tokens[0], self.method, self.request)
        return self._key

    def reader(self) -> Reader:
        """Returns the caller's principal and scope according to the current state.

        Raises:
            UnauthenticatedError: The token is invalid, or the key is unregistered, revoked or
                expired.
        """
        self._reader = self.authenticator.reader(self.verify_token())
        return self._reader

    def auditor(self) -> PublicKey | None:
        """Returns the caller's key if it is an authenticated AUDIT key, otherwise None."""
        if self._key is None:
            return None
        with suppress(UnauthenticatedError):
            reader = self._reader or self.reader()
            return self._key if reader.is_auditor else None
        return None


@dataclass(kw_only=True)
class Authenticator:
    """Verifies read tokens and wraps RPC handlers with authentication.

    `log_time_ns` returns the applied log time, and `clock_ns` wall-clock time. `witness` logs calls
    made with AUDIT keys; None disables that. `on_failure` is called with a failed read's error.
    `clock_jump_ns` returns the size of a jump that `clock_ns` ignores.
    """

    ledger_id: LedgerId
    kernel: Kernel
    log_time_ns: Callable[[], int]
    clock_ns: Callable[[], int]
    clock_jump_ns: Callable[[], int] = lambda: 0
    witness: AuditedCalls | None = None
    on_failure: Callable[[BaseException], None] = lambda _: None

    def verify(self, token: bytes | str, method: str, request: bytes) -> PublicKey:
        """Verifies a read token for a request and returns the key that signed it.

        Does not check whether the key is registered. `method` is the RPC's full name.

        Raises:
            UnauthenticatedError: The token is invalid for this call.
        """
        try:
            parsed = ReadToken.parse(token if isinstance(token, bytes) else b"")
            self._check_time(parsed)
        except TokenError as error:
            raise _invalid_token(str(error)) from error
        signed = signed_bytes(self.ledger_id, parsed.key, method, request, parsed.expires_at_ns)
        if not _is_signed(parsed.key, signed, parsed.signature):
            raise _invalid_token(
                "the signature does not match its key, this method, these request bytes and this "
                "ledger"
            )
        return parsed.key

    def _check_time(self, token: ReadToken) -> None:
        """During an ignored jump, either clock may be right, so a token may fit either."""
        try:
            token.check_time(self.clock_ns())
        except TokenError:
            token.check_time(self.clock_ns() + self.clock_jump_ns())

    def reader(self, key: PublicKey) -> Reader:
        """Looks up a key, raising UnauthenticatedError if unknown, revoked or expired."""
        # Log time stands still while the ledger is idle, but keys must still expire.
        now_ns = max(self.log_time_ns(), self.clock_ns())
        return look_up_reader(key, self.kernel.row(Table.KEY, key), now_ns)

    def unary(
        self,
        method: str,
        request_type: type[RequestT],
        work: "Callable[[RequestT, Caller, RawContext], Awaitable[Message]]",
    ) -> Handler:
        """Wraps a unary RPC handler with authentication, decoding and audit logging.

        Raises:
            KeyError: `access.RULES` has no entry for `method`.
        """
        rule = RULES[method]

        async def handle(raw: bytes, context: RawContext) -> Message:
            try:
                caller = self._admit(method, raw, context, rule.token)
                request = await _decode(request_type, raw, context)
                with self._audit_logging(method, request, caller) as leaves:
                    answer = await work(request, caller, context)
                    leaves(answer)
                    return answer
            except BaseException as error:  # noqa: BLE001 - includes Rust panics
                await self._abort_with_error(error, context)

        return grpc.unary_unary_rpc_method_handler(handle, response_serializer=_encode)

    def unary_stream(
        self,
        method: str,
        request_type: type[RequestT],
        work: "Callable[[RequestT, Caller, RawContext], AsyncIterator[Message]]",
    ) -> Handler:
        """Wraps a server-streaming handler with authentication and audit logging."""
        rule = RULES[method]

        async def handle(raw: bytes, context: RawContext) -> AsyncIterator[Message]:
            try:
                caller = self._admit(method, raw, context, rule.token)
                request = await _decode(request_type, raw, context)
                with self._audit_logging(method, request, caller) as leaves:
                    async for part in work(request, caller, context):
                        leaves(part)
                        yield part
            except BaseException as error:  # noqa: BLE001 - includes Rust panics
                await self._abort_with_error(error, context)

        return grpc.unary_stream_rpc_method_handler(handle, response_serializer=_encode)

    async def _abort_with_error(self, error: BaseException, context: RawContext) -> NoReturn:
        """Ends a call with the status for `error`, unless it was aborted or cancelled already."""
        if isinstance(error, aio.BaseError) or not is_failure(error):
            raise error
        if isinstance(error, HistoryLostError):  # another node may still have a copy
            await abort(context, grpc.StatusCode.UNAVAILABLE, _LOST)
        if isinstance(error, AccessError):
            await abort(context, _STATUS[type(error)], str(error), error.metadata)
        self.on_failure(error)
        if isinstance(error, AuditLogError):
            await abort(context, grpc.StatusCode.UNAVAILABLE, str(error))
        message = _DAMAGED if isinstance(error, DamagedLogError) else _FAILED
        message = _ARCHIVED if isinstance(error, ArchiveUnavailableError) else message
        await abort(context, grpc.StatusCode.UNAVAILABLE, message)

    @contextmanager
    def _audit_logging(
        self, method: str, request: Message, caller: Caller
    ) -> Iterator[Callable[[Message], None]]:
        """Yields a callback that writes the call to the audit log, at most once.

        Call it before sending a response. It raises AuditLogError if the response must not be sent.
        A call that fails first is logged automatically.
        """
        is_noted = self.witness is None

        def note(answer: Message | None) -> None:
            nonlocal is_noted
            if is_noted or self.witness is None:
                return
            is_noted = True
            key = caller.auditor()
            if key is not None:
                self.witness.log_call(key, method, request, answer)

        try:
            yield note
        except Exception:
            with suppress(AuditLogError):  # no data was disclosed
                note(None)
            raise

    def _admit(
        self, method: str, raw: bytes, context: RawContext, token: TokenRequirement
    ) -> Caller:
        caller = Caller(self, method, raw, context)
        if token is TokenRequirement.REQUIRED and len(raw) <= MAX_READ_REQUEST_BYTES:
            caller.verify_token()
        return caller


def _invalid_token(why: str) -> UnauthenticatedError:
    # SDKs of 0.12.0 look for "token is not good" instead of the reason code.
    message = f"the read token is not good: {why}"
    return UnauthenticatedError(message, ((REASON_KEY, Reason.INVALID_TOKEN.value),))


def _encode(response: Message) -> bytes:
    return response.SerializeToString()


async def _decode(request_type: type[RequestT], raw: bytes, context: RawContext) -> RequestT:
    if len(raw) > MAX_READ_REQUEST_BYTES:
        await abort(
            context,
            grpc.StatusCode.INVALID_ARGUMENT,
            f"request too large: a read request can have at most {MAX_READ_REQUEST_BYTES} bytes",
        )
    try:
        return request_type.FromString(raw)
    except DecodeError:
        await abort(
            context,
            grpc.StatusCode.INVALID_ARGUMENT,
            f"the request is not a valid {request_type.DESCRIPTOR.name}",
        )


async def abort(
    context: "Call | aio.ServicerContext[Any, Any]",
    code: grpc.StatusCode,
    message: str,
    metadata: tuple[tuple[str, str], ...] = (),
) -> NoReturn:
    """Aborts the RPC with a status code. Typed as never returning."""
    await context.abort(code, message, metadata)
    raise RuntimeError("context.abort() returned instead of raising")
