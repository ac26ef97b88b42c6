"""A real shop whose clock jumps, and a shop that grows old."""

import shutil
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import islice

import pytest
from tests.apps.console.conftest import eventually
from tests.cluster.shifted_shop import DAY_S, ShiftedShop

from tallystick import Client, ReferenceUsed
from tallystick_cluster.certificate_dates import read_validities
from tallystick_cluster.shop.backup_files import BackupFiles
from tallystick_gateway.billing.hold_journal import Journal
from tallystick_gateway.problems.seller_problems import ProblemKind
from tallystick_gateway.store import audit_log
from tallystick_gateway.store.directory import journal_path
from tallystick_gateway.store.schema import LOGINS

pytestmark = [pytest.mark.cluster, pytest.mark.extended]
ANY_CLOCK = {"TALLYSTICK_RAFT__LEAD_WITH_ANY_CLOCK": "true"}
RENEWALS = {ProblemKind.CERTIFICATE_DUE, ProblemKind.AUTHORITY_DUE}


@pytest.fixture
def place(tmp_path):
    with closing(ShiftedShop(tmp_path)) as made:
        yield made


def check_that_a_daily_budget_resets(place, amount):
    place.run(f"gateway customer budget ann --daily '{amount:f} USD'")
    eventually(lambda: not place.sell())
    with place.call() as reply:
        assert "daily" in reply.read().decode()
    place.pass_days(1)
    eventually(place.sell)
    place.run("gateway customer budget ann --daily '5 USD'")


def check_that_a_lasting_step_leaves_no_call_unpaid(place, model):
    before = place.available()
    place.set_error(40)
    before -= place.sell()  # so the node and the gateway have seen the step
    seen_s = time.monotonic()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(model, "stops_at", 2)
        with place.call(stream=True) as running:
            lines = running.iter_lines()
            assert any("w0" in each for each in lines)
            place.pass_days((510 - (time.monotonic() - seen_s)) / DAY_S)
            ending = "".join(islice(lines, 100))
    assert "hold_expired" in ending
    assert not place.sell()
    eventually(lambda: not Journal(journal_path(place.shop.gateway, 0)).open_holds)
    place.pass_days(91 / DAY_S)
    costs = []
    eventually(lambda: costs.append(place.sell()) or costs[-1])
    assert 0 < before - costs[-1] - place.available() < 10 * costs[-1]


@pytest.mark.timeout(600)
def test_jumps_under_traffic_leave_no_trace_and_a_lasting_step_is_accepted(place, model):
    def pay_once():
        with Client.from_profile(place.shop.directory, key=place.home / "safe/float.key") as client:
            client.payments.transfer("float.USD", "ann.USD", 10**9, idempotency_key="bonus")

    def call():
        while not stop.wait(0.1):
            costs.append(place.sell())

    place.open(model.url, "--backup backup")
    place.run("gateway customer budget ann --daily '5 USD'")
    pay_once()
    before, costs, stop = place.available(), [], threading.Event()
    node_log = place.shop.directory / "node-1/node.log"
    files = BackupFiles.of_shop(place.shop.state)
    with ThreadPoolExecutor() as threads, place.database() as database:
        traffic, logins = threads.submit(call), database.rows(LOGINS)
        try:
            for days in (2, 200, 730):
                place.set_error(days)
                eventually(lambda: ProblemKind.CLOCK_JUMP in place.problems())
                eventually(lambda: "has jumped" in node_log.read_text())
                if days == 730:  # commands that start now, and a round of the backup
                    assert "jumped 730.0 days" in place.run("gateway status", check=False)
                    assert "wrong_clock" in place.run("status -k auditor.key")
                    place.run("console link seller")
                    linked_ns = place.now_ns()
                    eventually(lambda x=linked_ns: place.shop.progress.complete_ns > x)
                assert files.read_heartbeat().time_ns <= place.now_ns()
                place.set_error(0)
                eventually(lambda: [*place.problems()] == [ProblemKind.NODE_CLOCK])
        finally:
            stop.set()
        traffic.result()
        assert logins[0] in database.rows(LOGINS)
        assert max(each.time for each in audit_log.page(database, 100)) <= database.now_s()
    assert files.newest_copy().header.time_ns <= place.now_ns()
    with place.shop.auditor() as client:
        assert client.status().log_time_ns <= place.now_ns()
        with pytest.raises(ReferenceUsed):
            pay_once()
        eventually(lambda: place.available() == before - sum(costs) < before)
        check_that_a_daily_budget_resets(place, sum(costs))
        check_that_a_lasting_step_leaves_no_call_unpaid(place, model)
        assert client.status().log_time_ns > place.now_ns() + 39 * DAY_S * 10**9


@pytest.mark.parametrize(
    ("years", "max_days"),
    [(2.3, 360), pytest.param(11, 55, marks=pytest.mark.timeout(2_400))],
    ids=["sample", "full"],
)
def test_a_seller_who_follows_the_list_keeps_selling(place, model, years, max_days):
    """The sample looks at the list only once a year, and 59 days before each expiry."""
    place.open(model.url, "--time-zone Europe/Berlin" + " --backup backup" * (max_days < 60))
    end_ns, cured = place.now_ns() + years * 366 * DAY_S * 10**9, []
    while place.now_ns() < end_ns:
        days_left = (read_validities(place.shop.layout)[1].ends_s - place.now_ns() / 1e9) / DAY_S
        assert days_left > 60
        place.pass_days(max_days if max_days < 60 else min(max_days, days_left - 59))
        eventually(place.sell)
        while due := [x for kind, x in place.problems().items() if kind in RENEWALS]:
            with place.keys():
                place.follow(due[0])
            cured.append(due[0].kind)
            place.pass_days(600 / DAY_S)
            assert len(cured) < 10
    assert (len(cured), cured.count(ProblemKind.AUTHORITY_DUE)) == (
        (6, 1) if years > 10 else (1, 0)
    )
    eventually(lambda: not place.problems())
    place.close()
    place.pass_days(40)
    assert place.start(), place.output
    eventually(place.sell)


@pytest.mark.timeout(600)
@pytest.mark.parametrize("is_lost", [False, True], ids=["kept", "lost"])
def test_a_shop_that_was_off_for_eleven_years_says_how_to_start(place, model, is_lost):
    place.open(model.url, "--backup backup")
    place.close()
    place.pass_days(11 * 366)
    if is_lost:
        shutil.rmtree(place.shop.directory)
        place.shop.directory.mkdir()
    options = "--restore backup --yes" * is_lost
    with place.keys():
        assert not place.start(options)
        assert ("expired at" in place.output, "--restore" in place.output) == (True, False)
        place.follow(place.output)
        assert not place.start(options)
        assert ("ANY_CLOCK=true" in place.output, "--restore" in place.output) == (True, False)
        assert place.start(options, **ANY_CLOCK), place.output
    eventually(place.sell)
    assert "has survived" not in " ".join(map(str, place.problems().values()))
    eventually(lambda: place.shop.progress.complete_ns > place.now_ns() - DAY_S * 10**9)
