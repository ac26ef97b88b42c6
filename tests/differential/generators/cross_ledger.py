"""Random records about holds with a destination; see `records`."""

from tests.differential.builders import raw
from tests.differential.builders.raw_cross_ledger import bound, delivered, destination, returned
from tests.differential.generators.draft import Draft

from tallystick_ledger.records import Scope


def crossing(draft: Draft, record: bytes) -> bytes:
    """Often adds a destination or reason to a record without CONTs, or targets a hold with one."""
    world = draft.world
    kind = int.from_bytes(record[:2], "little")
    if kind == raw.RESERVE and world.chance(0.3):
        return bound(record, _some_destination(draft))
    if kind == raw.RELEASE and world.chance(0.3):
        return returned(record[8:24], world.pick((1, 256, 65_535)))
    if kind == raw.CAPTURE and world.odd(0.05):
        return raw.patched(record, 40, raw.u64(1))
    return record


def has_destination(draft: Draft) -> bool:
    """Whether the signer can capture, and there is a hold with a destination for its principal."""
    return draft.signer.scope in (Scope.OWNER, Scope.METER) and bool(_own(draft))


def deliver(draft: Draft) -> bytes:
    """Builds a CAPTURE of such a hold, from few amounts and sequence numbers so that they
    repeat.
    """
    world = draft.world
    hold = world.pick(_own(draft))
    row = world.state.holds[hold]
    named = world.state.destinations[hold].destination.encode()
    return delivered(
        hold,
        world.pick((row.maximum, row.maximum, row.maximum // 2)),
        0 if world.odd(0.1) else world.pick((1, 2**64 - 1)),
        _some_destination(draft) if world.odd(0.3) else named,
        flags=0 if world.odd(0.1) else raw.FINAL,
    )


def _own(draft: Draft) -> list[bytes]:
    state = draft.world.state
    payees = ((row.hold, state.holds[row.hold].payee_account) for row in state.destinations)
    return [hold for hold, payee in payees if state.accounts[payee].owner == draft.signer.principal]


def _some_destination(draft: Draft) -> bytes:
    world = draft.world
    if world.odd(0.2):
        return world.pick((destination(amount=0), destination(bytes(16)), bytes(32)))
    return destination(amount=world.pick((1, 2**96 - 1)), ledger=world.pick((bytes(4), b"nrth")))
