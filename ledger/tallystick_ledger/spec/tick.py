"""The rule for TICK, which advances log time. Source: semantics.md section 3."""

from tallystick_ledger.records import Tick
from tallystick_ledger.results import Effect
from tallystick_ledger.spec.signer_checks import RecordContext, check_key_and_scope
from tallystick_ledger.spec.state import State


def tick(state: State, place: RecordContext, record: Tick) -> list[Effect]:
    """Executes TICK, which changes nothing except log time.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED.
    """
    check_key_and_scope(state, place, record)
    return []
