"""Adds a team's members from a staff list, and reports what it did not use.

A column that may change a budget or a person's state is read, or the file is refused. So a number
or a date is ignored only under a heading that is known to mean something else.
"""

import re
import unicodedata
from asyncio import to_thread
from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Final

from tallystick import ConfigurationError, InvalidArgument
from tallystick.texts.free_text import find_objection
from tallystick.texts.settings_files import validate_settings
from tallystick.texts.table_units import declared_units, price_units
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
_STATES: Final = ("enabled", "disabled", "status")
_YES: Final = re.compile("true|y(es)?|1|x|wahr|ja|是")
_NO: Final = re.compile("false|no?|0|falsch|nein|否")
# The statuses that are understood. Slack has roles there.
_DISABLED: Final = re.compile(
    "archived|blocked|deactivated|deprovisioned|disabled|inactive|staged|suspended|terminated"
    "|已?[停禁]用|已?离职"
)
_ENABLED: Final = re.compile(
    "active|enabled|password.(expired|reset)|locked.out|pending user action|provisioned|recovery"
    "|(invited |full )?member|bot|((single|multi).channel )?guest|在职|正常|启用"
    "|(primary )?(workspace |org )?(primary )?(admin|owner)"
)
# The last word of a heading whose numbers are not amounts, or a mark of an export's own column.
_NOT_AN_AMOUNT: Final = re.compile(
    r"(?!.*\bper\b).*\b(u?id|pk|no|nr|number|code|index|row|(tele)?phone|mobile|fax|tel|ext"
    r"|extension|zip|floor|room|desk|seat|office|site|location|building|address|department|dept"
    r"|team|group|cent(er|re)|level|grade|age|year of birth|timestamp|not before|attributes"
    r"|password)|.*([号號]|电话|手机|部门|nummer|userid|postcode|(read|upload) only)|has .*"
    r"|billing active|unnamed \d+"
)
# In a heading whose dates do not end a membership.
_NOT_AN_END: Final = re.compile(
    r"^date$|\b(creat|updat|modif|chang|activ|start|hire|join|birth|since|added|invited)"
    "|last (log|sign|seen)|read only|timestamp|入职|创建|生日"
)
_DATE: Final = re.compile(r"\d{1,4}[-/.年]\d\d?[-/.月]\d{1,4}日?")
_NUMBER: Final = re.compile(r"\d[\d\s.,']*")
_SUM: Final = re.compile(r"(grand )?total:?|sum|合计|总计", re.IGNORECASE)
_ADDRESS: Final = re.compile(r"(?:[^@]*<(?=.*>))?(?:mailto:)?([^\s<>,;|]+@[^\s<>,;|]+)>?")
_YEAR_FIRST: Final = re.compile(r"(?P<year>\d{4})[-/.年](?P<month>\d\d?)[-/.月](?P<day>\d\d?)日?")
_DAY_FIRST: Final = re.compile(r"(?P<day>\d\d?)\.(?P<month>\d\d?)\.(?P<year>\d{4})")
_MAX_SHOWN_CHARACTERS: Final = 60


@dataclass(frozen=True, slots=True)
class StaffList:
    """What a file says.

    Attributes:
        members: The members to add.
        ignored_columns: The headings of the columns that were not used.
        disabled: The people who are left out, because their accounts are disabled.
        unknown_models: The members' models that the gateway does not sell at present.
    """

    members: list[NewMember]
    ignored_columns: list[str]
    disabled: list[str]
    unknown_models: tuple[str, ...] = ()

    def warnings(self) -> dict[str, list[str]]:
        return {
            "ignored_columns": self.ignored_columns,
            "disabled": self.disabled,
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
    unit = amounts.decimals[0]
    table = read_table(text, unit)
    _check_terms(table.columns, unit)
    members: dict[str, NewMember] = {}
    disabled = []
    stated: list[bool] = []
    used = {column for column in table.columns if column.field in (*_TERMS, *_STATES)}
    for number, cells in table.rows.items():
        sources = _choose_columns(table.columns, cells)
        fields = {name: cells[column.index] for name, column in sources.items()}
        if _SUM.fullmatch(cells[0]) and "@" not in fields.get("member", ""):
            continue
        used.update(sources.values())
        try:
            if _is_disabled(table.columns, cells):
                disabled.append(_shown(fields.get("member", f"#{number}")))
                continue
            in_row = _stated_units(sources, fields, unit)
            _check_unused_cells(table.columns, cells, unit, is_stated=all(in_row))
            member = read_member(_plain_fields(fields, unit, table.delimiter), amounts, zone)
            if members.setdefault(member.identity, member) is not member:
                raise Rejected("%(member)s is listed twice.", member=member.identity)
        except Rejected as reason:
            raise table.error_at(number, reason) from None
        stated += in_row
    if stated:
        _check_remarks(table, unit, is_stated=all(stated))
    if disabled and not members:
        raise Rejected("All accounts in the file are disabled.", "file")
    if not members:
        raise Rejected("The file lists no members.", "file")
    return StaffList([*members.values()], _ignored_columns(table, used), disabled)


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


def _is_disabled(columns: list[Column], cells: list[str]) -> bool:
    """Whether any column says so. Raises `Rejected` for a state that is not understood."""
    unclear = []
    for column, cell in zip(columns, cells, strict=False):
        if column.field not in _STATES or not cell:
            continue
        off, on = (_YES, _NO) if column.field == "disabled" else (_NO, _YES)
        if off.fullmatch(cell.lower()) or _DISABLED.fullmatch(cell.lower()):
            return True
        if not on.fullmatch(cell.lower()) and not _ENABLED.fullmatch(cell.lower()):
            unclear.append(column)
    if unclear:
        raise Rejected(
            "Cannot tell from %(value)s in the column %(name)s whether the person is active. "
            "Write active or disabled.",
            value=_shown(cells[unclear[0].index]),
            name=_shown(unclear[0].heading),
        )
    return False


def _check_terms(columns: list[Column], unit: str) -> None:
    """Refuses a term that has two columns, and a budget in another unit."""
    terms = [column for column in columns if column.field in _TERMS]
    for column in terms:
        stated = _units_in_heading(column.heading) if column.field in WINDOWS else []
        is_repeated = sum(other.field == column.field for other in terms) > 1
        if is_repeated or not all(_is_unit(each, unit) for each in stated):
            raise _unknown_column_error(column.heading)


def _units_in_heading(heading: str) -> list[str]:
    text = unicodedata.normalize("NFKC", heading)
    signs = [x for x in REMARK.sub("", text) if unicodedata.category(x) == "Sc" or x == "%"]
    return [*REMARK.findall(text), *signs]


def _is_unit(text: str, unit: str) -> bool:
    found = declared_units(text, [unit])
    return found is not None and not found.scales and found.allows(unit)


def _stated_units(sources: dict[str, Column], fields: dict[str, str], unit: str) -> list[bool]:
    """Returns whether the table states the unit, for each amount in a row."""
    budgets = [x for x in WINDOWS if any(map(str.isdigit, fields.get(x, "")))]
    if budgets and "currency" in fields and not _is_unit(fields["currency"], unit):
        raise _unknown_column_error(sources["currency"].heading)
    return [
        "currency" in fields
        or bool(_units_in_heading(sources[x].heading) or price_units(fields[x]).currencies)
        or unit in fields[x]
        for x in budgets
    ]


def _check_remarks(table: StaffTable, unit: str, *, is_stated: bool) -> None:
    remark = find_objection(table.remarks, unit, is_stated=is_stated)
    if remark is None:
        return
    if remark.contradicts(unit):
        reason = Rejected("It declares another unit. Give the budgets in %(unit)s.", unit=unit)
    else:
        window = next(each.field for each in table.columns if each.field in WINDOWS)
        reason = Rejected(
            "This text may give a unit, and the table states none. State it in each budget's "
            "heading, as in %(heading)s, or delete the text.",
            heading=f"{window} ({unit})",
        )
    raise table.error_at(remark.line, reason)


def _check_unused_cells(
    columns: list[Column], cells: list[str], unit: str, *, is_stated: bool
) -> None:
    """Refuses to ignore what may be an amount, its unit, a last day or a person's state."""
    if any(cells[len(columns) :]):
        raise Rejected("It has more cells than the header.")
    for column, cell in zip(columns, cells, strict=False):
        if column.field or not cell:
            continue
        words, number = _words(column.heading), price_units(cell).rest.removesuffix(unit).strip()
        if _DATE.fullmatch(cell):
            may_matter = not _NOT_AN_END.search(words)
        elif _NUMBER.fullmatch(number):
            is_row_number = not words and not column.index
            may_matter = number != cell or not (is_row_number or _NOT_AN_AMOUNT.fullmatch(words))
        else:
            units = None if is_stated else declared_units(cell)
            is_foreign = units is not None and not units.allows(unit)
            may_matter = is_foreign or bool(_DISABLED.fullmatch(cell.lower()))
        if may_matter:
            raise _unknown_column_error(column.heading or f"#{column.index + 1}")


@lru_cache(limits.MAX_IMPORT_COLUMNS)
def _words(heading: str) -> str:
    """Returns a heading's words in lower case, also those of `postalCode`."""
    spaced = re.sub("(?<=[a-z])(?=[A-Z])", " ", heading)
    return " ".join(re.findall(r"[^\W_]+", spaced.lower()))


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
    if (units := price_units(text)).allows(unit) and not units.scales:
        text = units.rest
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
        "expires and models at most once, with amounts in the seller's unit. Delete the column "
        "if it is none of these.",
        "file",
        name=_shown(heading),
    )
