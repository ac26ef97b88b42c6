"""A channel's payee sees the terms that the payer chose."""

import re

import pytest
from tests.cli.commands.command_line import Run, cluster, market, run

__all__ = ["cluster", "market", "run"]


@pytest.mark.thorough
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


@pytest.mark.usefixtures("market")
def test_check_passes_only_a_voucher_that_the_channel_would_pay(run: Run) -> None:
    channel, other = (run("channel", "open", "till", "shop", "1 USD", "--json").json for _ in "ab")

    def check(amount: str, *more: str) -> int:
        voucher = run("channel", "voucher", channel["channel"], amount, "-k", "alice", *more).out
        return run("channel", "check", voucher.strip(), "-k", "bob").exit_code

    assert [check("1 USD"), check("1.000000001 USD")] == [0, 1]
    assert check("1 USD", "--channel-key", other["key_file"]) == 2
    for party in ("alice", "bob"):
        assert run("channel", "close", channel["channel"], "-k", party).exit_code == 0
        assert check("1 USD") == 1
