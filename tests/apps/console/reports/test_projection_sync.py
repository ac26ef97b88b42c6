"""A console that keeps its projection while the ledger is restored from an older backup."""

import json
import re
import shutil
import sqlite3
import subprocess
from contextlib import closing
from datetime import UTC

import pytest
from tests.apps.console.browsing import Visitor, steps, table, text_of, tile
from tests.apps.console.conftest import eventually
from tests.apps.gateway.monitoring.cures import cured, words_of
from tests.apps.gateway.processes import TALLYSTICK

from tallystick_cli.support.options import session
from tallystick_cluster.layout import ClusterLayout
from tallystick_cluster.manage import start_all, stop_nodes
from tallystick_console.auditor.reports import AuditSync
from tallystick_console.auditor.server import PAGES as AUDITORS_PAGES
from tallystick_console.reports.projection_sync import FILE_NAME
from tallystick_gateway.problems.seller_problems import ProblemKind
from tallystick_node.admin.key_backup import back_up_keys

pytestmark = pytest.mark.extended


@pytest.fixture(scope="module", autouse=True)
def no_commission():
    """Collecting it would use sequence numbers at unpredictable times."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("tests.apps.console.conftest.COMMISSION", "0")
        yield


def command(shop, *arguments) -> bytes:
    return subprocess.check_output([TALLYSTICK, *arguments], cwd=shop.hub.home)


def audited_output_tokens(shop) -> int:
    with session(shop.hub.home, "auditor") as opened:
        figures = AuditSync(opened, shop.hub.home / "totals.json", UTC).update()
    return sum(each["output"] for month in figures.usage.values() for each in month.values())


def advance(shop, to: int = 0) -> int:
    """Uses up sequence numbers until `to` is the next one, and returns the next one."""
    client = shop.hub.client
    while (following := shop.run(client.status()).next_sequence) < to:
        shop.run(client.accounts.open("USD", signer=shop.hub.issuer))
    return following


def form_of(visitor, number: int) -> dict[str, str]:
    return dict(re.findall(r'hidden" name="(\w+)" value="(\w+)"', visitor.page(f"/calls/{number}")))


def call_once_reachable(shop, key: str, **fields) -> int:
    """A gateway refuses calls, without any record, until it notices that the ledger is back."""
    responses = []

    def is_admitted() -> bool:
        responses.append(shop.chat(key, **fields))
        return responses[-1].status_code != 503

    eventually(is_admitted)
    assert responses[-1].is_success, responses[-1].text
    number, visitor = responses[-1].json()["tallystick"]["receipt"], shop.visit(key)
    eventually(lambda: visitor.get(f"/calls/{number}").status_code == 200)
    return number


@pytest.fixture(scope="module")
def reused(shop, tmp_path_factory):
    """Returns a number that was ann's refunded call at lab-a, and is now bob's call at lab-b."""
    keys = {name: shop.customer(name) for name in ("ann", "bob")}
    for name, provider in (("ann", "lab-a"), ("bob", "lab-b")):  # a first call has more records
        shop.call(keys[name], provider=provider)
    backup, node = tmp_path_factory.mktemp("restore") / "backup", shop.hub.home / "node-1"
    command(shop, "key", "add", "auditor", "--scope", "audit")
    command(shop, "backup", backup, "-k", "auditor")
    start = advance(shop, advance(shop) + 20)
    number = shop.call(keys["ann"], provider="lab-a")
    shop.run(shop.hub.client.payments.refund(number, 7, signer=shop.hub.labs["lab-a"].owner))
    seller = shop.staff("seller")
    eventually(lambda: len(table(seller.page("/calls"), "Calls")) == 4)
    ann = shop.visit(keys["ann"])
    forms = {"refund": form_of(seller, number), "dispute": form_of(ann, number)}
    assert ann.post(f"/calls/{number}/dispute", amount="0.000000001").status_code == 303
    forms["answer"] = form_of(seller, number)
    shop.run(shop.hub.join("late", (1, 1)))  # the restore loses its key and its account
    eventually(lambda: shop.chat(keys["ann"], provider="late").is_success)
    eventually(lambda: len(table(seller.page("/calls"), "Calls")) == 5)
    assert audited_output_tokens(shop) == 20

    layout, end = ClusterLayout.open(shop.hub.home), advance(shop)
    stop_nodes(layout)
    back_up_keys(node)
    shutil.rmtree(node)
    command(shop, "restore", backup, "--decide", "--yes", "-k", "operator", node)
    start_all(layout, 60)
    advance(shop, start)
    assert call_once_reachable(shop, keys["bob"], provider="lab-b") == number
    advance(shop, end + 1)
    eventually(lambda: len(table(seller.page("/calls"), "Calls")) == 3)
    return number, keys, forms


def test_reused_sequence_does_not_show_the_lost_calls_refund(shop, reused):
    number, keys, _ = reused
    page = shop.visit(keys["bob"]).page(f"/calls/{number}")
    assert "0.000000007" not in re.sub("<[^>]*>", "", page)
    assert shop.visit(keys["ann"]).get(f"/calls/{number}").status_code == 404


def test_seller_sees_the_new_call_at_a_reused_sequence(shop, reused):
    assert "lab-b" in shop.staff("seller").page(f"/calls/{reused[0]}")


@pytest.mark.usefixtures("reused")
def test_totals_are_corrected_without_a_restart(shop):
    seller, labs = shop.staff("seller"), shop.hub.labs
    revenue = labs["lab-a"].cost() + 2 * labs["lab-b"].cost()
    assert steps(tile(seller.page("/revenue"), "Revenue in")) == revenue
    assert seller.get("/invoice.csv").status_code == 200
    assert audited_output_tokens(shop) == 15


@pytest.mark.usefixtures("reused")
def test_the_operator_lists_the_lost_calls(shop):
    options = "--dir", shop.settings.directory, "--json"
    with cured(shop.settings.directory, ProblemKind.LEDGER_RESTORED) as problem:
        calls = json.loads(command(shop, *words_of(problem), *options))["calls"]
        shop.staff("seller").post("/overview/dismiss", problem=problem.id)
    lost = [("lab-a", shop.hub.labs["lab-a"].cost()), ("lab-a", -7), ("late", 12)]
    assert [(each["provider"], int(each["amount"])) for each in calls] == lost
    assert {(each["customer"], each["model"]) for each in calls} == {("ann", "m-small")}
    assert calls[0]["hold"] in shop.hub.labs["lab-a"].model.asked[-1].headers.values()
    rows = table(shop.staff("operator").page("/lost-calls"), "Lost calls")
    assert [(row[2], steps(row[-1])) for row in rows] == lost[::-1]
    assert {row[1] for row in rows} == {"ann"}


@pytest.mark.usefixtures("reused")
def test_the_auditor_sees_the_restore_on_each_page(shop):
    words = ["console", "audit", "-k", "auditor", "--listen", "127.0.0.1:0"]
    options = {"cwd": shop.hub.home, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen([TALLYSTICK, *words], **options) as process:
        try:
            link = process.stdout.readline().strip()
            auditor = Visitor(link.partition("/console/")[0], link)
            for page in AUDITORS_PAGES:
                assert text_of(auditor, page.path).count("restored from a backup") == 1
        finally:
            process.terminate()


@pytest.mark.parametrize("is_behind", [False, True])
def test_the_form_of_a_lost_call_does_not_apply_to_the_new_one(shop, reused, is_behind):
    number, keys, forms = reused
    changed = {"amount": "0.000000001", "rest": shop.hub.labs["lab-b"].cost()}
    before = shop.balance("bob")
    visitors = {
        "refund": shop.staff("provider", "lab-b"),
        "dispute": shop.visit(keys["bob"]),
        "answer": shop.staff("seller"),
    }
    with closing(sqlite3.connect(shop.settings.directory / FILE_NAME)) as projection:
        if is_behind:
            projection.execute("BEGIN IMMEDIATE")  # stops the follower
        for action, visitor in visitors.items():
            response = visitor.post(f"/calls/{number}/{action}", **forms[action] | changed)
            assert response.status_code == 409
            assert f'value="{changed["amount"]}"' not in response.text
    assert shop.balance("bob") == before


@pytest.mark.usefixtures("reused")
def test_totals_mismatch_persists_after_the_provider_is_removed(shop):
    lab, seller = shop.hub.labs["lab-a"], shop.staff("seller")
    with closing(sqlite3.connect(shop.settings.directory / FILE_NAME)) as projection, projection:
        delete = "DELETE FROM total WHERE account = (SELECT number FROM id WHERE value = ?)"
        projection.execute(delete, (lab.file.account_id,))
    eventually(lambda: seller.get("/invoice.csv").status_code == 503)
    assert seller.get("/calls.csv", provider="lab-b").status_code == 200
    revoked = lab.file.signer(lab.file.meter_key).public_key
    shop.run(shop.hub.client.keys.revoke(revoked, signer=lab.owner))
    assert seller.get("/calls.csv").status_code == 503
