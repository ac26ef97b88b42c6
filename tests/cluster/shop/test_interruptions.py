"""After an interruption, a real shop serves the customer's next call without the seller's help, and
the interrupted call costs no more than the completed one would.
"""

import re
import shlex
from contextlib import closing

import pytest
from tests.apps.console.browsing import Visitor
from tests.apps.console.conftest import eventually
from tests.apps.gateway import postgresql
from tests.apps.gateway.monitoring.cures import words_of
from tests.cluster.interrupted_shop import USD, InterruptedShop, completed_cost

from tallystick import LimitOf, Overrun, read_key_file
from tallystick_gateway.problems.seller_problems import ProblemKind
from tallystick_gateway.store.database import URL_VARIABLE
from tallystick_gateway.store.encryption import SECRET_VARIABLE

pytestmark = [pytest.mark.cluster, pytest.mark.extended, pytest.mark.timeout(600)]
SHORT, LONG, TWO_DAYS = 20, 15 * 60 + 5, 2 * 86_400  # LONG outlasts a hold
PREPAID, TRIAL, SUBSIDY = "prepaid", "on trial", "with a subsidy"
CREDIT, MANDATE = "on credit", "under a mandate"
BUDGET, TIGHT_BUDGET = "with a budget", "with a tight budget"
# What the interrupted call costs: three or four tokens, after a cached prompt if the server could
# still count it; the whole call; or nothing.
PART = [prompt * 300 + output * 15_000 for prompt in (0, 10_000) for output in (3, 4)]
WHOLE, FREE = [completed_cost()], [0]


@pytest.fixture(scope="module")
def sqlite_shop(tmp_path_factory):
    with closing(InterruptedShop(tmp_path_factory.mktemp("sqlite"))) as shop:
        shop.open()
        yield shop


@pytest.fixture(scope="module")
def postgresql_shop(tmp_path_factory):
    with postgresql.running() as server:
        variables = {URL_VARIABLE: server.create_database(), SECRET_VARIABLE: "5e" * 32}
        with closing(InterruptedShop(tmp_path_factory.mktemp("postgresql"), variables)) as shop:
            shop.postgresql = server
            shop.open()
            yield shop


def gateway_stopped(shop, _, seconds):
    shop.stop()
    shop.pass_seconds(seconds)
    assert shop.start(), shop.output


def gateway_killed(shop, _, seconds):
    shop.kill()
    shop.pass_seconds(seconds)
    assert shop.start(), shop.output


def ledger_down(shop, lines, seconds):
    with shop.without_ledger():
        shop.pass_seconds(seconds)
        assert "w49" in shop.finish(lines)
        assert shop.request("/ready/gateway", "none").status_code == 503


def model_server_down(shop, lines, seconds):
    with shop.without_model():
        assert "upstream_unavailable" in "".join(lines)
        shop.wait_until_charged()
        shop.pass_seconds(seconds)


def database_down(shop, lines, seconds):
    shop.postgresql.kill()
    try:
        shop.pass_seconds(seconds)
        assert "w49" in shop.finish(lines)
    finally:
        shop.postgresql.start()


def price_changed(shop, lines, seconds):
    shop.raise_banded_price()
    shop.pass_seconds(seconds)
    assert "w49" in shop.finish(lines)


def row(*values):
    happens, seconds, kind, _ = values
    return pytest.param(*values, id=f"{happens.__name__}, {seconds} s, {kind}")


@pytest.mark.parametrize(
    ("happens", "seconds", "kind", "costs"),
    [
        row(gateway_stopped, SHORT, PREPAID, PART),
        row(gateway_stopped, LONG, TRIAL, PART),
        row(gateway_stopped, TWO_DAYS, MANDATE, PART),
        row(gateway_killed, SHORT, SUBSIDY, PART),
        row(gateway_killed, LONG, TRIAL, PART),
        row(gateway_killed, LONG, SUBSIDY, PART),
        row(gateway_killed, LONG, CREDIT, PART),
        row(gateway_killed, LONG, MANDATE, PART),
        row(gateway_killed, LONG, BUDGET, PART),
        row(gateway_killed, TWO_DAYS, PREPAID, FREE),
        row(ledger_down, SHORT, MANDATE, WHOLE),
        row(ledger_down, LONG, TRIAL, WHOLE),
        row(ledger_down, LONG, SUBSIDY, WHOLE),
        row(ledger_down, LONG, PREPAID, WHOLE),
        row(ledger_down, LONG, BUDGET, WHOLE),
        row(ledger_down, TWO_DAYS, TRIAL, FREE),
        row(model_server_down, SHORT, CREDIT, PART),
        row(model_server_down, LONG, TRIAL, PART),
        row(model_server_down, TWO_DAYS, SUBSIDY, PART),
        row(price_changed, SHORT, PREPAID, None),
        row(price_changed, LONG, TRIAL, None),
        row(database_down, SHORT, CREDIT, WHOLE),
        row(database_down, LONG, TRIAL, WHOLE),
        row(database_down, TWO_DAYS, PREPAID, FREE),
    ],
)
def test_the_next_call_is_served(request, monkeypatch, happens, seconds, kind, costs):
    shop = request.getfixturevalue("postgresql_shop" if happens is database_down else "sqlite_shop")
    for name in shop.environment.keys() & {URL_VARIABLE, SECRET_VARIABLE}:
        monkeypatch.setenv(name, shop.environment[name])
    model, next_cost = "", completed_cost()
    if happens is price_changed:
        shop.pass_seconds(120)  # so that an earlier row's card is in effect
        model, costs = "banded", [completed_cost(shop.banded_price)]
        next_cost = completed_cost(shop.banded_price + (seconds > 100))
    customer, listed = shop.add_customer(kind), shop.problems()

    with shop.running_call(customer, model) as lines:
        happens(shop, lines, seconds)
    eventually(lambda: shop.request("/ready/gateway", "none").is_success)
    shop.wait_until_charged()

    reply = shop.chat(customer, model)
    assert reply.status_code == 200, reply.text
    *interrupted, charged = shop.charges_of(customer)
    assert sum(interrupted) in costs
    assert charged == next_cost
    # Each call can round a minor unit against the customer.
    assert 0 <= shop.paid_by(customer) - (sum(interrupted) + charged) * customer.own_share < 2
    assert not shop.request("/v1/balance", customer.api_key).json().get("claims")

    def needs_a_person():
        new = (each for each in shop.problems().values() if each != listed.get(each.kind))
        return [each.kind for each in new if each.wording.needs_person]

    eventually(lambda: needs_a_person() == [ProblemKind.CALLS_UNCHARGED] * (costs is FREE))
    if costs is FREE:
        assert shop.uncharged()[0]["time"] > shop.now_ns() / 1e9 - 600


def test_a_hold_that_has_expired_in_an_outage_blocks_no_budget(sqlite_shop):
    shop, customer = sqlite_shop, sqlite_shop.add_customer(TIGHT_BUDGET)
    with shop.running_call(customer) as lines:
        gateway_killed(shop, lines, LONG)
    shop.wait_until_charged()
    assert shop.chat(customer).status_code == 200
    assert shop.paid_by(customer) - completed_cost() in PART


def test_the_claims_that_the_list_leaves_out_can_be_listed(sqlite_shop):
    shop, customer = sqlite_shop, sqlite_shop.add_customer(MANDATE)
    with shop.ledger("shop") as seller:
        terms = seller.cards.current("shop", "banded").terms(
            "banded", overrun=Overrun.DEBT, debt_limit=USD
        )
        account = seller.accounts.open("USD", signer=customer.owner).id
        seller.payments.transfer(customer.account, account, 103, signer=customer.owner)
        wanted = account, "gateway.USD", 1
        holds = [
            seller.holds.reserve(*wanted, terms=terms, signer=customer.owner).id for _ in range(103)
        ]
        for hold in holds:
            seller.holds.capture_usage(hold, "input=1", final=True)
        eventually(lambda: ProblemKind.CLAIMS_LEFT_OUT in shop.problems())
        problem = shop.problems()[ProblemKind.CLAIMS_LEFT_OUT]
        listed = shop.run(shlex.join([*words_of(problem), "--json"]))
        assert all(each.hex() in listed for each in holds)
        eventually(lambda: shop.problems()[ProblemKind.CLAIMS_LEFT_OUT].values["count"] == "3")
        for hold in holds:
            seller.claims.waive(hold)
    eventually(lambda: ProblemKind.CLAIMS_LEFT_OUT not in shop.problems())


def test_a_claim_is_shown_until_a_top_up_pays_it(sqlite_shop):
    shop, customer = sqlite_shop, sqlite_shop.add_customer(CREDIT)
    with shop.running_call(customer) as lines, shop.ledger("treasury") as treasury:
        shop.pass_seconds(LONG)
        treasury.units.set_credit_limit("USD", customer.account, 0)
        shop.finish(lines)
    # A call gets general advice if the gateway needs more than `CLAIM_WAIT_S` to find the cause.
    eventually(lambda: "add funds" in shop.chat(customer).json()["error"]["message"])
    (claim,) = shop.request("/v1/balance", customer.api_key).json()["claims"]
    assert claim["owed"] == "0.00402"
    assert "0.00402, in open claims" in shop.run(f"gateway customer show {customer.name}")
    eventually(lambda: ProblemKind.CLAIM_AWAITS_FUNDS in shop.problems())
    seller = Visitor(shop.origin, re.search(r"#(\w+)", shop.run("console link seller"))[1])
    for visitor, path in (
        (seller, "/overview"),
        (seller, f"/customers/{customer.account.hex()}"),
        (Visitor(shop.origin, customer.api_key), "/account"),
    ):
        assert claim["id"] in visitor.page(path)
    shop.run(f"top-up credit {customer.name} '1 USD' --id {customer.name}")
    assert shop.chat(customer).status_code == 200
    assert shop.paid_by(customer) == 2 * completed_cost()
    eventually(lambda: ProblemKind.CLAIM_AWAITS_FUNDS not in shop.problems())


def test_the_listed_commands_cure_a_refused_waiver_and_refund(sqlite_shop):
    shop, kinds = sqlite_shop, (ProblemKind.WAIVER_REFUSED, ProblemKind.REFUND_REFUSED)
    meter_key = LimitOf.key(read_key_file(shop.shop.gateway / "meter.key").key.public_key)
    with shop.ledger("shop") as seller:
        seller.limits.set(meter_key, "USD", 1)
        try:
            for kind, customer in zip(kinds, map(shop.add_customer, (TRIAL, SUBSIDY)), strict=True):
                with shop.running_call(customer) as lines:
                    shop.pass_seconds(LONG)
                    # A grant that is still open would pay its share of the late capture.
                    seller.grants.claw_back(customer.grant)
                    shop.finish(lines)
                eventually(lambda kind=kind: kind in shop.problems())
                with shop.keys():
                    shop.run(shlex.join(words_of(shop.problems()[kind])))
                eventually(lambda kind=kind: kind not in shop.problems())
                # The share can be rounded by a minor unit against the customer.
                assert 0 <= shop.paid_by(customer) - completed_cost() * customer.own_share <= 1
                shop.run(f"top-up credit {customer.name} '1 USD' --id {customer.name}")
                assert shop.chat(customer).status_code == 200
        finally:
            seller.limits.set(meter_key, "USD", USD)
