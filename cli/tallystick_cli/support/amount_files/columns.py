"""Splits a table into columns, each with the role that its heading suggests."""

import re
import unicodedata
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from tallystick_cli.support.amount_files.cells import NUMBER
from tallystick_ledger.errors import SavedTextError

_OTHER_UNIT_HEADINGS: Final = "scale|factor|multiplier|denomination|asset|coin|token"
_QUANTITY_HEADING: Final = re.compile("quantity|qty|usage|^count$|tokens|hours|menge|数量|用量")
_TEXT_HEADING: Final = re.compile("note|memo|comment|descr|remark|message|purpose|name|备注|说明")


@dataclass(frozen=True, slots=True, eq=False)
class Column:
    """A heading, with one cell for each row. The cell is empty if the row is too short."""

    index: int
    heading: str
    role: str
    cells: Sequence[str]

    @property
    def word(self) -> str:
        """The heading in lower case, without spaces or punctuation."""
        return _word(self.heading)

    @property
    def is_free_text(self) -> bool:
        return bool(_TEXT_HEADING.search(self.word))

    @property
    def is_quantity(self) -> bool:
        has_numbers = bool(self.values) and all(map(NUMBER.fullmatch, self.values))
        return has_numbers and bool(_QUANTITY_HEADING.search(self.word))

    @property
    def values(self) -> set[str]:
        """The distinct cells that are not empty."""
        return set(self.cells) - {""}


@dataclass(frozen=True, slots=True)
class Headings:
    """The headings of one kind of file, as patterns in lower case without spaces or punctuation.

    Attributes:
        amount: The role of the amounts' column, whose heading may end with a remark.
        roles: The headings of each role, apart from `currency` and `unit`, which any file can have.
    """

    amount: str
    roles: Mapping[str, str]

    def role_of(self, heading: str) -> str:
        """Returns the role that a heading suggests, or "" for any other heading."""
        amount = self.roles[self.amount]
        units = {
            "currency": f"(payment|{amount})?currency(code)?|ccy|curr?|währung|币种|货币",
            "unit": f"({amount})?(units?|单位)|{_OTHER_UNIT_HEADINGS}",
        }
        word = _word(heading)
        for role, pattern in (*self.roles.items(), *units.items()):
            if re.fullmatch(pattern, word):
                return role
        text = unicodedata.normalize("NFKC", heading).strip()
        has_remark = re.match(rf"({amount})[\W_]", text, re.IGNORECASE) and re.search(r"\D$", text)
        return self.amount if has_remark else ""

    def remark_in(self, heading: str) -> str:
        """Returns what follows the amounts' heading, such as `USD` for `amount (in USD)`."""
        text = unicodedata.normalize("NFKC", heading)
        amount = self.roles[self.amount]
        pattern = rf"(?:{amount})[\s_(\[:,/*-]*(?:in\b[\s_]*)?(?P<remark>.*?)[\s)\]:*]*"
        match = re.fullmatch(pattern, text, re.IGNORECASE)
        return match["remark"] if match else text

    def columns(self, header: Sequence[str], rows: Sequence[Sequence[str]]) -> list[Column]:
        return [
            Column(index, each.strip(), self.role_of(each), [cell_at(row, index) for row in rows])
            for index, each in enumerate(header)
        ]


def cell_at(row: Sequence[str], index: int) -> str:
    return row[index].strip() if index < len(row) else ""


def _word(heading: str) -> str:
    return re.sub(r"[\W_]", "", unicodedata.normalize("NFKC", heading).lower())


def only(candidates: Sequence[Column], line: int) -> Column:
    first, *rest = candidates
    if rest:
        raise SavedTextError(
            f"both {first.heading!r} and {rest[0].heading!r} could be the {first.role}; rename "
            "one of them",
            line,
        )
    return first
