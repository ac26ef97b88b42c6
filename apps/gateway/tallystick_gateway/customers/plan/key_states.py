"""Classifies a member's SPEND key. `member.py` has one function for each state.

The first row that applies gives the state. ADR 0033 defines the terms, and has an example.

| on the ledger   | condition                                                  | state      |
|-----------------|------------------------------------------------------------|------------|
| an active key   | its anchor is revoked, and the plan can restart the member | UNANCHORED |
|                 | unmanaged and joining; a key above it is revoked           | BLOCKED    |
|                 | unmanaged and replaced; revoked anchor or too wide a limit | SUPERSEDED |
|                 | it is not due for retirement                               | LIVE       |
|                 | the team is unmanaged, and the member is inactive          | ENDING     |
|                 | otherwise                                                  | RETIRING   |
| no active key   | the member is joining                                      | NEEDED     |
|                 | the member is inactive                                     | UNUSED     |
|                 | the ledger has the key, revoked or expired                 | REVOKED    |
|                 | its registration was confirmed, and survived all restores  | EVICTED    |
|                 | otherwise                                                  | LOST       |

Two marks make a key due for retirement. `is_retiring` is a request, which the next plan clears.
`wanted.is_retired` lasts until an unmanaged member returns, in case a restore revives its key.
"""

from enum import Enum, auto

from tallystick import SigningKey
from tallystick_gateway.customers.plan import key_chains, periods
from tallystick_gateway.customers.plan.builder import PlanBuilder
from tallystick_gateway.store.members import Member


class Standing(Enum):
    """Whether a member should be able to pay."""

    JOINING = auto()  # the request gives it an API key
    ACTIVE = auto()  # it has an API key
    INACTIVE = auto()  # it was removed, or adding it was interrupted


class KeyState(Enum):
    UNANCHORED = auto()
    BLOCKED = auto()
    SUPERSEDED = auto()
    LIVE = auto()
    ENDING = auto()
    RETIRING = auto()
    NEEDED = auto()
    UNUSED = auto()
    REVOKED = auto()
    EVICTED = auto()  # also if no key of the gateway may read the team's keys
    LOST = auto()


def classify(
    builder: PlanBuilder, member: Member, standing: Standing, live: SigningKey | None
) -> KeyState:
    """Returns the state of a member's key. `live` is its active key on the ledger, if any."""
    if live is not None:
        return _classify_active_key(builder, member, standing, live)
    if standing is Standing.JOINING:
        return KeyState.NEEDED
    if standing is Standing.INACTIVE:
        return KeyState.UNUSED
    if member.spend_key in builder.ledger.keys:
        return KeyState.REVOKED
    if builder.restores.has_kept(member.wanted.cursor):
        return KeyState.EVICTED
    return KeyState.LOST


def _classify_active_key(
    builder: PlanBuilder, member: Member, standing: Standing, live: SigningKey
) -> KeyState:
    is_managed, is_inactive = builder.team.is_managed, standing is Standing.INACTIVE
    can_restart = is_managed and builder.owner is not None and not is_inactive
    if can_restart and key_chains.has_revoked_anchor(member, builder.ledger):
        return KeyState.UNANCHORED
    if standing is Standing.JOINING and not is_managed and _is_under_revoked_key(builder, member):
        return KeyState.BLOCKED
    is_replaced = standing is Standing.ACTIVE and member.seed != live.seed
    if is_replaced and not is_managed and _anchor_prevents_rotation(builder, member):
        return KeyState.SUPERSEDED
    if not (member.is_retiring or member.wanted.is_retired):
        return KeyState.LIVE
    if is_inactive and not is_managed:
        return KeyState.ENDING
    return KeyState.RETIRING


def _is_under_revoked_key(builder: PlanBuilder, member: Member) -> bool:
    """A key other than the anchor counts only after a refusal, since an eviction or a rotation
    with a grace period can hide its successor.
    """
    ledger = builder.ledger
    if key_chains.has_revoked_anchor(member, ledger):
        return True
    parents = ledger.chains.get(member.id, ())[1:]
    return member.id in builder.means.refused and not all(map(ledger.active_successor, parents))


def _anchor_prevents_rotation(builder: PlanBuilder, member: Member) -> bool:
    """Whether the anchor is revoked, or lacks a lower budget that the member's key cannot sign.

    The OWNER key makes no difference: its limit and the member's rotation would not be atomic.
    """
    if not key_chains.is_anchored(member, builder.ledger):
        return False
    if key_chains.has_revoked_anchor(member, builder.ledger):
        return True
    rows = builder.ledger.limits.get(member.first_key, {})
    settled = builder.settle(member.wanted, member.first_key, periods.Powers(can_set=False))
    return any(
        periods.is_wider_than(periods.amount_of(rows.get(period)), amount)
        for period, amount in settled.unsigned.items()
    )
