"""Says what a change of operators or quorum means for the ledger, before anybody signs it."""

from collections.abc import Iterator, Sequence

import typer

from tallystick.texts.escaping import for_terminal
from tallystick_cli.support.formatting import join_names
from tallystick_cli.support.operators.group import minority_warnings, quorum_warnings
from tallystick_cli.support.operators.pending_votes import pending_warnings
from tallystick_cli.support.operators.proposals import describe
from tallystick_cli.support.operators.providers import Providers
from tallystick_cli.support.posted_records import try_read
from tallystick_ledger.ids import PrincipalId, PublicKey
from tallystick_ledger.records import (
    Issuer,
    Key,
    KeyOperation,
    Principal,
    Quorum,
    Raw,
    Record,
    ReferenceWindow,
    Scope,
)

_Records = Sequence[Record | Raw]
_Votes = dict[PublicKey, PrincipalId]  # the operator of each OPERATE key


def review(
    providers: Providers, records: _Records, more: Sequence[str] = (), *, asks: bool = True
) -> None:
    """Prints the changes and their warnings. If `asks`, asks for confirmation on a terminal.

    Raises:
        typer.Abort: The operator declined.
    """
    for record in records:
        typer.echo(for_terminal(f"To sign: {describe(providers, record)}."), err=True)
    _print_warnings([*consequences(providers, records), *more])
    if asks:
        providers.opened.confirm("Sign this?")


def warn(providers: Providers, records: _Records, *, asks: bool = True) -> None:
    """Like `review`, but silent if the changes need no warning."""
    if warnings := consequences(providers, records):
        _print_warnings(warnings)
        if asks:
            providers.opened.confirm("Sign this?")


def consequences(providers: Providers, records: _Records) -> list[str]:
    """Returns warnings about the state after all of these records have taken effect."""
    powers = providers.powers
    if powers is None:
        unchecked = f"The effect on the quorum and on restores was not checked. {providers.problem}"
        return [unchecked] if providers.problem else []
    before = {x.key: x.principal for x in powers.keys if x.scope is Scope.OPERATE}
    after, quorum = _apply(records, before, powers.quorum)
    count, warnings = len({*after.values()}), list[str]()
    if (count, quorum) != (len(powers.operators), powers.quorum):
        warnings += quorum_warnings(count, quorum)
    warnings += minority_warnings(count, quorum, len(powers.operators))
    warnings += [successor_warning(x.successor) for x in records if isinstance(x, Issuer)]
    warnings += _lower_caps(providers, records)
    warnings += pending_warnings(providers, try_read(providers.opened.client.orders, []), records)
    for key in sorted(after.keys() - before.keys()):
        is_new = after[key] not in powers.operators
        vote = "a new vote" if is_new else f"the vote of {providers.label(after[key])}"
        if after[key] != providers.opened.client.principal:
            warnings.append(
                f"Whoever holds the key {key.hex()} gets {vote}. Confirm with that party that it "
                "has created this key itself, and that nobody else has it."
            )
    revoked = {x.key for x in records if isinstance(x, Key) and x.operation is KeyOperation.REVOKE}
    for principal in sorted(powers.operators - {*after.values()}):
        if left := [x for x in powers.keys if x.principal == principal and x.key not in revoked]:
            keys = join_names([f"the {each.scope.name} key {each.key.hex()}" for each in left])
            warnings.append(
                f"{providers.label(principal)} stops being an operator, but keeps {keys}. "
                "`tallystick provider remove` revokes all of a provider's keys."
            )
    return warnings


def successor_warning(successor: PrincipalId) -> str:
    return (
        f"Whoever controls the principal {successor.hex()} can then issue this unit, up to any "
        "ceiling. Confirm that ID with the successor itself, not with the operator who invited it."
    )


def _lower_caps(providers: Providers, records: _Records) -> Iterator[str]:
    for cap in (each.cap for each in records if isinstance(each, ReferenceWindow)):
        quotas = try_read(providers.opened.client.principals.quotas, None)
        in_force = quotas.idempotency_keys.limit if quotas else 0
        if cap < in_force:
            yield (
                f"This lowers the cap on idempotency keys from {in_force:,} to {cap:,} at once. A "
                "payer that has more cannot use a new key until its old keys expire. "
                "`tallystick rules references DAYS` keeps the cap."
            )


def _apply(records: _Records, votes: _Votes, quorum: int) -> tuple[_Votes, int]:
    """Returns the OPERATE keys and the quorum after these records."""
    after = dict(votes)
    for record in records:
        if isinstance(record, Quorum):
            quorum = record.quorum
        elif isinstance(record, Key) and record.operation is KeyOperation.REVOKE:
            after.pop(record.key, None)
        elif isinstance(record, Principal) or (
            isinstance(record, Key) and record.scope is Scope.OPERATE
        ):
            after[record.key] = record.principal
    return after, quorum


def _print_warnings(warnings: Sequence[str]) -> None:
    for each in warnings:
        typer.echo(for_terminal(f"Warning: {each}"), err=True)
