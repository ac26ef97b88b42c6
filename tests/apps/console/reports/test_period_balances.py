"""A statement's balances, when a call is charged just after the account was read."""

from unittest.mock import Mock

import pytest

from tallystick.statements.invoice import Sum
from tallystick.statements.reports import Selection
from tallystick_console.reports import period_balances

READ_NS = 100
CHARGES = {READ_NS - 1: 5, READ_NS + 1: 20}  # amounts by time


@pytest.mark.parametrize(("paid_elsewhere", "is_shown"), [(0, True), (1, False)])
def test_a_later_call_hides_no_payment_elsewhere(monkeypatch, paid_elsewhere, is_shown):
    def total(_, selection):
        return Sum(charged=sum(x for at_ns, x in CHARGES.items() if at_ns < selection.to_ns))

    monkeypatch.setattr(period_balances, "_total", total)
    client = Mock(now_ns=lambda: READ_NS, history=Mock(return_value=[]))
    client.accounts.get.return_value = Mock(credits_posted=0, debits_posted=5 + paid_elsewhere)
    found = period_balances.read_period_balances(client, Mock(), Selection([]), bytes(16), Mock())
    assert (found is not None) == is_shown
