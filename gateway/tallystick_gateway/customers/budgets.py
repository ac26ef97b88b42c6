"""Budgets, and the ledger records that enforce them. The gateway counts nothing itself.

A budget is a set of limits on a SPEND key. A member's key is delegated under its team's key, which
has the team's limit and never signs. A limit is lifted by making it unreachably high, because
ending it would reset what was spent.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Final

from tallystick import (
    AsyncClient,
    InvalidArgument,
    LimitRow,
    LimitTarget,
    LimitWindow,
    Record,
    Scope,
    Signer,
    SigningKey,
    UnitId,
    ZoneRow,
)
from tallystick.building import _key_records as key_records
from tallystick.texts.amounts import parse_amount
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.billing.payer import UNLIMITED
from tallystick_gateway.errors import Rejected

UTC: Final = "UTC"
WINDOWS: Final = {
    "daily": LimitWindow.DAY,
    "monthly": LimitWindow.MONTH,
    "total": LimitWindow.TOTAL,
}
# Minor units by the names in `WINDOWS`. None lifts a limit, and a missing name leaves it alone.
Budget = Mapping[str, int | None]
Limits = dict[str, LimitRow]


def read_amount(amounts: AmountFormat, text: str, field: str) -> int:
    """Returns an amount such as `12.50` or `12.50 USD` in minor units."""
    symbol, exponent = amounts.decimals
    try:
        amount = parse_amount(text, {symbol: exponent}, unit=symbol).steps
    except InvalidArgument:
        amount = UNLIMITED
    if amount >= UNLIMITED:
        raise Rejected(
            "Invalid amount: %(value)s. Expected a number of %(unit)s, such as 12.50.",
            field,
            value=text[:40],
            unit=symbol,
        )
    return amount


def read_budget(amounts: AmountFormat, given: Mapping[str, str | None]) -> Budget:
    """Reads the fields `daily`, `monthly` and `total`. `none` or an empty text lifts a limit."""
    texts = {name: text.strip() for name in WINDOWS if (text := given.get(name)) is not None}
    return {
        name: None if text.lower() in {"", "none"} else read_amount(amounts, text, name)
        for name, text in texts.items()
    }


def describe(amounts: AmountFormat, budget: Budget) -> dict[str, str]:
    return {name: "none" if x is None else amounts.decimal(x) for name, x in budget.items()}


def by_key(rows: Iterable[LimitRow], unit: UnitId) -> dict[str, Limits]:
    """Groups the limits on keys, including lifted ones, by the first key of their chain."""
    found: dict[str, Limits] = {}
    names = {window: name for name, window in WINDOWS.items()}
    for row in rows:
        if row.target is LimitTarget.KEY and row.unit == unit:
            found.setdefault(row.subject.hex(), {})[names[row.window]] = row
    return found


async def is_published(client: AsyncClient, zone: str) -> bool:
    if zone == UTC or not (zone.isascii() and zone.isprintable() and 0 < len(zone) <= 64):
        return zone == UTC
    return (await client.rows.get(ZoneRow, [key_records.zone_of(client.ledger_id, zone)])) != [None]


def limit_records(
    client: AsyncClient, key: str, unit: UnitId, zone: str, budget: Budget, known: Collection[str]
) -> list[Record]:
    """Returns the records that give a key a budget. `known` are the windows that it has."""
    subject, where = bytes.fromhex(key), key_records.zone_of(client.ledger_id, zone)
    return [
        key_records.limit_key(subject, WINDOWS[name], unit, UNLIMITED if x is None else x, where)
        for name, x in budget.items()
        if x is not None or name in known
    ]


async def zone_name(client: AsyncClient, row: LimitRow) -> str:
    zone = (await client.rows.get(ZoneRow, [row.zone]))[0] if any(row.zone) else None
    return zone.name if zone else UTC


def add_key(client: AsyncClient, owner: Signer, key: SigningKey) -> Record:
    consent = key_records.consent(key, client.ledger_id, owner.principal)
    return key_records.add_key(consent, owner.principal, Scope.SPEND)


async def send(client: AsyncClient, owner: Signer, records: Collection[Record]) -> None:
    """Commits all of the records or none."""
    if records:
        draft = client.draft(owner)
        for record in records:
            draft.add(record)
        (await client.submit(draft.seal(atomic=True), signer=owner)).require_ok()
