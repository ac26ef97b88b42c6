"""Finds the pending proposals with which somebody could gain a vote, or keep a stolen one.

Before rules version 4, nobody can withdraw a signature, and it counts for its operator even after
that operator's key has been replaced. A proposal then stays dangerous until it expires.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from tallystick.reading.powers import Powers
from tallystick.resources.proposals import Order
from tallystick_cli.support.formatting import join_names, moment
from tallystick_cli.support.operators.proposals import describe
from tallystick_cli.support.operators.providers import Providers
from tallystick_cli.support.output import CommandFailed
from tallystick_ledger.ids import PrincipalId
from tallystick_ledger.records import Key, KeyOperation, Principal, Raw, Record, Scope

_Records = Sequence[Record | Raw]
_ONE_AT_A_TIME: Final = (
    "If the same party holds both keys, it can complete that proposal itself and have two votes."
)


def summarize(providers: Providers, order: Order) -> str:
    signers = join_names([*map(providers.label, order.signers)]) or "no present operator"
    what = describe(providers, order.record)
    return f"{order.number} ({what}; signed by {signers}; open until {moment(order.until_ns)})"


def adds_vote(record: Record | Raw, powers: Powers) -> bool:
    if isinstance(record, Key):
        return record.scope is Scope.OPERATE and record.principal not in powers.operators
    return isinstance(record, Principal)


def pending_warnings(
    providers: Providers, pending: Sequence[Order], records: _Records
) -> Iterator[str]:
    """Yields a warning for each pending proposal that matters to whoever signs these records."""
    if (powers := providers.powers) is None:
        return
    for order in _other_new_votes(powers, pending, records):
        summary = summarize(providers, order)
        yield f"Proposal {summary} adds a vote too. {_ONE_AT_A_TIME}"
    revoked = {x.key for x in records if isinstance(x, Key) and x.operation is KeyOperation.REVOKE}
    rekeyed = {x.principal for x in powers.keys if x.key in revoked and x.scope is Scope.OPERATE}
    for order in pending:
        if order.record in records:
            yield from replaced_key_warnings(providers, order)
        elif signers := [providers.label(x) for x in order.signers if x in rekeyed]:
            yield _effect_of_revocation(providers, order, join_names(signers))


def _effect_of_revocation(providers: Providers, order: Order, signers: str) -> str:
    if providers.rules_in_force().signatures_are_revocable:
        return (
            f"Proposal {summarize(providers, order)} loses the signature of {signers}. If that "
            "signature is genuine, it must be given again afterwards."
        )
    return (
        f"Proposal {summarize(providers, order)} stays open, and the signature of {signers} counts "
        "as long as it has any OPERATE key. If the old key was stolen, nobody must sign that "
        "proposal."
    )


def replaced_key_warnings(providers: Providers, order: Order) -> Iterator[str]:
    """Yields a warning for each signer whose OPERATE keys are all newer than the proposal."""
    for signer in order.signers:
        keys = [x for x in providers.keys if x.principal == signer and x.scope is Scope.OPERATE]
        if keys and all(each.registered_at > order.number for each in keys):
            yield (
                f"Proposal {order.number} is older than the key of {providers.label(signer)}, so "
                "a former key may have signed it. Ask that operator whether it has."
            )


def require_one_newcomer(providers: Providers, records: _Records) -> None:
    """Raises `CommandFailed` instead of giving a vote while another new vote is pending."""
    if (powers := providers.powers) is None or not any(adds_vote(x, powers) for x in records):
        return
    pending, own = providers.opened.client.orders(), providers.opened.client.principal
    signing = [each for each in pending if each.record in records]
    names = [each.name for each in signing]
    gives_vote = any(adds_vote(x.record, powers) and _is_completed_by(x, own) for x in signing)
    if gives_vote and (others := _other_new_votes(powers, pending, records)):
        raise CommandFailed(
            f"Nothing was signed, because proposal {summarize(providers, others[0])} adds a vote "
            f"too. {_ONE_AT_A_TIME}",
            advice="Ask its signers whose key that is. If it is another party's, run `tallystick "
            f"proposal sign` with {' and then '.join(names)}, and then this command again. "
            f"Otherwise ask them to run `tallystick proposal withdraw {others[0].number}`.",
        )


def _is_completed_by(order: Order, signer: PrincipalId) -> bool:
    return order.missing <= (signer not in order.signers)


def _other_new_votes(powers: Powers, pending: Sequence[Order], records: _Records) -> list[Order]:
    if not any(adds_vote(each, powers) for each in records):
        return []
    return [
        x for x in pending if x.signers and adds_vote(x.record, powers) and x.record not in records
    ]
