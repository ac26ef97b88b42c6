"""Relays one paid call from a model server to a client, and charges it however it ends.

    client ──request──▶ hold ────▶ model server
           ◀──events─── journal ◀── events         usage is journaled before it is delivered
           ◀──the end── charge ◀─── final usage

| how the call ends | charge |
|---|---|
| the response is complete | the server's usage |
| the server or the gateway fails before any output was delivered | nothing |
| they fail later | what was delivered |
| the client disconnects before any output | the prompt, if the request reached the server |
| it disconnects later | the final usage if that arrives in time, else what was delivered |
| the usage outgrows a hold that cannot grow | the hold at most; the response is cut off |
"""

import asyncio
import logging
from collections.abc import Callable
from math import inf
from typing import Final

import aiohttp

from tallystick import Usage
from tallystick_gateway import limits, refusals
from tallystick_gateway.apis.base import Summary
from tallystick_gateway.apis.sse import EventParser
from tallystick_gateway.apis.upstream_errors import broke_off
from tallystick_gateway.billing.holds import Charge
from tallystick_gateway.billing.journal import Used
from tallystick_gateway.errors import (
    ApiError,
    JournalFull,
    UpstreamError,
    log_bug,
    malformed_response,
)
from tallystick_gateway.http.responder import Responder
from tallystick_gateway.json_codec import Json, dumps
from tallystick_gateway.paid_call import PaidCall
from tallystick_gateway.service import Caller, Service
from tallystick_gateway.upstream import NETWORK_ERRORS, Attempt, Upstreams, read_all

_LOG: Final = logging.getLogger("tallystick.gateway")
_BLANK: Final = b"\xef\xbb\xbf \t\r\n"  # may precede JSON: a byte-order mark, or keep-alives
_TIMER_SLACK_S: Final = 0.002  # uvloop's clock has milliseconds


class Relay:
    def __init__(
        self,
        service: Service,
        upstreams: Upstreams,
        call: PaidCall,
        caller: Caller,
        responder: Responder,
    ) -> None:
        self._service = service
        self._upstreams = upstreams
        self._call = call
        self._caller = caller
        self._responder = responder
        self._request = call.request
        self._tracker = call.tracker
        self._reader = call.request.api.reader(call.request, call.tracker)
        self._attempt = Attempt()
        self._response: aiohttp.ClientResponse | None = None
        self._is_json = False  # whether the upstream response is a body instead of a stream
        self._preamble = b""  # events before the first token
        self._error: ApiError | None = None
        self._has_delivered = self._has_left = self._is_cut = self._is_unrecorded = False
        self._loop = asyncio.get_running_loop()
        self._read_at = self._written_at = self._loop.time()
        self._deadline: asyncio.Timeout | None = None  # set while the upstream is being read
        self._timer: asyncio.TimerHandle | None = None
        self._keep_alive: asyncio.Task[None] | None = None

    def client_left(self) -> None:
        """Handles a disconnect. Closing the upstream connection is what stops the model."""
        if self._has_left:
            return
        self._has_left = True
        self._responder.abandon()
        if not self._request.route.finish_abandoned:
            self._drain(is_useful=self._has_delivered)

    def abort(self, error: ApiError) -> None:
        """Ends the call now, as a failure of the upstream or the gateway."""
        if self._deadline is not None or self._timer is None:  # else it has already ended
            self._error = self._error or error
            self._stop_reading(0)

    async def run(self, on_abandoned: Callable[[], None]) -> None:
        """Relays the response, and settles the hold.

        Calls `on_abandoned` if a disconnect before any output cancels the upstream request.
        """
        self._responder.headers["x-tallystick-hold"] = self._call.hold.id.hex()
        if self._caller.payment is not None:
            self._responder.headers["payment-response"] = self._caller.payment.response
        self._watch()
        try:
            await self._read()
            if self._response is not None and not self._reader.is_done:
                self._response.close()
            used = await self._usage(on_abandoned)
        except Exception as error:  # noqa: BLE001 - a bug must not leak the hold
            log_bug(error)
            self._error, used = refusals.internal_error(), self._call.hold.recorded
        try:
            await self._finish(used, await self._call.settle(used))
        finally:
            if self._timer is not None:
                self._timer.cancel()
            if self._response is not None:
                self._response.close()  # its end has usually arrived, so it returns to the pool

    async def _read(self) -> None:
        """Reads the upstream response until it ends or is stopped, and notes any error."""
        if self._has_left or self._error is not None:
            return
        try:
            async with asyncio.timeout(None) as self._deadline:
                self._response = await self._upstreams.call(self._request, self._attempt)
                await self._read_response(self._response)
                if not self._reader.is_complete:
                    raise broke_off()
        except JournalFull:
            self._error, self._reader.is_complete = refusals.journal_full(), False
            self._is_unrecorded = True
        except ApiError as error:
            if self._response is not None:
                _LOG.warning("%s failed: %s", self._request.route.upstream, error.code)
            self._error, self._reader.is_complete = error, False
        except NETWORK_ERRORS as error:  # includes TimeoutError
            if self._deadline is None or not self._deadline.expired():
                self._error = self._network_error(error)
        finally:
            self._deadline = None
        if self._reader.is_complete:
            self._error = None  # at most the final usage or the last event is missing

    async def _read_response(self, response: aiohttp.ClientResponse) -> None:
        """Reads JSON or events, whichever the server sends. Content types are not reliable."""
        content, data = response.content, b""
        while not data.lstrip(_BLANK) and not content.at_eof():
            data = data[-1_024:] + await content.readany()
        self._is_json = data.lstrip(_BLANK).startswith((b"{", b"["))
        if self._is_json:
            body = await read_all(response, data.lstrip(_BLANK))
            await self._read_events([body], self._reader.read_body)
            return
        parser, size = EventParser(), 0
        while data and not self._reader.is_done:
            if events := parser.feed(data):
                await self._read_events(events, self._reader.read_event)
            size = 0 if self._has_delivered else size + len(data)
            if size > limits.MAX_RESPONSE_BYTES or self._tracker.is_runaway:
                raise malformed_response()
            if not self._reader.is_done:
                data = await content.readany()

    async def _read_events(self, events: list[bytes], read: Callable[[bytes], bytes]) -> None:
        """Reads the events of one network read, and delivers them in one write."""
        reader, tracker, call = self._reader, self._tracker, self._call
        is_delivering = self._request.is_stream and not (self._has_left or self._is_cut)
        ready: list[bytes] = []
        chunks, pings = tracker.chunks, reader.pings
        try:
            for event in events:
                output = read(event)
                if is_delivering and tracker.chunks != chunks:
                    chunks = tracker.chunks
                    if not call.is_within_hold and not await call.grow_hold():
                        self._is_cut, is_delivering = True, False
                        reader.cut()
                        self._drain(is_useful=True)
                if is_delivering:
                    ready.append(output)
                if reader.is_done:
                    break
        except ApiError:
            await self._deliver(b"".join(ready))  # the events before the error
            raise
        await self._deliver(b"".join(ready))
        if reader.pings - pings < len(events):
            self._read_at = self._loop.time()

    async def _deliver(self, events: bytes) -> None:
        if not self._request.is_stream or self._has_left:
            return
        if self._tracker.has_output and (events or not self._has_delivered):
            self._call.record()
            self._has_delivered = True
        elif not self._responder.has_started and len(self._preamble) < limits.MAX_PREAMBLE_BYTES:
            self._preamble += events
            return
        elif not events:
            return
        await self._write(events)

    async def _write(self, events: bytes, *, is_last: bool = False) -> None:
        events, self._preamble = self._preamble + events, b""
        self._written_at = self._loop.time()
        await self._responder.write(events, is_last=is_last)

    async def _usage(self, on_abandoned: Callable[[], None]) -> Used | None:
        """Returns what to charge; None for nothing."""
        tracker, estimator = self._tracker, self._call.estimator
        if self._is_unrecorded:
            return self._call.hold.recorded
        if self._reader.is_complete and not (tracker.has_output or tracker.prompt):
            return None if self._request.api.generates else await estimator.used(tracker)
        if self._reader.is_complete or self._has_delivered:
            # A server that left the usage out of a JSON response would do so again.
            return await estimator.used(tracker, may_probe=not self._is_json)
        if self._error is not None or not self._attempt.was_sent:
            return None
        on_abandoned()
        self._service.metrics.abandoned.labels(self._request.model).inc()
        return await estimator.prompt_only(tracker)

    async def _finish(self, used: Used | None, charge: Charge) -> None:
        """Sends the end of the response, or the error."""
        if self._has_left:
            return
        reader, responder, error = self._reader, self._responder, self._error
        summary = self._summary(used, charge)
        if not responder.has_started:
            known = {name: summary.details[name] for name in ("cost", "receipt")}
            responder.headers |= {f"x-tallystick-{k}": str(v) for k, v in known.items() if v}
            if self._caller.payment is not None:
                responder.headers["payment-response"] = self._caller.payment.settlement(
                    charge.amount
                )
        if self._is_cut:
            message = "The response outgrew your balance, limit or payment, and was cut off."
            reason = refusals.payment_required("insufficient_funds", message)
            await self._write(reader.cut_stream(reason, summary), is_last=True)
        elif error is None and self._request.is_stream:
            await self._write(reader.end_stream(summary), is_last=True)
        elif error is None:
            share = 1.0 if used is None else self._call.paid_share(used, charge)
            await responder.json(200, reader.response_body(summary, share))
        elif responder.has_started or (reader.failed_in_stream and self._request.is_stream):
            self._service.metrics.stream_errors.labels(self._request.model).inc()
            await self._write(reader.fail_stream(error, summary.details), is_last=True)
        else:
            body = dumps(self._request.api.error_body(error))
            await responder.json(error.status, body, error.headers)

    def _summary(self, used: Used | None, charge: Charge) -> Summary:
        cost = self._service.format_amount(charge.amount)
        details: Json = {"hold": self._call.hold.id.hex(), "cost": cost}
        details["receipt"] = None if charge.receipt is None else charge.receipt.sequence
        if used is not None and used.is_estimate:
            details["estimated"] = True
        return Summary(Usage({}) if used is None else used.usage, cost.partition(" ")[0], details)

    def _drain(self, *, is_useful: bool) -> None:
        """Stops delivering, and reads on briefly if the final usage would improve the charge."""
        self._tracker.freeze()
        self._stop_reading(limits.DRAIN_S if is_useful and not self._tracker.is_exact else 0)

    def _stop_reading(self, delay_s: float) -> None:
        deadline = self._deadline
        if deadline is not None and not deadline.expired():
            deadline.reschedule(min(self._loop.time() + delay_s, deadline.when() or inf))

    def _network_error(self, error: BaseException) -> ApiError:
        if isinstance(error, TimeoutError) and self._service.monitor.has_lagged:
            return refusals.overloaded()
        unreachable = self._upstreams.unreachable(self._request.route, error)
        return unreachable if self._response is None else broke_off()

    def _watch(self) -> None:
        """Enforces the timeouts and sends keep-alives. One timer serves the whole call."""
        now, timeout_s = self._loop.time(), self._request.route.answer_timeout_s
        is_blocked = self._responder.is_blocked
        if is_blocked:  # the client is slow, not the server
            self._read_at = self._written_at = now
        due = [self._read_at + timeout_s, self._call.hold.serve_until]
        if now >= due[0]:
            message = f"The model server sent nothing for {timeout_s:g} s."
            self.abort(UpstreamError(504, "upstream_timeout", message))
        elif now >= due[1]:
            self.abort(ApiError(503, "hold_expired", "The call's hold could not be renewed."))
        if self._request.is_stream and not self._has_left:
            if now >= self._written_at + limits.KEEP_ALIVE_S:
                self._written_at = now
                self._keep_alive = self._loop.create_task(self._write(self._request.api.keep_alive))
            due.append(self._written_at + limits.KEEP_ALIVE_S)
        wake_at = min((each for each in due if each > now), default=now + limits.KEEP_ALIVE_S)
        self._timer = self._loop.call_at(wake_at + _TIMER_SLACK_S, self._watch)
