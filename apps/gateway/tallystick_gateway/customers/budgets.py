"""Budgets, and the ledger records that enforce them. The gateway counts nothing itself.

A budget is a set of limits on a SPEND key. A member's key is delegated under its team's key, which
has the team's limit and never signs. A limit is lifted by making it unreachably high, because
ending it would reset what was spent. For the same reason, a new member starts with lifted limits.
"""

import hashlib
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import partial
from itertools import count
from typing import Final

from tallystick import (
    AccountId,
    AsyncClient,
    CapExceeded,
    InvalidArgument,
    KeyStatus,
    LedgerId,
    LimitRow,
    LimitTarget,
    LimitWindow,
    PrincipalId,
    Receipt,
    Record,
    Scope,
    Signer,
    SigningKey,
    UnitId,
    ZoneRow,
)
from tallystick.environment import MACHINE
from tallystick.texts.amounts import parse_amount
from tallystick_gateway.billing.amounts import AmountFormat
from tallystick_gateway.billing.payer import UNLIMITED
from tallystick_gateway.customers import key_records
from tallystick_gateway.problems.errors import Rejected

UTC: Final = "UTC"
WINDOWS: Final = {
    "daily": LimitWindow.DAY,
    "monthly": LimitWindow.MONTH,
    "total": LimitWindow.TOTAL,
}
# Minor units by the names in `WINDOWS`. None lifts a limit, and a missing name leaves it alone.
Budget = Mapping[str, int | None]
Limits = dict[str, LimitRow]
LIFTED: Final[Budget] = dict.fromkeys(WINDOWS)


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
    """Reads a budget from a form, a file or a request, where a bare number is in whole units."""
    return parse_budget(given, partial(read_amount, amounts))


def parse_budget(given: Mapping[str, str | None], read: Callable[[str, str], int]) -> Budget:
    """Parses the fields `daily`, `monthly` and `total`. `none` or an empty text lifts a limit.
    `read` gets any other text with the name of its field, and returns minor units.
    """
    texts = {name: text.strip() for name in WINDOWS if (text := given.get(name)) is not None}
    return {
        name: None if text.lower() in {"", "none"} else read(text, name)
        for name, text in texts.items()
    }


def lowest(budgets: Collection[Budget]) -> Budget:
    """Returns the lowest amount of each period that any of the budgets limits."""
    amounts = {
        period: [amount for each in budgets if (amount := each.get(period)) is not None]
        for period in WINDOWS
    }
    return {period: min(found) for period, found in amounts.items() if found}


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


def limit_record(key: str, period: str, unit: UnitId, amount: int | None, zone: bytes) -> Record:
    most = UNLIMITED if amount is None else amount
    return key_records.limit_key(bytes.fromhex(key), WINDOWS[period], unit, most, zone)


async def set_own_budget(
    client: AsyncClient, key: str, unit: UnitId, budget: Budget, zone: str = ""
) -> None:
    """Sets a budget as a customer does, without a gateway's database. A lifted period starts to be
    counted, if the ledger allows that many limits. `zone` replaces that of existing limits.
    """
    known = by_key(await client.limits(), unit).get(key, {})
    records: list[Record] = []
    counters: list[Record] = []
    for period, amount in budget.items():
        where = key_records.zone_of(client.ledger_id, zone or UTC)
        if period in known and not zone:
            where = known[period].zone
        is_counter = amount is None and period not in known
        (counters if is_counter else records).append(limit_record(key, period, unit, amount, where))
    try:
        await send(client, client.signer, records + counters)
    except CapExceeded:
        await send(client, client.signer, records)


async def zone_name(client: AsyncClient, row: LimitRow) -> str:
    zone = (await client.rows.get(ZoneRow, [row.zone]))[0] if any(row.zone) else None
    return zone.name if zone else UTC


def add_key(ledger: LedgerId, owner: Signer, key: SigningKey) -> Record:
    consent = key_records.consent(key, ledger, owner.principal)
    return key_records.add_key(consent, owner.principal, Scope.SPEND)


def new_key() -> SigningKey:
    return SigningKey(MACHINE.random_bytes(32))


def team_key(
    owner: Signer, account: AccountId, seller: PrincipalId, status: Mapping[str, KeyStatus]
) -> SigningKey:
    """Derives an unmanaged team's key from a signature that is never published. So the gateway's
    commands and the customer's own find the same key, even if the OWNER key is in a hardware token.
    It skips the keys that are revoked according to `status`.
    """
    signature = owner.key.sign(b"tallystick/gateway/team-key" + account + seller)
    seeds = (hashlib.sha256(signature + b"%d" % index).digest() for index in count())
    keys = map(SigningKey, seeds)
    return next(key for key in keys if status.get(key.public_key.hex()) is not KeyStatus.REVOKED)


async def send(client: AsyncClient, owner: Signer, records: Collection[Record]) -> Receipt | None:
    """Commits all of the records or none."""
    if not records:
        return None
    draft = client.draft(owner)
    for record in records:
        draft.add(record)
    receipt = await client.submit(draft.seal(atomic=True), signer=owner)
    receipt.require_ok()
    return receipt
