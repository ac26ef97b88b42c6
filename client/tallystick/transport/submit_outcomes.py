"""Interprets nodes' responses to submitted envelopes.

    response                            meaning                            action
    0, 64 without rejected records      committed and executed             return the receipt
    0, 64 with some; 65 to 67           committed, at least partly failed  confirm with another node
    11 OVERLOADED, 12 NOT_LEADER        this attempt committed nothing     retry later or elsewhere
    11 because the disk is full         likewise, perhaps for hours        fail after a few retries
    14 UNAVAILABLE, RPC failed          this attempt may have committed    retry; now in doubt
    no connection                       this attempt sent nothing          retry elsewhere
    1 to 7, 13                          the bytes are invalid              fail if verified locally
    8, 9, without doubt; else 1 to 7    this attempt committed nothing     try one other node, fail
    8 because the node's clock jumped   likewise, for up to ten minutes    see `clock_jumps.py`
    10, without doubt                   not committed, and never will be   confirm with another node
    8 to 10, with doubt                 applies only to this attempt       query two nodes

An envelope is in *doubt* after an attempt without a response. Only the ledger can resolve that, by
returning the original results or through a lookup on other nodes.

One node's claim that an envelope was not paid is not trusted, because it could commit the envelope
after the payer pays again. An unconfirmed rejection is therefore also an `OutcomeUnknown`
(`tallystick.transport.unconfirmed_refusals`), unless the ledger has only one node.
"""

import asyncio
from collections.abc import Callable, Hashable, Iterable
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Final, Generic, Protocol, TypeGuard, TypeVar

import grpc
import grpc.aio

from tallystick.building.encoded_records import places_only_holds
from tallystick.building.envelopes import Sendable, is_broken
from tallystick.environment import MACHINE
from tallystick.errors import (
    AccessDenied,
    ArchiveUnavailable,
    ConnectionFailed,
    OutcomeUnknown,
    Overloaded,
    ProtocolError,
    Refused,
    StorageFull,
    TallystickError,
    TooLate,
)
from tallystick.errors.refusals import refused
from tallystick.limits import MAX_FULL_ANSWERS
from tallystick.results import OUTCOME, Receipt, outcome_of, split_results
from tallystick.transport.clock_jumps import JumpReports, node_clock_jumped
from tallystick.transport.denials import access_denied
from tallystick.transport.grpc_channels import proxy_advice
from tallystick.transport.leader_search import LeaderSearch
from tallystick.transport.transfer_watch import SLOW_LINK
from tallystick.transport.unconfirmed_refusals import as_outcome_unknown, outcome_unknown
from tallystick_ledger.codes import FIRST_RESULT_CODE, Code
from tallystick_ledger.ids import NS_PER_S
from tallystick_ledger.limits import ENVELOPE_PREFIX_BYTES
from tallystick_proto.transport import wire

Outcome = TypeVar("Outcome")
Verdict = Receipt | TallystickError
"""An envelope's outcome according to one node: a receipt or an error."""
_LOST: Final = "was lost from the archive"
_ARCHIVED: Final = "is in the archive, which is unavailable"


class Lookup(Protocol):
    """A function that confirms an envelope's outcome with other nodes."""

    async def __call__(
        self, signed: Sendable, verdict: Verdict | None = None, source: str = "", /
    ) -> Verdict | None:
        """Returns the confirmed outcome, or None if it is still undecided.

        Args:
            signed: The envelope.
            verdict: The outcome that one node reported, if any.
            source: That node's address.
        """


# The envelope itself is fine: retry later or on another node.
ELSEWHERE: Final = frozenset({Code.OVERLOADED, Code.NOT_LEADER, Code.UNAVAILABLE})
FULL: Final = "the disks of the nodes are full"
# Rejections that depend on the state or the clock at the time of the attempt.
STATE_DEPENDENT_CODES: Final = frozenset({Code.ID_IN_FUTURE, Code.UNKNOWN_SIGNER, Code.TOO_LATE})

# A node that is merely busy requests a delay well below this.
_LONG_WAIT_S: Final = 5.0
_NO_ROOM: Final = (
    "The nodes did not accept the envelope in time: they are overloaded, or the signer's "
    "principal has reached the ledger's limit on recent envelopes."
)
_ID_LIMIT: Final = "The signer's principal has reached the ledger's limit on recent envelopes."
_ID_LIMIT_ADVICE: Final = (
    "Put more records into each envelope, as transfer_many does, or spread the load over "
    "more principals. An envelope stops counting after the ledger's maximum envelope lifetime, by "
    "default ten minutes."
)
NEEDS_ARCHIVE: Final = "The nodes have not been able to read the old payment from their archive."
_ARCHIVE_ADVICE: Final = "Retry later, or ask the operators to check the nodes' archive."
# gRPC's text for an oversized message, on either side. Another node would fail the same way.
_TOO_LARGE: Final = "message larger than max"
_SIZE_ADVICE: Final = (
    "Request less at a time, or update the SDK: nodes may send more than it accepts."
)
_SLOW_ADVICE: Final = "Allow a longer deadline, or use a link of at least 1 Mbit/s."
# This is part of the cause, because the advice of an unknown outcome is always to resolve it.
_SLOW_WRITE: Final = (
    "an envelope has about 30 seconds to arrive whatever the deadline, so a link below 1 Mbit/s "
    "needs smaller envelopes, which adaptive=True makes"
)
_NOT_UNDERSTOOD: Final = frozenset(
    {
        grpc.StatusCode.INVALID_ARGUMENT,
        grpc.StatusCode.UNIMPLEMENTED,
        grpc.StatusCode.OUT_OF_RANGE,
        grpc.StatusCode.NOT_FOUND,
    }
)


@dataclass(slots=True, eq=False)
class PendingEnvelope(Generic[Outcome]):
    """The retry state of a submitted envelope that has no outcome yet.

    Attributes:
        signed: The envelope. For a message, the first envelope's header with the bytes of all.
        future: Receives the outcome or the error.
        deadline_at_s: The deadline, in event loop time.
        is_in_doubt: Whether an earlier attempt may have committed it.
        in_flight: Whether an attempt is in flight.
        refusal: The rejection code of the last response.
        cause: A description of the last problem.
        advice: A suggested fix, if known.
        disk_full_count: The number of consecutive disk-full responses.
        is_at_id_limit: Whether the last rejection was for the limit on recent envelopes.
        suspected: An unconfirmed rejection code, pending an attempt on another node.
        is_single_node: Whether there is only one node, which is then trusted.
        on_unconfirmed: Called with a receipt whose rejected records a second node must confirm.
        clock_jump: The nodes' reports, once one of them has said that its clock has jumped.
        leader_search: What is known of the leader, once an attempt has not reached it.
    """

    signed: Sendable
    future: asyncio.Future[Outcome]
    deadline_at_s: float
    is_in_doubt: bool = False
    in_flight: bool = False
    refusal: Code = Code.OK
    cause: str = ""
    advice: str = ""
    disk_full_count: int = 0
    suspected: Code = Code.OK
    is_single_node: bool = False
    is_at_id_limit: bool = False
    on_unconfirmed: Callable[[Receipt], None] | None = None
    clock_jump: JumpReports | None = None
    leader_search: LeaderSearch | None = None

    def succeed(self, receipt: Outcome) -> None:
        if not self.future.done():
            self.future.set_result(receipt)

    def fail(self, error: TallystickError) -> None:
        if not self.future.done():
            self.future.set_exception(error)

    def refuse(self, error: TallystickError) -> None:
        """Fails the envelope with a rejection that no second node has confirmed. The error is also
        an `OutcomeUnknown`.
        """
        is_final = self.is_single_node and not self.is_in_doubt
        self.fail(error if is_final else as_outcome_unknown(error, self.signed))

    def add_overload_cause(self, error: TallystickError) -> TallystickError:
        """If overload caused an envelope to expire, adds that cause to its `TooLate` error."""
        if isinstance(error, TooLate) and self.refusal is Code.OVERLOADED:
            cause = _ID_LIMIT if self.is_at_id_limit else _NO_ROOM
            cause = NEEDS_ARCHIVE if self.cause == NEEDS_ARCHIVE else cause
            error.message = error.details = f"{error.details} {cause}"
            error.advice = _ID_LIMIT_ADVICE if self.is_at_id_limit else error.advice
        return error

    def mark_unconfirmed(self, error: Refused, attempt: "AttemptResult") -> None:
        """Records a node's rejection so that another node is tried, or fails the envelope if the
        same rejection was already seen.
        """
        if self.is_single_node or self.suspected == error.refusal:
            self.refuse(error)
        else:
            self.suspected = self.refusal = error.refusal
            attempt.needs_second_node = True

    def give_up(self, reason: str) -> None:
        """Stops retrying, and fails the envelope's future with the error that best describes what
        is known about its outcome.
        """
        if self.future.done():
            return
        signed = self.signed
        cause = f"{reason}; {self.cause}" if self.cause else reason
        if SLOW_LINK in cause:
            cause = f"{cause}; {_SLOW_WRITE}"
        if self.is_in_doubt or self.in_flight:
            self.fail(outcome_unknown(signed, cause))
        elif self.disk_full_count:
            self.refuse(_storage_full(signed.envelope_id))
        elif self.cause == NEEDS_ARCHIVE:
            self.refuse(ArchiveUnavailable(NEEDS_ARCHIVE, advice=_ARCHIVE_ADVICE))
        elif self.refusal is Code.OVERLOADED and self.is_at_id_limit:
            envelope_id = signed.envelope_id
            self.refuse(
                Overloaded(self.refusal, envelope_id, message=_ID_LIMIT, advice=_ID_LIMIT_ADVICE)
            )
        elif self.clock_jump and self.clock_jump.left_ms:
            self.refuse(node_clock_jumped(self.clock_jump.left_ms, signed.envelope_id))
        elif self.refusal is Code.NOT_LEADER and self.leader_search:
            self.refuse(self.leader_search.error(signed.envelope_id))
        elif self.refusal:
            self.refuse(refused(self.refusal, signed.envelope_id))
        else:
            self.fail(connection_error(cause, self.advice))


@dataclass(slots=True)
class AttemptResult:
    """The result of one attempt to submit a batch, which determines how to retry.

    `node_failed` means to switch to another node. `retry_after_s` is the delay that the node
    requested, and `responded_at_ns` is Unix time. `in_doubt` holds envelopes to look up on other
    nodes, each with this node's result or None. `needs_second_node` means to try another node with
    this batch only, because of a rejection that is not confirmed.
    """

    node_failed: bool = False
    not_leader: bool = False
    leader: wire.LeaderHint | None = None
    retry_after_s: float = 0.0
    in_doubt: list[tuple[PendingEnvelope[Receipt], Verdict | None]] = field(default_factory=list)
    responded_at_ns: int = 0
    needs_second_node: bool = False


def apply_response(
    batch: list[PendingEnvelope[Receipt]], response: wire.SubmitResponse, now_ns: int | None = None
) -> AttemptResult:
    """Applies a Submit response to the envelopes of its batch, and returns whether and how to
    retry.

    Resolves envelopes with a final outcome. `now_ns` is the Unix time of arrival, by default now.
    """
    attempt = AttemptResult(
        retry_after_s=response.retry_after_ms / 1000,
        leader=response.leader,
        responded_at_ns=MACHINE.now_ns() if now_ns is None else now_ns,
    )
    outcomes = response.outcomes
    if len(outcomes) % OUTCOME.size or not outcomes:
        return record_rpc_failure(batch, ConnectionFailed("A node's response is malformed."))
    if _succeed_fast_path(batch, response):
        return attempt
    rows = list(split_results(outcomes, response.results))
    if len(rows) == 1 and rows[0][0] in ELSEWHERE:
        rows *= len(batch)  # one code for the whole message
    if len(rows) != len(batch) and rows[-1][0] != Code.MALFORMED:
        # A node stops reading after MALFORMED, so the rest was not committed.
        return record_rpc_failure(batch, ConnectionFailed("A node's response is incomplete."))
    for pending, (code, record_count, placed, result_bytes) in zip(batch, rows, strict=False):
        if code and code < FIRST_RESULT_CODE:
            _handle_rejection(pending, code, response, attempt)
            continue
        # A conflict that the leader finds at admission has no records in the log.
        is_unlogged = code == Code.ID_CONFLICT and not record_count
        if (
            record_count != pending.signed.record_count and not is_unlogged
        ) or result_bytes is None:
            _handle_bad_response(pending, attempt)
            continue
        try:
            outcome = outcome_of(
                pending.signed.envelope_id, code, record_count, placed, result_bytes
            )
        except ValueError:
            pending.is_in_doubt = True
            pending.refuse(ProtocolError(f"A node returned an unknown result code: {code}."))
            continue
        if is_done(outcome):
            pending.succeed(outcome)
        else:
            attempt.in_doubt.append((pending, outcome))
    return attempt


def _succeed_fast_path(
    batch: list[PendingEnvelope[Receipt]], response: wire.SubmitResponse
) -> bool:
    """Sets the receipts of a batch's envelopes, stopping at the first that did not fully succeed.
    Returns whether all succeeded.
    """
    outcomes = response.outcomes
    if response.results or len(outcomes) != OUTCOME.size * len(batch):
        return False
    for pending, row in zip(batch, OUTCOME.iter_unpack(outcomes), strict=True):
        code, _, record_count, sequence, timestamp_ns = row
        signed, future = pending.signed, pending.future
        if code or record_count != signed.record_count:
            return False
        if not future.done():
            future.set_result(Receipt(signed.envelope_id, sequence, timestamp_ns, record_count))
    return True


def is_done(outcome: Verdict) -> TypeGuard[Receipt]:
    """Whether an outcome is a receipt with no rejected records."""
    return isinstance(outcome, Receipt) and (not outcome.result_bytes or not any(outcome.refusals))


def comparison_key(verdict: Verdict | None) -> Hashable:
    """Returns the fields of an envelope's outcome that two nodes must agree on."""
    if isinstance(verdict, Receipt):
        return verdict.sequence, verdict.timestamp_ns, verdict.result_bytes
    if isinstance(verdict, OutcomeUnknown):
        return None
    return verdict.refusal if isinstance(verdict, Refused) else None


def record_missed_leader(
    batch: Iterable[PendingEnvelope[Outcome]], address: str, attempt: AttemptResult
) -> None:
    """Records that the node at `address` has failed or does not lead, for the final error.

    After NOT_LEADER, each envelope's `cause` becomes a summary of its search for the leader. After
    a failure, `cause` must already describe that failure, and is noted as this node's error.
    """
    for pending in batch:
        search = pending.leader_search = pending.leader_search or LeaderSearch()
        if attempt.not_leader:
            search.on_not_leader(address, attempt.leader.address if attempt.leader else "")
            pending.cause = search.describe().rstrip(".")
        else:
            search.on_failure(address, pending.cause)


def record_rpc_failure(
    batch: Iterable[PendingEnvelope[Outcome]], error: TallystickError
) -> AttemptResult:
    """Records a failed call on each envelope of a batch, and marks the node as failed."""
    for pending in batch:
        if isinstance(error, AccessDenied | ProtocolError) and not pending.is_in_doubt:
            pending.refuse(error)
        else:
            pending.is_in_doubt, pending.in_flight = pending.is_in_doubt or pending.in_flight, False
            pending.cause, pending.advice = error.details, error.advice
    return AttemptResult(node_failed=True)


def rpc_error(error: grpc.aio.AioRpcError, address: str) -> TallystickError:
    message = f"{address}: {error.code().name} {error.details() or ''}".strip(" .") + "."
    if error.code() in {grpc.StatusCode.UNAUTHENTICATED, grpc.StatusCode.PERMISSION_DENIED}:
        return access_denied(error, message)
    if error.code() in _NOT_UNDERSTOOD:
        return ProtocolError(message)
    if error.code() is grpc.StatusCode.RESOURCE_EXHAUSTED and _TOO_LARGE in message:
        return ProtocolError(message, advice=_SIZE_ADVICE)
    if _ARCHIVED in message or _LOST in message:
        return _archive_error(message)
    advice = _SLOW_ADVICE if SLOW_LINK in message else proxy_advice(address)
    return ConnectionFailed(message, advice=advice)


def _archive_error(message: str) -> ArchiveUnavailable:
    error = ArchiveUnavailable(message)
    if _LOST in message:
        error.message, error.advice = "Older records were lost.", "Read a more recent period."
        error.retryable = False
    return error


def connection_error(cause: str, advice: str = "") -> ConnectionFailed:
    """Returns the error for a request that reached no node."""
    return ConnectionFailed(f"No node could be reached: {cause.rstrip('.')}.", advice=advice)


def record_clock_jump(
    batch: Iterable[PendingEnvelope[Receipt]], witness: str, left_ms: int, now_ns: int
) -> None:
    """Records a node's report of a jump. Call it before `apply_response`.

    `witness` is the node's address, or empty if only another node's hint has named it.
    """
    for pending in batch:
        pending.clock_jump = pending.clock_jump or JumpReports()
        pending.clock_jump.add(witness, left_ms, pending.signed.valid_until_ns - now_ns)


def _handle_clock_jump(
    pending: PendingEnvelope[Receipt], jump: JumpReports, attempt: AttemptResult
) -> None:
    error = node_clock_jumped(jump.left_ms, pending.signed.envelope_id)
    pending.refusal, pending.cause = error.refusal, error.details
    if pending.is_in_doubt:
        attempt.in_doubt.append((pending, None))
    elif jump.ends_in_time:
        attempt.needs_second_node = True  # so that a lying node cannot keep the envelope waiting
    elif jump.is_confirmed and places_only_holds(pending.signed.envelope[ENVELOPE_PREFIX_BYTES:]):
        unknown = as_outcome_unknown(error, pending.signed)
        unknown.retryable, unknown.advice = True, error.advice
        pending.fail(unknown)
    else:
        pending.mark_unconfirmed(error, attempt)


def _handle_rejection(
    pending: PendingEnvelope[Receipt],
    number: int,
    response: wire.SubmitResponse,
    attempt: AttemptResult,
) -> None:
    """Handles an envelope that a node rejected without adding it to the log."""
    try:
        code = Code(number)
    except ValueError:
        pending.refuse(ProtocolError(f"A node returned an unknown rejection code: {number}."))
        return
    storage_full = response.storage_full
    pending.disk_full_count = pending.disk_full_count + 1 if storage_full else 0
    jump = pending.clock_jump if response.clock_jump_left_ms else None
    if jump and code == Code.ID_IN_FUTURE:
        jump.left_ms = response.clock_jump_left_ms
        _handle_clock_jump(pending, jump, attempt)
    elif storage_full and pending.is_in_doubt:
        pending.refusal = code
        pending.cause = FULL
        attempt.in_doubt.append((pending, None))
    elif pending.disk_full_count >= MAX_FULL_ANSWERS:
        pending.refuse(_storage_full(pending.signed.envelope_id))
    elif code in ELSEWHERE:
        pending.refusal = code
        # Every other cause of OVERLOADED comes with a delay.
        pending.is_at_id_limit = code == Code.OVERLOADED and not attempt.retry_after_s
        pending.cause = _ID_LIMIT if pending.is_at_id_limit else code.meaning
        if code == Code.UNAVAILABLE:
            pending.is_in_doubt = True
            attempt.node_failed = True
        elif code == Code.NOT_LEADER:
            attempt.not_leader = True
        elif code == Code.OVERLOADED and not (pending.is_in_doubt or storage_full):
            _fail_if_retry_too_late(pending, attempt)
        if code == Code.OVERLOADED and response.needs_archive:
            pending.cause = NEEDS_ARCHIVE
    else:
        _handle_final_rejection(pending, code, attempt)


def _handle_final_rejection(
    pending: PendingEnvelope[Receipt], code: Code, attempt: AttemptResult
) -> None:
    """Handles a rejection that a retry would not fix, confirming it with a second node if
    necessary.
    """
    error = refused(code, pending.signed.envelope_id)
    if pending.is_in_doubt and code in STATE_DEPENDENT_CODES:
        pending.refusal = code
        pending.cause = code.meaning
        attempt.in_doubt.append((pending, None))
    elif code == Code.TOO_LATE:
        attempt.in_doubt.append((pending, error))
    elif code not in STATE_DEPENDENT_CODES and is_broken(pending.signed.envelope):
        pending.fail(error)
    else:
        pending.mark_unconfirmed(error, attempt)


def _fail_if_retry_too_late(pending: PendingEnvelope[Receipt], attempt: AttemptResult) -> None:
    """Stops retrying early if the delay that a node asks for would end after the deadline."""
    wait_s = attempt.retry_after_s
    loop_s = asyncio.get_running_loop().time()
    if wait_s < _LONG_WAIT_S or loop_s + wait_s < pending.deadline_at_s:
        return
    moment = datetime.fromtimestamp(attempt.responded_at_ns // NS_PER_S + wait_s, UTC)
    error = Overloaded(
        Code.OVERLOADED,
        pending.signed.envelope_id,
        message=(
            "The signer's principal has used up its daily log quota, which resets at "
            f"{moment:%Y-%m-%d %H:%M} UTC."
        ),
        advice="Send a new envelope after that, or ask the node operators for a higher quota.",
    )
    error.retry_after_s = wait_s
    pending.mark_unconfirmed(error, attempt)
    attempt.retry_after_s = 0.0


def _storage_full(envelope_id: bytes) -> StorageFull:
    error = StorageFull(
        Code.OVERLOADED,
        envelope_id,
        message="The disks of the ledger's nodes are full.",
        advice="Notify the node operators, and retry later.",
    )
    error.code = "STORAGE_FULL"
    return error


def _handle_bad_response(pending: PendingEnvelope[Receipt], attempt: AttemptResult) -> None:
    pending.is_in_doubt = True
    pending.cause = "a node's response does not match the request"
    attempt.node_failed = True
