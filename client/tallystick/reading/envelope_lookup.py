"""Builds `GetEnvelope` requests, and decodes their responses."""

from dataclasses import dataclass, field
from enum import IntEnum
from typing import Final

from tallystick.building.envelopes import Sendable, Stored
from tallystick.errors import (
    InvalidArgument,
    ProtocolError,
    Refused,
    TallystickError,
)
from tallystick.errors.batches import RowOutcome
from tallystick.errors.refusals import refused
from tallystick.results import Receipt, outcome_of
from tallystick_ledger.codes import Code
from tallystick_ledger.errors import LedgerError
from tallystick_ledger.ids import (
    EnvelopeId,
    PrincipalId,
    SequenceNumber,
)
from tallystick_ledger.results import Effect, decode_effects
from tallystick_proto.v1 import ledger_pb2

_SIGNED_BYTES: Final = 192  # the envelope's header, without the signature and records


class Presence(IntEnum):
    FOUND = 1
    NOT_YET = 2  # not found, but it may still be committed
    NEVER = 3  # not found and expired, so it is safe to pay again
    NOT_YOURS = 4  # found, but this key cannot read it; see `ANYBODY`
    PARTIAL = 5  # only for a batch: every row is decided, but not every row was paid


ANYBODY: Final = PrincipalId(b"")
"""The principal to pass for looking up an envelope regardless of its signer.

AUDIT keys can read the envelope. Other keys get NOT_YOURS unless their principal signed it. Older
nodes reject the request.
"""


@dataclass(frozen=True, slots=True)
class EnvelopeInfo:
    """The result of an envelope lookup.

    Attributes:
        presence: Whether the envelope was found. Unless FOUND, only `rows` can be set.
        envelope: The envelope's bytes.
        receipt: The receipt, or None if the envelope was not executed.
        refusal: The error, if the envelope was committed but not executed.
        effects: The captures, releases and expiries that the ledger computed.
        rows: For a batch, the outcome of each row in order.
    """

    presence: Presence
    envelope: bytes = b""
    receipt: Receipt | None = None
    refusal: Refused | None = None
    effects: tuple[Effect, ...] = ()
    rows: tuple[RowOutcome, ...] = field(default=(), repr=False)


def decode_envelope(answer: ledger_pb2.GetEnvelopeResponse) -> EnvelopeInfo:
    """Converts a `GetEnvelope` response to an `EnvelopeInfo`.

    Raises:
        ProtocolError: The response is invalid.
    """
    try:
        return _decode_envelope(answer)
    except (LedgerError, InvalidArgument, ValueError) as error:
        raise ProtocolError(f"Invalid envelope response from a node: {error}") from error


def lookup_outcome(info: EnvelopeInfo, stored: Sendable) -> Receipt | TallystickError:
    """Converts a conclusive envelope lookup to the receipt or error for the envelope `stored`."""
    outcome = info.receipt or info.refusal
    if outcome is None:
        return refused(Code.TOO_LATE, stored.envelope_id)
    if info.envelope[:_SIGNED_BYTES] != stored.envelope[:_SIGNED_BYTES]:
        return refused(Code.ID_CONFLICT, stored.envelope_id)
    return outcome


def _decode_envelope(answer: ledger_pb2.GetEnvelopeResponse) -> EnvelopeInfo:
    presence = Presence(answer.presence)
    if presence is Presence.PARTIAL:
        raise ValueError("only a batch can be partial")
    if presence is not Presence.FOUND:
        return EnvelopeInfo(presence)
    stored = Stored.from_bytes(answer.envelope)
    outcome = outcome_of(
        stored.envelope_id,
        answer.code,
        stored.record_count,
        (answer.first_sequence, answer.timestamp_ns),
        answer.results,
    )
    return EnvelopeInfo(
        presence,
        answer.envelope,
        outcome if isinstance(outcome, Receipt) else None,
        outcome if isinstance(outcome, Refused) else None,
        tuple(decode_effects(answer.effects)),
    )


def envelope_request(
    by: "EnvelopeId | SequenceNumber | int", principal: PrincipalId | None
) -> ledger_pb2.GetEnvelopeRequest:
    if isinstance(by, int):
        return ledger_pb2.GetEnvelopeRequest(sequence=by)
    if principal is None:
        raise InvalidArgument("Looking up an envelope by ID requires its signer's principal.")
    key = ledger_pb2.EnvelopeKey(envelope_id=by, principal=principal)
    return ledger_pb2.GetEnvelopeRequest(key=key)
