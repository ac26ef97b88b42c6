"""Relays one paid call's response from a model server to a client, and charges for the call no
matter how it ends.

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
| it disconnects while a cache discount is at stake | see `stopped_call.py` |
| the usage outgrows a hold that cannot grow | the hold at most; the response is cut off |

A relay is one attempt. If its server fails before the first token, the client has seen nothing of
it, and the application can try the next upstream.
"""

import asyncio
import logging
from collections.abc import Callable
from math import inf
from typing import Final

from tallystick import Usage
from tallystick_gateway import limits, refusals
from tallystick_gateway.apis.base import Summary
from tallystick_gateway.apis.json_codec import Json, dumps
from tallystick_gateway.apis.upstream_errors import broke_off
from tallystick_gateway.asgi.responder import Responder
from tallystick_gateway.billing.hold_journal import Used
from tallystick_gateway.billing.holds import Charge
from tallystick_gateway.calls.paid_call import PaidCall
from tallystick_gateway.calls.service import Service
from tallystick_gateway.calls.stopped_call import StoppedCall
from tallystick_gateway.errors import (
    ApiError,
    JournalFull,
    MemoryBusy,
    UpstreamError,
    drop_frames,
    log_bug,
    log_failure,
    malformed_response,
)
from tallystick_gateway.routing.plan import Plan
from tallystick_gateway.routing.preferences import PROVIDER_HEADER
from tallystick_gateway.upstreams.body import UpstreamBody
from tallystick_gateway.upstreams.client import NETWORK_ERRORS, Attempt, Upstreams

_LOG: Final = logging.getLogger("tallystick.gateway")
_BLANK: Final = b"\xef\xbb\xbf \t\r\n"  # may precede JSON: a byte-order mark, or keep-alives
_TIMER_SLACK_S: Final = 0.002  # uvloop's clock has milliseconds


class Relay:
    def __init__(
        self,
        service: Service,
        upstreams: Upstreams,
        call: PaidCall,
        plan: Plan,
        responder: Responder,
        previous: "Relay | None" = None,
    ) -> None:
        """Creates the relay for the plan's current upstream. `previous` is the failed attempt."""
        self._service = service
        self._upstreams = upstreams
        self._call = call
        self._plan = plan
        self._caller = plan.caller
        self._upstream = plan.upstream
        self._responder = responder
        self._request = call.request
        self._tracker = call.tracker
        self._reader = call.request.api.reader(call.request, call.tracker)
        self._attempt = Attempt()
        self._body: UpstreamBody | None = None
        self._stopped: StoppedCall | None = None
        self._on_abandoned: Callable[[], None] | None = None  # until it is called
        self._is_json = False  # whether the upstream response is a body instead of a stream
        self._preamble = bytearray()  # events before the first token
        self._error: ApiError | None = None
        self._has_delivered = self._has_left = self._is_cut = self._is_unrecorded = False
        self._loop = asyncio.get_running_loop()
        self._started_at = self._read_at = self._loop.time()
        self.written_at: float = self._read_at if previous is None else previous.written_at
        self._may_fall_back = plan.may_fall_back
        # Without a stream, a server may take long before its headers, but not after them.
        self._silent_since = self._started_at if call.request.streams_upstream else inf
        self._has_first_token = False
        self._deadline: asyncio.Timeout | None = None  # set while the upstream is being read
        self._timer: asyncio.TimerHandle | None = None
        self._keep_alive: asyncio.Task[None] | None = None

    def client_left(self) -> None:
        """Handles a client disconnect. Generation stops only when the connection to the model
        server is closed.
        """
        if self._has_left:
            return
        self._has_left = True
        self._responder.abandon()
        if not self._request.route.finish_abandoned and not self._read_on():
            self._drain(is_useful=self._has_delivered)

    def _read_on(self) -> bool:
        """Starts to wait for the usage if the charge depends on it, and returns whether."""
        is_running = self._deadline is not None and self._attempt.was_sent and not self._is_cut
        is_unknown = self._request.api.generates and not self._tracker.knows_cache_hit
        if not (is_running and is_unknown and self._upstream.waits_for_usage):
            return False
        stopped = StoppedCall(self._call, has_delivered=self._has_delivered)
        if not stopped.needs_usage:
            return False
        self._stopped = stopped
        self._stop_reading(stopped.timeout_s)
        if not self._has_delivered:
            self._count_abandoned()
        return True

    def _count_abandoned(self) -> None:
        if self._on_abandoned is not None:
            self._on_abandoned()
            self._on_abandoned = None
            self._service.metrics.abandoned.labels(self._request.model).inc()

    def abort(self, error: ApiError) -> None:
        """Ends the call immediately, treating it as a failure of the model server or the
        gateway.
        """
        if self._deadline is not None or self._timer is None:  # else it has already ended
            self._error = self._error or error
            self._stop_reading(0)

    async def run(self, on_abandoned: Callable[[], None]) -> bool:
        """Relays the response, and settles the hold.

        Calls `on_abandoned` if the client disconnects before any output, or leaves output unpaid.

        Returns:
            False if the attempt failed and another upstream may be tried. Then nothing was sent:
            call `send_failure` if there is no further attempt.
        """
        self._on_abandoned = on_abandoned
        if self._caller.payment is not None:
            self._responder.headers["payment-response"] = self._caller.payment.response
        if not self._may_fall_back:
            self._commit()
        self._watch()
        self._upstream.health.running += 1
        try:
            await self._read()
            self._judge_upstream()
            if isinstance(self._error, MemoryBusy) and self._error.is_callers:
                self._commit()  # or more servers would work unpaid
                self._count_abandoned()
            if self._body is not None and not self._reader.is_done:
                self._body.response.close()
            used = await self._usage()
        except Exception as error:  # noqa: BLE001 - a bug must not leak the hold
            log_bug(error)
            self._error, used = refusals.internal_error(), self._call.hold.recorded
        try:
            charge = await self._call.settle(used)
            has_failed = isinstance(self._error, UpstreamError) and not self._error.is_about_request
            if has_failed and self._may_fall_back and used is None and not self._has_left:
                self._give_way()
                return False
            await self._finish(used, charge)
            return True
        finally:
            self._upstream.health.running -= 1
            if self._timer is not None:
                self._timer.cancel()
            if self._body is not None:
                self._body.close()

    def _give_way(self) -> None:
        """Prepares for the next attempt, and frees what this one has read."""
        if isinstance(self._error, UpstreamError) and self._error.needs_other_account:
            self._plan.allow_another_attempt()
        self._reader = self._request.api.reader(self._request, self._tracker)
        self._preamble.clear()
        self._tracker.unknown_fields.clear()

    async def send_failure(self, instead: ApiError | None) -> None:
        """Sends the error of this failed attempt, or another one in its place."""
        self._error = instead or self._error
        await self._finish(None, Charge())

    def _commit(self) -> None:
        """Makes this attempt the last one, and names it in the response's headers."""
        self._may_fall_back = False
        self._plan.commit()
        if self._request.id:
            self._responder.headers["x-tallystick-hold"] = self._request.id
        self._responder.headers[PROVIDER_HEADER] = self._upstream.provider.name

    def _note_first_token(self) -> None:
        self._has_first_token = True
        self._commit()
        self._upstream.health.measured(self._loop.time() - self._started_at)
        if self._plan.conversation:
            self._service.state.note_conversation(self._plan.conversation, self._upstream.id)

    def _judge_upstream(self) -> None:
        """Updates the upstream's health. A refusal, a disconnect or a failure of the gateway says
        nothing about it.
        """
        health, error, outcome = self._upstream.health, self._error, ""
        if self._reader.is_complete:
            outcome = "served"
            health.succeeded()
            if not self._has_first_token:  # as with embeddings
                health.measured(self._loop.time() - self._started_at)
        elif isinstance(error, UpstreamError) and not self._has_left:
            outcome = "refused" if error.is_refusal or error.status < 500 else "failed"
            if outcome == "failed":
                health.failed(self._caller.customer)
            elif error.is_denial:  # for alerts only, because a request can provoke one
                outcome = "failed"
        if outcome:
            self._service.metrics.attempts.labels(self._upstream.provider.name, outcome).inc()

    async def _read(self) -> None:
        """Reads the model server's response until it ends or is stopped, and records any error."""
        if self._has_left or self._error is not None:
            return
        try:
            async with asyncio.timeout(None) as self._deadline:
                response = await self._upstreams.call(self._request, self._attempt)
                self._body = self._upstreams.body_of(self._request, response)
                self._reader.parse = self._body.parse
                await self._read_response(self._body)
                if not (self._reader.is_complete or self._has_stopped_usage):
                    raise broke_off()
        except JournalFull:
            self._error, self._reader.is_complete = refusals.journal_full(), False
            self._is_unrecorded = True
        except RecursionError:
            self._error, self._reader.is_complete = malformed_response(), False
        except ApiError as error:
            drop_frames(error)
            if self._body is not None:
                _LOG.warning("%s failed: %s", self._request.route.upstream, error.code)
            self._error, self._reader.is_complete = error, False
        except NETWORK_ERRORS as error:  # includes TimeoutError
            drop_frames(error)
            if self._deadline is None or not self._deadline.expired():
                self._error = self._network_error(error)
        finally:
            self._deadline = None
        if self._reader.is_complete:
            self._error = None  # at most the final usage or the last event is missing

    @property
    def _has_stopped_usage(self) -> bool:
        return self._stopped is not None and self._tracker.knows_cache_hit

    async def _read_response(self, body: UpstreamBody) -> None:
        """Reads the model server's response as JSON or as server-sent events, without relying on
        its content type.
        """
        content, data, reader = body.response.content, b"", self._reader
        while not data.lstrip(_BLANK) and not content.at_eof():
            if not self._request.streams_upstream:  # its headers or blanks show that it is alive
                self._silent_since = self._loop.time()
            data = data[-1_024:] + await body.read()
        self._is_json = data.lstrip(_BLANK).startswith((b"{", b"["))
        if self._is_json:
            await self._read_events([await body.read_all(data.lstrip(_BLANK))], reader.read_body)
            return
        size = 0
        while data:
            if events := body.split(data, lambda: [reader.retained(), self._preamble]):
                chunks = self._tracker.chunks
                await self._read_events(events, reader.read_event)
                if self._tracker.chunks != chunks and self._request.share is not None:
                    self._request.share.note_output()
            size = 0 if self._has_delivered else size + len(data)
            if size > limits.MAX_RESPONSE_BYTES or self._tracker.is_runaway:
                raise malformed_response()
            if reader.is_done or self._has_stopped_usage:
                return
            if self._stopped is not None and await self._stopped.is_estimate_lower():
                self._stop_reading(self._stopped.drain_s)
            data = await body.read()

    async def _read_events(self, events: list[bytes], read: Callable[[bytes], bytes]) -> None:
        """Parses the stream events from one network read, and sends them to the client in one
        write.
        """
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
        if not self._has_first_token and self._tracker.has_output:
            self._note_first_token()
        if not self._request.is_stream or self._has_left:
            return
        if self._tracker.has_output and (events or not self._has_delivered):
            self._call.record()
            self._has_delivered = True
        elif self._holds_back and len(self._preamble) < limits.MAX_PREAMBLE_BYTES:
            self._preamble += events
            return
        elif not events:
            return
        elif self._may_fall_back:
            self._commit()
        await self._write(events)

    @property
    def _holds_back(self) -> bool:
        return self._may_fall_back or not self._responder.has_started

    async def _write(self, events: bytes, *, is_last: bool = False) -> None:
        if not self._may_fall_back:  # else it is a keep-alive, which belongs to no attempt
            events, self._preamble = bytes(self._preamble) + events, bytearray()
        self.written_at = self._loop.time()
        await self._responder.write(events, is_last=is_last)

    async def _send_keep_alive(self) -> None:
        if not self._responder.is_blocked:  # or it could end up inside an event
            await self._write(self._request.api.keep_alive)

    async def _usage(self) -> Used | None:
        """Returns the usage to charge for the call, or None if there is nothing to charge."""
        tracker, estimator = self._tracker, self._call.estimator
        if self._is_unrecorded:
            return self._call.hold.recorded
        if self._reader.is_complete and not (tracker.has_output or tracker.prompt):
            return None if self._request.api.generates else await estimator.used(tracker)
        if self._stopped is not None and (self._has_delivered or self._error is None):
            used = await self._stopped.used(is_complete=self._reader.is_complete)
            if used.is_estimate and self._stopped.has_unpaid_output:
                self._count_abandoned()
            return used
        if self._reader.is_complete or self._has_delivered:
            # A server that left the usage out of a JSON response would do so again.
            return await estimator.used(tracker, may_probe=not self._is_json)
        if self._error is not None or not self._attempt.was_sent:
            return None
        self._count_abandoned()
        return await estimator.prompt_only(tracker)

    async def _finish(self, used: Used | None, charge: Charge) -> None:
        """Sends the end of the response, or the error."""
        if self._has_left:
            return
        self._commit()
        if self._body is not None:
            self._body.release_provider()
        reader, responder, error = self._reader, self._responder, self._error
        summary = self._summary(used, charge)
        if error is not None:
            log_failure(error, f"{self._request.model} at {self._upstream.provider.name}")
        if not responder.has_started:
            known = {name: summary.details[name] for name in ("cost", "receipt")}
            responder.headers |= {f"x-tallystick-{k}": str(v) for k, v in known.items() if v}
            if self._caller.payment is not None:
                responder.headers["payment-response"] = self._caller.payment.settlement(
                    charge.amount
                )
        if self._is_cut:
            message = (
                "The response was cut off because its cost exceeded your balance, spending limit "
                "or payment."
            )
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
        details: Json = {"hold": self._request.id or None, "cost": cost}
        details["receipt"] = None if charge.receipt is None else charge.receipt.sequence
        details["provider"] = self._upstream.provider.name
        if used is not None and used.is_estimate:
            details["estimated"] = True
        return Summary(Usage({}) if used is None else used.usage, cost.partition(" ")[0], details)

    def _drain(self, *, is_useful: bool) -> None:
        """Stops sending output to the client, but briefly keeps reading if the model server's final
        usage would make the charge more accurate.
        """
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
        return unreachable if self._body is None else broke_off()

    def _watch(self) -> None:
        """Enforces the timeouts and sends keep-alives. One timer serves the whole call."""
        now, timeout_s = self._loop.time(), self._request.route.answer_timeout_s
        is_blocked = self._responder.is_blocked
        if is_blocked:  # the client is slow, not the server
            self._read_at = self.written_at = now
        due = [self._read_at + timeout_s, self._call.hold.serve_until]
        if now >= due[0]:
            message = f"The model server sent nothing for {timeout_s:g} s."
            self.abort(UpstreamError(504, "upstream_timeout", message))
        elif now >= due[1]:
            self.abort(ApiError(503, "hold_expired", "The call's hold could not be renewed."))
        if self._may_fall_back and not (self._has_left or self._reader.has_begun):
            timeout_s = self._request.route.first_token_timeout_s
            due.append(min(self._silent_since, now) + timeout_s)
            if now >= due[-1]:
                message = f"The model server sent no token for {timeout_s:g} s."
                self.abort(UpstreamError(504, "upstream_timeout", message))
        if self._request.is_stream and not self._has_left:
            if now >= self.written_at + limits.KEEP_ALIVE_S:
                self.written_at = now
                self._keep_alive = self._loop.create_task(self._send_keep_alive())
            due.append(self.written_at + limits.KEEP_ALIVE_S)
        wake_at = min((each for each in due if each > now), default=now + limits.KEEP_ALIVE_S)
        self._timer = self._loop.call_at(wake_at + _TIMER_SLACK_S, self._watch)
