"""Titles, footnotes and comments never change an amount, in any kind of table.

Each seed writes a table with random amounts, and adds random text to it. The expected amounts are
the numbers that were written.
"""

import random
import re
from dataclasses import dataclass
from types import SimpleNamespace

import pytest

from tallystick import InvalidArgument
from tallystick.prices import BookUnreadable, import_book
from tallystick.texts.address_book import AccountEntry, AddressBook, UnitEntry
from tallystick_cli.commands.payout.file import read_payout
from tallystick_cli.commands.payout.payer import Payer
from tallystick_cli.support.amount_files.cells import FileUnit
from tallystick_gateway.customers.member_import import read_members
from tallystick_gateway.problems.errors import Rejected

SEEDS = range(150)
NANO_PER_CENT = 10**7
REMARKS = [
    "Note: about 750 words per 1,000 tokens.",
    "Note: customers get a 5% rebate per billion tokens.",
    "English text has about 4 characters per token.",
    "Our models take about 20 ms/token",
    "37B parameters active per token",
    "Pay per token, no minimum",
    "Invoiced in EUR at the ECB rate",
    "Acme Ltd, April 2031",
    "Thanks a million; every cent counts",
    "Ein Wort hat etwa 1,3 Token, also 750 Wörter pro 1.000 Token.",
    "Environ 750 mots par 1 000 jetons, facturés en euros",
    "Unas 750 palabras por mil tokens",
    "Около 750 слов за 1000 токенов",
    "注意\N{FULLWIDTH COLON}每千tokens约750个汉字。",
    "1Kトークンあたり約750文字です。",
    "결제는 매월 원화로 청구됩니다.",
]
# What a written 1 then means, in USD (per million tokens). None if it is not an amount of USD.
OTHER_UNITS = {
    "Montants en centimes": 0.01,
    "Prix en centimes": 0.01,
    "Amounts in cents": 0.01,
    "Kwoty w groszach": None,
    "Summat ovat senteissä": 0.01,
    "Amounts in kUSD": 1_000,
    "(in thousands)": 1_000,
    "Beträge in Tausend": 1_000,
    "单位\N{FULLWIDTH COLON}万元": None,
    "Budgets in JPY": None,
    "Prices in ₺": None,
    "All figures are Kenyan shillings": None,
}
OTHER_SCALES = {
    "Prices per 1K tokens": 1_000,
    "Precios por mil tokens": 1_000,
    "Ceny za tysiąc tokenów": 1_000,
    "Acme price list 2026: per 100K tokens": 10,
    "每千tokens": 1_000,
    "Prices in ₺ per 1K tokens": None,
}


class RefusedError(Exception):
    """The argument is the line that the error names."""


def refusal(error):
    return RefusedError(int(re.search(r"(?i)line (\d+)", str(error))[1]))


def read_prices(text, _folder):
    try:
        book = import_book(text.encode())
    except BookUnreadable as error:
        raise refusal(error) from error
    card = book.card("own", 0, book.unit_of("own"))
    return card.unit, [line.price for line in card.lines if line.same_as is None]


def read_payments(text, folder):
    path = folder / "payout.csv"
    path.write_text(text, "utf-8")
    book = AddressBook(
        folder / "book.json",
        units={"USD": UnitEntry(b"u" * 16, 9)},
        accounts={"shop": AccountEntry(b"s" * 16, "USD")},
    )
    try:
        file = read_payout(
            path, Payer(b"t" * 16, FileUnit("USD", 9, book, "the paying account holds"))
        )
    except InvalidArgument as error:
        raise refusal(error) from error
    if lines := file.problems | file.doubts:
        raise RefusedError(min(lines))
    return "USD", [row.amount for row in file.rows]


def read_budgets(text, _folder):
    try:
        staff = read_members(text, SimpleNamespace(decimals=("USD", 9)), "UTC")
    except Rejected as error:
        raise refusal(error) from error
    return "USD", [member.budget["monthly"] for member in staff.members]


@dataclass
class Kind:
    read: object
    headings: list
    row: str
    unit: str = "USD"
    is_toml: bool = False


KINDS = {
    "prices": Kind(read_prices, ["model", "input"], "m-{}", "USD/1M"),
    "prices in TOML": Kind(read_prices, ["model", "input"], "m-{}", "USD/1M", is_toml=True),
    "payout": Kind(read_payments, ["key", "payee", "amount"], "pay-{} shop"),
    "members": Kind(read_budgets, ["email", "monthly"], "p{}@example.org"),
}
every_kind = pytest.mark.parametrize("kind", KINDS.values(), ids=KINDS)


def write(kind, rng, *, states_units, texts):
    """Returns a file, its amounts in nano-units, and the lines that have the texts."""
    cents = [rng.randrange(1, 90_000) for _ in range(rng.randint(1, 4))]
    delimiter = rng.choice(",;\t")
    point = "," if delimiter == ";" and not kind.is_toml else "."
    amounts = [f"{each // 100}{point}{each % 100:02}" for each in cents]
    place = rng.choice(["heading", "cells", "column"]) if states_units else ""
    if place == "cells":
        amounts = [f"{each} {kind.unit}" for each in amounts]
    if kind.is_toml:
        key = f"input ({kind.unit})" if place == "heading" else "input"
        lines = [f'unit = "{kind.unit}"'] * (place == "column")
        lines += [f'm-{n} = {{"{key}" = "{each}"}}' for n, each in enumerate(amounts)]
        added = [f"# {text}" for text in texts]
    else:
        rows = [
            [*kind.headings],
            *([*kind.row.format(n).split(), x] for n, x in enumerate(amounts)),
        ]
        if place == "heading":
            rows[0][-1] += f" ({kind.unit})"
        if place == "column":
            rows = [[*row, kind.unit if n else "currency"] for n, row in enumerate(rows)]
        lines = [delimiter.join(row) for row in rows]
        added = [
            rng.choice([f'"{text}"', f'"{text}"{delimiter}{delimiter}', f"# {text}"])
            for text in texts
        ]
    for line in added:
        lines = rng.choice([[line, *lines], [*lines, line], [line, "", *lines]])
    numbers = [number for number, line in enumerate(lines, 1) if line in added]
    return "\n".join(lines) + "\n", [each * NANO_PER_CENT for each in cents], numbers


@every_kind
def test_a_table_that_states_its_units_ignores_any_remark(kind, tmp_path):
    for rng in map(random.Random, SEEDS):
        texts = rng.sample(REMARKS, rng.randint(1, 3))
        text, amounts, _ = write(kind, rng, states_units=True, texts=texts)
        assert kind.read(text, tmp_path) == ("USD", amounts), text


@every_kind
def test_a_remark_makes_a_table_without_units_ambiguous(kind, tmp_path):
    for rng in map(random.Random, SEEDS):
        text, _, lines = write(kind, rng, states_units=False, texts=[rng.choice(REMARKS)])
        with pytest.raises(RefusedError) as refused:
            kind.read(text, tmp_path)
        assert [*refused.value.args] == lines, text


@every_kind
def test_a_table_without_free_text_has_the_default_unit(kind, tmp_path):
    for rng in map(random.Random, SEEDS):
        texts = rng.choice([[], ["All amounts in USD"], ["-----"]])
        text, amounts, _ = write(kind, rng, states_units=False, texts=texts[: not kind.is_toml])
        assert kind.read(text, tmp_path) == ("USD", amounts), text


@every_kind
def test_another_unit_is_converted_or_refused(kind, tmp_path):
    factors = OTHER_UNITS | (OTHER_SCALES if kind.read is read_prices else {})
    for rng in map(random.Random, SEEDS):
        stated = rng.choice([*factors])
        texts = [stated, *rng.choice([[], ["Amounts in USD"], [rng.choice(REMARKS)]])]
        text, amounts, _ = write(kind, rng, states_units=False, texts=texts)
        try:
            found = kind.read(text, tmp_path)
        except RefusedError:
            continue
        if stated == "Budgets in JPY":
            assert found == ("JPY", amounts), text
        else:
            assert factors[stated], text
            assert found == ("USD", [round(each * factors[stated]) for each in amounts]), text


@every_kind
@pytest.mark.parametrize("title", ["Amounts in EUR", "Montants en centimes", "In thousands of USD"])
def test_a_declaration_must_agree_with_the_table(kind, title, tmp_path):
    for rng in map(random.Random, range(10)):
        with pytest.raises(RefusedError):
            kind.read(write(kind, rng, states_units=True, texts=[title])[0], tmp_path)
