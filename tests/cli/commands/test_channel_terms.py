"""A channel's payee sees the terms that the payer chose."""

import re

import pytest
from tests.cli.commands.command_line import Run, cluster, market, run

pytestmark = pytest.mark.thorough

__all__ = ["cluster", "market", "run"]


@pytest.mark.usefixtures("market")
@pytest.mark.parametrize("seconds", [600, 3600])
def test_show_has_the_challenge_period_deposit_and_deadline(run: Run, seconds: int) -> None:
    opening = f"channel open till shop 10 USD --seconds {seconds} -k alice --json"
    channel = run(*opening.split()).json["channel"]
    shown = run("channel", "show", channel, "-k", "bob").out
    assert re.search(rf"deposit +10.00 USD\nchallenge period +{seconds} s", shown)
    assert ("worthless" in shown) == (seconds < 3600)
    voucher = run("channel", "voucher", channel, "25", "USD", "-k", "alice").out.strip()
    run("channel", "redeem", voucher, "-k", "bob")
    run("channel", "top-up", channel, "20", "USD", "-k", "alice")
    run("channel", "close", channel, "-k", "alice")
    shown = run("channel", "show", channel, "-k", "bob").out
    assert re.search(r"redeem before +20.* UTC", shown)
    assert "exceeded the deposit by 15.00 USD. Redeem it again" in shown
    assert "received 15.00 USD" in run("channel", "redeem", voucher, "-k", "bob").out
