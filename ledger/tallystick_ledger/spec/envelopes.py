"""Applies one envelope: deduplication, expiry and execution of its records.

Source: semantics.md section 2.
"""

from dataclasses import dataclass, field

from tallystick_ledger.cited_payments import Citations
from tallystick_ledger.codes import Code
from tallystick_ledger.encoding.envelope import Envelope, HeadView
from tallystick_ledger.ids import PrincipalId, SequenceNumber, TimestampNs
from tallystick_ledger.limits import MAX_SWEPT, RECORD_BYTES
from tallystick_ledger.results import Effect, Result
from tallystick_ledger.spec import channels, grants, hold_lifecycle, key_recovery
from tallystick_ledger.spec.dispatch import execute
from tallystick_ledger.spec.refusal import ApprovalsPending, Refused
from tallystick_ledger.spec.signer_checks import RecordContext
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import LiveIdRow

_OK = Result()


@dataclass(slots=True)
class Sweeper:
    """Processes expirations between records, up to a fixed number per block."""

    left: int = MAX_SWEPT

    def sweep(
        self,
        state: State,
        timestamp_ns: TimestampNs,
        sequence_number: SequenceNumber,
        index: int,
    ) -> list[Effect]:
        """Processes the holds, channels, grants and key recoveries that are due."""
        swept, effects = hold_lifecycle.sweep(state, timestamp_ns, index, self.left)
        self.left -= swept
        closed = channels.sweep(state, timestamp_ns, index, self.left)
        self.left -= len(closed)
        ended = grants.sweep(state, timestamp_ns, index, self.left)
        self.left -= len(ended)
        self.left -= key_recovery.sweep(state, timestamp_ns, sequence_number, self.left)
        return effects + closed + ended


@dataclass(frozen=True, slots=True)
class EnvelopeContext:
    """An envelope's position and time in the log, and the earlier payments its block cites."""

    first_sequence: SequenceNumber
    first_timestamp_ns: TimestampNs
    block_timestamp_ns: TimestampNs
    citations: Citations


@dataclass(frozen=True, slots=True)
class Outcome:
    """The code, results and effects of an applied envelope.

    Attributes:
        code: OK if the records were executed, whatever their results. Otherwise DUPLICATE,
            ID_CONFLICT, EXPIRED or UNKNOWN_KEY.
        principal: The signer's principal, or None for UNKNOWN_KEY.
        original_first_sequence: For DUPLICATE and ID_CONFLICT, the first sequence number of the
            envelope that used the id. Otherwise 0.
        results: One result per record, including CONT records.
        effects: The effects, in the order in which they occurred.
    """

    code: Code
    principal: PrincipalId | None
    original_first_sequence: SequenceNumber
    results: tuple[Result, ...]
    effects: tuple[Effect, ...] = field(default=())


def apply_envelope(
    state: State, envelope: Envelope, place: EnvelopeContext, sweeper: Sweeper
) -> Outcome:
    """Applies an envelope to the state and returns its outcome.

    The envelope must have passed the checks of format.md sections 5 and 6.
    """
    swept = sweeper.sweep(state, place.first_timestamp_ns, place.first_sequence, 0)
    header = envelope.header
    signer = state.keys.get(header.signer)
    if signer is None:
        return _reject_envelope(envelope, swept, Code.UNKNOWN_KEY)
    live = state.live_ids.find((signer.principal, header.envelope_id))
    if live is not None:
        same = live.header_digest == envelope.header_digest
        code = Code.DUPLICATE if same else Code.ID_CONFLICT
        return _reject_envelope(envelope, swept, code, signer.principal, live.first_sequence)
    row = LiveIdRow(
        first_sequence=place.first_sequence,
        principal=signer.principal,
        envelope_id=header.envelope_id,
        header_digest=envelope.header_digest,
        block_timestamp_ns=place.block_timestamp_ns,
        record_count=header.record_count,
    )
    state.live_ids.put(row.first_sequence, row)
    if header.valid_until_ns < place.block_timestamp_ns:
        return _reject_envelope(envelope, swept, Code.EXPIRED, signer.principal)

    run = _run_atomic if header.atomic else _run_one_by_one
    results, effects = run(state, envelope, signer.principal, place, sweeper)
    no_other = SequenceNumber(0)
    return Outcome(Code.OK, signer.principal, no_other, tuple(results), (*swept, *effects))


def _reject_envelope(
    envelope: Envelope,
    swept: list[Effect],
    code: Code,
    principal: PrincipalId | None = None,
    original: SequenceNumber = SequenceNumber(0),  # noqa: B008 - a number
) -> Outcome:
    results = [_OK] * envelope.header.record_count
    for head in envelope.heads():
        results[head.index] = Result(code)
    return Outcome(code, principal, original, tuple(results), tuple(swept))


def _run_one_by_one(
    state: State,
    envelope: Envelope,
    principal: PrincipalId,
    place: EnvelopeContext,
    sweeper: Sweeper,
) -> tuple[list[Result], list[Effect]]:
    """Executes an envelope's records independently, processing expirations between them."""
    results = [_OK] * envelope.header.record_count
    effects: list[Effect] = []
    for head in envelope.heads():
        head_place = _record_context(envelope, principal, place, head)
        if head.index > 0:
            when = (head_place.timestamp_ns, head_place.sequence_number)
            effects += sweeper.sweep(state, *when, head.index)
        try:
            effects += execute(state, head_place, head.data)
        except ApprovalsPending as order:
            results[head.index] = Result(Code.OK, order.missing)
        except Refused as refusal:
            results[head.index] = Result(refusal.code, refusal.detail)
    return results, effects


def _run_atomic(
    state: State,
    envelope: Envelope,
    principal: PrincipalId,
    place: EnvelopeContext,
    sweeper: Sweeper,  # noqa: ARG001 - there is no sweep inside
) -> tuple[list[Result], list[Effect]]:
    """Executes an envelope's records and rolls all of them back if one fails."""
    results = [_OK] * envelope.header.record_count
    effects: list[Effect] = []
    heads = list(envelope.heads())
    state.journal.begin()
    for head in heads:
        try:
            head_place = _record_context(envelope, principal, place, head)
            effects += execute(state, head_place, head.data)
        except ApprovalsPending as order:
            results[head.index] = Result(Code.OK, order.missing)
        except Refused as refusal:
            state.journal.rollback()
            for other in heads:
                results[other.index] = Result(Code.ATOMIC_ABORTED, head.index)
            results[head.index] = Result(refusal.code, refusal.detail)
            return results, []
    state.journal.commit()
    return results, effects


def _record_context(
    envelope: Envelope, principal: PrincipalId, place: EnvelopeContext, head: HeadView
) -> RecordContext:
    return RecordContext(
        signing_key=envelope.header.signer,
        principal=principal,
        envelope_id=envelope.header.envelope_id,
        index=head.index,
        sequence_number=SequenceNumber(place.first_sequence + head.index),
        timestamp_ns=TimestampNs(place.first_timestamp_ns + head.index),
        citations=place.citations,
        head=bytes(head.data[:RECORD_BYTES]),
    )
