"""The fast path leaves an unusual or malformed METER to the general path."""

from dataclasses import replace

from tests.client.statements.calls import SHOP
from tests.client.statements.projections import ACME, BETA, booked
from tests.client.statements.sample_day import Day

from tallystick.reading.posting import Side
from tallystick.statements.cache._booking import Batch
from tallystick_ledger.results import Cause

SOURCE_AT = 6
LINE_COUNT_AT = 8 + 64 + 32  # after the CONT's header, the terms, the tier and the region


def with_byte(data, offset, value):
    return data[:offset] + bytes([value]) + data[offset + 1 :]


def test_only_an_ordinary_payment_of_the_account_is_booked_from_its_bytes():
    day = Day()
    ordinary = day.meter(ACME, SHOP, {ACME: 7})
    unusual = (
        day.meter(ACME, BETA, {ACME: 7}),
        replace(ordinary, effects=(replace(ordinary.effects[0], cause=Cause.REFUND),)),
        replace(ordinary, data=with_byte(ordinary.data, SOURCE_AT, 99)),
        replace(ordinary, conts=with_byte(ordinary.conts, LINE_COUNT_AT, 99)),
    )
    with booked(Day()) as cache:
        batch = Batch(cache._db, SHOP)
        changes = [batch._call_fast_path(x, needs_postings=True) for x in (*unusual, ordinary)]
    assert changes == [None, None, None, None, (Side.CREDIT, 0, 7)]
