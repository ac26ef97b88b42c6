"""Confirms rejections and log time with other nodes, instead of trusting a single node.

A malicious node could withhold an envelope, report it as rejected, and commit it after the payer
pays again. "Not paid" therefore requires two nodes. The client looks up the envelope's ID on
all other nodes at once, and a second node that agrees ends the wait:

- If the envelope is found, that node's result is the outcome.
- If it is not found and the node's log time is past `valid_until`, it never will be committed. The
  time is read before the envelope, so nothing can be committed in between.
- Otherwise the outcome is undecided.

Envelopes are dated by the local clock. If ledger time is ahead, they use ledger time instead, but
only if a majority confirms it. Otherwise a malicious node could make the client sign envelopes that
become valid in a year.

The first node is trusted if it is the only node, or if the client's key may not read the envelope
(wrong principal or scope). If the other nodes deny the lookup for another reason, such as local
clock skew, the rejection is also an `OutcomeUnknown`. So is the refusal of a correction whose cited
record may have left the nodes, because only the leader knows of that refusal.
"""

import asyncio
import math
import struct
from collections.abc import AsyncGenerator, Callable, Hashable, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from typing import Final, TypeVar

import grpc
import grpc.aio
from google.protobuf.message import Message

from tallystick import limits
from tallystick.building.envelopes import Sendable, Unsigned
from tallystick.errors import (
    AccessDenied,
    ConfigurationError,
    ConnectionFailed,
    ProtocolError,
    TallystickError,
    TooLate,
)
from tallystick.keys.signers import Signers
from tallystick.reading.envelope_lookup import (
    EnvelopeInfo,
    Presence,
    decode_envelope,
    envelope_request,
    lookup_outcome,
)
from tallystick.reading.read_requests import Reader
from tallystick.results import Receipt
from tallystick.transport.node_pool import NodePool
from tallystick.transport.nodes import GET_ENVELOPE, GET_STATUS, ReadMethod, Response
from tallystick.transport.submit_outcomes import Verdict, comparison_key, is_done
from tallystick.transport.unconfirmed_refusals import as_outcome_unknown
from tallystick_ledger.cited_payments import CITING_KINDS
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.envelope import HEADER
from tallystick_ledger.ids import NS_PER_S, PrincipalId, PublicKey
from tallystick_ledger.limits import ENVELOPE_HEADER_BYTES, ENVELOPE_PREFIX_BYTES, RECORD_BYTES
from tallystick_ledger.signing.keys import SigningKey
from tallystick_ledger.time_zones import DAY_NS
from tallystick_proto.v1 import ledger_pb2

_SIGNER: Final = HEADER.slice_of("signer")
_KIND: Final = struct.Struct("<H")
_Fact = TypeVar("_Fact", bound=Hashable)
_UNAUTHENTICATED: Final = grpc.StatusCode.UNAUTHENTICATED
_KEY_OVER: Final = (Code.KEY_REVOKED, Code.KEY_EXPIRED)


@dataclass(frozen=True, slots=True)
class _OutcomeQuery:
    """A query for an envelope's outcome, with the key that signs the query and the envelope's
    expiry (0 if unknown).
    """

    request: ledger_pb2.GetEnvelopeRequest
    key: SigningKey
    valid_until_ns: int


class Confirmer:
    """Cross-checks one node's rejections, read results and log time with other nodes.

    `time_ns` is the latest ledger time that a majority has confirmed, or 0.
    """

    def __init__(
        self,
        pool: NodePool,
        reader: Reader,
        signers: Signers,
        clock_ns: Callable[[], int],
        attempt_timeout_s: float,
    ) -> None:
        """Creates a confirmer without sending a request. `clock_ns` is the local clock, and
        `attempt_timeout_s` is the timeout per node.
        """
        self._pool = pool
        self._reader = reader
        self._signers = signers
        self._clock_ns = clock_ns
        self._timeout_s = attempt_timeout_s
        self._max_s = attempt_timeout_s + limits.MAX_TRANSFER_S
        self._asked_time_s = -math.inf
        self.time_ns = 0

    def ledger_now_ns(self) -> int:
        """Returns local time, or the confirmed log time if the ledger is slightly ahead."""
        now_ns = self._clock_ns()
        return self.time_ns if now_ns < self.time_ns < now_ns + limits.MAX_AHEAD_NS else now_ns

    def is_ahead(self, node_ns: int) -> bool:
        """Whether a node's time is well ahead of both the local clock and the last confirmed log
        time.
        """
        earliest_ns = node_ns - limits.CLOCKS_DIFFER_NS
        return earliest_ns > self._clock_ns() and earliest_ns > self.time_ns

    async def observe_time(self, node_ns: int) -> None:
        """Refreshes the confirmed log time if a node reports a later time and a refresh is due."""
        now_s = asyncio.get_running_loop().time()
        if self.is_ahead(node_ns) and now_s - self._asked_time_s >= limits.ASK_TIME_EVERY_S:
            self._asked_time_s = now_s
            await self.refresh_time()

    async def refresh_time(self) -> None:
        """Advances `time_ns` to the log time that a majority of the nodes have reached."""
        asked = [asyncio.create_task(self._log_time(each)) for each in self._pool.witnesses]
        majority = len(asked) // 2 + 1
        times_ns = []
        try:
            for answered in asyncio.as_completed(asked):
                times_ns.append(await answered)
                latest_ns = sorted(times_ns)[-majority:]
                if len(latest_ns) == majority:
                    self.time_ns = max(self.time_ns, latest_ns[0])
                    if latest_ns[0] and latest_ns[-1] - latest_ns[0] <= limits.CLOCKS_DIFFER_NS:
                        return  # a majority agrees, so do not wait for an unreachable node
        finally:
            for task in asked:
                task.cancel()

    async def agreed_result(
        self,
        method: ReadMethod[Response],
        request: Message,
        key: SigningKey,
        read: Callable[[Response], _Fact | Message],
    ) -> _Fact | None:
        """Queries all nodes and returns a result that two agree on, or None.

        `read` extracts the value to compare, or returns a follow-up request for the same node.
        """

        async def ask(address: str) -> _Fact | None:
            said: _Fact | Message = request
            try:
                while isinstance(said, Message):
                    said = read(
                        await self._reader.ask_once(
                            address, method, said, key, self._timeout_s, max_s=self._max_s
                        )
                    )
            except TallystickError:
                return None
            return said

        asked = [asyncio.create_task(ask(address)) for address in self._pool.witnesses]
        reported: set[_Fact] = set()
        try:
            for answered in asyncio.as_completed(asked):
                fact = await answered
                if fact is not None:
                    if self._pool.is_single_node or fact in reported:
                        return fact
                    reported.add(fact)
        finally:
            for task in asked:
                task.cancel()
        return None

    async def confirm_outcome(
        self, stored: Sendable, verdict: Verdict | None = None, source: str = ""
    ) -> Verdict | None:
        """Returns an envelope's confirmed outcome, or None if it is still undecided.

        `verdict` is the outcome, if any, that the node at address `source` reported.
        """
        if _is_late(verdict) and self._clock_ns() <= stored.valid_until_ns >= self.time_ns:
            await self.refresh_time()
        said = await self._confirm_verdict(stored, verdict, source)
        is_behind = self._clock_ns() <= stored.valid_until_ns < self.time_ns
        return self._clock_behind_error(stored) if _is_late(said) and is_behind else said

    async def _confirm_verdict(
        self, stored: Sendable, verdict: Verdict | None, source: str
    ) -> Verdict | None:
        signer = PublicKey(stored.envelope[_SIGNER])
        whose = stored.principal if any(stored.principal) else self._signers.principal_of(signer)
        own = stored.wanted[0] if isinstance(stored, Unsigned) else self._signers.key_of(signer)
        if own is not None and whose is not None:
            self._signers.recall(own, self._signers.principal_of(signer) or whose)
        if isinstance(verdict, Receipt) and not verdict.sequence:
            if not self._pool.is_single_node and _is_old_correction(verdict, stored):
                return _as_unconfirmed(verdict, stored)
            # Rejected because the key is revoked or expired, so nodes that agree deny this key's
            # lookup.
            keys = [] if own is None else [own]
        else:
            keys = self._read_keys(whose, own)
        if not keys or (verdict is not None and self._pool.is_single_node):
            return verdict
        request = envelope_request(stored.envelope_id, whose)
        denials = []
        for key in keys:
            try:
                question = _OutcomeQuery(request, key, stored.valid_until_ns)
                return await self._agreed_verdict(question, stored, verdict, source)
            except AccessDenied as error:
                denials.append(error)
        if verdict is None or _is_consistent(denials[0], verdict):
            return verdict
        return _as_unconfirmed(verdict, stored)

    async def _agreed_verdict(
        self, question: _OutcomeQuery, stored: Sendable, verdict: Verdict | None, source: str
    ) -> Verdict | None:
        """Returns the outcome that two nodes report, or None. Raises `AccessDenied`."""
        # An address from a hint may lead to one of the witnesses, which must not count twice.
        reported = (
            [comparison_key(verdict)]
            if verdict is not None and source in self._pool.witnesses
            else []
        )
        others = [each for each in self._pool.witnesses if verdict is None or each != source]
        async with aclosing(self._lookup_responses(others, question)) as responses:
            async for info in responses:
                said = lookup_outcome(info, stored)
                is_undisputed = verdict is None and not reported and is_done(said)
                if self._pool.is_single_node or is_undisputed or comparison_key(said) in reported:
                    return said
                reported.append(comparison_key(said))
        return None

    async def find(
        self,
        request: ledger_pb2.GetEnvelopeRequest,
        keys: Sequence[SigningKey],
        deadline_s: float,
        valid_until_ns: int = 0,
        envelope: bytes = b"",
    ) -> EnvelopeInfo:
        """Looks up an envelope. If the result is negative, such as not found, confirms it with a
        second node.

        The first of the `keys` that the nodes accept signs the requests. `deadline_s` is a timeout.
        `valid_until_ns` is the envelope's expiry and `envelope` its bytes, if known. Another
        envelope with the same ID is a negative result.

        Raises:
            ConnectionFailed, AccessDenied, ProtocolError: The read failed.
        """
        for key in keys[:-1]:
            with suppress(AccessDenied):
                return await self.find(request, [key], deadline_s, valid_until_ns, envelope)
        key = keys[-1]
        first = await self._first_lookup(request, key, deadline_s)
        now_ns = max(self._clock_ns(), self.time_ns)
        is_open = first.presence is Presence.NOT_YET and not 0 < valid_until_ns < now_ns
        is_ours = first.envelope.startswith(envelope[:ENVELOPE_HEADER_BYTES])
        is_good = is_ours and first.receipt is not None and is_done(first.receipt)
        if is_open or is_good or request.options.stale or request.WhichOneof("by") != "key":
            return first
        reported: list[Hashable] = []
        question = _OutcomeQuery(request, key, valid_until_ns)
        async with aclosing(self._lookup_responses(self._pool.witnesses, question)) as responses:
            async for info in responses:
                header = info.envelope[:ENVELOPE_HEADER_BYTES]
                said = info.presence, header, comparison_key(info.receipt or info.refusal)
                if self._pool.is_single_node or said in reported:
                    return info
                reported.append(said)
        if first.presence is Presence.FOUND:
            raise ConnectionFailed("No second node confirmed the envelope's outcome.")
        return EnvelopeInfo(Presence.NOT_YET)

    async def _first_lookup(
        self, request: ledger_pb2.GetEnvelopeRequest, key: SigningKey, deadline_s: float
    ) -> EnvelopeInfo:
        """Looks up an envelope, trying the other nodes if the first rejects the request."""
        try:
            return await self._reader.envelope(request, key, deadline_s)
        except (AccessDenied, ProtocolError):
            for address in () if self._pool.is_single_node else self._pool.witnesses:
                with suppress(TallystickError):
                    return await self._look_up(address, _OutcomeQuery(request, key, 0))
            raise

    def _clock_behind_error(self, stored: Sendable) -> TooLate:
        """Returns the error for an envelope that expired because the local clock is behind log
        time. It is retryable if the SDK follows log time that far.
        """
        resumes_ns = self.time_ns - limits.MAX_AHEAD_NS
        is_followed = resumes_ns < self._clock_ns()
        advice = "Retry the call. The SDK will use ledger time from now on."
        if not is_followed:
            advice = (
                "If this machine's clock is wrong, correct it. Otherwise a wrong clock on the "
                "nodes has moved ledger time, which never goes back. The SDK signs at most "
                f"{limits.MAX_AHEAD_NS // DAY_NS} days ahead, so payments resume at "
                f"{_utc_text(resumes_ns)}."
            )
        message = (
            "The envelope expired because ledger time is ahead of this machine's clock. Ledger "
            f"time is {_utc_text(self.time_ns)}."
        )
        error = TooLate(Code.TOO_LATE, stored.envelope_id, message=message, advice=advice)
        error.retryable = is_followed
        return error

    def _read_keys(self, whose: PrincipalId | None, own: SigningKey | None) -> list[SigningKey]:
        """Returns the keys that may be able to read the principal's envelopes."""
        with suppress(ConfigurationError):
            return [] if whose is None else self._signers.keys_to_look_up(None, whose, own)
        return []

    async def _lookup_responses(
        self, addresses: Sequence[str], question: _OutcomeQuery
    ) -> AsyncGenerator[EnvelopeInfo, None]:
        """Asks all these nodes at once, and yields the conclusive responses as they arrive.

        Raises:
            AccessDenied: A node denied the request, and no other node responded.
        """
        asked = [asyncio.create_task(self._response_of(each, question)) for each in addresses]
        denied: AccessDenied | None = None
        has_answer = False
        try:
            for answered in asyncio.as_completed(asked):
                response = await answered
                if isinstance(response, AccessDenied):
                    denied = denied or response
                elif response is not None:
                    has_answer = True
                    if response.presence is not Presence.NOT_YET:
                        yield response
        finally:
            for task in asked:
                task.cancel()
        if denied is not None and not has_answer:
            raise denied

    async def _response_of(
        self, address: str, question: _OutcomeQuery
    ) -> EnvelopeInfo | AccessDenied | None:
        """Returns what one node knows of an envelope, its denial, or None if it has failed."""
        try:
            info = await self._look_up(address, question)
        except TallystickError as error:
            return error if isinstance(error, AccessDenied) else None
        if info.presence is not Presence.NOT_YET or not question.valid_until_ns:
            return info
        if await self._log_time(address) <= question.valid_until_ns:
            return info
        with suppress(TallystickError):  # it may have been committed since
            later = await self._look_up(address, question)
            return EnvelopeInfo(Presence.NEVER) if later.presence is Presence.NOT_YET else later
        return info

    async def _look_up(self, address: str, question: _OutcomeQuery) -> EnvelopeInfo:
        ask = partial(
            self._reader.ask_once,
            address,
            GET_ENVELOPE,
            question.request,
            question.key,
            self._timeout_s,
            max_s=self._max_s,
        )
        try:
            return decode_envelope(await ask())
        except AccessDenied:
            if self.time_ns <= self._clock_ns() + limits.CLOCKS_DIFFER_NS:
                raise
        return decode_envelope(await ask(now_ns=self.time_ns))  # this machine's clock may be slow

    async def _log_time(self, address: str) -> int:
        """Returns a node's log time from a linearizable read, or 0 on failure."""
        request = ledger_pb2.GetStatusRequest(linearizable=True)
        try:
            answer = await self._reader.ask_once(
                address, GET_STATUS, request, None, self._timeout_s, max_s=self._max_s
            )
        except TallystickError:
            return 0
        return answer.log_time_ns


def _utc_text(time_ns: int) -> str:
    return f"{datetime.fromtimestamp(time_ns // NS_PER_S, UTC):%Y-%m-%d %H:%M:%S} UTC"


def _is_consistent(denied: AccessDenied, verdict: Verdict) -> bool:
    """Whether the first node's result can be trusted, given the reason that another node denied the
    confirming lookup.

    It does if the key's scope cannot read envelopes, or if the key is revoked or expired, which
    also explains the rejection.
    """
    call = denied.__cause__
    if not isinstance(call, grpc.aio.AioRpcError) or call.code() is not _UNAUTHENTICATED:
        return True
    if denied.is_token_invalid or not isinstance(verdict, Receipt):
        return False
    return all(result.code in _KEY_OVER for _, result in verdict.refusals)


def _as_unconfirmed(verdict: Verdict, stored: Sendable) -> Verdict:
    """Converts an unconfirmed rejection to an `OutcomeUnknown` error."""
    error = verdict.error() if isinstance(verdict, Receipt) else verdict
    return verdict if error is None else as_outcome_unknown(error, stored)


def _is_old_correction(receipt: Receipt, stored: Sendable) -> bool:
    """Whether the leader refused to order a correction because the cited record is too old."""
    return any(
        result.code == Code.CORRECTION_TOO_LATE
        and _KIND.unpack_from(stored.envelope, ENVELOPE_PREFIX_BYTES + RECORD_BYTES * index)[0]
        in CITING_KINDS
        for index, result in receipt.refusals
    )


def _is_late(verdict: Verdict | None) -> bool:
    return isinstance(verdict, TooLate) and verdict.refusal is Code.TOO_LATE
