"""A payout file that is edited as people do, and that knows which payments its author means."""

from dataclasses import dataclass
from decimal import Decimal
from random import Random

HARMLESS_COLUMNS = (
    {"tokens": ("830000", "200000", "4096")},
    {"from": ("2031-04-01", "01.04.2031"), "to": ("2031-04-30",)},
    {"unit": ("GPU hours", "requests")},
    {"city": ("Zürich", "Orléans", "")},
    {"Payout currency": ("USD", "$")},
)


@dataclass
class Row:
    cells: dict[str, str]
    amount: int
    is_paid: bool = False
    mark: str = ""


class Sheet:
    """A table of payments to `shop`. Only a sheet that `is_damaged` may be refused."""

    def __init__(self, random: Random, name: str) -> None:
        self.random = random
        self.prefix = random.choice(("", "", "#")) + name
        self.headings = ["key", "payee", "amount", "note"]
        self.choices = {"note": ("thanks", "April")}
        self.rows: list[Row] = []
        self.delimiter, self.newline, self.encoding = ",", "\n", "utf-8"
        self.is_damaged = self.has_other_unit = False
        for _ in range(random.randint(1, 4)):
            self.add_row()

    @property
    def must_be_refused(self) -> bool:
        is_withheld = any(row.mark and not row.is_paid for row in self.rows)
        # A mark in front of every row, outside the key, could be part of a column such as #1042.
        return self.has_other_unit or (is_withheld and not all(row.mark for row in self.rows))

    def text(self) -> str:
        lines = [self.delimiter.join(self.headings)]
        for row in self.rows:
            cells = [row.cells[heading] for heading in self.headings]
            lines.append(row.mark + self.delimiter.join(cells))
        return self.newline.join(lines) + self.newline

    def amounts(self) -> list[int]:
        return [row.amount for row in self.rows]

    def mark_paid(self) -> int:
        """Marks all rows as paid, and returns the amount that was due."""
        due = sum(row.amount for row in self.rows if not row.is_paid)
        for row in self.rows:
            row.is_paid = True
        return due

    def edit(self) -> None:
        harmless = self.add_row, self.add_harmless_columns, self.sort, self.move_columns, self.save
        for edit in self.random.choices(harmless, k=5):
            edit()
        damaging = self.comment_out, self.add_quotes, self.add_currency, self.add_decimal_comma
        for edit in self.random.sample(damaging, self.random.choice((0, 1, 1, 2))):
            self.is_damaged = True
            edit()

    def add_row(self) -> None:
        amount = self.random.choice(("3.00", "12.50", "7", "0.25", "100"))
        cells = {heading: self.random.choice(each) for heading, each in self.choices.items()}
        cells |= {"key": f"{self.prefix}-{len(self.rows)}", "payee": "shop", "amount": amount}
        self.rows.append(Row(cells, int(Decimal(amount) * 10**9)))

    def add_column(self, heading: str, choices: tuple[str, ...]) -> None:
        if heading not in self.headings:
            self.headings.insert(self.random.randint(0, len(self.headings)), heading)
        self.choices[heading] = choices
        for row in self.rows:
            row.cells[heading] = self.random.choice(choices)

    def add_harmless_columns(self) -> None:
        for heading, choices in self.random.choice(HARMLESS_COLUMNS).items():
            self.add_column(heading, choices)

    def sort(self) -> None:
        self.random.shuffle(self.rows)

    def move_columns(self) -> None:
        self.random.shuffle(self.headings)

    def save(self) -> None:
        self.delimiter = self.random.choice(",,;\t")
        self.newline = self.random.choice(("\n", "\r\n"))
        self.encoding = self.random.choice(("utf-8-sig", "utf-16"))
        for row in self.rows:
            row.cells["amount"] = row.cells["amount"].removesuffix(".00")

    def comment_out(self) -> None:
        mark = self.random.choice(("#", "# ", "//", "// ", ";", "## ", "# paid "))
        for row in self.random.sample(self.rows, self.random.randint(1, len(self.rows))):
            row.mark = mark

    def add_quotes(self) -> None:
        heading = self.random.choice(("note", self.random.choice(self.headings)))
        for pattern in self.random.choice((('"{}', '{}"'), ('"{}', '{}"'), ('{}"',), ('"{}',))):
            cells = self.random.choice(self.rows).cells
            cells[heading] = pattern.format(cells[heading])

    def add_currency(self) -> None:
        heading = self.random.choice(("Payout currency", "asset", "Moneda", "paid in", "x", "unit"))
        sign = self.random.choice("元€")
        self.add_column(heading, self.random.choice((("USD",), ("",), ("CNY",))))
        self.random.choice(self.rows).cells[heading] = self.random.choice(("CNY", "eur", sign))
        self.has_other_unit = True

    def add_decimal_comma(self) -> None:
        self.add_row()
        self.rows[-1].cells |= {"amount": "12,50", "note": ""}
        self.rows[-1].amount = 12_500_000_000
