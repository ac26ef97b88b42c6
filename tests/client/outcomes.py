"""Sample envelopes and errors, and helpers that examine a call's outcome."""

import pytest
from tests.ledger.receipt_samples import envelope, record

import tallystick as ts
from tallystick.errors.refusals import record_refused
from tallystick.transport.unconfirmed_refusals import as_outcome_unknown, outcome_unknown
from tallystick_ledger.codes import Code

PAYMENT = ts.Stored.from_bytes(bytes(envelope(record(5)).data))
RECEIPT = ts.Receipt(PAYMENT.envelope_id, 7, 8, 1)


def rejection(code):
    return record_refused(Code[code], 0, 0, RECEIPT)


def unconfirmed(code):
    return as_outcome_unknown(rejection(code), PAYMENT)


def unknown():
    return outcome_unknown(PAYMENT)


def outage():
    return ts.ConnectionFailed("No node could be reached.")


async def raised(kind, call):
    with pytest.raises(kind) as caught:
        await call
    return caught.value


async def outcome(call):
    """Returns a call's result or its error."""
    try:
        return await call
    except ts.TallystickError as error:
        return error


def summary(result):
    """Returns the name of a result's class. A rejection that is not final gets a question mark."""
    is_unconfirmed = isinstance(result, ts.OutcomeUnknown) and type(result) is not ts.OutcomeUnknown
    return type(result).__name__ + "?" * is_unconfirmed
