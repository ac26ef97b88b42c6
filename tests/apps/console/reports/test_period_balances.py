"""A period's balances, from the account's transfers or from its whole history."""

from dataclasses import replace
from random import Random
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from tallystick import Kind
from tallystick.reading.posting import Authority, Posting, Side
from tallystick.statements.exports.invoice import Sum
from tallystick.statements.reports import Group, Selection
from tallystick_console.reports import period_balances

ANN, BOB, SHOP, FLOAT, LAB, SAVINGS = b"ann", b"bob", b"shop", b"float", b"lab", b"savings"
DEBITS = {(ANN, 71): 12, (ANN, 72): 0, (BOB, 73): 12}  # by account and key, with their numbers
# Time and sequence number, kind, counterparty, amount, cited record. The period is from 10 to 20.
HISTORY = [
    (1, Kind.ISSUE, b"bank", 1_000, 0),
    (9, Kind.CAPTURE, SHOP, -100, 0),
    (10, Kind.TRANSFER, FLOAT, 500, 0),
    (11, Kind.REFUND, SHOP, 30, 9),
    (12, Kind.TRANSFER, SHOP, -70, 0),
    (13, Kind.REFUND, SHOP, 60, 12),
    (14, Kind.TRANSFER, LAB, 4, 0),
    (19, Kind.CAPTURE, SHOP, -200, 0),
    (20, Kind.TRANSFER, FLOAT, -8, 0),
]
CHARGES = {9: 100, 19: 200, 99: 20}  # the last is made just after the account was read


def known(floats):
    return period_balances.Counterparties(floats, DEBITS, lambda account: account == BOB)


def entry(at, kind, other, amount, cited=0, reference=0, grant=b""):
    side = Side.CREDIT if amount > 0 else Side.DEBIT
    fields = at, 0, at, 0, kind.name, side, 0, 1, abs(amount), Authority.PAYER, other
    postings = [Posting(*fields, cited=cited, reference=reference, grant=grant)]
    return SimpleNamespace(sequence=at, timestamp_ns=at, kind=kind, postings=postings)


COLUMNS = (900, 500, 200, 30, -6, 1_224)


@pytest.mark.parametrize(
    ("paid_elsewhere", "max_records", "situation", "expected"),
    [
        (0, 7, "", COLUMNS),
        (1, None, "", (900, 500, 200, 30, -7, 1_223)),
        (1, 7, "", None),
        (0, 7, "our clock is behind", COLUMNS),
        (0, 7, "the cache is behind", None),
        (0, 7, "the cache is behind, but explains the totals", COLUMNS),
        (1, 8, "a later transfer has the same amount", None),
        (1, 7, "the totals are hidden", COLUMNS),
    ],
)
def test_each_movement_is_in_one_column(
    monkeypatch, paid_elsewhere, max_records, situation, expected
):
    """The whole history exceeds `max_records`, so None means that the transfers did not suffice."""
    entries = [entry(*x) for x in sorted([*HISTORY, (15, Kind.CAPTURE, LAB, -paid_elsewhere, 0)])]
    later = [entry(60, Kind.TRANSFER, LAB, -1)] if "later" in situation else []

    def history(_, wanted=None, **__):
        if wanted is None:
            return entries[::-1]
        return [each for each in entries + later if each.kind in (wanted.kinds or Kind)]

    def payments(_, selection):
        charged = sum(x for at, x in CHARGES.items() if at < selection.to_ns)
        return {ANN: Sum(charged=charged, given_back=30 if selection.to_ns > 11 else 0)}

    monkeypatch.setattr(period_balances, "read_own_payments", payments)
    monkeypatch.setattr(period_balances, "postings_of", lambda found, *_, **__: found)
    client = Mock(history=history, now_ns=lambda: 0 if "clock" in situation else 50)
    follower = Mock(incomplete_reason=lambda _: "behind" if "cache" in situation else "")
    debits = 398 if "explains" in situation else 378 + paid_elsewhere
    row = Mock(credits_posted=1_594, debits_posted=debits)
    client.accounts.get.return_value = None if "hidden" in situation else row
    reader = period_balances.BalanceReader(
        client, follower, Selection([SHOP], 10, 20), known([FLOAT.hex()])
    )
    x = reader.read(ANN, [Mock()], Sum(charged=200, given_back=30), max_records)
    assert (x and (x.opening, x.top_ups, x.usage, x.refunds, x.other, x.closing)) == expected


def read_balances(monkeypatch, entries, paid, row):
    """Reads the period from 10 to 20, in which all of `paid` is according to the cache."""

    def history(_, wanted=None, **__):
        return [x for x in entries if x.kind in (wanted.kinds or Kind)] if wanted else entries[::-1]

    def payments(_, selection):
        return {ANN: paid if selection.to_ns > 10 else Sum()}

    monkeypatch.setattr(period_balances, "read_own_payments", payments)
    monkeypatch.setattr(period_balances, "postings_of", lambda found, *_, **__: found)
    client = Mock(history=history, now_ns=lambda: 50, **{"accounts.get.return_value": row})
    follower = Mock(incomplete_reason=lambda _: "")
    reader = period_balances.BalanceReader(
        client, follower, Selection([SHOP], 10, 20), known([FLOAT.hex()])
    )
    return reader.read(ANN, [Mock()], paid, None)


def test_a_sponsors_refund_is_no_refund_of_its_own_usage(monkeypatch):
    to_pool = entry(13, Kind.REFUND, SHOP, 40, 5)
    to_pool.postings = [replace(to_pool.postings[0], grant=b"grant")]
    funding, call = entry(11, Kind.GRANT, b"grant", -40, 0), entry(12, Kind.CAPTURE, SHOP, -7, 0)
    row = Mock(credits_posted=40, debits_posted=47)
    found = read_balances(monkeypatch, [funding, call, to_pool], Sum(charged=7), row)
    assert (found.usage, found.refunds, found.other) == (7, 0, 0)


def test_a_returned_transfer_counts_once_although_an_old_cache_has_it_as_a_refund(monkeypatch):
    entries = [entry(11, Kind.TRANSFER, SHOP, -100, 0), entry(12, Kind.REFUND, SHOP, 30, 11)]
    row = Mock(credits_posted=30, debits_posted=100)
    found = read_balances(monkeypatch, entries, Sum(given_back=30), row)
    assert (found.refunds, found.closing) == (0, -70)


def test_a_customers_earnings_from_a_provider_are_no_refund(monkeypatch):
    row = Mock(credits_posted=5, debits_posted=0)
    found = read_balances(monkeypatch, [entry(11, Kind.CAPTURE, SHOP, 5)], Sum(), row)
    assert (found.refunds, found.other) == (0, 5)


def test_own_payments_leave_out_what_others_paid_for_a_customer():
    paid = {(SHOP, ANN): 1, (LAB, ANN): 20, (SHOP, b"grant"): 300}
    sums = {
        Group(b"", customer=ANN, provider=provider, counterparty=payer): Sum(charged=amount)
        for (provider, payer), amount in paid.items()
    }
    assert period_balances.own_payments(sums) == {ANN: Sum(charged=21)}


def moved(at, other, amount, reference=0):
    return entry(at, Kind.TRANSFER, other, amount, reference=reference)


def used(at, amount, seller=SHOP):
    return entry(at, Kind.CAPTURE, seller, -amount)


def refund(at, other, amount, cited):
    return entry(at, Kind.REFUND, other, amount, cited)


ISSUED, IN_DEBT = entry(10, Kind.ISSUE, b"bank", 100), used(1, 20)
INVOICES = {
    "a chargeback without a float": ([ISSUED, moved(12, SHOP, -30, 71)], 70),
    "a debit whose number is unknown": ([ISSUED, moved(13, SHOP, -30, 72)], 70),
    "a refunded debit": ([ISSUED, moved(12, SHOP, -30, 71), refund(13, SHOP, 4, 12)], 74),
    "a payment to the gateway": ([ISSUED, moved(12, SHOP, -30)], 100),
    "a payment with an old debit's key": ([ISSUED, moved(13, SHOP, -30, 71)], 100),
    "a payment with another customer's key": ([ISSUED, moved(12, SHOP, -30, 73)], 100),
    "a gift with a debit's key": ([ISSUED, moved(12, SHOP, 30, 71)], 100),
    "a burn": ([ISSUED, entry(12, Kind.BURN, b"bank", -30)], 70),
    "a debt paid by an outsider": ([IN_DEBT, moved(11, LAB, 20)], 0),
    "a debt paid with some to spare": ([IN_DEBT, moved(11, LAB, 25), used(12, 3)], 3),
    "a debt paid by both": ([IN_DEBT, moved(11, LAB, 10), moved(12, FLOAT, 10)], 0),
    "a debt paid by earnings": ([IN_DEBT, entry(11, Kind.CAPTURE, LAB, 20)], 0),
    "the rest of that payment": ([IN_DEBT, moved(2, LAB, 25), used(12, 9)], 9),
    "prepaid after that": ([IN_DEBT, moved(2, LAB, 20), moved(3, FLOAT, 50), used(12, 45)], 0),
    "a debt paid by a customer": ([IN_DEBT, moved(11, BOB, 20)], -20),
    "a debt forgiven by the seller": ([IN_DEBT, moved(11, SHOP, 20)], -20),
    "a refund by another seller": ([used(1, 20, LAB), refund(11, LAB, 20, 1)], -20),
    "a grant's funds return": ([IN_DEBT, entry(11, Kind.CLAW_BACK, b"grant", 20)], -20),
    "a sponsor's refund": ([entry(2, Kind.REFUND, LAB, 30, 1, grant=b"grant"), used(12, 30)], 0),
    "only transfers": ([moved(11, LAB, 50), used(12, 12)], 12),
    "earlier transfers": ([moved(1, LAB, 50), refund(2, SHOP, 4, 0), used(12, 54)], 54),
    "a transfer and its reverse": ([moved(1, LAB, 50), moved(12, LAB, -50)], 0),
    "a transfer within the period": ([moved(11, LAB, 50), moved(12, LAB, -50)], 0),
    "a transfer after a refund": (
        [used(1, 9, LAB), moved(11, LAB, 5), moved(12, LAB, -2), refund(13, LAB, 6, 1)],
        -4,
    ),
    "prepaid, with an unspent gift": ([ISSUED, moved(11, LAB, 20), used(12, 100)], 100),
    "prepaid, with a spent gift": ([ISSUED, moved(11, LAB, 20), used(12, 101)], None),
    "earlier credit, and a gift": ([moved(1, FLOAT, 5), moved(11, LAB, 20), used(12, 9)], None),
    "credit after a return": (
        [moved(1, FLOAT, 50), moved(2, FLOAT, -9), moved(3, LAB, 5), used(12, 46)],
        0,
    ),
    "a refund of usage that an outsider paid": (
        [moved(1, LAB, 50), used(2, 12), used(11, 1), refund(12, SHOP, 4, 2)],
        -3,
    ),
    "a refund that exceeds the new debt": (
        [IN_DEBT, moved(2, LAB, 20), used(3, 3), refund(12, SHOP, 5, 1)],
        -5,
    ),
    "a refund of prepaid usage": (
        [moved(1, FLOAT, 50), used(2, 12), moved(3, LAB, 5), refund(12, SHOP, 4, 2)],
        0,
    ),
    "a refund of prepaid usage, beside a larger gift": (
        [moved(1, FLOAT, 50), moved(2, LAB, 20), used(3, 12), refund(12, SHOP, 4, 3)],
        0,
    ),
    "a refund of what an outsider's money bought elsewhere": (
        [
            *(moved(1, LAB, 50), used(2, 9, LAB), refund(11, LAB, 9, 2)),
            *(used(12, 4), refund(13, SHOP, 4, 12)),
        ],
        0,
    ),
    "a debt paid by a top-up, and the next by too large a transfer": (
        [IN_DEBT, moved(2, FLOAT, 20), used(3, 20), moved(4, LAB, 25), used(12, 9)],
        9,
    ),
    "a debt paid by a transfer, and then prepaid credit": (
        [IN_DEBT, moved(2, LAB, 20), moved(3, FLOAT, 15), used(12, 9)],
        0,
    ),
    "prepaid credit that another seller has refunded": (
        [used(1, 9, LAB), moved(2, FLOAT, 9), refund(3, LAB, 9, 1), used(12, 9)],
        0,
    ),
    "prepaid credit that was parked elsewhere": (
        [moved(1, FLOAT, 50), moved(2, LAB, -50), moved(11, LAB, 50), used(12, 50)],
        0,
    ),
    "prepaid credit after a gift has gone back": (
        [moved(1, FLOAT, 10), moved(2, LAB, 20), moved(3, LAB, -20), used(12, 9)],
        0,
    ),
    "more than was parked": (
        [moved(1, FLOAT, 50), moved(2, LAB, -50), moved(11, LAB, 57), used(12, 57)],
        7,
    ),
    "a debt to a third party that an outsider pays": (
        [moved(1, LAB, -9), moved(11, SAVINGS, 9)],
        0,
    ),
    "prepaid credit that was parked last month": (
        [moved(1, FLOAT, 50), moved(2, LAB, -50), moved(3, LAB, 50), used(12, 50)],
        0,
    ),
    "an outsider's money that was parked elsewhere": (
        [moved(1, SAVINGS, 50), moved(2, LAB, -50), moved(11, LAB, 50), used(12, 50)],
        50,
    ),
}


@pytest.mark.parametrize(("entries", "expected"), INVOICES.values(), ids=INVOICES)
def test_what_is_to_be_invoiced(monkeypatch, entries, expected):
    unexplained = Mock(credits_posted=10**6, debits_posted=0)  # so that the whole history is read
    assert read_balances(monkeypatch, entries, Sum(), unexplained).to_invoice(()) == expected


@pytest.mark.parametrize("seed", range(20))
def test_a_customer_whom_only_an_outsider_funds_is_invoiced_its_net_usage(monkeypatch, seed):
    rng, entries, refundable, net_usage = Random(seed), [], 0, 0
    for at in range(1, 20):
        if rng.random() < 0.3:
            entries.append(moved(at, LAB, rng.randint(1, 30)))
            continue
        amount = rng.randint(-min(refundable, 20), 20)
        entries.append(used(at, amount) if amount > 0 else refund(at, SHOP, -amount, 0))
        refundable += amount
        net_usage += amount if at >= 10 else 0
    unexplained = Mock(credits_posted=10**6, debits_posted=0)
    assert read_balances(monkeypatch, entries, Sum(), unexplained).to_invoice(()) == net_usage
