"""The sums and the bill of "Sell GPU time and other usage", on a fake cluster."""

import io
import json
import runpy
import time
from pathlib import Path

import pytest
from tests.cli.commands.command_line import at_once, cluster, run
from tests.client.cluster_profile import open_market
from tests.manual import DOCS

from tallystick import Client

__all__ = ["at_once", "cluster", "run"]
pytestmark = pytest.mark.usefixtures("cloud")

EXAMPLE = DOCS / "examples/gpu_cloud"
CENT = 10**7
SET_UP = (
    "principal new cloud",
    "unit new USD --issuer cloud",
    "account open cloud --unit USD --name revenue",
    "key add billing --scope spend -k cloud",
    "account import customers.csv --unit USD -k cloud",
    "card publish --from prices.csv --provider cloud --in 0 -k cloud",
)


@pytest.fixture
def cloud(at_once, cluster, run, tmp_path):
    del at_once
    Path("customers.csv").write_text("id,balance\nann,120\nbob,0\n")
    Path("prices.csv").write_text((EXAMPLE / "prices.csv").read_text())
    open_market(cluster, run, tmp_path, __name__, SET_UP)


@pytest.fixture
def hour():
    event = {"id": "e1", "customer": "ann", "job": "job-1", "model": "h100"}
    return event | {"usage": {"gpu_second": 3_600}, "ns": time.time_ns()}


@pytest.fixture
def sums(monkeypatch):
    """Runs sums.py, and returns the charges so far and the refused events' IDs."""
    monkeypatch.syspath_prepend(EXAMPLE)

    def run_sums(*events):
        monkeypatch.setattr("sys.stdin", io.StringIO("\n".join(map(json.dumps, events))))
        runpy.run_path(str(EXAMPLE / "sums.py"))["db"].close()
        with Client.from_profile(key="cloud") as client:
            charges = [x.record for x in client.history("revenue") if x.effects]
        failed = Path("failed.jsonl").read_text().splitlines()
        return charges, [json.loads(line)["id"] for line in failed]

    return run_sums


def test_a_sum_has_each_event_once_and_the_time_of_the_earliest(sums, hour):
    early_ns = hour["ns"] - hour["ns"] % 10  # and thus in the same hour as the others
    events = [hour | {"id": f"e{x}", "ns": early_ns + x} for x in (1, 0, 2, 1)]
    sums(*events)
    (charge,), failed = sums(*events)
    assert (charge.amount, charge.occurred_at_ns, failed) == (951 * CENT, early_ns, [])


def test_a_bad_event_is_reported_and_spoils_no_sum(sums, hour):
    changes = [{"usage": {"gpu_second": x}} for x in (-3_600, 0.5, None, "9")]
    changes += [{"usage": {}}, {"ns": float(hour["ns"])}, {"id": None}, {"id": ""}]
    changes += [{"id": "e1", "usage": {"gpu_second": 1}}, {"id": "e1", "customer": "bob"}]
    bad = [hour | {"id": f"bad-{number}"} | each for number, each in enumerate(changes)]
    (charge,), failed = sums(hour, *bad)
    assert (charge.amount, failed) == (317 * CENT, [each["id"] for each in bad])


def test_a_bill_has_the_sales_of_an_account_that_has_only_received(run, monkeypatch):
    with Client.from_profile(key="cloud") as client:
        for payee, seconds in (("revenue", 7_200), ("bob.usd", 3_600)):
            client.payments.meter("ann.usd", payee, model="h100", usage=f"gpu_second={seconds}")
    monkeypatch.setattr("tallystick_cli.commands.bill.cache.FEW_ACCOUNTS", 2)
    assert run("bill", "-k", "cloud", "--json").json["sold"] == {"USD": str(951 * CENT)}
