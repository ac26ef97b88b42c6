"""`tallystick netting`: a window from the first debt to its settlement."""

from unittest.mock import Mock

import pytest
from tests.cli.commands.command_line import Run, cluster, market, run
from tests.tiers import first_in_ci

from tallystick import ConnectionFailed

pytestmark = pytest.mark.thorough

__all__ = ["cluster", "market", "run"]


def _done(run: Run, *lines: str) -> None:
    for line in lines:
        ran = run(*line.split())
        assert ran.exit_code == 0, ran.err


def _join(run: Run) -> None:
    _done(
        run,
        "unit new IOU --exponent 9 --issuer alice --settled-in USD",
        "account open --unit IOU --name tab -k alice",
        "account open --unit IOU --name slate -k bob",
        "netting admit IOU tab 50 IOU -k alice",
        "netting admit IOU slate 50 IOU -k alice",
        "netting join tab till 50 IOU -k alice",
        "netting join slate shop 50 IOU -k bob",
    )


@pytest.mark.usefixtures("market")
def test_netting_commands_close_and_settle_a_window(run: Run) -> None:
    _join(run)
    _done(run, "transfer tab slate 30 IOU -k alice", "transfer slate tab 10 IOU -k bob")
    ran = run("netting", "show", "IOU", "--account", "tab", "-k", "alice")
    assert "window 1    open, gross 40.00 IOU, net 20.00 IOU (50.0 %)" in ran.out
    assert "1\ttab\tslate\t30.00 IOU" in ran.out
    closed = run("netting", "close", "IOU", "-k", "alice")
    assert closed.out.splitlines()[-1].startswith("Closed window 1: gross debts 40.00 IOU")
    failed = run("netting", "fail", "IOU", "tab", "-k", "alice", "--json")
    assert (failed.exit_code, failed.json["error"]["code"]) == (3, "MEMBER_CAN_PAY")
    settled = run("netting", "settle", "IOU", "-k", "alice")
    assert settled.out.splitlines()[-1] == (
        "Settled window 1: 20.00 USD moved, 50.0 % of the gross debts."
    )
    assert run("account", "show", "shop", "-k", "bob", "--json").json["available"] == "20000000000"
    shown = run("netting", "show", "IOU", "-k", "alice", "--json").json
    assert (shown["windows"][0]["gross"], shown["open_window"]) == ("40000000000", 2)


@pytest.mark.usefixtures("market")
def test_insolvent_member_can_be_marked_as_failed(run: Run) -> None:
    _join(run)
    _done(run, "transfer slate tab 10 IOU -k bob", "netting close IOU -k alice")
    refused = run("netting", "settle", "IOU", "-k", "alice")
    assert refused.exit_code == 3
    assert "slate cannot settle" in refused.err
    _done(run, "netting fail IOU slate -k alice", "netting settle IOU -k alice")
    shown = run("netting", "show", "IOU", "-k", "alice").out
    assert "slate\tfailed\t0.00 IOU\t0.00 IOU\t-10.00 IOU" in shown
    assert "window 1    settled, gross 0.00 IOU" in shown


@pytest.mark.usefixtures("market")
def test_netting_show_fails_for_a_non_deferred_unit(run: Run) -> None:
    assert run("netting", "show", "USD", "-k", "alice").exit_code == 1


@pytest.mark.extended
@pytest.mark.usefixtures("market")
def test_a_solvent_members_postponed_debt_is_named_and_can_be_settled(run: Run) -> None:
    _join(run)
    _done(
        run,
        "account open --unit IOU --name third -k bob",
        "account open --unit USD --name cash -k bob",
        "netting admit IOU third 50 IOU -k alice",
        "netting join third cash 50 IOU -k bob",
        "transfer slate tab 30 IOU -k bob",
        "transfer tab third 70 IOU -k alice",
        "netting close IOU -k alice",
    )
    failed = run("netting", "fail", "IOU", "slate", "-k", "alice").out
    assert "slate owes tab 30.00 IOU: slate cannot settle" in failed
    assert "tab owes third 70.00 IOU: without slate, one of the two" in failed
    assert (
        "third is owed 70.00 IOU in window 2" in run("netting", "settle", "IOU", "-k", "alice").out
    )
    assert "third is owed 70.00 IOU" in run("netting", "show", "IOU", "-k", "bob").out
    _done(  # as advised
        run,
        "netting admit IOU tab 70 IOU -k alice",
        "netting join tab till 70 IOU -k alice",
        "netting close IOU -k alice",
        "netting fail IOU slate -k alice",
    )
    assert "70.00 USD moved" in run("netting", "settle", "IOU", "-k", "alice").out


@pytest.mark.extended
@pytest.mark.usefixtures("market")
def test_closing_names_a_disputed_debt(run: Run) -> None:
    _join(run)
    paid = run("transfer", "slate", "tab", "10", "IOU", "-k", "bob", "--json").json
    _done(run, f"dispute open {paid['receipt']['sequence']} 4 IOU -k bob")
    (debt,) = run("netting", "close", "IOU", "-k", "alice", "--json").json["carried_over"]
    assert (debt["amount"], debt["reason"]) == ("4000000000", "the debtor disputes it")


@pytest.mark.usefixtures("market")
def test_a_failed_read_for_the_report_does_not_stop_the_command(run: Run, monkeypatch) -> None:
    _join(run)
    failing = Mock(side_effect=ConnectionFailed("Refused."))
    monkeypatch.setattr("tallystick_cli.commands.netting.carried_debts._read_each_member", failing)
    _done(run, "transfer slate tab 10 IOU -k bob", "netting close IOU -k alice")
    assert "unknown, because" in run("netting", "fail", "IOU", "slate", "-k", "alice").out


@pytest.mark.usefixtures("market")
@pytest.mark.parametrize(
    ("owner", "other"), first_in_ci([("carol", ""), ("bob", "slate"), ("dan", "dan.iou")])
)
def test_the_commands_of_gateway_init_make_its_account_payable(
    run: Run, owner: str, other: str
) -> None:
    _join(run)
    _done(
        run,
        "principal new carol dan",
        "account open dan --unit IOU",
        "account open carol --unit USD",
    )
    init = "gateway init --unit IOU --model chat --upstream http://127.0.0.1:9/v1 --json -k"
    made = run(*init.split(), owner).json
    assert other in made["warning"] if other else made["warning"] is None
    payment = "transfer tab gateway.iou 1 IOU"
    assert run(*payment.split(), "--json").json["error"]["code"] == "NOT_A_MEMBER"
    for command in made["netting_commands"]:
        _done(run, command.removeprefix("tallystick ").replace("MAX_DEBT", "50"))
    _done(run, payment)
