"""A ceiling bounds an issuer, and the quorum can replace an issuer that has agreed."""

import pytest
from tests.differential.book import MAX_U128, Book, MakeEngine, genesis_for_tests
from tests.differential.builders import raw
from tests.differential.builders.raw_proposals import (
    ALLOW,
    CONSENT,
    RETRACT,
    ceiling,
    issuer,
    succession,
)
from tests.differential.rules.setups import enact, restart

from tallystick_ledger.codes import CEILING_DETAIL, Code
from tallystick_ledger.genesis import Caps
from tallystick_ledger.limits import MAX_CONSENTS
from tallystick_ledger.results import Result

OK, ABOVE = Result(), Result(Code.CAP_EXCEEDED, CEILING_DETAIL)
ISSUED = 2_000
MAX_ACCOUNTS = 20


@pytest.fixture
def book(engine: MakeEngine) -> Book:
    caps = Caps(accounts=MAX_ACCOUNTS)
    return Book(engine, genesis_for_tests(caps, rules_version=4, operators=3, quorum=2))


def issue(book, amount):
    return book.send(book.bank.key, raw.issue(book.usd, book.bob.account, amount)).results[0]


def lend(book, account, limit):
    return book.send(book.bank.key, raw.credit_limit(book.usd, account, limit)).results[0]


def offer(book, unit):
    """Returns the proposal that makes Alice the issuer, after both sides have agreed."""
    book.ok(book.bank.key, succession(ALLOW, unit))
    book.ok(book.alice.key, succession(CONSENT, unit))
    return issuer(unit, book.bank.principal, book.alice.principal)


def test_money_and_credit_share_the_ceiling(book):
    assert lend(book, book.alice.account, 30) == OK
    enact(book, ceiling(book.usd, ISSUED + 100))
    restart(book)
    assert [issue(book, amount) for amount in (71, 60)] == [ABOVE, OK]
    assert [lend(book, book.alice.account, limit) for limit in (41, 40)] == [ABOVE, OK]
    book.ok(book.alice.key, raw.transfer(book.alice.account, book.bob.account, 1_040))
    assert issue(book, 1) == ABOVE


def test_a_low_ceiling_refuses_only_increases(book):
    own = book.account(book.bank)
    lend(book, own, 50)
    enact(book, ceiling(book.usd, 0))
    assert [lend(book, own, limit) for limit in (50, 49, 50)] == [OK, OK, ABOVE]
    book.ok(book.alice.key, raw.transfer(book.alice.account, own, 1_000))
    book.ok(book.bank.key, raw.burn(book.usd, own, 1_049))
    assert issue(book, 1) == ABOVE


def test_burning_on_credit_makes_room_only_for_what_it_destroys(book):
    own = book.account(book.bank)
    lend(book, own, 5_000)
    book.ok(book.bank.key, raw.burn(book.usd, own, 5_000))
    enact(book, ceiling(book.usd, ISSUED + 7))
    assert [issue(book, amount) for amount in (8, 7)] == [ABOVE, OK]


def test_limits_add_up_beyond_128_bits_until_their_accounts_close(book):
    accounts = [book.account(book.alice) for _ in range(4)]
    assert {lend(book, each, 2**127) for each in accounts} == {OK}
    enact(book, ceiling(book.usd, ISSUED + 1))
    for each in accounts:
        close = raw.account(raw.CLOSE, account_id=each)
        book.send(book.alice.key, close, raw.tick(), atomic=True)
        assert issue(book, 1) == ABOVE
        book.ok(book.alice.key, close)
        restart(book)
    assert [issue(book, amount) for amount in (MAX_U128, 1)] == [ABOVE, OK]


def test_a_leftover_signature_cannot_undo_an_emergency_stop(book):
    high, higher = ceiling(book.usd, 10**6), ceiling(book.usd, 10**7, 2)
    enact(book, high)
    late = book.codes(book.operators[2].key, high, ceiling(book.usd, 10**6, 2), higher)
    assert late == [Code.CEILING_STATE, Code.CEILING_STATE, Code.OK]
    assert issue(book, 10**6) == ABOVE
    enact(book, ceiling(book.usd, 0, 2))
    assert book.codes(book.operator.key, high, higher) == [Code.CEILING_STATE] * 2


def test_a_deferred_unit_takes_a_successor_but_no_ceiling(book):
    unit = book.deferred_unit()
    codes = book.codes(book.operator.key, ceiling(bytes(16), 1, 0), ceiling(unit, 1, 0))
    assert codes == [Code.UNIT_NOT_FOUND, Code.UNIT_DEFERRED]
    enact(book, offer(book, unit))
    assert book.codes(book.bank.key, raw.window_close(unit, 1)) == [Code.UNIT_NOT_FOUND]
    book.ok(book.alice.key, raw.window_close(unit, 1))


def test_replacement_needs_the_issuer_the_successor_and_the_quorum(book):
    record = issuer(book.usd, book.bank.principal, book.alice.principal)
    offer(book, book.unit(b"EUR"))
    assert book.codes(book.operator.key, record) == [Code.NOT_REPLACEABLE]
    assert book.codes(book.alice.key, succession(CONSENT, book.usd)) == [Code.NOT_REPLACEABLE]
    book.ok(book.bank.key, succession(ALLOW, book.usd))
    assert book.codes(book.operator.key, record) == [Code.CONSENT_NOT_FOUND]
    book.ok(book.operator.key, offer(book, book.usd))
    book.ok(book.alice.key, succession(RETRACT, book.usd))
    assert book.codes(book.operators[1].key, record) == [Code.CONSENT_NOT_FOUND]
    assert issue(book, 1) == OK


def test_powers_follow_the_issuer_and_a_consent_is_used_once(book):
    bank, alice, usd = book.bank, book.alice, book.usd
    record = offer(book, usd)
    book.ok(book.bob.key, succession(CONSENT, usd))
    restart(book)
    enact(book, record)
    assert (book.row(usd).owner, book.row(usd).balance) == (alice.principal, -ISSUED)
    powers = [make(usd, alice.account, 5) for make in (raw.issue, raw.burn, raw.credit_limit)]
    assert set(book.codes(bank.key, *powers)) == {Code.UNIT_NOT_FOUND}
    book.ok(alice.key, *powers)
    rival = issuer(usd, bank.principal, book.bob.principal)
    assert book.codes(book.operator.key, rival) == [Code.ISSUER_STATE]
    book.ok(bank.key, succession(CONSENT, usd))
    enact(book, issuer(usd, alice.principal, bank.principal))
    assert book.codes(book.operator.key, record) == [Code.CONSENT_NOT_FOUND]
    restart(book)


def test_quotas_neither_block_nor_burden_a_successor(book):
    usd, own = book.usd, book.account(book.bank)
    book.ok(
        book.bank.key,
        *(raw.limit(raw.OF_ACCOUNT, raw.TOTAL, each + raw.ZERO_ID, usd, 1) for each in (usd, own)),
        *(raw.limit(raw.OF_PAYEE, raw.HELD, each, usd, 1) for each in (usd + own, own + usd)),
    )
    book.ok(book.alice.key, *[raw.open_account(usd)] * (MAX_ACCOUNTS - 1))
    record = offer(book, usd)
    book.ok(book.operator.key, record)
    book.send(book.operators[1].key, record, raw.tick(), atomic=True)
    assert len(book.engine.limits(book.bank.principal)) == 4
    restart(book)
    book.ok(book.operators[1].key, record)
    restart(book)
    assert [row.subject[:16] for row in book.engine.limits(book.bank.principal)] == [own] * 2
    assert book.engine.limits(book.alice.principal) == []


def test_consents_are_bounded(book):
    for number in range(MAX_CONSENTS):
        offer(book, last := book.unit(b"U%d" % number))
    book.ok(book.bank.key, succession(ALLOW, book.usd))
    more = succession(CONSENT, book.usd)
    assert book.codes(book.alice.key, more) == [Code.CAP_EXCEEDED]
    restart(book)
    book.ok(book.alice.key, succession(CONSENT, last), succession(RETRACT, last), more)
