"""Every SDK error can be identified by programs, in logs and in other processes."""

import inspect
from multiprocessing.reduction import ForkingPickler

import pytest

import tallystick
from tallystick import errors
from tallystick.building.envelopes import Stored
from tallystick.errors.batches import BatchPart
from tallystick.errors.refusals import record_refused, refused
from tallystick.prices.errors import LineReason
from tallystick.results import Receipt
from tallystick.transport.unconfirmed_refusals import as_outcome_unknown
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import EnvelopeId, PrincipalId, SequenceNumber, TimestampNs

ID, WHOSE, AT = EnvelopeId(bytes(16)), PrincipalId(bytes(16)), TimestampNs(7)
RECEIPT = Receipt(ID, SequenceNumber(1), AT, 2)


def test_error_classes_report_their_public_module() -> None:
    kinds = [each for each in vars(errors).values() if inspect.isclass(each)]
    ours = [each for each in kinds if issubclass(each, errors.TallystickError)]
    assert len(ours) > 60
    assert {each.__module__ for each in ours} == {"tallystick.errors"}
    assert repr(tallystick.TooLate) == "<class 'tallystick.errors.TooLate'>"


@pytest.mark.parametrize(
    "error",
    [
        errors.ConfigurationError("There is no key.", advice="Make one."),
        errors.HoldExhausted(1_000),
        errors.LedgerForked("one", "other"),
        errors.LedgerRestored("one", "other", last_sequence=7, lost=3, decisions="text"),
        errors.OutcomeUnknown(b"bytes", ID, WHOSE, AT),
        errors.BatchInterrupted([BatchPart(range(2), RECEIPT)], "The connection broke."),
        errors.AmbiguousKey(Code.REFERENCE_USED, 0, 0, RECEIPT),
        refused(Code.TOO_LATE, ID),
        as_outcome_unknown(refused(Code.OVERLOADED, ID), Stored(b"bytes", ID, WHOSE, AT, 1)),
        record_refused(Code.INSUFFICIENT_FUNDS, 1, 0, RECEIPT),
        record_refused(Code.LIMIT_EXCEEDED, 1, 0o14, RECEIPT),
        tallystick.LineRefused(LineReason.WINDOW, "The line"),
    ],
    ids=lambda error: type(error).__name__,
)
def test_errors_survive_pickling(error: errors.TallystickError) -> None:
    arrived = ForkingPickler.loads(ForkingPickler.dumps(error))
    assert type(arrived) is type(error)
    assert (str(arrived), arrived.args) == (str(error), error.args)
    assert vars(arrived) == vars(error)
