"""Setting up an internal marketplace from its plan is idempotent, even after failures."""

import time
from collections.abc import Callable
from pathlib import Path

import pytest
from tests.cli.commands.command_line import Run, cluster, run
from tests.client.fake_node import FakeCluster

from tallystick import Client, Receipt, Signer
from tallystick.errors import ConfigurationError, ConnectionFailed
from tallystick.marketplace import PLAN_FILE, TEMPLATE, Journal, read_plan
from tallystick_ledger.records import NameKind

pytestmark = pytest.mark.thorough

__all__ = ["cluster", "run"]  # fixtures

SMALL = """
[names]
meters = ["input"]

[units.USD]
decimals = 2

[labs]
names = ["lab"]

[business-units]
names = ["buyer"]
budgets = { USD = "10.50" }
"""
# market, treasury, lab, buyer; USD; three keys; two accounts; one budget; two names
JOURNALED = 4 + 1 + 3 + 2 + 1
STEPS = JOURNALED + 2


@pytest.fixture
def plan(cluster: FakeCluster, tmp_path: Path) -> Path:
    del cluster
    path = tmp_path / PLAN_FILE
    path.write_text(SMALL)
    return path


def test_template_parses_as_a_valid_plan(tmp_path: Path) -> None:
    path = tmp_path / PLAN_FILE
    path.write_text(TEMPLATE)
    read = read_plan(path)
    assert read.units == {"USD": 9, "TOKEN": 0}
    assert read.budgets == {"USD": 1_000 * 10**9, "TOKEN": 50_000_000}
    assert "input" in read.names[NameKind.METER]
    assert read.principals[:2] == ("market", "treasury")
    assert len(read.labs) == len(read.business_units) == 2


@pytest.mark.parametrize(
    ("old", "new", "told"),
    [
        ("[names]", "[names", "line 2, column 7"),
        ("meters =", "words =", "line 3: names.words is unknown"),
        ("meters =", "meter =", "line 3: names.meter is unknown; did you mean meters?"),
        ('["input"]', "[7]", "line 3: names.meters[0] must be a string in quotes, not 7"),
        ('["input"]', '"input"', 'line 3: names.meters must be a list: ["input"]'),
        ('["input"]', '["in\\u0000put"]', "line 3: names.meters[0] cannot be registered"),
        ("decimals = 2", "decimals = 19", "line 6: units.USD.decimals must be less than"),
        ("decimals = 2", "decimals = 2.0", "line 6: units.USD.decimals must be a whole number"),
        ("decimals = 2", 'decimals = "2"', "line 6: units.USD.decimals must be a whole number"),
        ("decimals = 2", "decimals = true", "line 6: units.USD.decimals must be a whole number"),
        ("decimals = 2", "", "line 5: units.USD.decimals is missing"),
        ("[units.USD]", "[units.usd]", "line 5: units.usd must have a symbol"),
        ('"10.50"', "10.50", "line 13: business-units.budgets.USD must be an amount in quotes"),
        ('"10.50"', '"10.505"', "line 13: business-units.budgets.USD is not a valid amount"),
        ('"10.50"', '"-1"', "is negative"),
        ('"10.50"', '"1,000"', "use a point for decimals"),
        ('"10.50"', '"10 EUR"', "line 13: business-units.budgets.USD"),
        ("USD =", "EUR =", "line 13: business-units.budgets.EUR uses a unit that"),
        (
            "budgets =",
            "budget =",
            "line 13: business-units.budget is unknown; did you mean budgets",
        ),
        ('["buyer"]', '["lab"]', "duplicate principal name lab"),
        ('["buyer"]', '["Buyer 1"]', "line 12: business-units.names[0] must be 1 to 32 characters"),
        ("[labs]", "[shops]", "line 8: shops is unknown"),
        ("[units.USD]", "[unit.USD]", "line 5: unit is unknown; did you mean units?"),
        (SMALL, "", "units is missing"),
    ],
)
def test_invalid_plan_error_names_the_file(tmp_path: Path, old: str, new: str, told: str) -> None:
    path = tmp_path / PLAN_FILE
    path.write_text(SMALL.replace(old, new))
    with pytest.raises(ConfigurationError) as caught:
        read_plan(path)
    assert told in caught.value.message
    assert PLAN_FILE in caught.value.message
    assert ".." not in str(caught.value)


def test_plan_file_tolerates_editor_formatting(tmp_path: Path) -> None:
    path = tmp_path / PLAN_FILE
    path.write_text(SMALL)
    plan = read_plan(path)
    assert plan.budgets == {"USD": 1_050}
    path.write_bytes(SMALL.replace("\n", "\r\n").encode("utf-16"))
    assert read_plan(path) == plan
    for budget in ("1,050.00", "1050", "1 050 USD"):
        path.write_text(SMALL.replace('"10.50"', f'"{budget}"'))
        assert read_plan(path).budgets == {"USD": 105_000}
    path.write_text(SMALL.replace('"10.50"', "1050"))
    assert read_plan(path).budgets == {"USD": 105_000}


def test_plan_cannot_change_a_units_decimals(run: Run, plan: Path, cluster: FakeCluster) -> None:
    assert run("marketplace", "set-up").exit_code == 0
    more = SMALL.replace("decimals = 2", "decimals = 9").replace('["buyer"]', '["buyer", "late"]')
    plan.write_text(more)
    before = len(cluster.ledger.state.accounts)
    refused = run("marketplace", "set-up")
    assert refused.exit_code == 6
    assert "registered with 2" in refused.err
    assert len(cluster.ledger.state.accounts) == before  # and no budget in different minor units
    plan.write_text(more.replace("decimals = 9", "decimals = 2"))
    assert run("marketplace", "set-up").exit_code == 0
    assert run("unit", "list", "--json").json["units"][0]["exponent"] == 2


@pytest.mark.usefixtures("plan")
def test_plan_cannot_reuse_an_address_book_name(run: Run, cluster: FakeCluster) -> None:
    assert run("account", "add", "lab.USD", "ab" * 16).exit_code == 0
    before = len(cluster.ledger.state.principals)
    refused = run("marketplace", "set-up")
    assert refused.exit_code == 2
    assert "lab.USD is already in the address book" in refused.err
    assert len(cluster.ledger.state.principals) == before


@pytest.mark.usefixtures("plan")
def test_setup_is_idempotent(run: Run) -> None:
    first = run("marketplace", "set-up", "--json")
    assert first.exit_code == 0, first.err
    assert len(first.json["made"]) == STEPS
    again = run("marketplace", "set-up", "--json").json
    assert again["made"] == []
    assert again["accounts"] == first.json["accounts"]
    shown = run("account", "show", "buyer.USD", "-k", "buyer.spend", "--json").json
    assert shown["available"] == "1050"
    providers = run("name", "list", "provider", "-k", "lab", "--json").json["names"]
    assert [each["text"] for each in providers] == ["lab"]
    paid = run("transfer", "buyer.USD", "lab.USD", "1.25", "USD", "-k", "buyer.spend")
    assert paid.exit_code == 0, paid.err


def test_extended_plan_creates_only_the_additions(run: Run, plan: Path) -> None:
    before = run("marketplace", "set-up", "--json").json
    plan.write_text(SMALL.replace('["buyer"]', '["buyer", "second"]'))
    after = run("marketplace", "set-up", "--json").json
    assert after["made"] == [
        "principal second",
        "key second.spend",
        "account second.USD",
        "budget second.USD",
    ]
    assert before["principals"].items() <= after["principals"].items()


class Cut:
    """Cuts the connection during one submit call. That envelope may or may not arrive."""

    def __init__(self, call: int, *, arrives: bool) -> None:
        self.calls_left = call
        self.arrives = arrives
        self.submit = Client.submit

    def method(self) -> Callable[..., Receipt]:
        """Returns a replacement for `Client.submit`."""

        def submit(client: Client, envelope: bytes, *, signer: Signer) -> Receipt:
            self.calls_left -= 1
            if self.calls_left or self.arrives:
                receipt = self.submit(client, envelope, signer=signer)
            if not self.calls_left:
                raise ConnectionFailed("The connection was cut.")
            return receipt

        return submit


@pytest.mark.parametrize("arrives", [False, True])
@pytest.mark.usefixtures("plan")
def test_interrupted_setup_resumes_without_duplicates(
    cluster: FakeCluster, run: Run, monkeypatch: pytest.MonkeyPatch, arrives: bool
) -> None:
    failures = 0
    while True:
        with monkeypatch.context() as patch:
            # From the second run on, the first call resends the envelope that was cut off before.
            cut = Cut(2 if failures else 1, arrives=arrives)
            patch.setattr(Client, "submit", cut.method())
            ran = run("marketplace", "set-up", "--json")
        if ran.exit_code == 0:
            break
        assert ran.exit_code == 5
        failures += 1
    assert failures == JOURNALED
    assert len(cluster.ledger.state.accounts) == 3  # the issuance account, and one each
    shown = run("account", "show", "buyer.USD", "-k", "buyer.spend", "--json").json
    assert shown["available"] == "1050"
    assert run("marketplace", "set-up", "--json").json["made"] == []


@pytest.mark.usefixtures("plan")
def test_expired_setup_step_is_resubmitted(
    cluster: FakeCluster, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TALLYSTICK_VALID_FOR_S", "0.2")
    with monkeypatch.context() as patch:
        cut = Cut(1, arrives=False)
        patch.setattr(Client, "submit", cut.method())
        assert run("marketplace", "set-up").exit_code == 5
    monkeypatch.delenv("TALLYSTICK_VALID_FOR_S")
    # Log time is past the envelope's life.
    cluster.ledger.clock = lambda: time.time_ns() + 10**9  # type: ignore[assignment]
    ran = run("marketplace", "set-up", "--json")
    assert ran.exit_code == 0, ran.err
    assert len(ran.json["made"]) == STEPS


def test_a_budget_of_zero_is_no_budget(run: Run, plan: Path) -> None:
    plan.write_text(SMALL.replace('"10.50"', '"0"'))
    assert len(run("marketplace", "set-up", "--json").json["made"]) == STEPS - 1


def test_journal_file_is_owner_only(tmp_path: Path) -> None:
    journal = Journal(tmp_path / "journal")
    journal.note("issue", b"envelope", b"", done=False)
    assert journal.path.stat().st_mode & 0o077 == 0


def test_corrupt_journal_stops_setup(run: Run, plan: Path) -> None:
    plan.with_name("marketplace.journal.json").write_text("{")
    assert run("marketplace", "set-up").exit_code == 6


def test_marketplace_template_creates_genesis_and_plan(run: Run, tmp_path: Path) -> None:
    made = run("genesis", "new", "market", "--template", "marketplace", "--json")
    assert made.exit_code == 0, made.err
    assert (tmp_path / "market" / PLAN_FILE).read_text() == TEMPLATE
    assert len(made.json["nodes"]) == 3
    shown = run("genesis", "show", "market/genesis.bin", "--json").json
    assert shown["ledger_id"] == made.json["ledger_id"]
    assert (tmp_path / "market" / "tallystick.toml").exists()
    again = run("genesis", "new", "market", "--template", "marketplace")
    assert again.exit_code == 6
    assert run("genesis", "new", "genesis2.bin").exit_code == 2
