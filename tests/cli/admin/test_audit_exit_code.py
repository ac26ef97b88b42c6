"""The exit code of `audit` for two ledgers. `test_cross_ledger_audit.py` tests the verdicts."""

from types import SimpleNamespace

import pytest
from tests.cli.commands.command_line import run

from tallystick_admin.commands import audit
from tallystick_admin.cross_ledger_audit.reconcile import Verdict

__all__ = ["run"]  # a fixture


@pytest.mark.parametrize(
    ("verdicts", "code"),
    [
        ((Verdict.ARRIVED, Verdict.UNDER_WAY), 0),
        ((Verdict.NOT_JUDGED, Verdict.ARRIVED), 4),
        ((Verdict.ARRIVED, Verdict.NOT_JUDGED), 4),
        ((Verdict.NOT_JUDGED, Verdict.FAULT), 1),
    ],
)
def test_an_unproved_capture_in_either_direction_does_not_pass(run, monkeypatch, verdicts, code):
    directions = [SimpleNamespace(with_verdict=[each].count) for each in verdicts]
    both = SimpleNamespace(ledgers=[], directions=directions, faults=Verdict.FAULT in verdicts)
    monkeypatch.setattr(audit, "audit_both", lambda *_: both)
    monkeypatch.setattr(audit, "print_crossings", lambda *_, **__: None)
    assert run("audit", ".", ".").exit_code == code
