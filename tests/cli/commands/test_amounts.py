"""Amounts on the command line: units and rejections."""

import re
import time
from collections.abc import Iterator
from typing import Any
from unittest.mock import Mock

import pytest
from tests.cli.commands.command_line import Run, cluster, market, run

from tallystick import Client
from tallystick.errors import ConnectionFailed, CorrectionTooLate, InvalidArgument
from tallystick.transport.unconfirmed_refusals import as_outcome_unknown
from tallystick_cli.command_table import entries, load
from tallystick_ledger.codes import Code

__all__ = ["cluster", "market", "run"]

PAY = ["transfer", "till", "shop"]


@pytest.mark.thorough
@pytest.mark.usefixtures("market")
def test_an_amount_of_another_unit_is_refused_everywhere(run: Run) -> None:
    assert run(*["unit", "new", "EUR", "--exponent", "2", "--issuer", "bob"]).exit_code == 0
    paid = run(*PAY, "10 USD", "--json").json["receipt"]["sequence"]
    hold = run("reserve", "till", "shop", "5 USD", "--json").json["hold"]
    channel = run("channel", "open", "till", "shop", "5 USD", "--json").json["channel"]
    for line, holder in (
        (f"refund {paid} 5 EUR", f"Record {paid} paid USD"),
        (f"dispute open {paid} 3 EUR", f"Record {paid} paid USD"),
        (f"capture {hold} 1 EUR", "The account shop holds USD"),
        (f"channel voucher {channel} 1 EUR", "The channel is in USD"),
        (f"channel top-up {channel} 1 EUR", "The channel is in USD"),
        ("limit set 1 EUR --of-account till", "The account till holds USD"),
        ("credit shop 1 EUR", "The account shop holds USD"),
        ("mandate give till bob 9 USD --each 1EUR", "The account till holds USD"),
        ("grant make till bob 9 USD --cap 1EUR", "The account till holds USD"),
    ):
        refused = run(*line.split())
        assert (refused.exit_code, refused.out) == (2, ""), line
        assert f"{holder}, not EUR." in refused.err, refused.err
    assert "Refunded 5.00 USD" in run("refund", str(paid), "5 USD").out


@pytest.mark.usefixtures("market")
def test_leaders_refusal_of_a_refund_is_final_if_the_payment_is_proved_old(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    paid = str(run(*PAY, "10 USD", "--json").json["receipt"]["sequence"])
    refusal = as_outcome_unknown(
        CorrectionTooLate(Code.CORRECTION_TOO_LATE, 0, 0, Mock(sequence=0, record_count=1)),
        Mock(envelope_id=bytes(16), envelope=bytes(1)),
    )
    monkeypatch.setattr(Client.payments, "refund", Mock(side_effect=refusal))
    old, recent = (Mock(timestamp_ns=time.time_ns() - x * 86_400 * 10**9) for x in (92, 1))
    for proof, code in ((old, 3), (recent, 4), (ConnectionFailed("Nobody signed."), 4)):
        monkeypatch.setattr(Client.proofs, "receipt", Mock(side_effect=[proof]))
        ran = run("refund", paid, "5 USD")
        assert (ran.exit_code, "resolve()" in ran.err) == (code, code == 4), ran.err


@pytest.mark.usefixtures("market")
def test_ambiguous_amount_is_rejected_and_moves_no_money(run: Run) -> None:
    for typed in ("12.00", "12.50", "1,000", "-5", "$5", "1e3", "10 usd"):
        refused = run(*PAY, *typed.split())
        assert (refused.exit_code, refused.out) == (2, "")
        assert repr(typed) in refused.err
    assert "100.00 USD" in run("account", "show", "till").out


@pytest.mark.usefixtures("market")
def test_amount_option_defaults_to_the_unit_of_the_main_amount(run: Run) -> None:
    give, make = ["mandate", "give", "till", "bob"], ["grant", "make", "till", "bob"]
    for words in (["--each", "5"], ["--each", "5 USD"], ["--each", "5USD"], ["--each", "5", "USD"]):
        for amount in (["50", "USD"], ["50USD"]):
            given = run(*give, *amount, *words, "--json").json
            assert (given["cap"], given["cap_each"]) == ("50000000000", "5000000000"), words
    assert run(*make, "9 USD", "--cap", "2.50", "--json").json["cap"] == "2500000000"
    steps = run(*make, "9 USD", "--cap", "2500000000")
    assert (steps.exit_code, "exceeds AMOUNT" in steps.err) == (2, True)


@pytest.mark.extended
@pytest.mark.usefixtures("market")
def test_rejection_message_includes_advice(run: Run) -> None:
    paid = str(run(*PAY, "10 USD", "--json").json["receipt"]["sequence"])
    assert run("reserve", "till", "shop", "60 USD").exit_code == 0
    for line, said in (
        (f"refund {paid} 1 USD -k alice", f"tallystick dispute open {paid} AMOUNT"),
        ("transfer shop till 11 USD", "shop has 10.00 USD available, 11.00 USD is needed."),
        ("transfer till shop 31 USD", "31.00 USD is needed. Another 60.00 USD is on hold."),
        ("issue till 1 USD -k bob", "USD belongs to alice; the key bob cannot sign for it."),
    ):
        refused = run(*line.split())
        assert refused.exit_code == 3
        assert said in refused.err, refused.err
        assert "Record 0" not in refused.err
    unknown = run("refund", "9999", "1 USD", "-k", "bob")
    assert (unknown.exit_code, "Cannot determine the unit" in unknown.err) == (2, True)
    assert "Available keys: alice, bob, operator" in run("dispute", "list").err


@pytest.mark.usefixtures("market")
def test_an_amount_without_a_unit_is_refused_with_both_spellings(run: Run, market: Any) -> None:
    paid = run(*PAY, "10 USD", "--json").json["receipt"]["sequence"]
    hold = run("reserve", "till", "shop", "5 USD", "--json").json["hold"]
    channel = run("channel", "open", "till", "shop", "5 USD", "--json").json["channel"]
    before = len(market.ledger.log)
    for line in (
        "transfer till shop 12 --yes",
        "issue till 12 --unit USD",
        "burn till 12",
        "credit till 12",
        "reserve till shop 12",
        "mandate give till bob 12",
        "grant make till bob 0 --cap 12",
        "limit set 12 --of-account till",
        f"capture {hold} 12",
        f"refund {paid} 12",
        f"dispute open {paid} 12",
        f"channel voucher {channel} 12",
        f"channel top-up {channel} 12",
    ):
        refused = run(*line.split())
        spellings = re.findall(r"[\d.]+ USD", refused.err)
        assert (refused.exit_code, spellings) == (2, ["12 USD", "0.000000012 USD"]), line
    assert len(market.ledger.log) == before
    assert [run(*PAY, x, "--json").json["amount"] for x in spellings] == ["12000000000", "12"]
    with Client.from_profile(key="alice") as client, pytest.raises(InvalidArgument):
        client.read_amount("12")


@pytest.mark.usefixtures("market")
def test_zero_and_amounts_without_decimals_need_no_unit(run: Run) -> None:
    assert run("credit", "till", "0", "--json").json["amount"] == "0"
    assert run("unit", "new", "JPY", "--exponent", "0", "--issuer", "alice").exit_code == 0
    assert run("account", "open", "bob", "--unit", "JPY", "--name", "yen").exit_code == 0
    assert run("issue", "yen", "12", "--json").json["amount"] == "12"


ENDLESS = (
    "reserve till shop 1USD --seconds inf",
    "reserve till shop 1USD --seconds 1e300",
    "channel open till shop 1USD --seconds inf",
    "mandate give till bob 1USD --days inf",
    "grant make till bob 1USD --days nan",
    "grant make till bob 1USD --ratio nan",
    "grant make till bob 1USD --ratio inf",
    "key add more --scope read --days inf",
    "key recover more --days nan",
    f"refund {10**30} 1USD",
    f"transfer till shop {'9' * 5000}",
    f"issue till {2**128}",
)


@pytest.mark.usefixtures("market")
def test_huge_number_is_rejected_with_a_short_error(run: Run) -> None:
    for line in ENDLESS:
        refused = run(*line.split(), "-k", "alice")
        assert refused.exit_code == 2, refused.err
        assert len(refused.err) < 1_000


@pytest.mark.extended
def test_help_shows_readable_type_names() -> None:
    labels = {each for name in entries() for each in _types(load(name))}
    assert {"<text>", "<number>", "<path>"} <= labels
    assert not [each for each in labels if re.match(r"<(list|str|int|float|%)", each)]


def _types(command: Any) -> Iterator[str]:
    for each in getattr(command, "commands", {}).values():
        yield from _types(each)
    for param in command.get_params(command.context_class(command)):
        yield param.display_type(None)
