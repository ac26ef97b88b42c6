"""Sends signed read requests, with retries and failover, and decodes responses.

Reads go to the presumed leader, and then to the other nodes in turn. Long reads of history first
try a nearby follower (follower_choice.py). Unless `stale` is set, reads are linearizable, so they
reflect every receipt already returned. Failed reads are retried until the deadline, which is always
safe. A read that a node refuses for its clock is tried once on each other node.

Nodes show balances and envelopes only to their owners, so each attempt carries a read token
(`tallystick_ledger.signing.read_token`), which is a signature over the request.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from functools import partial
from typing import Any, Final, TypeVar

import grpc
import grpc.aio
from google.protobuf.message import Message

from tallystick import limits
from tallystick.building.envelopes import Sendable
from tallystick.environment import Environment
from tallystick.errors import (
    AccessDenied,
    ArchiveUnavailable,
    ConnectionFailed,
    ProtocolError,
    TallystickError,
)
from tallystick.reading.envelope_lookup import (
    EnvelopeInfo,
    Presence,
    decode_envelope,
    envelope_request,
    lookup_outcome,
)
from tallystick.reading.follower_choice import FollowerChoice
from tallystick.reading.netting_state import NettingState, decode_netting
from tallystick.reading.node_status import NodeStatus, decode_status
from tallystick.reading.read_tokens import ReadTokens
from tallystick.reading.row_codec import decode_present_rows, decode_rows, id_batches
from tallystick.reading.spending_limits import SpendingLimits
from tallystick.results import Receipt
from tallystick.transport.node_pool import NodePool
from tallystick.transport.nodes import (
    GET_ACCOUNTS,
    GET_BLOCKS,
    GET_CHANNELS,
    GET_ENVELOPE,
    GET_HOLDS,
    GET_LIMITS,
    GET_NETTING,
    GET_STATUS,
    LIST_CHANGES,
    LIST_RECORDS,
    Node,
    NotConnected,
    ReadMethod,
    Response,
)
from tallystick.transport.read_attempts import ReadAttempts
from tallystick.transport.retry import request_backoff
from tallystick.transport.submit_outcomes import connection_error, rpc_error
from tallystick.transport.transfer_watch import SLOW_LINK
from tallystick_ledger.ids import (
    NS_PER_S,
    AccountId,
    ChannelId,
    HoldId,
    LedgerId,
)
from tallystick_ledger.limits import ID_BYTES
from tallystick_ledger.signing.keys import SigningKey
from tallystick_ledger.state_rows import (
    AccountRow,
    ChannelRow,
    HoldRow,
    LimitRow,
    RecoveryRow,
    Row,
    ZoneRow,
)
from tallystick_proto.transport import wire
from tallystick_proto.v1 import ledger_pb2

_LONG_READS: Final = frozenset({LIST_RECORDS.path, LIST_CHANGES.path, GET_BLOCKS.path})
_LEAST_TOKEN_LIFE_S: Final = limits.READ_TOKEN_LIFETIME_S - limits.READ_TOKEN_REUSE_S
_TIMER_SLACK_S: Final = 0.005  # a timer can fire this much before the deadline

_Row = TypeVar("_Row", bound=Row)
_HasRows = TypeVar(
    "_HasRows",
    ledger_pb2.GetAccountsResponse,
    ledger_pb2.GetChannelsResponse,
    ledger_pb2.GetHoldsResponse,
)


class Reader:
    """Sends signed read requests to the nodes, with retries and failover.

    Use it only from the client's event loop.
    """

    def __init__(
        self,
        pool: NodePool,
        ledger_id: LedgerId,
        environment: Environment,
        attempt_timeout_s: float,
    ) -> None:
        """Creates a reader that connects on first use, and tries another node after
        `attempt_timeout_s` without a response.
        """
        self._pool = pool
        self._tokens = ReadTokens(ledger_id)
        self._environment = environment
        self._attempt_timeout_s = attempt_timeout_s
        self._follower = FollowerChoice(pool, self._linearizable_status)

    def close(self) -> None:
        self._follower.close()

    async def accounts(
        self,
        ids: Sequence[AccountId],
        options: ledger_pb2.ReadOptions,
        key: SigningKey,
        deadline_s: float,
    ) -> list[AccountRow | None]:
        """Returns each account's row in order, or None if missing or not readable by `key`."""
        request = partial(ledger_pb2.GetAccountsRequest, options=options)
        return await self._rows(GET_ACCOUNTS, request, AccountRow, ids, key, deadline_s)

    async def holds(
        self,
        ids: Sequence[HoldId],
        options: ledger_pb2.ReadOptions,
        key: SigningKey,
        deadline_s: float,
    ) -> list[HoldRow | None]:
        """Returns each hold's row in order, or None if missing or not readable by `key`."""
        request = partial(ledger_pb2.GetHoldsRequest, options=options)
        return await self._rows(GET_HOLDS, request, HoldRow, ids, key, deadline_s)

    async def channels(
        self,
        ids: Sequence[ChannelId],
        options: ledger_pb2.ReadOptions,
        key: SigningKey,
        deadline_s: float,
    ) -> list[ChannelRow | None]:
        """Returns each channel's row in order, or None if missing or not readable by `key`."""
        request = partial(ledger_pb2.GetChannelsRequest, options=options)
        return await self._rows(GET_CHANNELS, request, ChannelRow, ids, key, deadline_s)

    async def netting(
        self, request: ledger_pb2.GetNettingRequest, key: SigningKey, deadline_s: float
    ) -> NettingState | None:
        """Returns a deferred unit's netting state, or None if the unit does not exist."""
        return decode_netting(await self.call(GET_NETTING, request, key, deadline_s))

    async def limits(
        self, request: ledger_pb2.GetLimitsRequest, key: SigningKey, deadline_s: float
    ) -> SpendingLimits:
        """Returns a principal's spending limits, time zones and pending key recovery."""
        answer = await self.call(GET_LIMITS, request, key, deadline_s)
        return SpendingLimits(
            decode_present_rows(LimitRow, answer.rows),
            decode_present_rows(ZoneRow, answer.zones),
            decode_present_rows(RecoveryRow, answer.recovery),
            tuple(answer.chains[x : x + 32] for x in range(0, len(answer.chains), 32)),
        )

    async def pages(
        self,
        method: ReadMethod[Any],
        behind: Callable[[_Row | None], Message],
        row_type: type[_Row],
        asked: tuple[SigningKey, float],
        size: int | None = None,
    ) -> list[_Row]:
        """Fetches all pages of a list request and returns their rows.

        `behind` builds the request for the page after a row, or the first page for None. `asked` is
        the signing key and the timeout per page in seconds. A page shorter than `size`
        (ROWS_PER_PAGE by default) is the last.
        """
        found: list[_Row] = []
        while True:
            request = behind(found[-1] if found else None)
            page = decode_present_rows(row_type, (await self.call(method, request, *asked)).rows)
            found += page
            if len(page) < (size or limits.ROWS_PER_PAGE):
                return found

    async def envelope(
        self, request: ledger_pb2.GetEnvelopeRequest, key: SigningKey, deadline_s: float
    ) -> EnvelopeInfo:
        """Looks up an envelope on one node, without confirming the result with a second node."""
        answer = await self.call(GET_ENVELOPE, request, key, deadline_s)
        return decode_envelope(answer)

    async def records(
        self, request: ledger_pb2.ListRecordsRequest, key: SigningKey, deadline_s: float
    ) -> ledger_pb2.ListRecordsResponse:
        return await self.call(LIST_RECORDS, request, key, deadline_s)

    async def stream(
        self, method: ReadMethod[Response], request: Message, key: SigningKey
    ) -> AsyncGenerator[Response, None]:
        """Yields one node's responses to a streaming read, until it ends or goes silent.

        Raises:
            ConnectionFailed, AccessDenied, ProtocolError: The read failed.
        """
        node, sent = self._pool.target, request.SerializeToString()
        call = node.follow(method, sent, self._read_token(method.path, sent, key))
        answers = aiter(call)
        try:
            while True:
                async with asyncio.timeout(limits.WATCH_SILENCE_S):
                    answer = await anext(answers)
                yield answer
        except StopAsyncIteration:
            return
        except TimeoutError:
            self._pool.on_unresponsive(node)
            self._pool.on_failure(node)
        except grpc.aio.AioRpcError as error:
            if error.code() is grpc.StatusCode.UNAVAILABLE:
                self._pool.on_failure(node)
            raise rpc_error(error, node.address) from error
        finally:
            call.cancel()

    async def lookup(self, stored: Sendable, key: SigningKey) -> Receipt | TallystickError | None:
        """Returns an envelope's outcome from one node, or None if it is undecided.

        Raises:
            ConnectionFailed, AccessDenied, ProtocolError: The read failed.
        """
        request = envelope_request(stored.envelope_id, stored.principal)
        info = await self.envelope(request, key, self._attempt_timeout_s)
        return None if info.presence is Presence.NOT_YET else lookup_outcome(info, stored)

    async def status(
        self,
        request: ledger_pb2.GetStatusRequest,
        key: SigningKey | None,
        deadline_s: float,
        address: str | None,
    ) -> NodeStatus:
        """Returns the status of the node at `address`, or of the presumed leader."""
        sent = request.SerializeToString()
        if address is None:
            answer, node = await self._request_with_retries(GET_STATUS, sent, key, deadline_s)
            return decode_status(answer, node.address)
        answer = await self.ask_once(address, GET_STATUS, request, key, deadline_s, patient=True)
        return decode_status(answer, address)

    async def reach_leader(self, deadline_s: float) -> None:
        """Follows the nodes' hints as a payment would, until the leader itself has responded.

        Raises:
            ConnectionFailed, ProtocolError: No leader that has a quorum responded in time.
        """
        loop, backoff = asyncio.get_running_loop(), request_backoff(self._environment.jitter)
        give_up_at = loop.time() + deadline_s
        request = ledger_pb2.GetStatusRequest(linearizable=True).SerializeToString()
        while True:
            left_s = give_up_at - loop.time()
            # The status is public, so the request needs no key for a read token.
            status, node = await self._request_with_retries(GET_STATUS, request, None, left_s)
            if status.role == "leader":
                return
            leader = status.leader
            # The pool then sends the next request to the node that this one names as the leader.
            self._pool.follow_leader_hint(node, wire.LeaderHint(leader.raft_id, leader.address))
            if (delay_s := backoff.next_delay_s()) >= give_up_at - loop.time():
                raise ConnectionFailed(
                    f"The leader at {leader.address} does not respond."
                    if leader.address
                    else "No node leads."
                )
            await asyncio.sleep(delay_s)

    async def ask_once(
        self,
        address: str,
        method: ReadMethod[Response],
        request: Message,
        key: SigningKey | None,
        timeout_s: float,
        *,
        patient: bool = False,
        now_ns: int | None = None,
        max_s: float = 0.0,
    ) -> Response:
        """Sends a read request to one node, without retrying.

        `key` is None if the RPC needs no signature. `patient` tries the node even if the last
        connection attempt failed. `now_ns` is the read token's time, by default the local clock's.
        While a large message is in transit, `timeout_s` is extended up to `max_s`.

        Raises:
            ConnectionFailed, AccessDenied, ProtocolError: The read failed.
        """
        sent = request.SerializeToString()
        return await self._send_once(
            address, method, sent, key, timeout_s, patient=patient, now_ns=now_ns, max_s=max_s
        )

    async def _send_once(
        self,
        address: str,
        method: ReadMethod[Response],
        sent: bytes,
        key: SigningKey | None,
        timeout_s: float,
        *,
        patient: bool = False,
        now_ns: int | None = None,
        max_s: float = 0.0,
    ) -> Response:
        node = self._pool.node(address)
        try:
            connect_s = min(timeout_s, limits.CONNECT_TIMEOUT_S)
            if node.is_connecting:
                await self._pool.connect(node, connect_s, extra_s=limits.DISTANT_CONNECT_S)
            else:
                distant_s = self._pool.nearby_connect_s + limits.DISTANT_CONNECT_S
                await node.connect(min(connect_s, distant_s), patient=patient)
            token = self._read_token(method.path, sent, key, now_ns)
            return await asyncio.shield(node.start_read(method, sent, token, timeout_s, max_s))
        except NotConnected as error:
            raise ConnectionFailed(f"{error}.", advice=error.advice) from error
        except grpc.aio.AioRpcError as error:
            raise rpc_error(error, address) from error

    def _read_token(
        self, path: str, request: bytes, key: SigningKey | None, now_ns: int | None = None
    ) -> bytes | None:
        if key is None:
            return None
        now_ns = self._environment.now_ns() if now_ns is None else now_ns
        return self._tokens.token(key, path, request, now_ns)

    async def _rows(
        self,
        method: ReadMethod[_HasRows],
        request: Callable[..., Message],
        row_type: type[_Row],
        ids: Sequence[bytes],
        key: SigningKey,
        deadline_s: float,
    ) -> list[_Row | None]:
        rows: list[_Row | None] = []
        for part in id_batches(ids):
            answer = await self.call(method, request(ids=part), key, deadline_s)
            rows += decode_rows(row_type, answer.rows, len(part) // ID_BYTES)
        return rows

    async def call(
        self,
        method: ReadMethod[Response],
        request: Message,
        key: SigningKey | None,
        deadline_s: float,
        transfer_s: float = 0.0,
    ) -> Response:
        """Sends a read request, trying each node until one responds.

        A response that is still arriving at the deadline gets up to `transfer_s` more.

        Raises:
            ConnectionFailed, AccessDenied, ProtocolError: The read failed.
        """
        answer = await self._ask_any(method, request, key, deadline_s, transfer_s)
        if method.path in _LONG_READS and isinstance(answer, Message):
            self._follower.on_response(answer.ByteSize())
        return answer

    async def _ask_any(
        self,
        method: ReadMethod[Response],
        request: Message,
        key: SigningKey | None,
        deadline_s: float,
        transfer_s: float,
    ) -> Response:
        if method.path in _LONG_READS and (address := self._follower.address):
            loop = asyncio.get_running_loop()
            started_s, timeout_s = loop.time(), min(self._attempt_timeout_s, deadline_s / 2)
            max_s = deadline_s + transfer_s - timeout_s
            try:
                return await self.ask_once(address, method, request, key, timeout_s, max_s=max_s)
            except TallystickError:
                self._follower.on_failure()
                # The extra time is spent first, so that another node can still be tried.
                took_s = loop.time() - started_s
                deadline_s -= max(0.0, took_s - transfer_s)
                transfer_s = max(0.0, transfer_s - took_s)
        sent = request.SerializeToString()
        answer, _ = await self._request_with_retries(
            method, sent, key, deadline_s, transfer_s=transfer_s
        )
        return answer

    async def _linearizable_status(self, address: str) -> ledger_pb2.GetStatusResponse:
        request = ledger_pb2.GetStatusRequest(linearizable=True)
        return await self.ask_once(address, GET_STATUS, request, None, self._attempt_timeout_s)

    async def ask_node(
        self,
        address: str,
        method: ReadMethod[Response],
        request: Message,
        deadline_s: float,
        key: SigningKey | None = None,
        transfer_s: float = 0.0,
    ) -> Response:
        """Sends a read request to one node, retrying until the deadline.

        A response that is still arriving then gets up to `transfer_s` more.

        Raises:
            ConnectionFailed: The node did not respond before the deadline.
            AccessDenied, ProtocolError: The node rejected the request itself.
        """
        sent = request.SerializeToString()
        answer, _ = await self._request_with_retries(
            method, sent, key, deadline_s, address, transfer_s
        )
        return answer

    async def _request_with_retries(
        self,
        method: ReadMethod[Response],
        request: bytes,
        key: SigningKey | None,
        deadline_s: float,
        address: str | None = None,
        transfer_s: float = 0.0,
    ) -> tuple[Response, Node]:
        """Sends a request with retries, and returns the response and the responding node.

        Tries each node in turn, or only the one at `address` if given.

        Raises:
            ConnectionFailed: No node responded before the deadline.
            AccessDenied, ProtocolError: A node rejected the request itself.
        """
        loop = asyncio.get_running_loop()
        give_up_at = loop.time() + deadline_s
        backoff = request_backoff(self._environment.jitter)
        # Even with a short deadline, leave time to retry on another node or connection.
        attempt_s = min(self._attempt_timeout_s, max(deadline_s / 2, limits.SILENCE_S))
        attempts: ReadAttempts[Response] = ReadAttempts()
        archive_error: TallystickError | None = None  # says more than a later attempt's timeout
        slow_error: TallystickError | None = None  # likewise
        cause: TallystickError | None = None
        lost_count = 0  # of responses that the log is lost, which need not hold for every node
        while True:
            node = self._pool.target if address is None else self._pool.node(address)
            left_s, started_ns = give_up_at - loop.time(), self._environment.now_ns()
            try:
                await self._connect(node, left_s, is_only_choice=address is not None)
                timeout_s = min(max(left_s, 0.001), attempt_s + limits.LATE_RESPONSE_S)
                token = self._read_token(method.path, request, key)
                call = node.start_read(method, request, token, timeout_s, left_s + transfer_s)
                return await attempts.add(node, call, attempt_s, left_s + transfer_s - attempt_s)
            except NotConnected as error:
                failure: TallystickError = connection_error(str(error), error.advice)
            except grpc.aio.AioRpcError as error:
                failure = rpc_error(error, node.address)
                took_s = (self._environment.now_ns() - started_ns) / NS_PER_S
                if isinstance(failure, AccessDenied) and took_s > _LEAST_TOKEN_LIFE_S:
                    continue  # the clock stepped or the process was paused, so the token expired
                if isinstance(failure, AccessDenied | ProtocolError):
                    failure.__cause__ = error
                    others = self._pool.addresses if address is None else ()
                    send = partial(self._send_once, method=method, sent=request, key=key)
                    try:
                        return await self._fail_over(node, failure, others, send, give_up_at)
                    except ConnectionFailed as unreachable:
                        failure = unreachable
                archive_error = failure if type(failure) is ArchiveUnavailable else archive_error
                slow_error = failure if SLOW_LINK in failure.details else slow_error
                lost_count += failure is archive_error and not failure.retryable
            if address is None:
                self._pool.on_failure(node)
            delay_s = backoff.next_delay_s()
            had_little_time, left_s = left_s < attempt_s, give_up_at - loop.time()
            # An attempt that the deadline has cut short says nothing about its node.
            is_cut_short = had_little_time and left_s < _TIMER_SLACK_S
            cause = cause if cause and is_cut_short else failure
            if late_response := await attempts.wait(min(delay_s, left_s)):
                return late_response
            if delay_s >= left_s or lost_count >= len(self._pool.addresses):
                raise archive_error or slow_error or cause

    async def _connect(self, node: Node, left_s: float, *, is_only_choice: bool) -> None:
        connect_s = min(max(left_s, 0.0), limits.CONNECT_TIMEOUT_S)
        if is_only_choice:
            await node.connect(connect_s, patient=True)
        else:
            await self._pool.connect(node, connect_s)

    async def _fail_over(
        self,
        refusing: Node,
        refusal: TallystickError,
        addresses: Sequence[str],
        send: Callable[..., Awaitable[Response]],
        give_up_at: float,
    ) -> tuple[Response, Node]:
        """Sends a read once to each other address, if a node has refused it for its clock.

        The first node that responds gets the later reads too. If none does, it raises `refusal`.

        Raises:
            ConnectionFailed: No other node was reachable, so the refusing one's clock may be wrong.
            AccessDenied, ArchiveUnavailable, ProtocolError: The read was refused.
        """
        if not _is_clock_refusal(refusal):
            raise refusal
        loop = asyncio.get_running_loop()
        others = [each for each in addresses if each != refusing.address]
        unreachable: list[ConnectionFailed] = []
        for asked, address in enumerate(others):
            if (left_s := give_up_at - loop.time()) <= 0:
                break
            # A silent node must leave time for the rest.
            share_s = left_s / (len(others) - asked)
            try:
                response = await send(address, timeout_s=share_s, max_s=left_s)
            except (AccessDenied, ProtocolError) as error:
                if not _is_clock_refusal(error):
                    raise
            except ArchiveUnavailable as error:
                refusal = error  # says more than the clock, but another node may have that log
            except ConnectionFailed as error:
                unreachable.append(error)
            else:
                node = self._pool.node(address)
                self._pool.switch(refusing, node)
                return response, node
        raise unreachable[0] if 0 < len(unreachable) == len(others) else refusal


def _is_clock_refusal(error: TallystickError) -> bool:
    return isinstance(error, AccessDenied) and error.is_token_invalid
