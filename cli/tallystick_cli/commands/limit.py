"""`tallystick limit`: commands that manage spending limits."""

import time
from collections.abc import Sequence
from functools import cache, partial
from typing import Annotated

import typer

from tallystick.errors import InvalidArgument
from tallystick.keys.keyfile import Signer
from tallystick.resources.limits import UTC as UTC_ZONE
from tallystick.resources.limits import LimitOf
from tallystick_cli.support import keyring
from tallystick_cli.support.amounts import AmountCommand
from tallystick_cli.support.formatting import counted, moment
from tallystick_cli.support.key_limits import describe_units
from tallystick_cli.support.options import AmountArgument, Options
from tallystick_cli.support.output import Table, json_fields
from tallystick_cli.support.posted_records import read_back
from tallystick_cli.support.session import Owns, Session
from tallystick_ledger.ids import NO_ID, AccountId, PrincipalId, PublicKey, UnitId, ZoneId
from tallystick_ledger.limits import ID_BYTES
from tallystick_ledger.records import Limit, LimitTarget, LimitWindow
from tallystick_ledger.state_rows import LimitRow, ZoneRow

app = typer.Typer(
    no_args_is_help=True, help="Set spending limits on keys, accounts and principals."
)

_KeyOf = Annotated[
    str,
    typer.Option(
        "--of-key",
        help="SPEND or METER key that the limit applies to, by name or as 64 hex digits.",
    ),
]
_PER = {
    LimitWindow.DAY: "a day",
    LimitWindow.MONTH: "a month",
    LimitWindow.TOTAL: "in total",
    LimitWindow.HELD: "at a time",
}
_CALENDAR_WINDOWS = (LimitWindow.DAY, LimitWindow.MONTH)
_Account = Annotated[
    str, typer.Option("--of-account", help="Account that the limit applies to, by name or ID.")
]
_Principal = Annotated[
    str, typer.Option("--of-principal", help="Principal that the limit applies to, by name or ID.")
]
_Payee = Annotated[
    str, typer.Option("--payee", help="Payee account whose holds on --of-account are limited.")
]
_Window = Annotated[str, typer.Option(help="Period of the limit: day, month or total.")]


@app.command("set", cls=AmountCommand)
def set_(
    options: Options,
    amount: AmountArgument,
    of_key: _KeyOf = "",
    of_account: _Account = "",
    of_principal: _Principal = "",
    payee: _Payee = "",
    window: _Window = "day",
    zone: Annotated[
        str, typer.Option(help="Time zone in which daily and monthly limits reset.")
    ] = UTC_ZONE,
) -> None:
    """Set or change a spending limit on a key, an account or a principal.

    A key with limits spends only in their units. Requires an OWNER key. A SPEND key can lower its
    own limit.
    """
    with options.session(
        sends=True, owner=_owner_selector(of_key, of_account, of_principal)
    ) as opened:
        of = _parse_target(opened, of_key, of_account, of_principal, payee)
        unit, steps = _parse_amount(opened, amount, of_account)
        receipt = opened.client.limits.set(of, unit, steps, _window(of, window), zone=zone)
        record = read_back(opened.client, receipt).record
        if isinstance(record, Limit):
            steps = record.amount
        whose = _describe_subject(opened, of.target, of.subject)
        did = f"Limited {whose} to {opened.format_amount(steps, unit)} {_PER[_window(of, window)]}"
        only, units = describe_units(opened, PublicKey(of.subject)) if of_key else ("", None)
    options.signed(receipt, f"{did}.{only}", amount=str(steps), key_units=units)


@app.command()
def end(
    options: Options,
    unit: Annotated[str, typer.Argument(help="Unit of the limit to remove, by symbol or ID.")],
    of_key: _KeyOf = "",
    of_account: _Account = "",
    of_principal: _Principal = "",
    payee: _Payee = "",
    window: _Window = "day",
) -> None:
    """Remove a spending limit. Requires an OWNER key."""
    with options.session(
        sends=True, owner=_owner_selector(of_key, of_account, of_principal)
    ) as opened:
        of = _parse_target(opened, of_key, of_account, of_principal, payee)
        receipt = opened.client.limits.end(of, opened.book.unit(unit), _window(of, window))
        only, units = describe_units(opened, PublicKey(of.subject)) if of_key else ("", None)
    options.signed(receipt, f"Removed the limit.{only}", key_units=units)


@app.command("list")
def list_limits(
    options: Options,
    principal: Annotated[
        str, typer.Option(help="Principal whose limits to list, by name or ID. Default: your own.")
    ] = "",
) -> None:
    """List the spending limits of a principal and its keys and accounts, and how much of each is
    used.
    """
    now_ns = time.time_ns()
    with options.session() as opened:
        whose = opened.book.principal(principal) if principal else None
        rows = opened.client.limits(whose)
        zones = _zone_names(opened, rows)
        table = [
            (
                _describe_subject(opened, row.target, row.subject),
                row.window.name.lower(),
                opened.format_amount(row.amount, row.unit),
                opened.format_amount(row.used_at(now_ns), row.unit),
                _format_window_end(row, now_ns),
                zones[row.zone] if row.window in _CALENDAR_WINDOWS else "-",
            )
            for row in rows
        ]
    data = [
        {
            **json_fields(row, "target window subject unit"),
            "zone": None if row.zone == ZoneId(NO_ID) else row.zone.hex(),
            "zone_name": zones[row.zone] if row.window in _CALENDAR_WINDOWS else None,
            "amount": str(row.amount),
            "used": str(row.used_at(now_ns)),
            "ends_at_ns": row.ends_at_ns or None,
        }
        for row in rows
    ]
    options.report(
        {"limits": data},
        f"{counted(len(rows), 'limit')}.",
        table=Table(("of", "window", "limit>", "used>", "resets", "zone"), table),
    )


def _zone_names(opened: Session, rows: Sequence[LimitRow]) -> dict[ZoneId, str]:
    ids = sorted({row.zone for row in rows} - {NO_ID})
    zones = opened.client.rows.get(ZoneRow, ids) if ids else []
    names = {each: zone.name if zone else each.hex() for each, zone in zip(ids, zones, strict=True)}
    return {ZoneId(NO_ID): UTC_ZONE, **names}


def _owner_selector(of_key: str, of_account: str, of_principal: str) -> str | Owns:
    """Returns the selector for a signing key of the principal that owns the limited key or
    account.
    """
    principal_in = cache(partial(keyring.key_principal, text=of_key))

    def owns(opened: Session, signer: Signer) -> bool:
        if of_key:
            return principal_in(opened.directory) == signer.principal
        return bool(of_principal) and opened.book.principal(of_principal) == signer.principal

    return of_account or owns


def _parse_target(
    opened: Session, of_key: str, of_account: str, of_principal: str, payee: str
) -> LimitOf:
    given = [text for text in (of_key, of_account, of_principal) if text]
    if len(given) != 1 or (payee and not of_account):
        raise InvalidArgument(
            "A limit must apply to exactly one key, account or principal.",
            advice="Pass one of --of-key, --of-account (optionally with --payee) or "
            "--of-principal.",
        )
    if of_key:
        return LimitOf.key(keyring.resolve_key(opened.directory, of_key))
    if of_principal:
        return LimitOf.principal(opened.book.principal(of_principal))
    account = opened.book.account(of_account)
    return LimitOf.payee(account, opened.book.account(payee)) if payee else LimitOf.account(account)


def _window(of: LimitOf, window: str) -> LimitWindow:
    if of.target is LimitTarget.PAYEE:
        return LimitWindow.HELD
    known = {each.name.lower(): each for each in LimitWindow if each is not LimitWindow.HELD}
    if window not in known:
        raise InvalidArgument(
            f"Invalid limit window: {window!r}.", advice=f"Use {', '.join(known)}."
        )
    return known[window]


def _parse_amount(opened: Session, words: Sequence[str], of_account: str) -> tuple[UnitId, int]:
    """Parses a limit amount and returns its unit and its value in minor units.

    Raises:
        InvalidArgument: The amount is invalid, has no unit, or is not in the account's unit.
    """
    account = opened.book.account(of_account) if of_account else None
    if account is not None and (unit := opened.unit_of(account)) is not None:
        return unit, opened.amount(words, account).steps
    parsed = opened.amount_with_unit(words)
    return opened.book.unit(parsed.symbol), parsed.steps


def _describe_subject(opened: Session, target: LimitTarget, subject: bytes) -> str:
    first, second = subject[:ID_BYTES], subject[ID_BYTES:]
    name = opened.book.account_name
    match target:
        case LimitTarget.KEY:
            return f"key {keyring.key_name(opened.directory, PublicKey(subject))}"
        case LimitTarget.PRINCIPAL:
            return f"principal {opened.book.principal_name(PrincipalId(first))}"
        case LimitTarget.ACCOUNT:
            return f"account {name(AccountId(first))}"
    return f"holds for {name(AccountId(second))} on {name(AccountId(first))}"


def _format_window_end(row: LimitRow, now_ns: int) -> str:
    if not row.ends_at_ns:
        return "-"
    return "at the next payment" if row.is_over_at(now_ns) else moment(row.ends_at_ns)
