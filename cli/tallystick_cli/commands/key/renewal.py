"""`tallystick key renew`: replaces a key that expires, because the ledger cannot extend one.

Nodes do not report a key's delegations, or the key that it was rotated from. Where those could
exist, the command asks for it, so that a renewal never lifts a spending limit unnoticed.
"""

import os
import time
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Final

import typer

from tallystick.errors import AccessDenied, AlreadyExists, InvalidArgument, KeyRefused
from tallystick.keys.keyfile import KeyFile, existing_or_new, read_key_file, write_key_file
from tallystick.keys.protected import AgentKey, EncryptedKey
from tallystick.profile import find_key
from tallystick_cli.support import keyring
from tallystick_cli.support.options import MAX_DAYS, Options, approval_message
from tallystick_cli.support.session import Session
from tallystick_ledger.ids import PublicKey, TimestampNs
from tallystick_ledger.limits import SEED_BYTES
from tallystick_ledger.records import Delegate, Limit, LimitWindow, Record, Scope
from tallystick_ledger.signing.keys import SigningKey
from tallystick_ledger.state_rows import KeyRow, KeyStatus
from tallystick_ledger.time_zones import DAY_NS

_NONE: Final = "none"
_OF_OPERATORS: Final = {"audit": Scope.AUDIT, "register": Scope.REGISTER}


def renew(
    options: Options,
    name: Annotated[Path, typer.Argument(help="Path of a key file, or NAME for keys/NAME.key.")],
    days: Annotated[
        float, typer.Option(min=0.001, max=MAX_DAYS, help="Number of days the new key is valid.")
    ] = 365,
    under: Annotated[str, typer.Option(help="Parent of a SPEND key, or `none`.")] = "",
    children: Annotated[
        str, typer.Option(help="Keys delegated directly under it, with commas, or `none`.")
    ] = "",
    limits_of: Annotated[
        str, typer.Option(help="Key that `limit list` shows for a rotated key's limits, or `none`.")
    ] = "",
    scope: Annotated[str, typer.Option(help="For an operator's key: audit or register.")] = "",
) -> None:
    """Replace the key in a file with a new one of the same scope and limits, and revoke the old.

    Requires an OWNER key, or an operator's key.
    """
    path = find_key(name, options.profile)
    # With these files, a rerun completes an interrupted renewal.
    former, pending = (path.with_name(f"{path.name}.{end}") for end in ("old", "new"))
    old = read_key_file(former if former.exists() else path)
    if isinstance(old.key, AgentKey):
        raise InvalidArgument(
            f"{name} signs through ssh-agent, which cannot create a key.",
            advice="Add another one with `tallystick key add --key-file`, and revoke this one.",
        )
    if isinstance(old.key, EncryptedKey) and not (former.exists() or pending.exists()):
        key = old.key.protect(SigningKey(os.urandom(SEED_BYTES)))
        write_key_file(pending, KeyFile(key, name=old.name))
    until_ns = TimestampNs(time.time_ns() + int(days * DAY_NS))
    with options.session(sends=True) as opened:
        client, public = opened.client, old.key.public_key
        if old.principal not in {None, client.principal}:
            raise InvalidArgument(
                f"{name} is another principal's key.", advice="Pass its owner's key with -k."
            )
        if not former.exists():
            new = existing_or_new(pending, old.name).key
            try:
                kind, records = _inherited_restrictions(
                    opened, public, new.public_key, under, children, limits_of
                )
            except AccessDenied as error:
                if scope not in _OF_OPERATORS:
                    error.advice = "Pass an OWNER key. Operators pass --scope audit or register."
                    raise
                kind, records = _OF_OPERATORS[scope], []
            with suppress(AlreadyExists):
                added = client.keys.add(new, kind, until_ns=until_ns)
                if added.missing_signatures:
                    options.signed(added, "", [("afterwards", "run this command again")])
                    return
            for record in records:
                client.send(record)
            write_key_file(pending, replace(old, key=new, principal=client.principal), replace=True)
            write_key_file(former, old)
        with suppress(FileNotFoundError):
            pending.replace(path)
        missing = _revoke(opened, public)
        former.unlink()
    options.report(
        {"public_key": read_key_file(path).key.public_key.hex(), "key_file": str(path)},
        f"{path} has a new key. Restart the programs that use it.",
        [("revocation of the old key", approval_message(missing, "done"))],
    )


def _revoke(opened: Session, key: PublicKey) -> int:
    """Revokes a key unless it is revoked, and returns how many more operators must sign."""
    try:
        return opened.client.keys.revoke(key).missing_signatures
    except KeyRefused as error:
        if error.code != "KEY_STATE":
            raise
        return 0


def _inherited_restrictions(
    opened: Session, old: PublicKey, new: PublicKey, under: str, children: str, limits_of: str
) -> tuple[Scope, list[Record]]:
    """Returns the old key's scope, and the records that restrict the new key in the same way."""
    rows, limits = opened.client.keys(), opened.client.limits()
    row = next((each for each in rows if each.key == old), None)
    if row is None or row.status is KeyStatus.REVOKED:
        raise InvalidArgument(
            f"The key {old.hex()} is revoked or unknown.", advice="Use `tallystick key add`."
        )
    others = [x for x in rows if x.scope is row.scope and x.key not in {old, new}]
    if (
        row.scope is Scope.SPEND
        and not (under and children)
        and any(x.status is KeyStatus.ACTIVE for x in others)
    ):
        raise InvalidArgument(
            "This key may have a parent or children, which the ledger does not report.",
            advice=f"Pass --under PARENT and --children KEYS. Each can be `{_NONE}`.",
        )
    limited = {each.subject for each in limits}
    if not (limits_of or old in limited) and any(
        each.key in limited and _could_be_predecessor(each, row) for each in others
    ):
        raise InvalidArgument(
            "This key may have the limits of a key that it replaced by rotation.",
            advice=f"Pass --limits-of KEY as in `tallystick limit list`, or --limits-of {_NONE}.",
        )
    source = old if limits_of in {"", _NONE} else keyring.resolve_key(opened.directory, limits_of)
    if source != old and source not in limited:
        raise InvalidArgument(
            f"The key {limits_of} has no limits.", advice="See `tallystick limit list`."
        )
    records: list[Record] = []
    for each in (x for x in limits if x.subject in {old, source}):
        amount = (
            max(0, each.amount - each.used) if each.window is LimitWindow.TOTAL else each.amount
        )
        records.append(Limit(each.target, each.window, new, each.unit, amount, each.zone))
    if under not in {"", _NONE}:
        records.append(Delegate(new, keyring.resolve_key(opened.directory, under)))
    if children not in {"", _NONE}:
        below = (keyring.resolve_key(opened.directory, each) for each in children.split(","))
        records += [Delegate(each, new) for each in below]
    return row.scope, records


def _could_be_predecessor(earlier: KeyRow, later: KeyRow) -> bool:
    """Whether one key can have been rotated to another, which always ends the first."""
    has_end = bool(earlier.until_ns or earlier.revoked_at)
    return has_end and earlier.registered_at < later.registered_at
