"""`tallystick provider`: shows who holds which power, and removes a provider with all of it.

A provider is a node, an operator, and the AUDIT and REGISTER keys of that operator. It has the
number of its node. Providers join with `node request` (newcomer.py).
"""

from collections.abc import Iterator, Sequence
from typing import Annotated

import typer

from tallystick.cli.support import keyring
from tallystick.cli.support.consequences import quorum_warnings, review
from tallystick.cli.support.formatting import counted, join_names
from tallystick.cli.support.options import Options
from tallystick.cli.support.output import CommandFailed
from tallystick.cli.support.pending_votes import summarize
from tallystick.cli.support.posted_records import try_read
from tallystick.cli.support.proposals import describe, propose
from tallystick.cli.support.providers import Providers, provider_name
from tallystick.cli.support.session import Session
from tallystick.errors import AccessDenied, InvalidArgument
from tallystick.reading.powers import Powers
from tallystick_admin.certificates import authorities_in
from tallystick_admin.commands.error_conversion import command_errors
from tallystick_admin.commands.join import load_ledger_info
from tallystick_admin.commands.operator_keys import approve_key, request_key
from tallystick_admin.commands.powers_report import describe_issuers, powers_report
from tallystick_ledger.governance.membership import Membership
from tallystick_ledger.ids import PrincipalId, PublicKey
from tallystick_ledger.records import (
    Key,
    KeyOperation,
    Node,
    NodeOperation,
    NodeRole,
    Record,
    Scope,
)
from tallystick_ledger.state_rows import KeyRow, NodeRow

app = typer.Typer(
    no_args_is_help=True, help="Show who holds which power, remove providers and replace keys."
)


@app.command(name="list")
def list_providers(options: Options) -> None:
    """Show who holds which power: nodes, operators, their keys, CAs and the units' issuers.

    Without an OPERATE or AUDIT key, it shows only the nodes and the CAs. With an AUDIT key, it
    also shows how much of each unit exists.
    """
    with command_errors(), options.session() as opened:
        _, authorities, membership = load_ledger_info(opened, to_change=False)
        try:
            powers = opened.client.orders.powers()
        except AccessDenied:
            powers = None
        report = powers_report(Providers.of(opened, powers), membership, authorities)
    options.print(report)


@app.command()
def remove(
    options: Options,
    provider: Annotated[
        str,
        typer.Argument(help="Provider to remove: its node's number, or a name like provider-2."),
    ],
    holds: Annotated[
        list[str] | None,
        typer.Option(
            help="Further key that the provider holds, in hex. An OPERATE key stands for all keys "
            "of its operator. Repeatable.",
            metavar="KEY",
        ),
    ] = None,
) -> None:
    """Remove a provider's node, and revoke its OPERATE, AUDIT and REGISTER keys.

    Each operator of a quorum runs the same command. The provider's help is not needed, and its
    accounts and money stay its own. It is safe to repeat.
    """
    with command_errors(), options.session(sends=True) as opened:
        _, authorities, membership = load_ledger_info(opened)
        raft_id, powers = _raft_id(provider, membership), _complete_powers(opened)
        providers, name = Providers.of(opened, powers), provider_name(raft_id)
        named = {keyring.resolve_key(opened.directory, each) for each in holds or ()}
        has_node = _has_node(membership, raft_id)
        keys = _keys_held(providers, raft_id, named, has_node=has_node)
        records = _removal(raft_id if has_node else None, keys)
        _require_quorum(powers, keys)
        if any(each.key == opened.client.signer.public_key for each in keys):
            raise InvalidArgument(
                "An operator key cannot sign its own removal.",
                advice="Ask a quorum of the other operators to run this command.",
            )
        warnings = [
            *_unknown_keys(providers, raft_id, keys, named),
            *_pending_keys(providers, raft_id, keys),
            *_other_nodes(providers, membership, raft_id, keys),
            *_other_powers(providers, raft_id, keys, authorities),
        ]
        changes = [describe(providers, each) for each in records]
        data = {"provider": name, "raft_id": raft_id, "changes": changes, "warnings": warnings}
        if not records:
            facts = [("warning", each) for each in warnings]
            summary = f"{name} has no node and no keys left to remove."
            options.report(data | {"missing_signatures": 0}, summary, facts)
            return
        review(providers, records, warnings)
        signed = propose(opened, records, may_defer=True)
        missing = signed.receipt.missing_signatures
        left = 0 if missing or signed.deferred else _keys_left(opened, keys)
    summary = (
        f"{name} is removed, and its node will shut down. Its accounts and money stay its own. "
        "Earlier backups need this node's keys, so make a new one once `provider list` no longer "
        "shows the node."
    )
    command = " --holds ".join((f"tallystick provider remove {raft_id}", *(holds or ())))
    if left:
        summary = (
            f"{name} has added {counted(left, 'key')} meanwhile, and is not yet removed. A quorum "
            f"must run `{command}` again."
        )
    if missing:
        summary = f"Not in force yet: {counted(missing, 'more operator')} must run `{command}`."
    if signed.deferred:
        later = f"{counted(signed.deferred, 'change')} did not fit, so all must run it once more."
        summary = f"{summary if missing else 'Only a part is done.'} {later}"
    data |= {"missing_signatures": missing, "deferred": signed.deferred or left}
    options.report(data, summary, signed.facts)


app.command()(request_key)
app.command()(approve_key)


def _raft_id(text: str, membership: Membership) -> int:
    for raft_id in membership.known:
        if text.strip() in {str(raft_id), provider_name(raft_id)}:
            return raft_id
    raise InvalidArgument(
        f"Unknown provider: {text!r}.",
        advice=f"Expected the number of a node: {join_names([*map(str, membership.members)])}.",
    )


def _complete_powers(opened: Session) -> Powers:
    try:
        return opened.client.orders.powers()
    except AccessDenied as error:
        raise CommandFailed(
            f"This key may not read the complete list of the provider's keys: {error.details}",
            advice="Nothing was signed. Pass an operator key with -k.",
        ) from error


def _has_node(membership: Membership, raft_id: int) -> bool:
    """Returns whether the operators still have to remove a node."""
    rows = map(NodeRow.decode, NodeRow.split(membership.rows))
    return any(row.raft_id == raft_id and row.wish is not NodeRole.GONE for row in rows)


def _keys_held(
    providers: Providers, raft_id: int, named: set[PublicKey], *, has_node: bool
) -> list[KeyRow]:
    """Returns the provider's active keys, or asks which operator it is if that is unknown."""
    given = [x.principal for x in providers.keys if x.key in named and x.scope is Scope.OPERATE]
    operators: set[PrincipalId | None] = {providers.operator_of.get(raft_id), *given}
    held = [each for each in providers.keys if each.principal in operators or each.key in named]
    is_repeat = not has_node and (bool(named) or raft_id in providers.operator_of)
    candidates = _keys_without_node(providers)
    if candidates and not is_repeat and all(each.scope is not Scope.OPERATE for each in held):
        raise InvalidArgument(
            f"The ledger does not record which operator runs node {raft_id}. These OPERATE keys "
            f"belong to no known node: {join_names([each.key.hex() for each in candidates])}.",
            advice="Ask the other providers which keys are theirs, and pass the remaining one with "
            f"--holds KEY. If it holds none, run `tallystick node remove {raft_id}`.",
        )
    return held


def _keys_without_node(providers: Providers) -> list[KeyRow]:
    known = providers.operator_of.values()
    return [x for x in providers.keys if x.scope is Scope.OPERATE and x.principal not in known]


def _removal(raft_id: int | None, keys: Sequence[KeyRow]) -> list[Record]:
    """Returns the changes. OPERATE keys come last, because `--holds` finds the others by them."""
    ordered = sorted(keys, key=lambda each: each.scope is Scope.OPERATE)
    node: list[Record] = [] if raft_id is None else [Node(NodeOperation.REMOVE, raft_id)]
    return [*node, *(Key(KeyOperation.REVOKE, each.key, each.principal) for each in ordered)]


def _require_quorum(powers: Powers, revoked: Sequence[KeyRow]) -> None:
    left = {x.principal for x in powers.keys if x.scope is Scope.OPERATE and x not in revoked}
    if len(left) < powers.quorum:
        (why,) = quorum_warnings(len(left), powers.quorum)
        raise CommandFailed(why, advice="Nothing was signed.")


def _unknown_keys(
    providers: Providers, raft_id: int, revoked: Sequence[KeyRow], named: set[PublicKey]
) -> Iterator[str]:
    """Yields a question about the remaining keys whose holder the ledger cannot know."""
    for key in sorted(named - {each.key for each in providers.keys}):
        yield f"The key {key.hex()} is not an active OPERATE, AUDIT or REGISTER key."
    is_proved = any(each.raft_id == raft_id for each in providers.proofs)
    if revoked and raft_id in providers.operator_of and not is_proved:
        yield (
            "Only the order of the ledger's records says that these keys belong to "
            f"{provider_name(raft_id)}. Compare them with the list of an operator who admitted it."
        )
    doubtful = _keys_without_node(providers)
    doubtful += (each for each in providers.keys if each.scope is not Scope.OPERATE)
    listed = [
        f"the {each.scope.name} key {each.key.hex()} of {providers.label(each.principal)}"
        for each in doubtful
        if each not in revoked
    ]
    if listed:
        yield (
            f"The ledger cannot tell who has a copy of a key. Does {provider_name(raft_id)} hold "
            f"{'; or '.join(listed)}? Then add --holds KEY."
        )


def _leaving_operators(revoked: Sequence[KeyRow]) -> set[PrincipalId]:
    return {each.principal for each in revoked if each.scope is Scope.OPERATE}


def _keys_left(opened: Session, revoked: Sequence[KeyRow]) -> int:
    """Returns the number of keys that the removed operators have now."""
    operators = _leaving_operators(revoked)
    keys = Providers.read(opened).keys
    return sum(each.principal in operators and each not in revoked for each in keys)


def _pending_keys(providers: Providers, raft_id: int, revoked: Sequence[KeyRow]) -> Iterator[str]:
    for order in try_read(providers.opened.client.orders, []):
        key = order.record
        if isinstance(key, Key) and key.scope and key.principal in _leaving_operators(revoked):
            yield (
                f"Proposal {summarize(providers, order)} could give {provider_name(raft_id)} "
                "another key. Do not sign it, and check `provider list` after the removal."
            )


def _other_nodes(
    providers: Providers, membership: Membership, raft_id: int, revoked: Sequence[KeyRow]
) -> Iterator[str]:
    operators = _leaving_operators(revoked)
    for other, operator in providers.operator_of.items():
        if other != raft_id and operator in operators and _has_node(membership, other):
            yield f"This operator also runs node {other}: `tallystick provider remove {other}`."


def _other_powers(
    providers: Providers, raft_id: int, revoked: Sequence[KeyRow], authorities: bytes
) -> Iterator[str]:
    """Yields a warning for each power or duty that the removal does not end."""
    name = provider_name(raft_id)
    for each in authorities_in(authorities):
        ca = f"the certificate authority {each.fingerprint.hex()}"
        holds = f"{name} holds {ca}, so"
        if each.holder != name:
            named = f"names {each.holder or 'nobody'} as its holder"
            holds = f"If {name} has the key of {ca}, which {named},"
        yield f"{holds} it can impersonate nodes to clients until that CA is replaced."
    auditors = [each for each in providers.keys if each.scope is Scope.AUDIT]
    if any(each in revoked for each in auditors):
        is_last = all(each in revoked for each in auditors)
        yield (
            f"If {name} runs the backup, the backup stops with its AUDIT key"
            f"{', and no other AUDIT key is left' if is_last else ''}. Make sure that another "
            "provider runs one."
        )
    if issuers := describe_issuers(providers):
        yield f"If {name} is behind an issuer, it can still issue that unit: {issuers}."
