"""Support finds a job's charges by its tag, and sees when each usage happened."""

import time
from pathlib import Path

import pytest
from tests.cli.commands.command_line import at_once, cluster, market, run
from tests.client.resources.gpu_cloud import PRICES

from tallystick import Client, InvalidArgument, UsageEvent
from tallystick.texts.timestamps import format_instant

__all__ = ["at_once", "cluster", "market", "run"]
pytestmark = pytest.mark.usefixtures("market", "at_once")


@pytest.fixture
def do(run):
    def succeed(line):
        ran = run(*line.split(), "--json")
        assert ran.exit_code == 0, ran.out + ran.err
        return ran.json

    return succeed


@pytest.fixture
def card(do):
    Path("prices.csv").write_text(PRICES)
    return do("card publish --from prices.csv --provider bob --in 0 -k bob")["cards"][0]["card"]


@pytest.mark.thorough
def test_a_tag_finds_a_jobs_charges_and_the_captures_of_its_holds(do, run, card):
    found, model = {}, f"--card {card} --model h100 -k alice"
    for job in ("job-1", "job-2"):
        hold = do(f"reserve till shop 5 USD {model} --tag {job}")
        capture = do(f"capture {hold['hold']} --usage gb_hour=730 --final -k bob")
        charge = do(f"meter till shop {model} --usage gpu_second=60 --tag {job} --reference job-1")
        found[job] = [each["receipt"]["sequence"] for each in (charge, capture, hold)]
    for account in ("till", "shop"):
        for job, expected in found.items():
            listed = do(f"history {account} --tag {job}")["records"]
            assert [each["sequence"] for each in listed] == expected
    for wrong in (
        "history till --tag 0",
        "history till --tag job-1 --reference job-1",
        "reserve till shop 5 USD --tag job-1",
        f"reserve till shop 5 USD {model} --tag job-1 --end-user {'7' * 32}",
    ):
        assert run(*wrong.split(), "--json").json["error"]["code"] == InvalidArgument.code


@pytest.mark.thorough
def test_a_charge_deep_in_a_batch_is_shown_with_its_time_of_use(do, run, card):
    del card
    do("account open bob --unit USD")
    used_ns = time.time_ns()
    events = [UsageEvent(x, "till", "h100", {"gb_hour": x}, used_ns) for x in range(1, 31)]
    with Client.from_profile(key="alice") as alice:
        rows = alice.payments.meter_many(events, "bob.USD").rows
    used = f"used {format_instant(used_ns)} UTC"
    for key in ("alice", "bob"):
        shown = run("show", str(rows[24].sequence), "-k", key).out
        assert (shown.count(" gb_hour"), "25 gb_hour" in shown, used in shown) == (1, True, True)
    in_tokyo = run("history", "till", "-n", "1", "--zone", "Asia/Tokyo").out
    assert f"used {format_instant(used_ns + 9 * 3_600 * 10**9)} Asia/Tokyo" in in_tokyo
