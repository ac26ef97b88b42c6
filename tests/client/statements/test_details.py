"""What `tallystick statement --details` prints of models and meters."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

from tests.client.statements.calls import LEDGER, OWNER, UNIT, Calls, an_id

from tallystick.reading.posting import Authority, Posting, Side
from tallystick.statements.cache.sqlite_projection import Projection
from tallystick.statements.statement import Columns, Consumed, Statement, break_down
from tallystick.texts.address_book import AccountEntry, AddressBook
from tallystick_cli.commands.statement.command import (
    BREAKDOWNS,
    _referenced_names,
    _statement_rows,
    _statement_table,
)
from tallystick_cli.support.record_descriptions import Names
from tallystick_cli.support.report_period import parse_period, resolve_name_ids
from tallystick_ledger.ids import (
    AccountId,
    NameId,
    PrincipalId,
    SequenceNumber,
    TimestampNs,
    UnitId,
)

ACCOUNT = AccountId(b"\x0a" * 16)
MODEL, IN, OUT, OTHER = (NameId(bytes([each]) * 16) for each in (0x0E, 0x11, 0x12, 0x13))
TEXTS = {MODEL: "m-large", IN: "tokens", OUT: "tokens"}


class _Client:
    """A ledger with three names. Two have the same text but different owners."""

    def __init__(self) -> None:
        self.asked: list[list[NameId]] = []
        self.names = SimpleNamespace(get=self._get_names)

    def _get_names(self, names: list[NameId]) -> dict[NameId, SimpleNamespace]:
        self.asked.append(names)
        return {name: SimpleNamespace(text=TEXTS[name]) for name in names if name in TEXTS}


def session() -> Any:
    book = AddressBook(Path("book.json"), accounts={"till": AccountEntry(ACCOUNT)})
    client = _Client()
    return SimpleNamespace(
        client=client, book=book, unit_of=lambda _: None, format_amount=lambda steps, _: str(steps)
    )


def made() -> Statement:
    charge = Posting(
        SequenceNumber(7),
        0,
        TimestampNs(1),
        0,
        "METER",
        Side.DEBIT,
        0,
        +1,
        5,
        Authority.PAYER,
        b"\x0b" * 16,
        model=MODEL,
    )
    usage: dict[tuple[bytes, bytes], Consumed] = {
        (b"", OTHER): Consumed(1, 0, 8),
        (MODEL, IN): Consumed(2, 30, 0),
    }
    return Statement(
        ACCOUNT,
        PrincipalId(b"\x01" * 16),
        UnitId(b"\x02" * 16),
        0,
        9,
        True,
        Columns(),
        Columns(0, 5),
        break_down([(1, charge)]),
        usage,
    )


def test_details_name_models_and_meters() -> None:
    opened = session()
    names = resolve_name_ids(opened, _referenced_names([made()]))
    assert opened.client.asked == [[MODEL, IN, OTHER]]
    rows = {
        row[1:3]: row[3:]
        for row in _statement_rows(Names.of(opened), made(), names, BREAKDOWNS, with_usage=True)
    }
    assert rows["model", "m-large"] == ("1", "0", "5", "0")
    assert rows["meter", "tokens of m-large"] == ("2", "0", "30", "")
    assert rows["meter", OTHER.hex()] == ("1", "8", "0", "")


def test_names_are_not_fetched_without_details_option() -> None:
    keys = [key for key in BREAKDOWNS if key != "model"]
    rows = _statement_rows(Names.of(session()), made(), {}, keys, with_usage=False)
    assert rows
    assert not {row[1] for row in rows} & {"model", "meter"}


def test_duplicate_names_are_disambiguated_by_id() -> None:
    opened = session()
    assert resolve_name_ids(opened, [IN, OUT, MODEL, b""]) == {
        IN: f"tokens {IN.hex()}",
        OUT: f"tokens {OUT.hex()}",
        MODEL: "m-large",
    }
    assert resolve_name_ids(opened, [b""]) == {}
    assert len(opened.client.asked) == 1


def test_a_model_from_two_providers_is_listed_with_each_provider() -> None:
    opened, calls, texts = session(), Calls(), {}
    for number, (provider, text) in enumerate([("east", "m"), ("west", "m"), ("north", "other")]):
        calls.account, model, meter = (an_id(10 * number + each) for each in range(3))
        opened.book.accounts[provider] = AccountEntry(calls.account)
        calls.charge(10 + 10 * number, ACCOUNT, 1 + number, model, used={meter: 7})
        texts |= {model: f"{text} {model.hex()}", meter: f"input {meter.hex()}"}
    with Projection(":memory:", LEDGER) as kept:
        kept.add(ACCOUNT, OWNER, UNIT)
        kept.book(ACCOUNT, calls.entries, 0)
        statement, period = kept.statement(ACCOUNT, 0, 99), parse_period("", "", "UTC")
        table = _statement_table(kept, Names.of(opened), statement, texts, period, details=True)
    paid = {row[0].strip(): row[3] for row in table.rows}
    expected = {"m from east": "1", "m from west": "2", "other": "3", "input of m from west": "7"}
    assert paid.items() >= expected.items()
