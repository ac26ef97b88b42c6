"""Date parsing: one rule for all options, and no misread instants."""

import random
from datetime import UTC, date, datetime, timedelta, tzinfo

import pytest

from tallystick.errors import InvalidArgument
from tallystick.texts.timestamps import (
    LAST_NS,
    format_instant,
    in_zone,
    month_of,
    parse_instant,
    parse_zone,
    start_of,
)

S = 10**9
BERLIN = parse_zone("Europe/Berlin")
DAY = 1_798_675_200 * S  # 2026-12-31T00:00:00Z


@pytest.mark.parametrize(
    ("text", "wanted"),
    [
        ("2026-12-31", DAY),
        ("20261231", DAY),
        ("2026-12-31Z", DAY),
        ("2026-12-31 00:00", DAY),
        ("2026-12-31T00:00:00", DAY),
        ("2026-12-31T00:00:00Z", DAY),
        ("20261231T000000Z", DAY),
        ("2026-12-31 01:00+01:00", DAY),
        ("2026-12-31T01:00:00+0100", DAY),
        ("2026-12-30 19:00 -05", DAY),
        (" 2026-12-31 00:00:00 UTC ", DAY),
        ("2026-12-31T00:00:00.123456789z", DAY + 123_456_789),
        ("2026-12-31t00:00:00,5", DAY + S // 2),
        ("2026-12-31+01:00", DAY - 3600 * S),  # an offset, not one o'clock
        ("2026-12-31 0:0:1.1", DAY + S + S // 10),
        ("20261231T0130+0130", DAY),
        ("1798675200", DAY),
        ("1798675200.5", DAY + S // 2),
        ("1798675200123", DAY + 123_000_000),
        ("1798675200123456", DAY + 123_456_000),
        ("1798675200123456789", DAY + 123_456_789),
        ("1970-1-1", 0),
        ("9999-12-31", LAST_NS),
    ],
)
def test_equivalent_date_formats_parse_to_the_same_instant(text: str, wanted: int) -> None:
    assert parse_instant(text) == wanted


@pytest.mark.parametrize(
    "text",
    [
        "",
        "today",
        "2026",
        "2026-13-01",
        "2026-02-29",
        "20261301",
        "2026123118",  # a date and hour without separators, not a Unix time in 2034
        "179867520012",
        "17986752001234567890",
        "202612310",
        "31.12.2026",
        "12/31/2026",
        "2026-12-31 25:00",
        "2026-12-31T18",
        "2026-12-31-05",
        "2026-W53-4",
        "2026-12-31T18:00+24:00",
        "1969-12-31",
        "٢٠٢٦-12-31",
    ],
)
def test_invalid_date_is_rejected_with_valid_examples(text: str) -> None:
    with pytest.raises(InvalidArgument) as caught:
        parse_instant(text)
    assert repr(text) in caught.value.message
    examples = [word.strip(",.") for word in caught.value.advice.split() if word[0] == "2"]
    assert [parse_instant(each) // S for each in examples] == [
        DAY // S,
        DAY // S + 18 * 3600,
        DAY // S + 18 * 3600,
    ]


def test_date_is_interpreted_in_the_given_time_zone() -> None:
    assert parse_instant("2026-07-01", BERLIN) == parse_instant("2026-06-30T22:00Z")
    assert parse_instant("2026-12-01", BERLIN) == parse_instant("2026-11-30T23:00Z")
    assert parse_instant("2026-12-01T00:00Z", BERLIN) == parse_instant("2026-12-01")
    # Clocks change that day: it has 23 or 25 hours.
    for day, hours in ((date(2026, 3, 29), 23), (date(2026, 10, 25), 25)):
        assert start_of(day + timedelta(1), BERLIN) - start_of(day, BERLIN) == hours * 3600 * S
    # In Egypt the clocks go forward at midnight: the day begins at one o'clock.
    cairo = parse_zone("Africa/Cairo")
    assert format_instant(parse_instant("2026-04-24", cairo), cairo) == "2026-04-24 01:00:00"


def test_ambiguous_or_nonexistent_local_time_is_rejected() -> None:
    with pytest.raises(InvalidArgument, match="twice") as caught:
        parse_instant("2026-10-25 02:30", BERLIN)
    first, second = (word.strip(".") for word in caught.value.advice.split() if word[0] == "2")
    assert parse_instant(second) - parse_instant(first) == 3600 * S
    with pytest.raises(InvalidArgument, match="never"):
        parse_instant("2026-03-29 02:30", BERLIN)


def test_month_boundaries_follow_the_time_zone() -> None:
    last_of_june = parse_instant("2026-06-30T23:00Z")
    assert month_of(last_of_june) == (parse_instant("2026-06-01"), parse_instant("2026-07-01"))
    assert month_of(last_of_june, BERLIN) == (
        parse_instant("2026-07-01", BERLIN),
        parse_instant("2026-08-01", BERLIN),
    )


@pytest.mark.parametrize("name", ["UTC", "Europe/Berlin", "America/New_York", "Asia/Kathmandu"])
def test_instant_round_trips_through_format_and_parse(name: str) -> None:
    zone: tzinfo = parse_zone(name)
    random_ = random.Random(name)
    for _ in range(200):
        at_ns = random_.randrange(1_700_000_000, 2_200_000_000) * S
        assert parse_instant(in_zone(at_ns, zone).isoformat()) == at_ns
        assert parse_instant(format_instant(at_ns)) == at_ns
        assert in_zone(at_ns, zone) == datetime.fromtimestamp(at_ns // S, UTC)


@pytest.mark.parametrize("name", ["", "Berlin", "../etc/passwd", "Europe/Berlin\0"])
def test_an_unknown_zone_is_refused(name: str) -> None:
    with pytest.raises(InvalidArgument, match="Unknown time zone"):
        parse_zone(name)
