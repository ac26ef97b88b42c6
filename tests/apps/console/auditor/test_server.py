"""The auditor's console, in its own process, against a real node."""

import json
import re
import shlex
import subprocess
import time
from contextlib import contextmanager
from datetime import UTC

import httpx
import pytest
from tests.apps.console.browsing import text_of
from tests.apps.gateway.processes import TALLYSTICK
from tests.cli.commands.command_line import run

from tallystick_cli.support.options import session
from tallystick_cluster.layout import create_cluster
from tallystick_cluster.manage import start_all, stop_nodes
from tallystick_console.auditor import server as audit
from tallystick_console.auditor.reports import AuditSync, read_audit_log

__all__ = ["run"]

pytestmark = [pytest.mark.cluster, pytest.mark.extended]

STORY = """
principal new city alice bob
unit new USD --issuer city
account open city alice bob --unit USD
issue city.usd 100 USD -k city
issue alice.usd 100 USD -k city
burn city.usd 30 USD -k city
key add auditor --scope audit -k operator
key add inspector --scope audit -k operator
grant make city.usd alice 50 USD --ratio 0.4 -k city
account show alice.usd -k inspector
"""


@pytest.fixture
def layout(tmp_path):
    made = create_cluster(tmp_path / "cluster", node_count=1, now_ns=time.time_ns())
    try:
        start_all(made, 60)
        yield made
    finally:
        stop_nodes(made)


@pytest.fixture
def say(layout, run, monkeypatch):
    monkeypatch.chdir(layout.directory)

    def do(line, exit_code=0):
        ran = run(*shlex.split(line))
        assert ran.exit_code == exit_code, f"{line}: {ran.out}{ran.err}"
        return ran

    for line in STORY.strip().splitlines():
        do(line)
    return do


@contextmanager
def console():
    command = [TALLYSTICK, "console", "audit", "-k", "auditor", "--listen", "127.0.0.1:0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            origin, _, secret = process.stdout.readline().strip().partition("/console/link#")
            with httpx.Client(base_url=f"{origin}/console", headers={"origin": origin}) as browser:
                yield browser, secret
        finally:
            process.terminate()


def test_an_auditor_sees_the_whole_ledger_after_logging_in(say):
    hold = say("reserve alice.usd bob.usd 20 USD -k alice --json").json["hold"]
    sequence = say(f"capture {hold} 10 USD -k bob --json").json["receipt"]["sequence"]
    say(f"refund {sequence} 2.50 USD -k bob")
    for kind, text in ("model", "large"), ("meter", "input"):
        say(f"name add {kind} {text} -k bob")
    quote = say("quote make alice 5 USD --price large:input=1 -k bob --json").json
    (line,) = quote["lines"]
    terms = f"--quote {quote['quote']} --model {line['model']} --used {line['meter']}=1200"
    say(f"meter alice.usd bob.usd 0.0012 USD {terms} -k alice")
    for line in ("credit bob.usd 500 USD -k city", "unit ceiling 700 USD"):
        say(line)
    with console() as (browser, secret):
        for page in audit.PAGES:
            assert browser.get(page.path).headers["location"] == "/console/login"
        assert browser.post("/login", data={"secret": secret}).status_code == 303
        assert (
            "Issuer city Agrees with the ledger Issued 200.00 USD Burned 30.00 USD "
            "Credit used 0.00 USD All balances below zero "
            "In circulation 170.00 USD Issued, less burned, plus credit used "
            "Credit granted 500.00 USD All credit limits, used or not "
            "Money and credit 670.00 USD Issued, less burned, plus credit granted "
            "Ceiling 700.00 USD 30.00 USD left"
        ) in text_of(browser, "/money")
        assert "city alice 50.00 USD 3.00048 USD 46.99952 USD Agrees" in text_of(
            browser, "/subsidies"
        )
        assert "input bob Not stated 1,200 Total 1,200" in text_of(browser, "/usage")
        assert "No usage was recorded" in text_of(browser, "/usage?month=2001-01")
        assert re.search(r"inspector 1 GetAccounts \S*alice\.usd", text_of(browser, "/reads"))
        assert "created unit USD" in text_of(browser, "/operators")
        assert re.search(r"Ready 1 Leader .* days left .* No proposal", text_of(browser, "/nodes"))
        logged = say("trail reads --reader auditor --json -k operator").json["reads"]
        for page in audit.PAGES:
            text_of(browser, page.path)
        assert say("trail reads --reader auditor --json -k operator").json["reads"] == logged


def test_totals_resume_incrementally_and_detect_tampering(say, tmp_path):
    path = tmp_path / "totals"
    with session(None, "auditor") as opened:
        follower = AuditSync(opened, path, UTC)
        follower.update()
        say("issue bob.usd 1 USD -k city")
        before = len(read_audit_log(opened).reads)
        figures = AuditSync(opened, path, UTC).update()
        assert len(read_audit_log(opened).reads) - before <= 9
        assert [(each.supply.totals.issued, each.agrees) for each in figures.money] == [
            (201 * 10**9, True)
        ]
        for amounts, change in zip(follower.totals.amounts.values(), (1, -1), strict=True):
            amounts["credits"] += change
        figures = follower.update()
        assert [each.agrees for each in (*figures.money, *figures.subsidies)] == [False, False]


def test_credit_is_counted_as_by_provider_list(say, tmp_path):
    """Nothing is ever issued in EUR."""
    path = tmp_path / "totals"

    def supplies():
        with session(None, "auditor") as opened:
            return {x.unit.symbol: x.supply for x in AuditSync(opened, path, UTC).update().money}

    for line in (
        "unit new EUR --issuer city",
        "account open city bob --unit EUR",
        "credit city.eur 9 EUR -k city",
        "transfer city.eur bob.eur 4 EUR -k city",
        "credit city.usd 1000 USD -k city",
        "burn city.usd 320 USD -k city",
    ):
        say(line)
    found = supplies()
    assert {x: each.credit_used // 10**9 for x, each in found.items()} == {"USD": 300, "EUR": 4}
    listed = say("provider list --json -k auditor").json["units"]
    assert {x["symbol"]: (int(x["supply"]), int(x["credit_granted"])) for x in listed} == {
        symbol: (each.in_circulation, each.totals.credit_granted) for symbol, each in found.items()
    }

    saved = json.loads(path.read_text())
    del saved["borrowers"]  # as 0.8.0 saved them
    path.write_text(json.dumps(saved))
    assert supplies() == found

    for line in ("unit new GBP --issuer city", "unit ceiling 0 GBP"):
        say(line)
    assert supplies()["GBP"].ceiling == 0


def test_a_wrong_key_or_option_is_refused_at_the_start(say, layout):
    for key in "operator", "city":
        refused = say(f"console audit -k {key} --listen 127.0.0.1:0", exit_code=1)
        assert "needs an AUDIT key" in refused.err
    for option, message in {
        "--listen 80": "Invalid address",
        "--listen 127.0.0.1:99999": "Failed to listen",
        "--url audit": "Invalid URL",
    }.items():
        assert message in say(f"console audit -k auditor {option}", exit_code=6).err
    assert not (layout.directory / "tallystick-audit").exists()
