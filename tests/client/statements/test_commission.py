"""What counts towards a hub's commission."""

import asyncio
from types import SimpleNamespace

import pytest
from tests.client.statements.calls import SHOP, an_id
from tests.client.statements.projections import ACME
from tests.client.statements.sample_day import DAY, LAB, Day, moved

from tallystick.errors import ConnectionFailed
from tallystick.statements import commission
from tallystick.statements.commission import FEE_METER, FEE_MODEL, Position, Totals

FEE_CARD = an_id(70)
HISTORY = DAY.history(SHOP)
ROUTED = 804 - 300 - 20  # all sales, less the metered one and the refunds of captures


class Cursor(str):
    __slots__ = ()
    next_sequence = property(int)

    def moved_to(self, sequence):
        return Cursor(sequence)


def advance(entries, start, size=99):
    async def since(_account, cursor, *, wanted=None, page_size=size, **_):
        found = [each for each in entries if each.sequence >= int(cursor or 0)]
        if wanted:
            found = [
                x for x in found if x.kind in wanted.kinds and x.timestamp_ns >= wanted.since_ns
            ]
        page, rest = found[:page_size], found[page_size:]
        end = Cursor(rest[0].sequence if rest else 2**40)
        return SimpleNamespace(records=page, cursor=end, has_more=bool(rest))

    client = SimpleNamespace(history=SimpleNamespace(since=since))
    return asyncio.run(commission.advance(client, SHOP, FEE_CARD, start, None))


@pytest.mark.parametrize(("size", "step_count"), [(1, 23), (99, 1)])
def test_advance_adds_captures_and_claims_less_their_refunds(size, step_count):
    position, is_current = Position(), False
    for _ in range(step_count):
        assert not is_current
        position, is_current = advance(HISTORY, position, size)
    assert (position.totals, is_current) == (Totals(ROUTED, 0, HISTORY[-1].timestamp_ns), True)


def test_advance_resumes_after_the_totals_with_or_without_a_cursor():
    capture, replay, refund = HISTORY[2:5]
    totals = Totals(100, 0, capture.timestamp_ns)
    assert advance(HISTORY, Position(totals, cursor="1"))[0].totals.routed == ROUTED
    for since_ns, following in (0, replay), (refund.timestamp_ns, refund):
        position, _ = advance(HISTORY, Position(totals, since_ns=since_ns), size=1)
        assert position.sequence == following.sequence


def test_advance_looks_up_twenty_cited_payments_at_a_time():
    day = Day()
    captures = [day.capture(1, day.share("CAPTURE", 5)) for _ in range(21)]
    for each in captures:
        day.give_back(each, {ACME: 1})
    position, visible = Position(Totals(105, 0, captures[-1].timestamp_ns)), day.entries[1:]
    for expected in (86, False), (85, True):  # the first refund cites no record of this account
        position, is_current = advance(visible, position)
        assert (position.totals.routed, is_current) == expected


def test_advance_fails_if_no_node_returns_the_cited_payment():
    refund = Day().give_back(HISTORY[-1], {ACME: 1})
    with pytest.raises(ConnectionFailed):
        advance([refund], Position())


def test_totals_collect_only_what_the_account_paid_under_the_fee_card():
    day, totals = Day(), Totals()
    day.meter(SHOP, LAB, {SHOP: 3}, FEE_CARD)
    other = Day().meter(SHOP, LAB, {SHOP: 20})
    day.add(other.record, moved("EXPIRY", SHOP, LAB, 9, card=FEE_CARD), *other.effects)
    day.meter(LAB, SHOP, {LAB: 100}, FEE_CARD)
    day.give_back(day.capture(1, moved("CAPTURE", SHOP, LAB, 4_000)), {SHOP: 500}, LAB)
    for entry in day.entries:
        totals = totals.after(entry, SHOP, FEE_CARD, cites_capture=True)
    assert (totals.routed, totals.collected) == (0, 3)


def test_the_due_commission_is_rounded_half_up():
    assert [Totals(routed, 3).due(20_000) for routed in (0, 524, 525)] == [-3, 7, 8]


@pytest.mark.parametrize(
    ("lines", "rate"),
    [
        ([(FEE_MODEL, FEE_METER, 999_999)], 999_999),
        ([(FEE_MODEL, FEE_METER, 1_000_000)], None),
        ([(FEE_MODEL, "input", 5)], None),
        ([("chat", FEE_METER, 5)], None),
        ([(FEE_MODEL, FEE_METER, 5), ("chat", "input", 5)], None),
    ],
)
def test_a_fee_card_has_one_rate_below_the_whole_amount(lines, rate):
    rows = [SimpleNamespace(model=model, meter=meter, price=price) for model, meter, price in lines]
    assert commission.fee_rate(SimpleNamespace(lines=rows, text=str)) == rate
