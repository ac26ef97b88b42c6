"""Finds what removes a provider, and which of its powers the removal does not end."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from tallystick.errors import InvalidArgument
from tallystick.reading.powers import Powers
from tallystick_admin.certificates import authorities_in
from tallystick_admin.providers.units import describe_issuers
from tallystick_cli.support.formatting import join_names
from tallystick_cli.support.operators.group import Group, quorum_warnings
from tallystick_cli.support.operators.pending_votes import summarize
from tallystick_cli.support.operators.providers import Providers, provider_name
from tallystick_cli.support.output import CommandFailed
from tallystick_cli.support.posted_records import try_read
from tallystick_cli.support.session import Session
from tallystick_ledger.ids import PrincipalId, PublicKey
from tallystick_ledger.records import (
    Key,
    KeyOperation,
    Node,
    NodeOperation,
    Record,
    Scope,
)
from tallystick_ledger.state_rows import KeyRow


@dataclass(frozen=True, slots=True)
class Removal:
    """The keys to revoke, the records that remain to be signed, and warnings for their signers."""

    keys: list[KeyRow]
    records: list[Record]
    warnings: list[str]


def plan_removal(
    providers: Providers, group: Group, raft_id: int, named: set[PublicKey], authorities: bytes
) -> Removal:
    """Returns what is left to do. `named` are further keys that the provider holds.

    Raises:
        InvalidArgument: The provider's operator is unknown, or is the signer.
        CommandFailed: Too few operators would be left.
    """
    has_node = group.is_wanted(raft_id)
    keys = _keys_held(providers, raft_id, named, has_node=has_node)
    if group.powers is not None:
        _require_quorum(group.powers, keys)
    if any(each.key == providers.opened.client.signer.public_key for each in keys):
        raise InvalidArgument(
            "An operator key cannot sign its own removal.",
            advice="Ask a quorum of the other operators to run this command.",
        )
    warnings = [
        *(group.removal_warnings(raft_id) if has_node else ()),
        *_unknown_keys(providers, raft_id, keys, named),
        *_pending_keys(providers, raft_id, keys),
        *_other_nodes(providers, group, raft_id, keys),
        *_other_powers(providers, raft_id, keys, authorities),
    ]
    return Removal(keys, _removal(raft_id if has_node else None, keys), warnings)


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


def keys_left(opened: Session, revoked: Sequence[KeyRow]) -> int:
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
    providers: Providers, group: Group, raft_id: int, revoked: Sequence[KeyRow]
) -> Iterator[str]:
    operators = _leaving_operators(revoked)
    for other, operator in providers.operator_of.items():
        if other != raft_id and operator in operators and group.is_wanted(other):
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
    if issuers := describe_issuers(providers, providers.powers.units if providers.powers else ()):
        yield (
            f"If {name} is behind an issuer, it can still issue that unit: {issuers}."
            " `tallystick unit replace-issuer` replaces an issuer that has allowed it."
        )
