"""Key validity, rotation chains (a key and its replacements) and delegation ancestry.

A rotation chain (`line` in the code) is a key together with its successors. Limits and delegation
apply to whole chains, so neither rotation nor overlapping keys create a second budget. Revoking a
key also revokes its successors. Source: semantics.md, "Key chains".
"""

from dataclasses import replace

from tallystick_ledger.codes import Code
from tallystick_ledger.ids import NO_KEY, PrincipalId, PublicKey, SequenceNumber, TimestampNs
from tallystick_ledger.records import Scope
from tallystick_ledger.spec.refusal import Refused
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import KeyRow, KeyStatus, LineRow


def is_in_time(key: KeyRow, timestamp_ns: TimestampNs) -> bool:
    return key.until_ns == 0 or key.until_ns > timestamp_ns


def is_active(key: KeyRow, timestamp_ns: TimestampNs) -> bool:
    """Returns whether a key has status ACTIVE and has not expired."""
    return key.status is KeyStatus.ACTIVE and is_in_time(key, timestamp_ns)


def revoke(
    state: State, key: KeyRow, sequence_number: SequenceNumber, timestamp_ns: TimestampNs
) -> None:
    """Revokes a key. Since rules version 3, also records the time, for later eviction."""
    changed = replace(key, status=KeyStatus.REVOKED, revoked_at=sequence_number)
    if state.rules.keys_are_forgotten and is_in_time(key, timestamp_ns):
        changed = replace(changed, until_ns=timestamp_ns)
    state.keys.put(key.key, changed)


def rotation_root(state: State, key: PublicKey) -> PublicKey:
    """Returns the original key from which `key` descends by rotation, which may be itself."""
    row = state.lines.get(key)
    return key if row is None else row.line


def delegation_parent(state: State, line: PublicKey) -> PublicKey | None:
    """Returns the delegation parent that a key and its replacements share, or None."""
    row = state.lines.get(line)
    return None if row is None or row.parent == NO_KEY else row.parent


def delegation_chain(state: State, key: PublicKey) -> list[PublicKey]:
    """Returns the rotation chains of `key` and of its delegation ancestors, nearest first. A
    rotation chain is a key and its replacements.
    """
    chain = [rotation_root(state, key)]
    while (parent := delegation_parent(state, chain[-1])) is not None:
        chain.append(parent)
    return chain


def rotation_keys(state: State, line: PublicKey) -> list[KeyRow]:
    others = [row.key for row in state.lines.members(line) if row.key != line]
    return [state.keys[key] for key in (line, *others)]


def newer_keys(state: State, key: KeyRow) -> list[KeyRow]:
    """Returns the keys that succeeded `key` in its rotation chain."""
    keys = rotation_keys(state, rotation_root(state, key.key))
    return [row for row in keys if row.registered_at > key.registered_at]


def spend_keys(state: State, principal: PrincipalId) -> list[KeyRow]:
    """Returns all SPEND keys of a principal, including inactive ones."""
    return [row for row in state.keys.members(principal) if row.scope is Scope.SPEND]


def check_above(state: State, key: PublicKey, timestamp_ns: TimestampNs) -> None:
    """Checks that every delegation ancestor of `key` still has an active key.

    Raises:
        Refused: KEY_REVOKED or KEY_EXPIRED, according to the newest key of the nearest ancestor
            that has no active key.
    """
    for line in delegation_chain(state, key)[1:]:
        keys = rotation_keys(state, line)
        if any(is_active(row, timestamp_ns) for row in keys):
            continue
        newest = max(keys, key=lambda row: row.registered_at)
        is_revoked = newest.status is KeyStatus.REVOKED
        raise Refused(Code.KEY_REVOKED if is_revoked else Code.KEY_EXPIRED)


def link_rotated_key(state: State, key: PublicKey, predecessor: PublicKey) -> None:
    """Adds a key to the rotation chain of the key that it replaces."""
    state.lines.put(key, LineRow(key, rotation_root(state, predecessor)))


def set_parent(state: State, line: PublicKey, parent: PublicKey | None) -> None:
    """Sets or removes the delegation parent that a key and its replacements share."""
    if parent is not None:
        state.lines.put(line, LineRow(line, line, parent))
    elif line in state.lines:
        state.lines.remove(line)
