"""Random records that use the rules of version 5. `meters.py` builds the DATED ones."""

from tests.differential.builders import raw
from tests.differential.generators.draft import Draft, some_hold
from tests.differential.generators.limits import limit
from tests.differential.generators.meters import meter
from tests.differential.generators.prices import MAX_U64, capture_usage, reserve_card
from tests.differential.population import MAX_U128

from tallystick_ledger.records import Scope
from tallystick_ledger.state_rows import HoldStatus


def record(draft: Draft) -> bytes:
    writers = {
        Scope.OWNER: (
            _take,
            _release,
            _extend,
            _extend,
            _renew,
            capture_usage,
            reserve_card,
            meter,
        ),
        Scope.SPEND: (_extend, limit, meter),
        Scope.METER: (_take, _release, capture_usage),
    }
    return draft.world.pick(writers.get(draft.signer.scope, (_renew,)))(draft)


def _take(draft: Draft) -> bytes:
    return raw.take(some_hold(draft)[0])


def _own_holds(draft: Draft, side: str) -> list:
    own = {row.account for row in draft.world.by_owner.get(draft.signer.principal, [])}
    return [row for row in draft.world.holds if getattr(row, side) in own]


def _release(draft: Draft) -> bytes:
    """Usually releases an expired hold."""
    expired = [x for x in _own_holds(draft, "payee_account") if x.status is HoldStatus.EXPIRED]
    return raw.release(draft.world.pick(expired).hold) if expired else _take(draft)


def _extend(draft: Draft) -> bytes:
    """Usually extends a hold that grants share in."""
    world = draft.world
    own = _own_holds(draft, "payer_account")
    shared = [row for row in own if row.is_open and row.hold in world.state.shares]
    if not shared:
        return reserve_card(draft)
    hold = world.pick(shared)
    additional = world.pick((1, 2, 7, hold.maximum, MAX_U128 if world.odd(0.3) else 30))
    return raw.extend(hold.hold, additional)


def _renew(draft: Draft) -> bytes:
    world = draft.world
    own = [row for row in world.state.keys if row.principal == draft.signer.principal]
    expiring = [row for row in own if row.until_ns]
    row = world.pick(expiring if expiring and not world.odd(0.2) else [*world.state.keys])
    edges = (row.until_ns - 1, row.until_ns, draft.about_ns, *[draft.about_ns + 10**11] * 3)
    until_ns = min(max(world.pick(edges), 0), MAX_U64)
    principal = row.principal if world.chance(0.5) else draft.signer.principal
    return raw.key(raw.RENEW, row.key, principal, until_ns=until_ns)
