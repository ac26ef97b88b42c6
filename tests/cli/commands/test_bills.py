"""A charge can be explained, and corrected in the same terms."""

import json
from pathlib import Path
from types import SimpleNamespace

import pytest
from tests.cli.commands.command_line import Run, at_once, cluster, market, run
from tests.client.resources.gpu_cloud import PRICES as PRICES_OF_GPUS

from tallystick import CaptureSource, Client, parse_usage
from tallystick.errors import InvalidArgument
from tallystick_cli.commands.receipt.usage import describe_with_prices, named_usage
from tallystick_cli.support.cited_records import find_record
from tallystick_cli.support.options import session
from tallystick_ledger.records import decode

__all__ = ["at_once", "cluster", "market", "run"]  # fixtures

PRICES = {"input_cost_per_token": 1.5e-6, "output_cost_per_token": 6e-6}
BOOK = {"m-large": {"litellm_provider": "acme", "mode": "chat", **PRICES}}
TOLD = "m-large: 2 input at 1.50 USD, 40 output at 6.00 USD a million"


@pytest.fixture(autouse=True)
def _market(market: object) -> None:
    """Gives every test a buyer, Alice, and a seller, Bob."""


@pytest.fixture
def charged(run: Run, monkeypatch: pytest.MonkeyPatch) -> str:
    """Has Bob charge Alice for 40 tokens. Returns the sequence number."""
    monkeypatch.setattr("tallystick_ledger.limits.MIN_NOTICE_NS", -60 * 10**9)
    Path("book.json").write_text(json.dumps(BOOK))
    published = run(
        "card",
        "publish",
        "--from",
        "book.json",
        "--provider",
        "acme",
        "--in",
        "0",
        "-k",
        "bob",
        "--json",
    )
    card = published.json["cards"][0]["card"]
    terms = ("--card", card, "--model", "m-large", "--tier", "standard")
    hold = run("reserve", "till", "shop", "0.01", "USD", *terms, "-k", "alice", "--json")
    usage = ("--usage", "input=2,output=40", "--final", "-k", "bob", "--json")
    captured = run("capture", hold.json["hold"], *usage)
    assert captured.exit_code == 0, captured.err
    return str(captured.json["receipt"]["sequence"])


@pytest.mark.thorough
def test_payer_and_payee_see_the_usage_of_a_charge(run: Run, charged: str) -> None:
    assert f"for {TOLD}" in run("show", charged, "-k", "bob").out
    assert f"-0.000243 USD\tshop, for {TOLD}" in run("show", charged, "-k", "alice").out
    for account, key in (("till", "alice"), ("shop", "bob")):
        lines = run("history", account, "-k", key).out.splitlines()
        assert [f"for {TOLD}" in line for line in lines if "CAPTURE" in line].count(True) == 1


@pytest.mark.extended
def test_reprice_corrects_a_charge_by_usage(run: Run, charged: str) -> None:
    again = run("reprice", charged, "--usage", "input=2,output=38", "-k", "bob")
    assert again.exit_code == 0, again.err
    assert "now costs 0.000231 USD; 0.000012 USD refunded" in again.out
    for wrong in (("--usage", "input=x"), (), ("--usage", "input=1", "--model", "m-small")):
        assert run("reprice", charged, *wrong, "-k", "bob").exit_code == 2
    assert run("reprice", charged, "1", "USD", "--usage", "input=1", "-k", "bob").exit_code == 2


@pytest.mark.extended
def test_history_reports_when_more_records_exist(run: Run, charged: str) -> None:
    assert charged
    assert run("history", "till", "-n", "1", "-k", "alice").out.endswith(
        "The newest 1; more with -n.\n"
    )
    whole = run("history", "till", "-k", "alice", "--json").json
    assert not whole["more"]
    count = len(whole["records"])
    said = run("history", "till", "-n", str(count), "-k", "alice").out
    assert said.endswith(f"{count} records.\n")


@pytest.mark.extended
def test_quote_uses_registered_model_and_meter_names(run: Run, charged: str) -> None:
    assert charged
    make = ("quote", "make", "alice", "5", "USD", "-k", "bob", "--json", "--price")
    made = run(*make, "m-large:input=1.20")
    assert made.exit_code == 0, made.err
    assert made.json["lines"][0]["price"] == "1200000000"
    assert "No models are registered as 'm-small'" in run(*make, "m-small:input=1").out
    model = made.json["lines"][0]["model"]
    terms = ("--quote", made.json["quote"], "--model", model, "-k", "alice", "--json")
    hold = run("reserve", "till", "shop", "0.01", "USD", *terms)
    assert hold.exit_code == 0, hold.err
    used = f"{made.json['lines'][0]['meter']}=20"
    said = run(
        "capture", hold.json["hold"], "0.000024", "USD", "--used", used, "--json", "-k", "bob"
    )
    assert said.exit_code == 0, said.err
    for account, key in (("till", "alice"), ("shop", "bob")):
        told = "for m-large: 20 input at 1.20 USD a million"
        assert told in run("history", account, "-n", "2", "-k", key).out


@pytest.mark.thorough
def test_unknown_provider_is_named_in_the_error(charged: str) -> None:
    assert charged
    with Client.from_profile(Path(), key="alice") as client:
        listing = client.cards.compare("input=1", providers=["shop"])
    with pytest.raises(InvalidArgument, match="No provider has registered the name 'shop'"):
        listing.cheapest()


@pytest.mark.usefixtures("at_once")
def test_reprice_keeps_the_tier_unless_it_names_another(run: Run) -> None:
    doubled = {f"{name}_priority": 2 * price for name, price in PRICES.items()}
    Path("book.json").write_text(json.dumps({"m-large": BOOK["m-large"] | doubled}))

    def run_json(line: str) -> dict:
        return run(*line.split(), "--json").json

    (card,) = run_json("card publish --from book.json --provider acme --in 0 -k bob")["cards"]
    terms = f"--card {card['card']} --model m-large --tier priority --tier standard"
    hold = run_json(f"reserve till shop 0.01 USD {terms} -k alice")["hold"]
    paid = run_json(f"capture {hold} --usage output=40 --tier priority --final -k bob")
    reprice = "reprice", str(paid["receipt"]["sequence"]), "--usage", "output=30", "-k", "bob"
    assert "now costs 0.00036 USD" in run(*reprice).out
    assert "now costs 0.00018 USD" in run(*reprice, "--tier", "standard").out


@pytest.fixture
def estimated(run: Run, charged: str) -> str:
    """Charges 0.000015 USD more for 10 estimated input tokens. Returns the sequence number."""
    card = run("show", charged, "-k", "bob", "--json").json["effects"][0]["card"]
    terms = ("--card", card, "--model", "m-large", "--tier", "standard")
    hold = run("reserve", "till", "shop", "0.01", "USD", *terms, "-k", "alice", "--json").json
    with Client.from_profile(Path(), key="bob") as client:
        priced = client.holds.capture_usage(
            bytes.fromhex(hold["hold"]),
            parse_usage("input=10"),
            final=True,
            source=CaptureSource.GATEWAY_COUNTED,
        )
    return str(priced.receipt.sequence)


@pytest.mark.extended
def test_only_estimated_charges_are_marked_as_estimated(
    run: Run, charged: str, estimated: str
) -> None:
    for key in ("alice", "bob"):
        assert "estimated usage" in run("show", estimated, "-k", key).out
        assert "estimate" not in run("show", charged, "-k", key).out
    assert run("show", estimated, "-k", "bob", "--json").json["records"][0]["estimated"]
    lines = run("history", "till", "-k", "alice").out.splitlines()
    assert {line.split()[0] for line in lines if "estimated usage" in line} == {estimated}
    records = run("history", "till", "-k", "alice", "--json").json["records"]
    assert [str(each["sequence"]) for each in records if each["estimated"]] == [estimated]


@pytest.mark.thorough
@pytest.mark.usefixtures("estimated")
def test_buyer_and_seller_see_the_same_bill(run: Run) -> None:
    views = [("till", "bob"), ("till", "alice"), ("alice", "alice")]
    reports = [run("bill", name, "-k", key, "--json").json for name, key in views]
    assert [each["view"] for each in reports] == ["seller", "buyer", "buyer"]
    for report in reports[1:]:
        (share,) = report["bills"][0]["models"][0].pop("providers")
        assert share["provider"] == "shop"
    assert reports[0]["bills"] == reports[1]["bills"] == reports[2]["bills"]
    (bill,) = reports[0]["bills"]
    assert (bill["total"], bill["estimated_charges"]) == ("258000", 1)
    assert bill["estimated_amount"] == "15000"
    for name, key in views:
        ending = "0.000258 USD. Includes 1 estimated charge (0.000015 USD).\n"
        assert run("bill", name, "-k", key).out.endswith(ending)
    assert "you bought 0.000258 USD." in run("bill", "alice", "-k", "alice").out
    for seller in ((), ("shop",)):
        assert "purchases: tallystick bill alice" in run("bill", *seller, "-k", "alice").out


@pytest.mark.extended
def test_charge_usage_is_shown_after_its_hold_is_pruned(run: Run, charged: str, monkeypatch):
    monkeypatch.setattr(
        "tallystick_cli.support.charge_descriptions.Bills.load_terms", lambda *_: None
    )
    for key in ("alice", "bob"):
        assert f"for {TOLD}" in run("show", charged, "-k", key).out
    assert run("show", charged, "-k", "alice", "--json").json["description"] == TOLD


@pytest.mark.extended
def test_the_usage_of_a_receipt_has_names_only_from_its_labels(estimated: str) -> None:
    with session(None, Path("alice")) as opened:
        account = opened.book.account("till")
        entry = find_record(opened, account, int(estimated))
        # The fake node signs no checkpoints, so this stands in for a signed receipt.
        receipt = SimpleNamespace(
            record=entry.data + entry.conts,
            sequence=entry.sequence,
            timestamp_ns=entry.timestamp_ns,
        )
        priced = describe_with_prices(opened, account, receipt)
    assert priced == "m-large: 10 input at 1.50 USD a million"
    ((meter, _),) = decode(receipt.record).usage.lines
    bare = named_usage(receipt, None)
    assert (bare.text, bare.data["model"]) == (f"10 of meter {meter.hex()}", None)
    named = named_usage(receipt, SimpleNamespace(model="m-large", meters={meter: "input"}))
    assert named.text == "m-large: 10 input"
    line = {"meter": meter.hex(), "name": "input", "quantity": "10"}
    assert named.data == {"model": "m-large", "meters": [line]}


@pytest.mark.thorough
def test_a_refund_after_a_full_payout_says_what_is_missing(run: Run, charged: str) -> None:
    assert run("transfer", "shop", "till", "0.000243", "USD", "-k", "bob").exit_code == 0
    ran = run("refund", charged, "0.0001", "USD", "-k", "bob")
    assert "shop has 0.00 USD available, 0.0001 USD is needed" in ran.err
    assert "Keep a reserve" in ran.err


@pytest.mark.extended
@pytest.mark.usefixtures("charged")
def test_a_bill_says_which_transfers_it_leaves_out(run: Run) -> None:
    assert "Not included" not in run("bill", "-k", "bob").out
    assert run("transfer", "till", "shop", "7", "USD").exit_code == 0
    for customer in ((), ("till",)):
        assert "Not included: 7.00 USD" in run("bill", *customer, "-k", "bob").out
    assert "Not included" not in run("bill", "alice", "-k", "alice").out


def test_a_shop_in_another_zone_must_name_the_zone_of_a_period_that_it_shifts(run: Run) -> None:
    (path := Path("gateway/gateway.toml")).parent.mkdir()
    path.write_text("[console]\n")
    assert run("bill", "-k", "bob", "--json").json["time_zone"] == "UTC"
    path.write_text('[console]\ntime_zone = "Asia/Shanghai"\n')
    for period in ((), ("--month", "2026-12"), ("--from", "2026-12-01"), ("--by-key",)):
        refused = run("bill", *period, "-k", "bob", "--json")
        assert refused.json["error"]["code"] == "INVALID_ARGUMENT"
    assert "--zone Asia/Shanghai" in run("bill", "-k", "bob").err
    for zone in ("Asia/Shanghai", "UTC"):
        assert run("bill", "--zone", zone, "-k", "bob", "--json").json["time_zone"] == zone
    assert run("bill", "--from", "2026-12-01T00:00Z", "-k", "bob").exit_code == 0


@pytest.mark.thorough
@pytest.mark.usefixtures("at_once")
def test_any_meter_is_shown_with_the_price_that_its_seller_wrote(run: Run) -> None:
    Path("gpu.csv").write_text(PRICES_OF_GPUS)
    bob, hour = ("-k", "bob"), "3.17 USD for 3,600"
    published = run("card", "publish", "--from", "gpu.csv", "--provider", "bob", "--in", "0", *bob)
    card = run("card", "list", "--json", *bob).json["cards"][0]["card"]
    listings = run("card", "show", card, *bob), run("market", *bob)
    for shown in (published, *listings, run("prices", "models", "gpu.csv", "bob")):
        assert hour in shown.out
        assert "per 3600" not in shown.out
    usage = ("--card", card, "--model", "h100", "--usage", "gpu_second=3600,gb_hour=730")
    paid = run("meter", "till", "shop", *usage, "-k", "alice", "--json").json
    assert paid["amount"] == "3270000000"
    told = f"h100: 3,600 gpu_second at {hour}, 730 gb_hour at 0.10 USD for 730"
    assert told in run("show", str(paid["receipt"]["sequence"]), *bob).out
    assert "3,600 gpu_second, 730 gb_hour" in run("bill", "alice", "-k", "alice").out
