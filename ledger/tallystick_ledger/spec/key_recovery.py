"""The rules for RECOVER and VETO, and the completion of key recoveries.

A RECOVERY key is stored separately in case the OWNER key is lost. A recovery takes effect only
after a delay, during which any OWNER key can veto it. Source: semantics.md section 3.
"""

from tallystick_ledger.codes import Code
from tallystick_ledger.ids import SequenceNumber, TimestampNs
from tallystick_ledger.limits import MAX_U64
from tallystick_ledger.records import Recover, Scope, Veto
from tallystick_ledger.results import Effect
from tallystick_ledger.spec.key_chains import revoke
from tallystick_ledger.spec.refusal import require, require_row
from tallystick_ledger.spec.signer_checks import RecordContext, check_key_and_scope
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import KeyRow, KeyStatus, RecoveryRow


def recover(state: State, place: RecordContext, record: Recover) -> list[Effect]:
    """Executes RECOVER, which schedules the replacement of a principal's OWNER keys.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; PRINCIPAL_MISMATCH, KEY_EXISTS;
            RECOVERY_PENDING; in rules version 1 CAP_EXCEEDED.
    """
    check_key_and_scope(state, place, record)
    require(record.principal == place.principal, Code.PRINCIPAL_MISMATCH)
    require(not state.knows_key(record.key), Code.KEY_EXISTS)
    require(place.principal not in state.recoveries, Code.RECOVERY_PENDING)
    has_room = state.key_count(place.principal) < state.genesis.caps.keys
    require(has_room or state.rules.keys_end_for_good, Code.CAP_EXCEEDED)

    row = RecoveryRow(
        principal=place.principal,
        key=record.key,
        recovery_key=place.signing_key,
        begun_at=place.sequence_number,
        due_ns=TimestampNs(min(place.timestamp_ns + record.delay_ns, MAX_U64)),
    )
    state.recoveries.put(row.principal, row)
    return []


def veto(state: State, place: RecordContext, record: Veto) -> list[Effect]:
    """Executes VETO, which cancels a key recovery and revokes the key that started it.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; RECOVERY_NOT_FOUND if none is pending for
            this key, or if it is already due.
    """
    check_key_and_scope(state, place, record)
    row = require_row(state.recoveries.get(place.principal), Code.RECOVERY_NOT_FOUND)
    is_in_time = row.key == record.key and row.due_ns > place.timestamp_ns
    require(is_in_time, Code.RECOVERY_NOT_FOUND)

    state.recoveries.remove(row.principal)
    revoke(state, state.keys[row.recovery_key], place.sequence_number, place.timestamp_ns)
    return []


def sweep(
    state: State, timestamp_ns: TimestampNs, sequence_number: SequenceNumber, limit: int
) -> int:
    """Completes up to `limit` key recoveries that are due and returns how many.

    Recoveries complete in order of (due_ns, principal), before the record at `sequence_number`
    runs.
    """
    count = 0
    while count < limit:
        row = state.next_to_recover()
        if row is None or row.due_ns > timestamp_ns:
            break
        _complete_recovery(state, row, sequence_number, timestamp_ns)
        count += 1
    return count


def _complete_recovery(
    state: State, row: RecoveryRow, sequence_number: SequenceNumber, timestamp_ns: TimestampNs
) -> None:
    state.recoveries.remove(row.principal)
    for key in state.keys.members(row.principal):
        if key.scope is Scope.OWNER and key.status is KeyStatus.ACTIVE:
            revoke(state, key, sequence_number, timestamp_ns)
    owner = KeyRow(
        key=row.key,
        principal=row.principal,
        scope=Scope.OWNER,
        status=KeyStatus.ACTIVE,
        registered_at=sequence_number,
        until_ns=TimestampNs(0),
        revoked_at=SequenceNumber(0),
    )
    state.keys.put(owner.key, owner)
