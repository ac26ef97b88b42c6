"""The rules for DELEGATE and KILL.

Source: semantics.md section 3.
"""

from tallystick_ledger.codes import Code
from tallystick_ledger.ids import NO_KEY, PublicKey
from tallystick_ledger.limits import MAX_ANCESTORS
from tallystick_ledger.records import Delegate, Kill, Scope
from tallystick_ledger.results import Effect
from tallystick_ledger.spec.key_chains import (
    delegation_chain,
    delegation_parent,
    revoke,
    rotation_root,
    set_parent,
    spend_keys,
)
from tallystick_ledger.spec.refusal import require, require_row
from tallystick_ledger.spec.signer_checks import RecordContext, check_key_and_scope
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import KeyRow, KeyStatus


def delegate(state: State, place: RecordContext, record: Delegate) -> list[Effect]:
    """Executes DELEGATE, which sets or removes a SPEND key's parent.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; KEY_NOT_FOUND; SCOPE_DENIED if a SPEND
            signer does anything but move one of its descendants further down; DELEGATION_INVALID.
    """
    check_key_and_scope(state, place, record)
    own_spend_key(state, place, record.key)
    if record.parent != NO_KEY:
        own_spend_key(state, place, record.parent)
    line = rotation_root(state, record.key)
    above = [] if record.parent == NO_KEY else delegation_chain(state, record.parent)
    if is_spend(state, place):
        current = delegation_parent(state, line)
        is_under = (
            rotation_root(state, place.signing_key) in delegation_chain(state, record.key)[1:]
        )
        require(is_under and current in above, Code.SCOPE_DENIED)
    require(line not in above, Code.DELEGATION_INVALID)
    depth = len(above) + _subtree_depth(state, place, line)
    require(depth <= MAX_ANCESTORS, Code.DELEGATION_INVALID)

    set_parent(state, line, above[0] if above else None)
    return []


def kill(state: State, place: RecordContext, record: Kill) -> list[Effect]:
    """Executes KILL, which revokes a SPEND key and all of its descendants.

    Every key in their rotation chains is revoked, starting with the next record.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; KEY_NOT_FOUND; SCOPE_DENIED if a SPEND
            signer is neither the key nor its ancestor; KEY_STATE if all the keys are already
            revoked.
    """
    check_key_and_scope(state, place, record)
    own_spend_key(state, place, record.key)
    check_ancestor_or_owner(state, place, record.key)
    line = rotation_root(state, record.key)
    doomed = [
        row
        for row in spend_keys(state, place.principal)
        if row.status is KeyStatus.ACTIVE and line in delegation_chain(state, row.key)
    ]
    require(len(doomed) > 0, Code.KEY_STATE)

    for row in doomed:
        revoke(state, row, place.sequence_number, place.timestamp_ns)
    return []


def own_spend_key(
    state: State, place: RecordContext, key: PublicKey, *, or_meter: bool = False
) -> KeyRow:
    """Returns a SPEND key of the signer's principal, or also a METER key if `or_meter`.

    The key may be revoked or expired.

    Raises:
        Refused: KEY_NOT_FOUND.
    """
    row = require_row(state.keys.get(key), Code.KEY_NOT_FOUND)
    is_fitting = row.scope is Scope.SPEND or (or_meter and row.scope is Scope.METER)
    require(is_fitting and row.principal == place.principal, Code.KEY_NOT_FOUND)
    return row


def is_spend(state: State, place: RecordContext) -> bool:
    return state.keys[place.signing_key].scope is Scope.SPEND


def check_ancestor_or_owner(state: State, place: RecordContext, key: PublicKey) -> None:
    """Rejects a record signed by a SPEND key other than `key` or its delegation ancestors.

    Raises:
        Refused: SCOPE_DENIED.
    """
    own = rotation_root(state, place.signing_key)
    may = not is_spend(state, place) or own in delegation_chain(state, key)
    require(may, Code.SCOPE_DENIED)


def _subtree_depth(state: State, place: RecordContext, line: PublicKey) -> int:
    """Returns the depth of the delegation tree below a key."""
    chains = [delegation_chain(state, row.key) for row in spend_keys(state, place.principal)]
    return max(chain.index(line) for chain in chains if line in chain)
