"""Enforces key quotas and evicts inactive keys to make room for new ones.

The quota limits active keys. Inactive keys are retained while there is room, so that revoking a
stolen key also finds its successors. Since rules version 3 they are then evicted, leaving a
tombstone that prevents reuse. Keys added with a stolen OWNER key use the quota only until the owner
revokes them. Source: semantics.md section 3, KEY.
"""

from tallystick_ledger.codes import Code
from tallystick_ledger.ids import NO_KEY, PrincipalId, TimestampNs
from tallystick_ledger.limits import (
    ENDED_KEYS_FACTOR,
    KEY_MEMORY_NS,
    LINE_KEYS_DIVISOR,
    MAX_KEY_SEARCHES,
    MIN_LINE_KEYS,
)
from tallystick_ledger.records import LimitTarget
from tallystick_ledger.spec.key_chains import (
    delegation_chain,
    is_active,
    rotation_keys,
    rotation_root,
)
from tallystick_ledger.spec.refusal import require
from tallystick_ledger.spec.signer_checks import RecordContext
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import ForgottenKeyRow, KeyRow


def check_key_quota(
    state: State, place: RecordContext, principal: PrincipalId, *, by_owner: bool = True
) -> KeyRow | None:
    """Checks a principal's key quotas and returns the key to evict, if one is needed.

    Since rules version 2, inactive keys do not count against keys added by an OWNER, so other keys
    cannot exhaust its quota. Since version 3, each rotation chain may use only part of the quota.

    Returns:
        The key to evict if the record passes its other checks, or None. Evicting at most one
        key bounds the cost of a record.

    Raises:
        Refused: CAP_EXCEEDED.
    """
    rules, cap = state.rules, state.genesis.caps.keys
    count = state.key_count(principal)
    if not rules.keys_end_for_good or not (by_owner or rules.keys_are_forgotten):
        require(count < cap, Code.CAP_EXCEEDED)
        return None
    if by_owner:
        check_active_keys(state, place, principal)
    cap_of_all = cap * (ENDED_KEYS_FACTOR if by_owner else ENDED_KEYS_FACTOR - 1)
    cap_of_line = max(MIN_LINE_KEYS, cap // LINE_KEYS_DIVISOR)
    line = [] if by_owner else rotation_keys(state, rotation_root(state, place.signing_key))
    if count < cap_of_all and len(line) < cap_of_line:
        return None
    searches = state.key_searches.get(principal, 0)
    require(rules.keys_are_forgotten and searches < MAX_KEY_SEARCHES, Code.CAP_EXCEEDED)
    state.key_searches[principal] = searches + 1  # counts even if the envelope is rolled back
    spare = _evictable_keys(state, principal, place.timestamp_ns)
    require(count - len(spare) < cap_of_all, Code.CAP_EXCEEDED)
    require(len([row for row in line if row not in spare]) < cap_of_line, Code.CAP_EXCEEDED)
    return _oldest_evictable(state, principal, spare)


def check_active_keys(state: State, place: RecordContext, principal: PrincipalId) -> None:
    """Checks that a principal may have one more active key.

    Raises:
        Refused: CAP_EXCEEDED.
    """
    inactive = sum(not is_active(row, place.timestamp_ns) for row in state.keys.members(principal))
    require(state.key_count(principal) - inactive < state.genesis.caps.keys, Code.CAP_EXCEEDED)


def _evictable_keys(
    state: State, principal: PrincipalId, timestamp_ns: TimestampNs
) -> list[KeyRow]:
    """Returns a principal's inactive keys that are eligible for eviction.

    A rotation chain's keys are eligible once neither it nor a descendant has an active key, since a
    REVOKE would then find nothing. Otherwise its first key is retained, and its other keys for a
    week.
    """
    keys = state.keys.members(principal)
    active = [key for key in keys if is_active(key, timestamp_ns)]
    living = {line for key in active for line in delegation_chain(state, key.key)}
    pending = state.recoveries.get(principal)
    kept = {NO_KEY if pending is None else pending.recovery_key, *living}
    return [
        key
        for key in keys
        if key not in active
        and key.key not in kept
        and (
            rotation_root(state, key.key) not in living
            or _inactive_since_ns(state, key) + KEY_MEMORY_NS < timestamp_ns
        )
    ]


def _oldest_evictable(state: State, principal: PrincipalId, spare: list[KeyRow]) -> KeyRow | None:
    """Returns the oldest evictable key to which no other key refers."""
    rows = [state.lines.get(key.key) for key in state.keys.members(principal)]
    needed = {row.line for row in rows if row is not None and row.line != row.key}
    needed |= {row.parent for row in rows if row is not None}
    free = (key for key in spare if key.key not in needed)
    return min(free, key=lambda key: (key.registered_at, key.key), default=None)


def _inactive_since_ns(state: State, key: KeyRow) -> int:
    """Returns the time from which an inactive key's wait for eviction is counted.

    Rules version 2 did not record revocation times, so the upgrade time is used for those keys.
    """
    third = state.third_version
    if third is not None and 0 < key.revoked_at < third.since:
        return third.since_ns
    return key.until_ns


def evict_key(state: State, key: KeyRow | None) -> None:
    """Evicts a key with its limits, leaving a tombstone that prevents its reuse."""
    if key is None:
        return
    for limit in state.limits.members(key.principal):
        if limit.target is LimitTarget.KEY and limit.subject == key.key:
            state.limits.remove(limit.limit_key)
    if key.key in state.lines:
        state.lines.remove(key.key)
    state.keys.remove(key.key)
    row = ForgottenKeyRow.of(key.key)
    state.forgotten_keys.put(row.half, row)
