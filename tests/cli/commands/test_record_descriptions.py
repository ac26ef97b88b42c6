"""Every history entry has a text description, and the amounts add up."""

import re
from collections import defaultdict
from datetime import UTC
from pathlib import Path
from typing import get_type_hints

import pytest
from tests.client.statements.histories import random_ledger
from tests.client.statements.projections import project

from tallystick.reading.history import HistoryRecord
from tallystick.statements.statement import BREAKDOWNS
from tallystick.texts.timestamps import LAST_NS
from tallystick_cli.commands.history.command import RecordWriter
from tallystick_cli.commands.statement.layout import StatementFormatter
from tallystick_cli.support.address_book import AccountEntry, AddressBook, UnitEntry
from tallystick_cli.support.record_descriptions import EFFECTS, Names
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import (
    NO_ID,
    AccountId,
    Amount,
    EnvelopeId,
    HoldId,
    PublicKey,
    SequenceNumber,
    TimestampNs,
    UnitId,
    issuance_account,
)
from tallystick_ledger.records import RECORD_TYPES, Transfer
from tallystick_ledger.results import Cause, Effect
from tallystick_ledger.spec import State

pytestmark = pytest.mark.thorough

SIGNED = re.compile(r"([+-])([0-9]+)(?:\.([0-9]+))? [A-Z]")


def test_every_kind_and_cause_has_a_description() -> None:
    assert set(EFFECTS) == set(Cause)
    for record in RECORD_TYPES.values():
        operation = get_type_hints(record).get("operation")
        wanted = {""} if operation is None else {each.name for each in operation}
        assert set(record.SAID) - {"payee"} == wanted


def book_of(state: State) -> AddressBook:
    """Returns an address book with names for all parties."""
    book = AddressBook(Path("book"))
    book.units = {row.symbol: UnitEntry(row.unit, row.exponent) for row in state.units}
    for number, row in enumerate(state.accounts):
        if row.account != issuance_account(row.unit):
            symbol = state.units[row.unit].symbol
            book.accounts[f"account-{number}"] = AccountEntry(row.account, symbol)
    for number, principal in enumerate(state.principals):
        book.principals[f"principal-{number}"] = principal.principal
    return book


@pytest.mark.extended
@pytest.mark.parametrize("seed", range(2))
def test_signed_history_amounts_sum_to_the_balance(seed: int) -> None:
    made = random_ledger(seed, 40)
    names = Names(book_of(made.state))
    seen = 0
    for row in made.state.accounts:
        exponent = made.state.units[row.unit].exponent
        told = RecordWriter(row.account, names, UTC, is_raw=False).table(
            made.histories[row.account]
        )
        total = 0
        for _, _, _, amount, _ in told.rows:
            match = SIGNED.match(amount)
            if match:
                sign, whole, fraction = match.groups()
                total += int(f"{sign}{whole}{(fraction or '').ljust(exponent, '0')}")
                seen += 1
        assert total == row.credits_posted - row.debits_posted
    assert seen > 50


def test_statement_describes_every_movement() -> None:
    made = random_ledger(7, 40)
    names = Names(book_of(made.state))
    texts = defaultdict(lambda: "some name")
    with project(made) as projection:
        for row in made.state.accounts:
            sheet = StatementFormatter(
                projection.statement(row.account, 0, LAST_NS), names, texts, UTC
            )
            *_, (label, count, *_) = sheet.rows(list(BREAKDOWNS), with_usage=True)
            assert (label, count) == ("all movements", str(sheet.made.movements.count))
            assert "from the beginning to now, UTC: opening balance 0" in sheet.title


def test_exchange_legs_are_described_in_their_own_units() -> None:
    """The record names two accounts in one unit. The other half is an effect in another unit."""
    usd, eur = UnitId(b"\x01" * 16), UnitId(b"\x02" * 16)
    book = AddressBook(Path("book"), {"USD": UnitEntry(usd, 2), "EUR": UnitEntry(eur, 2)})
    ids = {name: AccountId(bytes([at]) * 16) for at, name in enumerate(("till", "maker"), 10)}
    euros = {
        name: AccountId(bytes([at]) * 16) for at, name in enumerate(("purse", "maker-eur"), 20)
    }
    book.accounts = {name: AccountEntry(each, "USD") for name, each in ids.items()}
    book.accounts |= {name: AccountEntry(each, "EUR") for name, each in euros.items()}
    half = Effect(Cause.EXCHANGE, 0, euros["maker-eur"], euros["purse"], Amount(900), HoldId(NO_ID))
    entry = HistoryRecord(
        SequenceNumber(7),
        TimestampNs(10**18),
        hold_expired=False,
        envelope_id=EnvelopeId(bytes(16)),
        envelope_sequence=SequenceNumber(7),
        signer=PublicKey(bytes(32)),
        code=Code.OK,
        detail=0,
        data=Transfer(ids["till"], ids["maker"], 1_000).encode(b"\x0c" * 16),
        effects=(half,),
    )
    rows = RecordWriter(euros["purse"], Names(book), UTC, is_raw=False).table([entry]).rows
    assert [row[2:] for row in rows] == [
        ("paid", "10.00 USD", "from till to maker"),
        ("exchanged", "+9.00 EUR", "maker-eur"),
    ]
