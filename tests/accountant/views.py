"""Reads each report as its party would, and compares it with the accountant.

A view of a month returns what it read, which must not change once the month is closed.
"""

import csv
import json
import re
from decimal import Decimal

from tests.accountant.ledger import USD
from tests.accountant.market import ACCOUNTS, COMMISSION, METERS
from tests.accountant.model import MILLION, owner, price, totals, unit

MONEY = r"([+-]?[\d,]+\.\d+) (USD|EUR|IOU)"
SELLERS, BUYERS = ("shop", "shop", "shop", "lab"), ("ann", "ann", "bob", "lab", "city", "shop")


def minor_units(text):
    return int(Decimal(text.replace(",", "")) * USD)


def amounts_in(text, before, after=""):
    """Returns the amounts, by unit, that a text lists between two phrases."""
    found = re.search(rf"{before} ((?:{MONEY}(?:, | and )?)+) ?{after}", " ".join(text.split()))
    return totals((y, minor_units(x)) for x, y in re.findall(MONEY, found[1] if found else ""))


def same(what, shown, expected):
    """Compares the sums of two lists of `(key, amount)` pairs."""
    shown, expected = totals(shown), totals(expected)
    assert shown == expected, f"{what}: the product shows {shown}, the accountant {expected}"


def _sales(market, month, party):
    return [each for each in market.books.during(month.period) if owner(each.payee) == party]


def _purchases(market, month, party):
    return [each for each in market.books.during(month.period) if owner(each.payer) == party]


def _sponsored(market, month, party):
    """Returns what a party's grants paid other sellers, and their refunds."""
    return [
        each for each in _purchases(market, month, party) if each.grant and not each.is_discount
    ]


def _debts(market, month):
    return [call for call in market.books.calls if call.debt_since_ns < month.period.stop]


def _charges(market, month, party):
    return [x for x in market.books.charges(month.period) if owner(x.call.seller) == party]


def _export(market, month, party, kind):
    out = market.profile.directory / party / kind
    options = f"--principal {party} {month.options} --out {out} --for program --overwrite"
    market.profile.text(f"export --format {kind} {options}", party)
    return out


def _rows(path):
    return [*csv.DictReader(path.read_text().splitlines())]


def _check_lines(bills, payments):
    """`payments` has each one's account and model, the payment, and what the bill lists of it."""
    lines = [((x["customer"], line["model"] or ""), line) for x in bills for line in x["models"]]
    figures = {
        "charges": lambda payment, _: payment.amount > 0,
        "charged": lambda _, amount: amount,
        "estimated_charges": lambda payment, _: payment.is_estimate and payment.amount > 0,
        "estimated_amount": lambda payment, amount: amount * payment.is_estimate,
    }
    for name, figure in figures.items():
        expected = [(key, figure(payment, amount)) for key, payment, amount in payments]
        same(name, [(key, line[name]) for key, line in lines], expected)
        whole = [(account, value) for (account, _), value in expected]
        same(f"a whole bill's {name}", [(each["customer"], each[name]) for each in bills], whole)
    for meter in METERS:
        expected = [(key, payment.added.get(meter, 0)) for key, payment, _ in payments]
        same(meter, [(key, line["used"].get(meter, 0)) for key, line in lines], expected)


def _check_totals(market, month, party, text):
    """Every form of a bill ends with the same totals."""
    for phrase, entries in {
        "sold": [each for each in _sales(market, month, party) if not each.is_discount],
        "bought": [each for each in _purchases(market, month, party) if not each.grant],
        "Your grants paid": _sponsored(market, month, party),
    }.items():
        expected = [(unit(each.payee), each.amount) for each in entries]
        same(phrase, amounts_in(text, phrase).items(), expected)
        assert not (totals(expected) and "sold and bought nothing" in text), text


def sellers_bill(market, month, party):
    shown = market.profile.json(f"bill {month.bill_options}", party)
    bills, sales, charges = shown["bills"], *(x(market, month, party) for x in (_sales, _charges))
    figures = {
        "total": lambda x: x.amount * (not x.is_discount),
        "charged": lambda x: max(x.amount, 0),
        "given_back": lambda x: max(-x.amount, 0),
        "discount": lambda x: x.amount * x.is_discount,
        "paid_by_sponsors": lambda x: x.amount * (bool(x.grant) and not x.is_discount),
        "paid_by_customer": lambda x: x.amount * (not x.grant),
    }
    for name, amount in figures.items():
        expected = [(each.call.customer, amount(each)) for each in sales]
        same(name, [(each["customer"], each.get(name, 0)) for each in bills], expected)
    _check_lines(bills, [((x.call.customer, x.call.model), x, x.amount) for x in charges])
    debts = _debts(market, month)
    expected = [(each.customer, each.debt) for each in debts if owner(each.seller) == party]
    same("owed", [(each["customer"], each["amount"]) for each in shown["owed"]], expected)
    return bills


def bill_summary(market, month, party):
    text = market.profile.text(f"bill {month.bill_options}", party)
    *rows, _ = (line.split("\t") for line in text.splitlines())
    transfers = market.books.during(month.period, "transfer")
    sales = [each for each in _sales(market, month, party) if not each.is_discount]
    last_fields = [(row[0], minor_units(row[-1].split()[0])) for row in rows]
    same("piped totals", last_fields, [(each.call.customer, each.amount) for each in sales])
    for phrases, entries in {
        ("Not included:", "that you received"): [x for x in transfers if owner(x.payee) == party],
        ("Sponsors paid",): [each for each in sales if each.grant],
    }.items():
        expected = [(unit(each.payee), each.amount) for each in entries]
        same(phrases[0], amounts_in(text, *phrases).items(), expected)
    _check_totals(market, month, party, text)
    debts = [
        (unit(x.customer), x.debt) for x in _debts(market, month) if owner(x.customer) == party
    ]
    same("own debts", amounts_in(text, "You owe").items(), debts)


def key_summary(market, month, party):
    text = market.profile.text(f"bill --by-key {month.bill_options}", party)
    _check_totals(market, month, party, text)


def one_customers_bill(market, month, party):
    bills = market.profile.json(f"bill ann {month.bill_options}", party)["bills"]
    sales = [x for x in _sales(market, month, party) if owner(x.call.customer) == "ann"]
    expected = [(each.call.customer, each.amount) for each in sales if not each.is_discount]
    same("total", [(each["customer"], each["total"]) for each in bills], expected)
    return bills


def buyers_bill(market, month, party):
    shown = market.profile.json(f"bill {party} {month.bill_options}", party)
    bills = shown["bills"] if shown["view"] == "buyer" else []
    bought = [each for each in _purchases(market, month, party) if not each.grant]
    for name, amount in {"total": lambda x: x, "given_back": lambda x: max(-x, 0)}.items():
        expected = [(each.payer, amount(each.amount)) for each in bought]
        same(name, [(each["customer"], each[name]) for each in bills], expected)
    payments = [each for each in market.books.charges(month.period) if owner(each.payer) == party]
    # An account that pays another's claim cannot see the hold, which has the model.
    models = [each.call.model if each.payer == each.call.customer else "" for each in payments]
    _check_lines(
        bills, [((x.payer, model), x, x.own) for x, model in zip(payments, models, strict=True)]
    )
    sellers = [(each["provider"], each["charged"]) for each in shown["providers"]]
    same("providers", sellers, [(each.call.seller, each.own) for each in payments])
    if shown["view"] == "buyer":
        debts = [(x.customer, x.debt) for x in _debts(market, month) if owner(x.customer) == party]
        same("owed", [(each["customer"], each["amount"]) for each in shown["owed"]], debts)
    sponsored = [(unit(each.payee), each.amount) for each in _sponsored(market, month, party)]
    same("sponsored", shown.get("sponsored", {}).items(), sponsored)
    return bills, shown.get("sponsored")


def sponsors_bill(market, month, party):
    return buyers_bill(market, month, party)


def bill_by_key(market, month, party):
    rows = market.profile.json(f"bill --by-key {month.bill_options}", party)["keys"]
    return _check_keys(market, month, party, rows)


def export_by_key(market, month, party):
    rows = _rows(_export(market, month, party, "keys") / "keys.csv")
    return _check_keys(market, month, party, rows)


def _check_keys(market, month, party, rows):
    sold, bought = ([x for x in rows if x["side"] == side] for side in ("sale", "purchase"))
    sales = [each for each in _sales(market, month, party) if not each.is_discount]
    expected = [((each.call.customer, each.call.tag), each.amount) for each in sales]
    same("sales", [((x["customer"], x["tag"]), x["total_steps"]) for x in sold], expected)
    # A sponsor's rows name its grants' accounts, and their pools.
    names = {account.hex(): name for name, account in market.ids.items()}
    shown = [(names.get(x["customer"], x["customer"]), x["total_steps"]) for x in bought]
    paid = [each for each in _purchases(market, month, party) if not each.is_discount]
    same("purchases", shown, [(each.payer, each.amount) for each in paid])
    return rows


def invoice(market, month, party):
    rows, name = (
        _rows(_export(market, month, party, "invoice") / "invoice.csv"),
        market.profile.name,
    )
    sales, earned = _sales(market, month, party), [x for x in rows if x["direction"] == "earned"]
    expected = [(("earned", x.payee, x.payer), x.amount) for x in sales]
    expected += [(("paid", x.payer, x.payee), x.amount) for x in _purchases(market, month, party)]
    keys = [(x["direction"], name(x["account"]), name(x["counterparty"])) for x in rows]
    same("net", zip(keys, [minor_units(each["net"]) for each in rows], strict=True), expected)
    labelled = [(owner(x["counterparty_name"].split()[-1]), minor_units(x["net"])) for x in earned]
    same("labels", labelled, [(owner(each.call.customer), each.amount) for each in sales])
    discounts = [x for x in earned if x["counterparty_name"].startswith("discount for ")]
    expected = [(each.payee, each.amount) for each in sales if each.is_discount]
    same("discounts", [(name(x["account"]), minor_units(x["net"])) for x in discounts], expected)
    assert all(each["account_name"] == name(each["account"]) for each in earned)
    used = [pair for each in _charges(market, month, party) for pair in each.added.items()]
    same("usage", [(meter, each.get(meter, 0)) for each in earned for meter in METERS], used)
    return rows


def focus(market, month, party):
    rows = _rows(_export(market, month, party, "focus") / "focus-1.2.csv")
    accounts = [market.profile.name(x["SubAccountId"].removeprefix("account-")) for x in rows]
    costs = zip(accounts, [minor_units(each["BilledCost"]) for each in rows], strict=True)
    same("cost", costs, [(each.payer, each.amount) for each in _purchases(market, month, party)])
    return rows


def _changes(market, month, party):
    balance, period = market.books.balance, month.period
    accounts = [each for each in market.ids if owner(each) == party]
    return [(x, balance(x, period.stop) - balance(x, period.start)) for x in accounts]


def postings(market, month, party):
    rows = _rows(_export(market, month, party, "csv") / "postings.csv")
    shown = [(market.profile.name(each["account"]), each["posted_steps"]) for each in rows]
    same("changes", shown, _changes(market, month, party))
    grants = {x.account: x.grantee for x in market.books.grants if owner(x.pool) != party}
    for row in rows:
        assert not row["grant"] or "grant" in market.profile.name(row["grant"]), row
        if grantee := grants.get(market.profile.name(row["counterparty"])):
            assert row["counterparty_name"].startswith(f"grant for {grantee}"), row
    return rows


def parquet(market, month, party):
    from pyarrow.parquet import ParquetFile  # noqa: PLC0415 - few stories need it

    files = _export(market, month, party, "parquet").glob(f"unit=*/date={month.name}-*/*.parquet")
    rows = [row for file in sorted(files) for row in ParquetFile(file).read().to_pylist()]
    shown = [(market.profile.name(each["account"]), each["posted_steps"]) for each in rows]
    same("changes", shown, _changes(market, month, party))
    return rows


def statement(market, month, party):
    made = market.profile.json(f"statement --principal {party} {month.options}", party)[
        "statements"
    ]
    accounts = [each for each in market.ids if owner(each) == party]
    for end, at_ns in ("opening", month.period.start), ("closing", month.period.stop):
        columns = [(market.profile.name(each["account"]), each[end]) for each in made]
        shown = [(name, int(x["credits_posted"]) - int(x["debits_posted"])) for name, x in columns]
        same(end, shown, [(each, market.books.balance(each, at_ns)) for each in accounts])
    return made


def balances(market):
    for party, signer in market.profile.keys.items():
        accounts = [each for each in market.ids if owner(each) == party]
        rows = market.client.accounts.get_many([*map(market.ids.get, accounts)], signer=signer)
        shown = zip(accounts, [each.balance - each.debits_pending for each in rows], strict=True)
        same("balances", shown, [(each, market.books.available(each)) for each in accounts])


def history(market):
    account = market.rng.choice(ACCOUNTS)
    text = market.profile.text(f"history {account} --limit 1000", account)
    signed = [minor_units(x) for x, _ in re.findall(rf"\t{MONEY}", text) if x[0] in "+-"]
    assert sum(signed) == market.books.balance(account), text


def claims(market):
    shown = market.profile.json("claim list", "shop")["claims"]
    debts = [(x.hold.hex(), x.debt) for x in market.books.calls if owner(x.seller) == "shop"]
    same("claims", [(each["claim"], each["rest"]) for each in shown], debts)


def netting(market):
    positions = market.profile.json("netting show IOU", "lab")["open"]
    own = [each for each in positions if market.profile.name(each["account"]) == "lab.iou"]
    assert sum(int(x["due"]) - int(x["owes"]) for x in own) == market.books.balance("lab.iou")


def grant_report(market):
    books, name, party = market.books, market.profile.name, market.rng.choice(("city", "shop"))
    reports = {name(x["grant"]): x for x in market.profile.json("grant report", party)["grants"]}
    for grant in (each for each in books.grants if owner(each.pool) == party):
        shown, entries = reports[grant.account], [x for x in books.entries if x.grant is grant]
        kept = [(name(each["account"]), each["kept"]) for each in shown["paid"]]
        same("kept", kept, [(each.payee, each.amount) for each in entries])
        assert int(shown["left"]) == books.available(grant.account)
        assert int(shown["back_to_pool"]) == -sum(
            x.amount for x in entries if x.payer == grant.pool
        )
        # With a seller whose account the sponsor cannot read, the share is unknown.
        funded = [call for call in books.calls if grant in call.reserved]
        if entries and all(owner(call.seller) == party for call in funded):
            payments = [payment for call in funded for payment in call.payments]
            paid = sum(each.shares.get(grant, 0) for each in payments)
            share = MILLION * paid // sum(each.amount for each in payments)
            assert shown["share_millionths"] == share, "share"


def reconcile(market):
    calls = [x for x in market.books.calls if x.seller == "shop.usd" and x.hold and x.payments]
    log = market.profile.directory / "requests.jsonl"
    log.write_text("".join(json.dumps(_log_line(each)) + "\n" for each in calls))
    ran = market.profile.run(f"reconcile shop.usd --log {log} --json", "shop")
    shown, paid = json.loads(ran.out), {x: sum(y.amount for y in x.payments) for x in calls}
    expected = {
        "earned": sum(paid.values()),
        "refunded": sum(amount - call.paid for call, amount in paid.items()),
        "missing": sum(price(x.usage, x.prices) - x.charged + x.debt for x in calls),
    }
    same("totals", [(each, shown[each]) for each in expected], expected.items())
    assert ran.exit_code == bool(expected["missing"] or not calls), ran  # an empty log fails
    assert not shown["counts"]["overpaid"], shown["calls"]
    commission = price({"routed": sum(each.paid for each in calls)}, {"routed": COMMISSION})
    assert int(shown["commission"]["accrued"]) == commission, "commission"


def _log_line(call):
    fresh, cached, output = ((call.served or call.usage).get(meter, 0) for meter in METERS)
    counts = {"prompt_tokens": fresh + cached, "cached_tokens": cached, "completion_tokens": output}
    return {"request_id": call.hold.hex(), **counts}


def receipt(market):
    captures = [x for call in market.books.calls for x in call.payments if x.usage and x.amount]
    if captures:
        check_receipt(market, market.rng.choice(captures))


def check_receipt(market, payment):
    """A capture's text has what it paid, and beside the call's usage, the call's price."""
    call, profile, file = payment.call, market.profile, market.profile.directory / "receipt"
    for text in (
        profile.text(f"receipt {call.seller} {payment.number} --out {file}", call.seller),
        profile.text(f"verify {file}"),
        profile.text(f"show {payment.number}", call.seller),
    ):
        shown = {minor_units(amount) for amount, _ in re.findall(MONEY, text)}
        assert shown & {payment.amount, payment.own}, f"not what the record paid: {text}"
        if payment is not call.payments[0] and "output" in text:
            assert price(payment.usage, call.prices) in shown, f"a part as the whole: {text}"
            for stated in amounts_in(text, "paid", f"for {call.model}").values():
                assert stated == price(payment.usage, call.prices), f"a part as the whole: {text}"


# With the parties that may read each.
OF_A_MONTH = {
    sellers_bill: SELLERS,
    bill_summary: SELLERS + BUYERS,
    one_customers_bill: SELLERS,
    buyers_bill: BUYERS,
    sponsors_bill: ("city", "city", "shop"),
    bill_by_key: SELLERS,
    key_summary: ("city", "shop"),
    export_by_key: SELLERS + BUYERS,
    invoice: SELLERS + BUYERS,
    focus: ("ann", "bob", "city"),  # the others also have IOU, which is no currency
    postings: BUYERS,
    parquet: BUYERS,
    statement: BUYERS,
}
OF_TODAY = (history, claims, netting, grant_report, reconcile, receipt)
