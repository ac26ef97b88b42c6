"""Under rules version 2, one sponsor's grants cannot crowd out another's for a grantee."""

from random import Random

import pytest
from tests.differential.book import SECOND_NS, Book, MakeEngine, Person, genesis_for_tests
from tests.differential.builders import raw_grants

from tallystick_ledger.codes import Code
from tallystick_ledger.limits import MAX_LIVE_GRANTS, MAX_SHARES, MAX_SPONSOR_GRANTS

MAXIMUM = 100


@pytest.fixture
def book(engine: MakeEngine) -> Book:
    return Book(engine, genesis_for_tests(rules_version=2))


def shares(book: Book, hold: bytes) -> list[tuple[bytes, int]]:
    row = book.engine.shares(hold)
    return [] if row is None else [(share.grant, share.maximum) for share in row.shares]


@pytest.mark.parametrize(("rules_version", "city_pays"), [(1, False), (2, True)])
def test_small_grants_do_not_crowd_out_larger_grant(
    engine: MakeEngine, rules_version: int, city_pays: bool
) -> None:
    book = Book(engine, genesis_for_tests(rules_version=rules_version))
    city, stranger = book.customer(), book.customer()
    programme = book.grant(city, book.alice, 500, priority=1)
    small = [book.grant(stranger, book.alice, 5, cap=1) for _ in range(4)]
    paid = shares(book, book.reserve(book.alice, book.bob, MAXIMUM))
    expected = [(grant, 1) for grant in small]
    if city_pays:
        expected = [*expected[:3], (programme, MAXIMUM - 3)]
    assert paid == expected


def test_first_grants_are_used_when_they_cover_whole_hold(book: Book) -> None:
    sponsor = book.customer()
    quarters = [book.grant(sponsor, book.alice, 25, priority=place) for place in range(4)]
    book.grant(sponsor, book.alice, MAXIMUM, priority=9)
    paid = shares(book, book.reserve(book.alice, book.bob, MAXIMUM))
    assert paid == [(grant, 25) for grant in quarters]


def test_selected_four_grants_maximize_covered_amount(book: Book) -> None:
    rng = Random(7)
    for _ in range(12):
        grantee, sponsor = book.customer(), book.customer()
        offers = {}
        for priority in range(rng.randint(4, 12)):
            offer = rng.choice((1, 3, rng.randint(1, 60)))
            offers[book.grant(sponsor, grantee, offer, priority=priority)] = offer
        paid = shares(book, book.reserve(grantee, book.bob, MAXIMUM))
        greatest = sorted(offers.values(), reverse=True)[:MAX_SHARES]
        assert sum(amount for _, amount in paid) == min(MAXIMUM, sum(greatest))
        in_order = [grant for grant in offers if grant in dict(paid)]
        assert [grant for grant, _ in paid] == in_order


def test_one_sponsor_cannot_fill_all_grant_slots(book: Book) -> None:
    def one_more(sponsor: Person) -> Code:
        until_ns = book.now_ns + 500 * SECOND_NS
        record = raw_grants.grant(sponsor.account, book.alice.principal, 1, until_ns)
        return book.codes(sponsor.key, record)[0]

    stranger, city, state = book.customer(), book.customer(), book.customer()
    for sponsor in (stranger, city):
        codes = [one_more(sponsor) for _ in range(MAX_SPONSOR_GRANTS + 1)]
        assert codes == [Code.OK] * MAX_SPONSOR_GRANTS + [Code.CAP_EXCEEDED]
    assert MAX_LIVE_GRANTS == 2 * MAX_SPONSOR_GRANTS
    assert one_more(state) == Code.CAP_EXCEEDED
    mine = next(row for row in book.engine.grants(stranger.principal))
    book.ok(book.alice.key, raw_grants.claw_back(mine.grant))
    assert one_more(state) == Code.OK
