"""`tallystick export`: replacing files, naming parties, and the message for an empty export."""

import csv
from collections.abc import Iterator
from datetime import UTC
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from tests.client.statements.histories import Told, random_ledger
from tests.client.statements.projections import project

from tallystick.errors import InvalidArgument
from tallystick.reading.price_comparison import RegisteredName
from tallystick.statements.cache.sqlite_projection import Projection
from tallystick.statements.exports.csv_files import Reader
from tallystick.texts.timestamps import LAST_NS
from tallystick_cli.commands.export import Format, _ExportJob, _ProviderNames
from tallystick_cli.support.address_book import AddressBook
from tallystick_cli.support.report_period import Period, parse_period
from tallystick_cli.support.session import UnitFormat
from tallystick_ledger.ids import AccountId, NameId, PrincipalId
from tallystick_ledger.records import NameKind

pytestmark = pytest.mark.thorough


@pytest.fixture(scope="module")
def made() -> Told:
    return random_ledger(7, 30)


@pytest.fixture(scope="module")
def kept(made: Told) -> Iterator[Projection]:
    with project(made) as projection:
        yield projection


@pytest.fixture
def account(made: Told, kept: Projection) -> AccountId:
    """The account that paid the most charges."""
    whole = parse_period("", "", "UTC")
    return max(
        (row.account for row in made.state.accounts),
        key=lambda each: sum(
            posting.cause == "CAPTURE" and posting.side == "debit"
            for posting in kept.postings(each, whole.from_ns, whole.to_ns)
        ),
    )


def job(kept: Projection, account: AccountId, period: Period, out: Path) -> _ExportJob:
    client = SimpleNamespace(
        names=SimpleNamespace(get=lambda _: {}),
        cards=SimpleNamespace(get=lambda _: [None]),
        grants=lambda _: [],
        now_ns=lambda: 0,
    )
    opened: Any = SimpleNamespace(
        book=AddressBook(out / "book"), client=client, unit_format=lambda _: UnitFormat("USD", 2)
    )
    return _ExportJob(opened, kept, [account], period, out, Reader.PROGRAM, overwrite=True)


@pytest.mark.parametrize("kind", [Format.CSV, Format.FOCUS, Format.INVOICE])
def test_partial_day_export_does_not_replace_the_full_day_file(
    kept: Projection, account: AccountId, kind: Format, tmp_path: Path
) -> None:
    whole = parse_period("", "", "UTC")
    count, _ = job(kept, account, whole, tmp_path).write(kind, "x", None, iter, is_daily=False)
    assert count > 0
    before = {path.name: path.read_bytes() for path in tmp_path.glob("*.csv")}
    times = [each.timestamp_ns for each in kept.postings(account, whole.from_ns, whole.to_ns)]
    middle = times[len(times) // 2]
    assert times[0] < middle < times[-1]
    for period in (Period(middle, LAST_NS, UTC), Period(0, middle, UTC)):
        with pytest.raises(InvalidArgument, match="outside this period"):
            job(kept, account, period, tmp_path).write(kind, "x", None, iter, is_daily=False)
    assert {path.name: path.read_bytes() for path in tmp_path.glob("*.csv")} == before
    # The same period, and whole days, are still replaced.
    assert (
        job(kept, account, whole, tmp_path).write(kind, "x", None, iter, is_daily=False)[0] == count
    )
    assert list(csv.DictReader(next(tmp_path.glob("*.csv")).open()))


def test_empty_focus_export_reports_the_reason(
    kept: Projection, made: Told, tmp_path: Path
) -> None:
    whole = parse_period("", "", "UTC")
    said = {job(kept, row.account, whole, tmp_path).why_no_charges() for row in made.state.accounts}
    assert any("FOCUS exports are for payers" in each for each in said)
    nothing = parse_period("1971-01-01", "1971-01-02", "UTC")
    some = next(iter(made.state.accounts)).account
    assert "Nothing was booked" in job(kept, some, nothing, tmp_path).why_no_charges()


def test_exported_charge_names_the_provider_of_its_rate_card() -> None:
    seller, other = PrincipalId(b"\x01" * 16), PrincipalId(b"\x02" * 16)
    mark = NameId(b"\x03" * 16)
    registered = {
        NameKind.PROVIDER: [(seller, "acme"), (seller, "openai"), (other, "else")],
        NameKind.METER: [(seller, "provider acme")],
    }

    def names(kind: NameKind, prefix: str = "") -> list[RegisteredName]:
        assert all(text.startswith(prefix) for _, text in registered[kind])
        return [RegisteredName(mark, owner, kind, text) for owner, text in registered[kind]]

    cards = {
        b"a": SimpleNamespace(owner=seller, length_meters=[mark]),
        b"o": SimpleNamespace(owner=seller, length_meters=[]),
    }
    of_cards = SimpleNamespace(get=lambda ids: [cards[ids[0]]])
    client = SimpleNamespace(names=names, cards=of_cards)
    found: Any = _ProviderNames(
        SimpleNamespace(client=client), SimpleNamespace(account=lambda _: "shop")
    )
    told = [found.name(SimpleNamespace(card=card, counterparty=b"")) for card in (b"a", b"o", b"")]
    assert told == ["acme", "openai", "shop"]
