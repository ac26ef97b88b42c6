"""Splits a staff list into headings and rows, and recognizes its headings.

It reads CSV as spreadsheets and identity providers save it, and the JSON of their user APIs.
"""

import io
import json
import re
import unicodedata
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from tallystick.texts.csv_tables import read_csv
from tallystick.texts.free_text import Remark, split_remarks
from tallystick_gateway import limits
from tallystick_gateway.problems.errors import Rejected
from tallystick_ledger.errors import SavedTextError

# The headings of each field, in lower case and without spaces or punctuation. If several columns
# have the same field, the one with the earlier pattern is preferred.
_HEADINGS: Final = (
    ("member", "(primary|work|business)?e?mail(address|adresse)?|(电子|企业|工作)?邮箱|电子邮件"),
    ("member", "member|identity|subject|成员"),
    ("member", "userprincipalname|upn|login"),
    ("member", "(okta)?username|用户名"),
    ("member", "user"),
    ("name", "fullname|姓名"),
    ("name", "displayname"),
    ("name", "name|名称"),
    ("first_name", "(first|given)name"),
    ("last_name", "(last|family|sur)name"),
    ("enabled", "(account|is)?(enabled|active)"),
    ("disabled", "(account|is)?(suspended|disabled|blocked|locked|archived|deleted|inactive)"),
    ("disabled", "deactivated|terminated|banned|left|gesperrt|deaktiviert|已?[停禁]用|已?离职"),
    ("status", "(oktauser|account|employment)?status|状态"),
    ("daily", "(daily|perday)(budget|limit|cap)?|每日(预算)?|每天|日预算"),
    ("monthly", "(monthly|permonth)(budget|limit|cap)?|每月(预算)?|月预算"),
    ("total", "(total|intotal|lifetime)(budget|limit|cap)?|总计|总预算"),
    ("currency", "(budget)?currency(code)?|ccy|währung|devise|moneda|币种|货币"),
    ("expires", "expires(at|on)?|(expiry|expiration)(date)?|validuntil|到期(日|时间)?"),
    ("expires", "(contract)?end(date|s|son)?|lastday|terminationdate"),
    ("models", "(allowed)?models?|模型"),
)
REMARK: Final = re.compile(r"[(\[]([^()\[\]]*)[)\]]")  # in a heading, such as its unit
_ADDRESS: Final = re.compile(r"[^@,;\s]+@[^@,;\s]+")
_NAME: Final = re.compile(r"\w[\w.-]*", re.ASCII)
_TERM: Final = re.compile(r"\D?[0-9][-0-9.,/ ]*\S{0,3}")
_JSON_START: Final = re.compile(r'\s*(\[\s*[{\]]|\{\s*")')
_JSON_LISTS: Final = ("users", "results", "value")


@dataclass(frozen=True, slots=True)
class Column:
    """`field` is empty if the heading is unknown. A lower `rank` is preferred."""

    index: int
    heading: str
    field: str = ""
    rank: int = len(_HEADINGS)


@dataclass(frozen=True, slots=True)
class StaffTable:
    """`rows` are by line number. JSON has no `delimiter`, and its entries are numbered instead."""

    columns: list[Column]
    rows: dict[int, list[str]]
    delimiter: str = ""
    remarks: Sequence[Remark] = ()

    def error_at(self, number: int, reason: Rejected) -> Rejected:
        if self.delimiter:
            return _line_error(number, reason)
        return Rejected("Entry %(entry)s: %(reason)s", "file", entry=number, reason=reason)


def read_table(text: str, unit: str) -> StaffTable:
    """Checks a file's size, and then splits it. Raises `Rejected` if it is not a staff list."""
    if len(text) > limits.MAX_IMPORT_CHARACTERS:
        most = limits.MAX_IMPORT_CHARACTERS
        raise Rejected("The file has more than %(most)s characters.", "file", most=most)
    text = text.removeprefix("\N{BYTE ORDER MARK}")
    return _read_json(text) if _JSON_START.match(text) else _read_csv(text, unit)


def _read_csv(text: str, unit: str) -> StaffTable:
    lines = [*io.StringIO(text.rstrip(",;\t\r\n "), newline="")]
    _check_row_count(len(lines))
    for number, line in enumerate(lines, 1):
        if len(line) > limits.MAX_IMPORT_LINE_CHARACTERS:
            raise Rejected(
                "Line %(line)s has more than %(most)s characters.",
                "file",
                line=number,
                most=limits.MAX_IMPORT_LINE_CHARACTERS,
            )
    if all(_ADDRESS.fullmatch(line.strip()) for line in lines if line.strip()):
        addresses = {number: [x.strip()] for number, x in enumerate(lines, 1) if x.strip()}
        return StaffTable(_columns(["email"]), addresses, ",")
    try:
        if (found := read_csv("".join(lines), _is_header)) is None:
            raise _no_header_error()
        columns = _columns(found.header)
        body, remarks = split_remarks(found, partial(_has_member, columns), [unit])
        rows = {number: [cell.strip() for cell in row] for number, row in body}
        titles = [*found.title_rows()]
    except SavedTextError as error:
        raise _line_error(error.line, Rejected("Its quotes are unbalanced.")) from None
    places = [each.index for each in columns if each.field == "member"]
    for number, cells in titles:
        if any(_ADDRESS.fullmatch(cells[index]) for index in places if index < len(cells)):
            raise _line_error(number, Rejected("It is above the header. Move the header up."))
    return StaffTable(columns, rows, found.delimiter, remarks)


def _has_member(columns: list[Column], cells: list[str]) -> bool:
    """Whether a row has an address, a name without spaces, or a term. A comment has none."""
    if cells[0].startswith("#"):
        return any(map(_ADDRESS.fullmatch, cells[1:]))
    known = [(column, cell) for column, cell in zip(columns, cells, strict=False) if column.field]
    return any(
        _ADDRESS.search(cell) or _NAME.fullmatch(cell)
        if column.field == "member"
        else _TERM.fullmatch(cell)
        for column, cell in known
    )


def _is_header(cells: list[str]) -> bool:
    """A person's row is never the header, even if one of its cells says "Member"."""
    return "@" not in "".join(cells) and any(_column(0, x).field == "member" for x in cells)


def _line_error(number: int, reason: Rejected) -> Rejected:
    return Rejected("Line %(line)s: %(reason)s", "file", line=number, reason=reason)


def _read_json(text: str) -> StaffTable:
    try:
        users = json.loads(text, parse_int=str, parse_float=str)
    except (ValueError, RecursionError):
        users = None
    if isinstance(users, dict):
        users = next((users[name] for name in _JSON_LISTS if name in users), None)
    if not isinstance(users, list) or not all(isinstance(user, dict) for user in users):
        raise Rejected("The file is not a valid JSON list of users.", "file")
    _check_row_count(len(users))
    entries = [_flatten(user) for user in users]
    columns = _columns([*dict.fromkeys(name for entry in entries for name in entry)])
    rows = ([entry.get(column.heading, "") for column in columns] for entry in entries)
    return StaffTable(columns, dict(enumerate(rows, 1)))


def _flatten(user: dict[str, object]) -> dict[str, str]:
    """Returns a user's values as cells, including Okta's `profile` and Google's `name`."""
    for name in ("profile", "name"):
        if isinstance(inner := user.get(name), dict):
            user = {key: value for key, value in user.items() if key != name} | inner
    cells = {}
    for name, value in user.items():
        items = value if isinstance(value, list) else [value]
        if isinstance(value, dict):  # only a number in it could be a budget
            items = [x for x in value.values() if isinstance(x, str) and _TERM.fullmatch(x)][:1]
        cells[name] = ",".join(str(item).strip() for item in items if isinstance(item, str | bool))
    return cells


def _check_row_count(count: int) -> None:
    if not count:
        raise Rejected("The file lists no members.", "file")
    if count > limits.MAX_IMPORT_ROWS:
        raise Rejected(
            "The file has %(count)s rows, but a team can have at most %(most)s members.",
            "file",
            count=count,
            most=limits.MAX_TEAM_MEMBERS,
        )


def _columns(header: list[str]) -> list[Column]:
    if len(header) > limits.MAX_IMPORT_COLUMNS:
        most = limits.MAX_IMPORT_COLUMNS
        raise Rejected("The file has more than %(most)s columns.", "file", most=most)
    columns = [_column(index, heading) for index, heading in enumerate(header)]
    if not any(column.field == "member" for column in columns):
        raise _no_header_error()
    return columns


def _column(index: int, heading: str) -> Column:
    text = REMARK.sub("", unicodedata.normalize("NFKC", heading).lower())
    text = re.sub(r"[\W_]", "", text)
    for rank, (field, pattern) in enumerate(_HEADINGS):
        if re.fullmatch(f"(user|profile)?({pattern})", text):
            return Column(index, heading, field, rank)
    return Column(index, heading)


def _no_header_error() -> Rejected:
    return Rejected("The file needs a header with the column email or member.", "file")
