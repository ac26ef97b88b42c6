"""Interprets the answer to an attempt, for each envelope that was sent.

    answer                              meaning                            then
    0, 64 without refused records       ordered and done                   receipt
    0, 64 with some; 65 to 67           ordered, in vain at least in part  ask a second node
    11 OVERLOADED, 12 NOT_LEADER        this attempt ordered nothing       again, later or elsewhere
    11 because the disk is full         likewise, perhaps for hours        refused after a few
    14 UNAVAILABLE, RPC failed          this attempt may have ordered it   again; doubt is noted
    no connection                       this attempt sent nothing          again elsewhere
    1 to 7, 13                          the bytes are wrong, for ever      refused, if they are
    8, 9, without doubt; else 1 to 7    nothing was ordered                once elsewhere, refused
    10, without doubt                   nothing was ordered, nor will be   ask a second node
    8 to 10, with doubt                 only this attempt ordered nothing  ask two nodes

An envelope is in *doubt* after an attempt without an answer. Only the ledger itself can end that:
with the results of the first ordering, or with what other nodes know of the envelope.

A single node that answers "this was not paid" is not trusted: it could order the envelope after the
payer has paid again. So a refusal that no second node confirms is also an `OutcomeUnknown`
(`tallystick.transport.unconfirmed_refusals`), unless the ledger has only one node.
"""

import asyncio
from collections.abc import Hashable, Iterable
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Final, Generic, Protocol, TypeGuard, TypeVar

import grpc
import grpc.aio

from tallystick.building.envelopes import Sendable, is_broken
from tallystick.environment import MACHINE
from tallystick.errors import (
    AccessDenied,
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
from tallystick.transport.grpc_channels import proxy_advice
from tallystick.transport.unconfirmed_refusals import unsettled
from tallystick_ledger.codes import FIRST_RESULT_CODE, Code
from tallystick_ledger.zones import SECOND_NS
from tallystick_proto.transport import wire

Outcome = TypeVar("Outcome")
Verdict = Receipt | TallystickError
"""The outcome of an envelope, according to a node."""


class Lookup(Protocol):
    """Asks other nodes for the outcome of an envelope."""

    async def __call__(
        self, stored: Sendable, verdict: Verdict | None = None, source: str = "", /
    ) -> Verdict | None:
        """Returns the outcome; None if it is not certain yet.

        Args:
            stored: The envelope.
            verdict: The outcome according to one node, if it answered.
            source: The address of that node.
        """


# Nothing is wrong with the envelope: try another node, or try later.
ELSEWHERE: Final = frozenset({Code.OVERLOADED, Code.NOT_LEADER, Code.UNAVAILABLE})
FULL: Final = "the disks of the nodes are full"
# Decided by state or clock at the time of the attempt, not by the bytes alone.
OF_THE_MOMENT: Final = frozenset({Code.ID_IN_FUTURE, Code.UNKNOWN_SIGNER, Code.TOO_LATE})

# A node that is only busy names a fraction of a second.
_LONG_WAIT_S: Final = 5.0
_NO_ROOM: Final = (
    "The nodes had no room for it in time: they are too busy, or its principal has sent as many "
    "envelopes of late as the ledger allows."
)
_UNKNOWN_ADVICE: Final = (
    "Read with a key that is registered and active; check this machine's clock."
)
# How gRPC, on either side, says that a message is above its limit: so it would be on any node.
_TOO_LARGE: Final = "message larger than max"
_SIZE_ADVICE: Final = (
    "Request less at a time, or update the SDK: nodes may send more than it accepts."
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
class Waiting(Generic[Outcome]):
    """An envelope, or a message of several, without an outcome.

    Attributes:
        stored: The envelope; for a message, the first one with the bytes of all.
        future: Receives the outcome or the error.
        give_up_at: The deadline, by the event loop's clock.
        doubt: Whether an earlier attempt may have ordered it.
        under_way: Whether an attempt has sent it and waits for the answer.
        refusal: Why the last answered attempt ordered nothing.
        cause: The last problem, in words.
        advice: What to do about it, if known.
        full_answers: How many attempts in a row found a full disk.
        suspected: A refusal that may be a lie, so that another node is asked.
        is_lone: Whether there is only one node, which is trusted.
    """

    stored: Sendable
    future: asyncio.Future[Outcome]
    give_up_at: float
    doubt: bool = False
    under_way: bool = False
    refusal: Code = Code.OK
    cause: str = ""
    advice: str = ""
    full_answers: int = 0
    suspected: Code = Code.OK
    is_lone: bool = False

    def succeed(self, receipt: Outcome) -> None:
        """Answers the caller, if it still waits."""
        if not self.future.done():
            self.future.set_result(receipt)

    def fail(self, error: TallystickError) -> None:
        """Answers the caller, if it still waits."""
        if not self.future.done():
            self.future.set_exception(error)

    def refuse(self, error: TallystickError) -> None:
        """Answers the caller with the refusal of a node that has received the bytes."""
        self.fail(error if self.is_lone else unsettled(error, self.stored))

    def explained(self, error: TallystickError) -> TallystickError:
        """Returns an error that nodes have confirmed, with the cause if it waited too long."""
        if isinstance(error, TooLate) and self.refusal is Code.OVERLOADED:
            error.message = error.details = f"{error.details} {_NO_ROOM}"
        return error

    def suspect(self, error: Refused, step: "Step") -> None:
        """Answers the caller if this is the second such refusal; otherwise asks another node."""
        if self.is_lone or self.suspected == error.refusal:
            self.refuse(error)
        else:
            self.suspected = self.refusal = error.refusal
            step.node_failed = True

    def give_up(self, reason: str) -> None:
        """Answers the caller with what is known at the deadline."""
        stored = self.stored
        cause = f"{reason}; {self.cause}" if self.cause else reason
        if self.doubt or self.under_way:
            self.fail(
                OutcomeUnknown(
                    stored.envelope,
                    stored.envelope_id,
                    stored.principal,
                    stored.valid_until_ns,
                    cause,
                )
            )
        elif self.full_answers:
            self.refuse(_storage_full(stored.envelope_id))
        elif self.refusal:
            self.refuse(refused(self.refusal, stored.envelope_id))
        else:
            self.fail(connection_error(cause, self.advice))


@dataclass(slots=True)
class Step:
    """The consequences of one attempt for the next.

    Attributes:
        node_failed: Ask another node.
        not_leader: The node does not lead.
        leader: The leader, if the node knew it.
        retry_after_s: The delay that the node asked for.
        answered_at_ns: When the answer arrived, nanoseconds since 1970.
        in_doubt: Envelopes to ask other nodes about, each with its outcome according to this one;
            None if it does not know.
    """

    node_failed: bool = False
    not_leader: bool = False
    leader: wire.LeaderHint | None = None
    retry_after_s: float = 0.0
    in_doubt: list[tuple[Waiting[Receipt], Verdict | None]] = field(default_factory=list)
    answered_at_ns: int = 0


def interpret(
    batch: list[Waiting[Receipt]], response: wire.SubmitResponse, now_ns: int | None = None
) -> Step:
    """Answers the callers whose outcome is certain; returns what to do for the rest.

    Args:
        batch: The envelopes that were sent.
        response: A node's answer.
        now_ns: When it arrived, nanoseconds since 1970; None for now, by the machine's clock.
    """
    step = Step(
        retry_after_s=response.retry_after_ms / 1000,
        leader=response.leader,
        answered_at_ns=MACHINE.now_ns() if now_ns is None else now_ns,
    )
    outcomes = response.outcomes
    if len(outcomes) % OUTCOME.size or not outcomes:
        return note_rpc_failure(batch, ConnectionFailed("A node's answer is garbled."))
    if _succeed_fast_path(batch, response):
        return step
    rows = list(split_results(outcomes, response.results))
    if len(rows) == 1 and rows[0][0] in ELSEWHERE:
        rows *= len(batch)  # said once for the whole message
    if len(rows) != len(batch) and rows[-1][0] != Code.MALFORMED:
        # After MALFORMED a node reads no further; the rest was not ordered.
        return note_rpc_failure(batch, ConnectionFailed("A node's answer is incomplete."))
    for waiting, (code, record_count, placed, result_bytes) in zip(batch, rows, strict=False):
        if code and code < FIRST_RESULT_CODE:
            _not_ordered(waiting, code, step, storage_full=response.storage_full)
            continue
        if record_count != waiting.stored.record_count or result_bytes is None:
            _broken_answer(waiting, step)
            continue
        try:
            outcome = outcome_of(
                waiting.stored.envelope_id, code, record_count, placed, result_bytes
            )
        except ValueError:
            waiting.fail(ProtocolError(f"A node answered with code {code}, unknown here."))
            continue
        if is_done(outcome):
            waiting.succeed(outcome)
        else:
            step.in_doubt.append((waiting, outcome))
    return step


def _succeed_fast_path(batch: list[Waiting[Receipt]], response: wire.SubmitResponse) -> bool:
    """Answers callers for as long as their envelopes were executed just now; True if all were."""
    outcomes = response.outcomes
    if response.results or len(outcomes) != OUTCOME.size * len(batch):
        return False
    for waiting, row in zip(batch, OUTCOME.iter_unpack(outcomes), strict=True):
        code, _, record_count, sequence, timestamp_ns = row
        stored, future = waiting.stored, waiting.future
        if code or record_count != stored.record_count:
            return False
        if not future.done():
            future.set_result(Receipt(stored.envelope_id, sequence, timestamp_ns, record_count))
    return True


settle = interpret  # its name in earlier versions


def is_done(outcome: Verdict) -> TypeGuard[Receipt]:
    """Whether all records of an envelope took effect."""
    return isinstance(outcome, Receipt) and (not outcome.result_bytes or not any(outcome.refusals))


def gist(verdict: Verdict | None) -> Hashable:
    """Returns the part of an outcome in which two nodes must agree."""
    if isinstance(verdict, Receipt):
        return verdict.sequence, verdict.timestamp_ns, verdict.result_bytes
    if isinstance(verdict, OutcomeUnknown):
        return None
    return verdict.refusal if isinstance(verdict, Refused) else None


def note_rpc_failure(batch: Iterable[Waiting[Outcome]], error: TallystickError) -> Step:
    """Notes an attempt without a usable answer; answers callers if a retry cannot help."""
    for waiting in batch:
        if isinstance(error, AccessDenied | ProtocolError) and not waiting.doubt:
            waiting.refuse(error)
        else:
            waiting.doubt, waiting.under_way = waiting.doubt or waiting.under_way, False
            waiting.cause, waiting.advice = error.details, error.advice
    return Step(node_failed=True)


def rpc_error(error: grpc.aio.AioRpcError, address: str) -> TallystickError:
    """Returns the typed error for a call that failed on the node at `address`."""
    message = f"{address}: {error.code().name} {error.details() or ''}".strip(" .") + "."
    if error.code() is grpc.StatusCode.UNAUTHENTICATED:
        return AccessDenied(message, advice=_UNKNOWN_ADVICE)
    if error.code() is grpc.StatusCode.PERMISSION_DENIED:
        return AccessDenied(message)
    if error.code() in _NOT_UNDERSTOOD:
        return ProtocolError(message)
    if error.code() is grpc.StatusCode.RESOURCE_EXHAUSTED and _TOO_LARGE in message:
        return ProtocolError(message, advice=_SIZE_ADVICE)
    return ConnectionFailed(message, advice=proxy_advice(address))


def connection_error(cause: str, advice: str = "") -> ConnectionFailed:
    """Returns the error for an envelope or read that never reached a node."""
    return ConnectionFailed(f"No node could be asked: {cause.rstrip('.')}.", advice=advice)


def _not_ordered(waiting: Waiting[Receipt], number: int, step: Step, *, storage_full: bool) -> None:
    """Handles a code which says that this attempt ordered nothing."""
    try:
        code = Code(number)
    except ValueError:
        waiting.fail(ProtocolError(f"A node refused with code {number}, unknown here."))
        return
    waiting.full_answers = waiting.full_answers + 1 if storage_full else 0
    if storage_full and waiting.doubt:
        waiting.refusal = code
        waiting.cause = FULL
        step.in_doubt.append((waiting, None))
    elif waiting.full_answers >= MAX_FULL_ANSWERS:
        waiting.refuse(_storage_full(waiting.stored.envelope_id))
    elif code in ELSEWHERE:
        waiting.refusal = code
        waiting.cause = code.meaning
        if code == Code.UNAVAILABLE:
            waiting.doubt = True
            step.node_failed = True
        elif code == Code.NOT_LEADER:
            step.not_leader = True
        elif code == Code.OVERLOADED and not (waiting.doubt or storage_full):
            _do_not_wait_in_vain(waiting, step)
    else:
        _refused_for_good(waiting, code, step)


def _refused_for_good(waiting: Waiting[Receipt], code: Code, step: Step) -> None:
    """Handles a final refusal by one node: finds out who must confirm it."""
    error = refused(code, waiting.stored.envelope_id)
    if waiting.doubt and code in OF_THE_MOMENT:
        waiting.refusal = code
        waiting.cause = code.meaning
        step.in_doubt.append((waiting, None))
    elif code == Code.TOO_LATE:
        step.in_doubt.append((waiting, error))
    elif code not in OF_THE_MOMENT and is_broken(waiting.stored.envelope):
        waiting.fail(error)
    else:
        waiting.suspect(error, step)


def _do_not_wait_in_vain(waiting: Waiting[Receipt], step: Step) -> None:
    """Answers the caller at once if the node asks for a delay beyond the deadline."""
    wait_s = step.retry_after_s
    loop_s = asyncio.get_running_loop().time()
    if wait_s < _LONG_WAIT_S or loop_s + wait_s < waiting.give_up_at:
        return
    moment = datetime.fromtimestamp(step.answered_at_ns // SECOND_NS + wait_s, UTC)
    error = Overloaded(
        Code.OVERLOADED,
        waiting.stored.envelope_id,
        message=(
            "The signer's principal has used up its daily quota of the log. It can continue at "
            f"{moment:%Y-%m-%d %H:%M} UTC."
        ),
        advice="Send it in a new envelope then, or ask the operators of the nodes for more.",
    )
    error.retry_after_s = wait_s
    waiting.suspect(error, step)
    step.retry_after_s = 0.0


def _storage_full(envelope_id: bytes) -> StorageFull:
    error = StorageFull(
        Code.OVERLOADED,
        envelope_id,
        message="The disks of the ledger's nodes are full.",
        advice="Tell the operators of the nodes. Nothing was ordered: send it again later.",
    )
    error.code = "STORAGE_FULL"
    return error


def _broken_answer(waiting: Waiting[Receipt], step: Step) -> None:
    waiting.doubt = True
    waiting.cause = "a node's answer does not fit what was sent"
    step.node_failed = True
