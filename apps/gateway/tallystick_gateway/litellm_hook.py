"""A hook that makes a LiteLLM proxy pay for each call on the ledger.

    litellm_settings:
      callbacks: ["tallystick_gateway.litellm_hook.budgets"]

LiteLLM authenticates clients and calls the models. The gateway's billing decides who pays and what
a call costs, with the journal, prices and API keys in a gateway's directory. So several proxies
share a budget without a shared store, and a proxy that was killed charges at its next start.

    request  ──▶ async_pre_call_hook                      holds the most that the call can cost
    response ◀── async_post_call_success_hook             charges it before it is sent
    stream   ◀── async_post_call_streaming_iterator_hook  journals each chunk before it is sent
    error    ◀── async_post_call_failure_hook             releases the hold

Invariants:

- A call is identified by a random name in the request's metadata, never by LiteLLM's call id, which
  clients can choose.
- LiteLLM forwards the rebuilt request, without a client's headers, keys or retries.
- No response is sent without a hold.
- LiteLLM may retry with other deployments or models. The call is charged once, at the price of the
  requested model. If LiteLLM restarts a request before calling any, the first hold is released.
- Only these hooks count, and no logging event: clients can turn logging off.

This is the only module that imports LiteLLM.
"""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Protocol
from weakref import WeakKeyDictionary

from fastapi import HTTPException
from litellm.integrations.custom_logger import CustomLogger

from tallystick.environment import MACHINE
from tallystick_gateway.api_keys import ApiKey, hash_of
from tallystick_gateway.apis import CHAT, request_allowlist
from tallystick_gateway.apis.chat import ChatReader
from tallystick_gateway.apis.json_codec import as_object
from tallystick_gateway.billing.hold import Charge
from tallystick_gateway.calls.authenticate import Authenticator
from tallystick_gateway.calls.named_member import named_member
from tallystick_gateway.calls.outcome import Ending, Outcome
from tallystick_gateway.calls.paid_call import PaidCall
from tallystick_gateway.calls.settle import settle
from tallystick_gateway.problems import refusals
from tallystick_gateway.problems.errors import (
    ApiError,
    DatabaseUnavailable,
    JournalFull,
    invalid_request,
    log_failure,
    malformed_response,
)
from tallystick_gateway.routing.plan import Caller
from tallystick_gateway.runtime import replicas
from tallystick_gateway.runtime.components import Components, open_components
from tallystick_gateway.settings import Settings

if TYPE_CHECKING:
    from starlette.requests import Request

DIRECTORY_VARIABLE: Final = "TALLYSTICK_GATEWAY"
_CHAT: Final = "acompletion"  # LiteLLM's name for /v1/chat/completions
# All else is closed: /queue/chat/completions and others ask models without the hook.
_PATHS: Final = {"/chat/completions", "/v1/chat/completions", "/models", "/v1/models"}
_ONLY_CHAT: Final = "Only chat completions are sold here."
_OUTGROWN: Final = "The response cost more than your balance or limit allows."
_METADATA: Final = "metadata"
_NAME: Final = "tallystick"
_NAME_BYTES: Final = 16
# A stream can begin after its request's task has ended, but then it does so at once.
_BEGINS_WITHIN_S: Final = 60.0
# The range of a client's `stream_timeout`. A call that times out is free, so a shorter one would
# let a client have prompts processed without paying.
_STREAM_TIMEOUTS_S: Final = (15, 600)
# Fields that LiteLLM itself reads, or adds from headers. They do not change what the model does.
_LITELLM_FIELDS: Final = frozenset(
    """
    api_version cache keepalive_seconds litellm_metadata metadata no-log stream stream_options tags
    """.split()  # noqa: SIM905 - one name per line would hide the code
)
# With these, a client could set upstream headers, or have the model called repeatedly for free.
_FORBIDDEN_FIELDS: Final = (
    "api_key",
    "client_side_timeout",
    "headers",
    "num_retries",
    "request_timeout",
    "stream_timeout",
    "timeout",
)


class User(Protocol):
    """LiteLLM's information about the user of one of its virtual API keys."""

    api_key: str | None  # its SHA-256


class ResponseOrChunk(Protocol):
    """A response from LiteLLM, or one chunk of a streamed response."""

    def model_dump(self) -> dict[str, Any]:
        """Returns the response or chunk as a JSON object."""


@dataclass(slots=True)
class _PendingCall:
    paid: PaidCall
    reader: ChatReader
    has_delivered: bool = False
    is_finished: bool = False
    is_unrecorded: bool = False  # whether the journal failed, so that the last chunk was not sent


class _ChargeHeaders(dict[str, str]):
    """The response headers that report a charge. A dedicated class prevents clients from forging
    them through request metadata.
    """


class Refusal(HTTPException):
    """An exception that passes a gateway error to LiteLLM's client. LiteLLM copies `type` to
    `error.type`.
    """

    def __init__(self, error: ApiError) -> None:
        super().__init__(error.status, error.body, error.headers)
        self.type = error.type
        log_failure(error, "/v1/chat/completions")


class Budgets(CustomLogger):  # type: ignore[misc]  # LiteLLM is not there when types are checked
    """The LiteLLM hook that charges calls to the ledger. Each LiteLLM process needs its own
    instance and its own gateway directory.
    """

    def __init__(self, directory: Path | str | None = None) -> None:
        """Creates the hook without connecting. `async_setup_proxy` connects to the ledger.

        Args:
            directory: A gateway's; None for the one that the environment variable
                TALLYSTICK_GATEWAY names, or else `gateway`.
        """
        super().__init__()
        self._directory = directory
        self._stack = AsyncExitStack()
        self._opened: Components | None = None
        self._calls: dict[str, _PendingCall] = {}  # whose responses have not begun
        self._by_task: WeakKeyDictionary[asyncio.Task[Any], str] = WeakKeyDictionary()
        self._ending: set[asyncio.Task[Charge]] = set()

    async def async_setup_proxy(self) -> None:
        """Connects to the ledger, and settles the holds that an earlier process left open.

        Raises:
            ConfigurationError, TallystickError: As `Gateway`; LiteLLM then does not start.
        """
        directory = self._directory or os.environ.get(DIRECTORY_VARIABLE) or "gateway"
        replicas.prepare(Path(directory))
        settings = Settings.load(directory).model_copy(update={"x402": False})
        async with AsyncExitStack() as stack:
            self._opened = await open_components(stack, settings)
            self._stack = stack.pop_all()

    async def async_close_proxy(self) -> None:
        """Releases the holds of calls without a response, and waits for pending charges."""
        for name in list(self._calls):
            self._release(name)
        if self._ending:
            await asyncio.wait(self._ending)
        await self._stack.aclose()

    async def find_user(self, api_key: str) -> dict[str, object]:
        """Returns the LiteLLM user for a gateway API key. Used by LiteLLM proxies that have no
        database.

        Raises:
            HTTPException: The key is not valid, or cannot be checked.
        """
        try:
            caller = await self._caller(hash_of(api_key))
        except ApiError as error:
            log_failure(error, "authentication")
            raise HTTPException(error.status, error.message) from error  # LiteLLM needs a string
        return {"api_key": api_key, "key_alias": caller.name}

    async def async_pre_call_hook(
        self, user_api_key_dict: User, cache: object, data: dict[str, Any], call_type: str
    ) -> dict[str, Any]:
        """Places a hold for the call's maximum possible cost.

        Raises:
            Refusal: The request is invalid, or cannot be paid.
        """
        del cache
        task = asyncio.current_task()
        if task is not None:  # LiteLLM may restart a request, with another model
            self._release(self._by_task.pop(task, ""))
        try:
            call = await self._open(user_api_key_dict.api_key or "", data, call_type)
        except ApiError as error:
            raise Refusal(error) from error
        name = MACHINE.random_bytes(_NAME_BYTES).hex()
        self._calls[name] = call
        if task is not None:
            self._by_task[task] = name
            task.add_done_callback(lambda _: self._expect(name))
        data[_METADATA] = as_object(data.get(_METADATA)) | {_NAME: name}
        return data

    async def async_post_call_success_hook(
        self, data: dict[str, Any], user_api_key_dict: User, response: ResponseOrChunk
    ) -> None:
        """Charges a non-streaming response.

        Raises:
            Refusal: No money is on hold for it.
        """
        del user_api_key_dict
        if not hasattr(response, "choices"):  # not a model's response
            return
        call = self._take(data)
        try:
            call.reader.count(response.model_dump(), is_whole=True)
            call.has_delivered = call.is_finished = True
        except ApiError as error:
            raise Refusal(error) from error
        finally:
            charge = await self._end(call)
        if charge.loss:  # LiteLLM's response cannot be shortened here
            raise Refusal(refusals.payment_required("insufficient_funds", _OUTGROWN))
        if self._opened is not None:
            headers = {
                "hold": call.paid.hold.id.hex(),
                "cost": self._opened.amounts.format(charge.amount),
            }
            if charge.receipt is not None:
                headers["receipt"] = str(charge.receipt.sequence)
            data[_METADATA][_NAME] = _ChargeHeaders(headers)

    async def async_post_call_streaming_iterator_hook(
        self,
        user_api_key_dict: User,
        response: AsyncIterator[ResponseOrChunk],
        request_data: dict[str, Any],
    ) -> AsyncIterator[ResponseOrChunk]:
        """Writes each chunk's usage to the journal before the chunk is sent, and charges for the
        output that was sent. A stream may be buffered: see `billing/savings.py`.

        Raises:
            Refusal: No money is on hold for it, it does not end, or the journal cannot be written.
        """
        del user_api_key_dict
        call = self._take(request_data)
        paid, tracker, buffer = call.paid, call.paid.tracker, []
        try:
            is_buffered = not paid.hold.may_stream()
            async for part in response:
                chunks = tracker.chunks
                call.reader.count(part.model_dump())
                is_output = tracker.chunks != chunks
                if is_output and not (paid.is_within_hold or await paid.grow_hold()):
                    raise refusals.payment_required("insufficient_funds", _OUTGROWN)
                if tracker.is_runaway:
                    raise malformed_response()
                if is_buffered:
                    buffer.append(part)
                    continue
                if tracker.has_output:
                    paid.record()
                    call.has_delivered = True
                yield part
            if buffer:
                paid.record()
            call.has_delivered = call.is_finished = True
            for part in buffer:
                yield part
        except JournalFull as error:
            call.is_unrecorded = True
            raise Refusal(refusals.journal_full()) from error
        except ApiError as error:
            raise Refusal(error) from error
        finally:  # also if the client has left, or the model server has failed
            await self._end(call)

    async def async_post_call_failure_hook(
        self,
        request_data: dict[str, Any],
        original_exception: Exception,
        user_api_key_dict: User,
        traceback_str: str | None = None,
    ) -> None:
        """Releases the hold of a call that failed without a response. A call that the hook rejected
        has no hold.
        """
        del original_exception, user_api_key_dict, traceback_str
        self._release(_name_in(request_data))

    async def async_post_call_response_headers_hook(
        self, data: dict[str, Any], user_api_key_dict: User, response: object, **_: object
    ) -> dict[str, str] | None:
        """Returns the headers with the cost of a non-streaming response."""
        del user_api_key_dict, response
        headers = (data.get(_METADATA) or {}).get(_NAME)
        if not isinstance(headers, _ChargeHeaders):
            return None
        return {f"x-tallystick-{name}": value for name, value in headers.items() if value}

    async def _open(self, hashed_key: str, data: dict[str, Any], call_type: str) -> _PendingCall:
        """Places a hold for a request, and replaces the request's fields in `data` with their
        validated versions.

        Raises:
            ApiError: It cannot be sized or paid, or is not sold.
        """
        if self._opened is None:
            raise refusals.ledger_unreachable()
        stages, caller = self._opened, await self._caller(hashed_key)
        if caller.key and caller.key.acts_for:
            caller = await _named_caller(stages.authenticator, caller.key, data)
        if caller.key is not None and caller.key.regions:  # LiteLLM chooses the deployment
            raise refusals.forbidden(
                "provider_not_allowed",
                "This API key is restricted to certain regions, which this proxy cannot enforce.",
            )
        if call_type != _CHAT:
            raise invalid_request(None, _ONLY_CHAT, "unsupported_endpoint")
        sent = {*data["proxy_server_request"]["body"], "model"} - {_METADATA}
        given = {name: data[name] for name in sent if name in data}
        if given.get("extra_body"):
            raise request_allowlist.unsupported("extra_body", "Send its fields at the top level.")
        # LiteLLM calls its own deployments, so the providers that joined a hub must not be paid.
        plan = stages.parser.parse_for_own_models(CHAT, dict(given), caller)
        if plan.request.prompt.files and plan.request.is_stream:  # if cancelled, it has no count
            raise request_allowlist.unsupported("stream", "Send PDFs without it.")
        with stages.metrics.hold.time():
            await stages.router.route(plan)
            paid = await stages.reserver.reserve(plan)
        request = paid.request
        for name in (*(given.keys() - _LITELLM_FIELDS), *_FORBIDDEN_FIELDS):
            data.pop(name, None)
        timeout_s = given.get("stream_timeout")
        if given.get("stream") is True and isinstance(timeout_s, int | float) and timeout_s > 0:
            data["stream_timeout"] = min(
                max(timeout_s, _STREAM_TIMEOUTS_S[0]), _STREAM_TIMEOUTS_S[1]
            )
            data["client_side_timeout"] = True  # or LiteLLM blames the deployment, for everybody
        body = CHAT.upstream_body(request, request.cap, stream=False)
        body[request.route.cap_field or CHAT.cap_field] = body.pop(CHAT.cap_field)
        data |= body | {"model": request.model}
        return _PendingCall(paid, CHAT.reader(request, paid.tracker))

    async def _caller(self, hashed_key: str) -> Caller:
        try:
            caller = self._opened and await self._opened.authenticator.find(hashed_key)
        except DatabaseUnavailable as error:
            raise refusals.database_unavailable() from error
        if not caller:
            raise refusals.unauthorized()
        return caller

    def _take(self, data: dict[str, Any]) -> _PendingCall:
        """Returns the paid call that a response belongs to. The code that takes the call must
        settle it.

        Raises:
            Refusal: The response has no call.
        """
        call = self._calls.pop(_name_in(data), None)
        if call is None:
            raise Refusal(
                refusals.payment_required("payment_required", "No hold found for this response.")
            )
        return call

    def _expect(self, name: str) -> None:
        """Schedules the release of a call's hold, in case its response does not begin shortly."""
        asyncio.get_running_loop().call_later(_BEGINS_WITHIN_S, self._release, name)

    def _release(self, name: str) -> None:
        """Releases the hold of the named call, if that call is still waiting for a response."""
        call = self._calls.pop(name, None)
        if call is not None:
            self._end(call)

    def _end(self, call: _PendingCall) -> "asyncio.Future[Charge]":
        """Charges for a call's usage in a task that continues even if the caller is cancelled."""
        ending = asyncio.get_running_loop().create_task(_settle(call))
        self._ending.add(ending)
        ending.add_done_callback(self._ending.discard)
        return asyncio.shield(ending)


async def _named_caller(authenticator: Authenticator, key: ApiKey, data: dict[str, Any]) -> Caller:
    request = data["proxy_server_request"]
    headers = [
        (name.encode(), str(value).encode("latin-1", "replace"))
        for name, value in request.get("headers", {}).items()
    ]
    member = named_member(key.acts_for, CHAT, request["body"], headers)
    try:
        return await authenticator.act_for(key, member)
    except DatabaseUnavailable as error:
        raise refusals.database_unavailable() from error


async def _settle(call: _PendingCall) -> Charge:
    ending, tracker = Ending.COMPLETE if call.has_delivered else Ending.FAILED, call.paid.tracker
    outcome = Outcome(
        Ending.UNRECORDED if call.is_unrecorded else ending,
        is_empty=not (tracker.has_output or tracker.prompt),
        is_finished=call.is_finished,
    )
    return (await settle(call.paid, outcome)).charge


def _name_in(data: dict[str, Any]) -> str:
    """Returns the name that identifies a call, from the request's metadata. A value forged by a
    client matches no call.
    """
    metadata = data.get(_METADATA)
    return str(metadata.get(_NAME)) if isinstance(metadata, dict) else ""


budgets: Final = Budgets()


async def user_of(request: "Request", api_key: str | None) -> dict[str, object]:
    """Authenticates the gateway's API keys as LiteLLM's `custom_auth` function, so that LiteLLM
    needs no database.

    LiteLLM itself would open all its endpoints to them, also those of administrators.

    Raises:
        HTTPException: The key is not valid, or not for this endpoint.
    """
    prefix = str(request.scope.get("root_path", "")).rstrip("/")
    if str(request.scope.get("path")).removeprefix(prefix) not in _PATHS:
        raise HTTPException(403, _ONLY_CHAT)
    return await budgets.find_user(api_key or "")
