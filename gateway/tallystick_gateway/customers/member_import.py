"""Reads a team's members from a CSV file, as spreadsheets save it."""

import csv
import io
import re
import unicodedata
from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from tallystick import ConfigurationError, InvalidArgument
from tallystick.texts.settings_files import validate_settings
from tallystick.texts.text_files import find_header
from tallystick.texts.timestamps import parse_instant, parse_zone
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.customers.budgets import WINDOWS, read_budget
from tallystick_gateway.customers.teams import NewMember, clean, normalize
from tallystick_gateway.errors import Rejected
from tallystick_gateway.store.api_keys import Restrictions

_HEADINGS: Final = {
    "member": "member|e ?mail( address)?|identity|subject|user ?(name)?|成员|(电子)?邮箱",
    "name": "(full |display )?name|姓名|名称",
    **{x: f"({x}|{y})( budget| limit)?" for x, y in (("daily", "per day"), ("total", "lifetime"))},
    "monthly": "(monthly|per month)( budget| limit)?|每月预算|月预算",
    "expires": "expires( at| on)?|expiry( date)?|到期日",
    "models": "models?|模型",
}
# An ignored column must not be a misspelled budget, or its members would get another one.
_LIKE_BUDGET: Final = re.compile("budget|limit|quota|expir|model|预算|额度")
_LIKE_NUMBER: Final = re.compile(
    r"#|.*(\b(id|no|nr|number|phone)\b|工号|序号|电话).*", re.IGNORECASE
)
_NOTE: Final = re.compile(r"#(\D.*)?|(grand )?total:?|sum|合计|总计", re.IGNORECASE)
_ADDRESS: Final = re.compile(r"(?:[^@]*<(?=.*>))?(?:mailto:)?([^\s<>,;|]+@[^\s<>,;|]+)>?")
_AMOUNT: Final = re.compile(r"\W?\s*\d[\d\s.,']*(\W|[A-Za-z]{3})?")
_YEAR_FIRST: Final = re.compile(r"(?P<year>\d{4})[-/.年](?P<month>\d\d?)[-/.月](?P<day>\d\d?)日?")
_DAY_FIRST: Final = re.compile(r"(?P<day>\d\d?)\.(?P<month>\d\d?)\.(?P<year>\d{4})")
_SIGNS: Final = {"USD": "$", "EUR": "€", "GBP": "£", "CNY": "¥"}
_MAX_TITLE_LINES: Final = 10


def read_members(text: str, amounts: AmountFormat, zone: str) -> list[NewMember]:
    """Returns the members in a table with the column `email` or `member`, and optionally `name`,
    `daily`, `monthly`, `total`, `expires` and `models`. Raises `Rejected` with the line's number.
    """
    lines = [*io.StringIO(text, newline="")]
    skipped, delimiter, header = _header_of(lines)
    columns, found = _columns(header, amounts.decimals[0]), dict[str, NewMember]()
    reader = csv.reader(lines[skipped:], delimiter=delimiter, skipinitialspace=True, strict=True)
    try:
        for row in reader:
            cells = [each.strip() for each in row]
            named = {x: cell for x, cell in zip(columns, cells, strict=False) if x and cell}
            has_address = columns[0] != "member" and "@" in named.get("member", "")
            if not any(cells) or cells == header or (_NOTE.fullmatch(cells[0]) and not has_address):
                continue
            if any(cells[len(header) :]):
                raise Rejected("It has more cells than the header.")
            for heading, column, cell in zip(header, columns, cells, strict=False):
                if not column and _AMOUNT.fullmatch(cell) and not _LIKE_NUMBER.fullmatch(heading):
                    raise _unknown_column_error(heading)
            for name in named.keys() & WINDOWS.keys():
                named[name] = _plain_amount(named[name], amounts.decimals[0], delimiter)
            member = read_member(named, amounts, zone)
            if found.setdefault(member.identity, member) is not member:
                raise Rejected("%(member)s is listed twice.", member=member.identity)
    except (Rejected, csv.Error) as error:
        reason = error if isinstance(error, Rejected) else Rejected("Its quotes are unbalanced.")
        line = skipped + reader.line_num
        raise Rejected("Line %(line)s: %(reason)s", "file", line=line, reason=reason) from None
    if not found:
        raise Rejected("The file lists no members.", "file")
    return [*found.values()]


def read_member(given: Mapping[str, str], amounts: AmountFormat, zone: str) -> NewMember:
    """Reads a member from a file's or a form's fields. Without any budget, it gets the default."""
    budget = read_budget(amounts, {x: given[x] for x in WINDOWS if given.get(x)})
    member = NewMember(_identity(given.get("member", "")), budget)
    label = clean(given.get("name", ""), "name")
    return replace(member, label=label, restrictions=read_restrictions(given, zone))


def read_restrictions(given: Mapping[str, str], zone: str) -> Restrictions:
    """Reads the fields `models` and `expires`."""
    expires, expires_at = given.get("expires", ""), 0
    if found := _YEAR_FIRST.fullmatch(expires) or _DAY_FIRST.fullmatch(expires):
        expires = f"{found['year']}-{found['month']:0>2}-{found['day']:0>2}"
    try:
        if expires.lower() not in {"", "never"}:
            expires_at = max(1, parse_instant(expires, parse_zone(zone)) // 10**9)
        validate_settings(Restrictions, {"expires_at": expires_at}, "")
    except (InvalidArgument, ConfigurationError):
        raise Rejected(
            "Invalid date: %(value)s. Expected one such as 2030-01-31.",
            "expires",
            value=expires[:40],
        ) from None
    models = [clean(x, "models", 256) for x in re.split("[,;\n]", given.get("models", ""))]
    return Restrictions(expires_at=expires_at, models=tuple(filter(None, models)))


def _header_of(lines: list[str]) -> tuple[int, str, list[str]]:
    """Returns the number of lines before the members, the delimiter, and the headings."""
    if found := find_header(lines[:_MAX_TITLE_LINES], lambda cell: _column_of(cell) == "member"):
        return found[0] + 1, found[1], found[2]
    if all(re.fullmatch(r"[^,;\s]+@[^,;\s]+|", each.strip()) for each in lines):
        return 0, ",", ["email"]
    raise Rejected("The file needs a header with the column email or member.", "file")


def _column_of(heading: str) -> str:
    text = re.sub(r"\(.*\)|\[.*\]", "", unicodedata.normalize("NFKC", heading).lower())
    text = " ".join(re.findall(r"[^\W_]+", text))
    return next((name for name, names in _HEADINGS.items() if re.fullmatch(names, text)), "")


def _columns(header: list[str], unit: str) -> list[str]:
    columns = [*map(_column_of, header)]
    for heading, column in zip(header, columns, strict=True):
        stated = re.search(r"[(\[](.*)[)\]]", unicodedata.normalize("NFKC", heading))
        is_foreign = column in WINDOWS and stated and stated[1] not in {unit, _SIGNS.get(unit)}
        signs = {x for x in heading if x in _SIGNS.values()} - {_SIGNS.get(unit)}
        if (
            is_foreign or signs or columns.count(column) > 1
            if column
            else _LIKE_BUDGET.search(heading.lower())
        ):
            raise _unknown_column_error(heading)
    return columns


def _identity(text: str) -> str:
    """Also reads an address as mail programs copy it. Refuses a row that was not split."""
    if address := _ADDRESS.fullmatch(normalize(text)):
        return address[1]
    if re.search(r"[@,;\t]", text):
        raise Rejected("%(value)s is not one address or name.", "member", value=text[:40])
    return normalize(text)


def _plain_amount(text: str, unit: str, delimiter: str) -> str:
    """Removes the currency's sign, and reads a comma where it has only one meaning."""
    text = unicodedata.normalize("NFKC", text).strip(f"{_SIGNS.get(unit, '')} ")
    if re.fullmatch(r"\d{1,3}(,\d{3})+\.\d+|\d{1,3}(,\d{3}){2,}", text):
        return text.replace(",", "")
    if re.fullmatch(r"(\d+|\d{1,3}([. ]\d{3})+),(\d{1,2}|\d{4,})|0,\d+", text):
        return re.sub("[. ]", "", text).replace(",", ".")
    if re.fullmatch(r"[1-9]\d{0,2}(,\d{3}" + (r"|\.\d{3})" if delimiter == ";" else ")"), text):
        raise Rejected("%(value)s is ambiguous. Leave out the thousands separator.", value=text)
    return text


def _unknown_column_error(heading: str) -> Rejected:
    return Rejected(
        "Cannot use the column %(name)s. Expected each of email, name, daily, monthly, total, "
        "expires and models at most once, with amounts in the seller's unit.",
        "file",
        name=heading[:40],
    )
