"""Adds a team's members from a staff list, and reports what it did not use."""

import re
import unicodedata
from asyncio import to_thread
from collections.abc import Mapping
from dataclasses import dataclass, replace
from difflib import get_close_matches
from functools import lru_cache
from typing import Final

from tallystick import ConfigurationError, InvalidArgument
from tallystick.texts.settings_files import validate_settings
from tallystick.texts.timestamps import parse_instant, parse_zone
from tallystick_gateway import limits
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.customers.budgets import WINDOWS, read_budget
from tallystick_gateway.customers.matching import is_person
from tallystick_gateway.customers.rules import Actor, NewMember, clean, normalize
from tallystick_gateway.customers.staff_table import REMARK, Column, StaffTable, read_table
from tallystick_gateway.customers.teams import Teams
from tallystick_gateway.problems.errors import Rejected
from tallystick_gateway.store.api_keys import Restrictions
from tallystick_gateway.store.customers import Customer
from tallystick_gateway.store.status import read_offers

_TERMS: Final = (*WINDOWS, "expires", "models")
# The values of the columns `enabled` and `status` that are understood. Slack has roles there.
_DISABLED: Final = re.compile(
    "false|no?|0|archived|blocked|deactivated|deprovisioned|disabled|inactive|suspended|terminated"
)
_ENABLED: Final = re.compile(
    "|true|y(es)?|1|active|enabled|password_expired|provisioned|recovery|member|admin|"
    "(primary )?owner"
)
_LIKE_BUDGET: Final = re.compile(r"budget|limit|quota|allowance|\bcap\b|预算|额度|限额")
_NUMBER: Final = re.compile(r"\d[\d\s.,']*")
_NOTE: Final = re.compile(r"#(\D.*)?|(grand )?total:?|sum|合计|总计", re.IGNORECASE)
_ADDRESS: Final = re.compile(r"(?:[^@]*<(?=.*>))?(?:mailto:)?([^\s<>,;|]+@[^\s<>,;|]+)>?")
_YEAR_FIRST: Final = re.compile(r"(?P<year>\d{4})[-/.年](?P<month>\d\d?)[-/.月](?P<day>\d\d?)日?")
_DAY_FIRST: Final = re.compile(r"(?P<day>\d\d?)\.(?P<month>\d\d?)\.(?P<year>\d{4})")
_SIGNS: Final = {"USD": ("US$", "$"), "EUR": ("€",), "GBP": ("£",), "CNY": ("¥", "元")}
_CURRENCY: Final = re.compile(r"US\$|[$€£¥元]|USD|EUR|GBP|CNY")
_MAX_SHOWN_CHARACTERS: Final = 60


@dataclass(frozen=True, slots=True)
class StaffList:
    """What a file says.

    Attributes:
        members: The members to add.
        ignored_columns: The headings of the columns that were not used.
        disabled: The people who are left out, because their accounts are disabled.
        unknown_statuses: The members that are added although their status is not understood.
        unknown_models: The members' models that the gateway does not sell at present.
    """

    members: list[NewMember]
    ignored_columns: list[str]
    disabled: list[str]
    unknown_statuses: list[str]
    unknown_models: tuple[str, ...] = ()

    def warnings(self) -> dict[str, list[str]]:
        return {
            "ignored_columns": self.ignored_columns,
            "disabled": self.disabled,
            "unknown_statuses": self.unknown_statuses,
            "unknown_models": [*self.unknown_models],
        }


async def import_staff(
    teams: Teams, team: Customer, text: str, by: Actor | None = None, *, hides_people: bool = False
) -> tuple[StaffList, list[dict[str, str]]]:
    """Adds all members in a file, or none.

    Returns:
        The file's content, and the `member`, `name` and `api_key` of each new key. With
        `hides_people`, only the keys of programs are returned.
    """
    staff = await to_thread(read_members, text, teams.amounts, team.zone)
    offers = await to_thread(read_offers, teams.database)
    sold = {*teams.settings.routes, *(offer.model for offer in offers)}
    wanted = {model for member in staff.members for model in member.restrictions.models}
    new = [replace(x, is_shown=not (hides_people and is_person(x.identity))) for x in staff.members]
    keys = await teams.add(team, new, by)
    added = [
        {"member": member.identity, "name": name, "api_key": secret}
        for member, (name, secret) in zip(new, keys, strict=True)
        if member.is_shown
    ]
    return replace(staff, unknown_models=tuple(sorted(wanted - sold))), added


def read_members(text: str, amounts: AmountFormat, zone: str) -> StaffList:
    """Reads a staff list. Raises `Rejected` with the number of the line at fault."""
    table, unit = read_table(text), amounts.decimals[0]
    _check_terms(table.columns, unit)
    members: dict[str, NewMember] = {}
    disabled = []
    unknown: list[str] = []
    used = {column for column in table.columns if column.field in _TERMS}
    for number, cells in table.rows.items():
        sources = _choose_columns(table.columns, cells)
        fields = {name: cells[column.index] for name, column in sources.items()}
        if _is_note(cells[0], fields.get("member", "")):
            continue
        used.update(sources.values())
        statuses = [fields.get(name, "") for name in ("enabled", "status")]
        if any(_DISABLED.fullmatch(each.lower()) for each in statuses):
            disabled.append(_shown(fields.get("member", f"#{number}")))
            continue
        try:
            _check_unused_cells(table.columns, cells, unit)
            member = read_member(_plain_fields(fields, unit, table.delimiter), amounts, zone)
            if members.setdefault(member.identity, member) is not member:
                raise Rejected("%(member)s is listed twice.", member=member.identity)
        except Rejected as reason:
            raise table.error_at(number, reason) from None
        unclear = (each for each in statuses if not _ENABLED.fullmatch(each.lower()))
        unknown += (f"{member.identity} ({_shown(each)})" for each in unclear)
    if disabled and not members:
        raise Rejected("All accounts in the file are disabled.", "file")
    if not members:
        raise Rejected("The file lists no members.", "file")
    return StaffList([*members.values()], _ignored_columns(table, used), disabled, unknown)


def read_member(given: Mapping[str, str], amounts: AmountFormat, zone: str) -> NewMember:
    """Reads a member from a file's or a form's fields. Without any budget, it gets the default."""
    budget = read_budget(amounts, {x: given[x] for x in WINDOWS if given.get(x)})
    member = NewMember(_identity(given.get("member", "")), budget)
    label = clean(given.get("name", ""), "name")
    filled = read_restrictions(given, zone).model_dump(exclude_defaults=True)  # empty lifts nothing
    return replace(member, label=label, restrictions=Restrictions(**filled))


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


def _choose_columns(columns: list[Column], cells: list[str]) -> dict[str, Column]:
    """Returns the best column that a row has filled in for each field."""
    filled = [column for column, cell in zip(columns, cells, strict=False) if column.field and cell]
    chosen: dict[str, Column] = {}
    for column in sorted(filled, key=lambda column: column.rank):
        chosen.setdefault(column.field, column)
    if "name" in chosen:
        chosen.pop("first_name", None)
        chosen.pop("last_name", None)
    return chosen


def _is_note(first_cell: str, member: str) -> bool:
    """Whether a row is a comment or a sum."""
    has_address = "@" in member and member != first_cell
    return bool(_NOTE.fullmatch(first_cell)) and not has_address


def _check_terms(columns: list[Column], unit: str) -> None:
    """Refuses a term that has two columns, and a budget in another unit."""
    terms = [column for column in columns if column.field in _TERMS]
    for column in terms:
        heading = unicodedata.normalize("NFKC", column.heading)
        stated = {*REMARK.findall(heading), *_CURRENCY.findall(heading)}
        is_foreign = column.field in WINDOWS and stated - {unit, *_SIGNS.get(unit, ())}
        if is_foreign or sum(other.field == column.field for other in terms) > 1:
            raise _unknown_column_error(column.heading)


def _check_unused_cells(columns: list[Column], cells: list[str], unit: str) -> None:
    """Refuses to ignore an amount of money, because the member would get another budget."""
    if any(cells[len(columns) :]):
        raise Rejected("It has more cells than the header.")
    for column, cell in zip(columns, cells, strict=False):
        if column.field or not cell:
            continue
        number = _CURRENCY.sub("", cell).removesuffix(unit).strip()
        if _NUMBER.fullmatch(number) and (number != cell or _is_like_budget(column.heading)):
            raise _unknown_column_error(column.heading)


@lru_cache(limits.MAX_IMPORT_COLUMNS)
def _is_like_budget(heading: str) -> bool:
    text = heading.lower()
    if "storage" in text:  # Google Workspace has such a limit
        return False
    is_misspelled = get_close_matches(text, WINDOWS, cutoff=0.75)
    return bool(is_misspelled or _LIKE_BUDGET.search(text) or _CURRENCY.search(heading))


def _ignored_columns(table: StaffTable, used: set[Column]) -> list[str]:
    """Returns the unused columns' headings, or the number of a filled column without one."""
    filled = {index for cells in table.rows.values() for index, cell in enumerate(cells) if cell}
    return [
        _shown(column.heading) or f"#{column.index + 1}"
        for column in table.columns
        if column not in used and (column.index in filled or (column.heading and not column.field))
    ]


def _shown(text: str) -> str:
    return "".join(filter(str.isprintable, text[:_MAX_SHOWN_CHARACTERS]))


def _plain_fields(fields: dict[str, str], unit: str, delimiter: str) -> dict[str, str]:
    """Returns a row's fields as a form would have them."""
    full_name = f"{fields.get('first_name', '')} {fields.get('last_name', '')}"
    budget = {x: _plain_amount(fields[x], unit, delimiter) for x in WINDOWS if x in fields}
    return {"name": full_name} | fields | budget


def _identity(text: str) -> str:
    """Also reads an address as mail programs copy it. Refuses an unsplit row, and mere symbols."""
    if address := _ADDRESS.fullmatch(normalize(text)):
        return address[1]
    if re.search(r"[@,;\t]", text) or (text.strip() and not any(map(str.isalnum, text))):
        raise Rejected("%(value)s is not one address or name.", "member", value=text[:40])
    return normalize(text)


def _plain_amount(text: str, unit: str, delimiter: str) -> str:
    """Removes the currency's sign, and reads a comma where it has only one meaning."""
    text = unicodedata.normalize("NFKC", text)
    for sign in _SIGNS.get(unit, ()):
        text = text.removeprefix(sign).removesuffix(sign).strip()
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
        name=_shown(heading),
    )
