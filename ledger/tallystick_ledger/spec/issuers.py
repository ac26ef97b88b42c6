"""The rules for CEILING, SUCCESSION and ISSUER.

Source: semantics.md section 3; ADR 0034.
"""

from dataclasses import replace

from tallystick_ledger.codes import Code
from tallystick_ledger.ids import issuance_account
from tallystick_ledger.limits import MAX_CONSENTS
from tallystick_ledger.records import Ceiling, Issuer, LimitTarget, Succession, SuccessionOperation
from tallystick_ledger.results import Effect
from tallystick_ledger.spec.proposals import record_approval
from tallystick_ledger.spec.refusal import require, require_row
from tallystick_ledger.spec.signer_checks import RecordContext, check_key_and_scope
from tallystick_ledger.spec.state import State
from tallystick_ledger.spec.units import check_issuer
from tallystick_ledger.state_rows import ConsentRow


def ceiling(state: State, place: RecordContext, record: Ceiling) -> list[Effect]:
    """Executes CEILING, a proposal that bounds a unit's supply. It may be below the supply.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; UNIT_NOT_FOUND; UNIT_DEFERRED,
            CEILING_STATE; CAP_EXCEEDED.
        ApprovalsPending: More operators must sign the proposal.
    """
    check_key_and_scope(state, place, record)
    require(record.unit in state.units, Code.UNIT_NOT_FOUND)
    require(record.unit not in state.deferred_units, Code.UNIT_DEFERRED)
    old = state.control_of(record.unit)
    is_same = old.has_ceiling and old.ceiling == record.ceiling
    require(record.revision == old.revision + 1 and not is_same, Code.CEILING_STATE)
    record_approval(state, place)

    control = replace(old, ceiling=record.ceiling, revision=record.revision)
    state.unit_controls.put(record.unit, control)
    return []


def succession(state: State, place: RecordContext, record: Succession) -> list[Effect]:
    """Executes SUCCESSION, with which an issuer or a successor agrees to a replacement.

    Repeating ALLOW or CONSENT changes nothing.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; UNIT_NOT_FOUND, for ALLOW also if the
            signer is not its issuer; for CONSENT NOT_REPLACEABLE, ISSUER_STATE, CAP_EXCEEDED; for
            RETRACT CONSENT_NOT_FOUND.
    """
    check_key_and_scope(state, place, record)
    unit = require_row(state.units.get(record.unit), Code.UNIT_NOT_FOUND)
    control, consent = state.control_of(record.unit), (place.principal, record.unit)
    match record.operation:
        case SuccessionOperation.ALLOW:
            check_issuer(state, place, record.unit)
            state.unit_controls.put(record.unit, replace(control, is_replaceable=True))
        case SuccessionOperation.CONSENT:
            require(control.is_replaceable, Code.NOT_REPLACEABLE)
            require(unit.issuer != place.principal, Code.ISSUER_STATE)
            has_room = state.consents.count(place.principal) < MAX_CONSENTS
            require(has_room or consent in state.consents, Code.CAP_EXCEEDED)
            state.consents.put(consent, ConsentRow(*consent))
        case SuccessionOperation.RETRACT:
            require(consent in state.consents, Code.CONSENT_NOT_FOUND)
            state.consents.remove(consent)
    return []


def issuer(state: State, place: RecordContext, record: Issuer) -> list[Effect]:
    """Executes ISSUER, a proposal that gives a unit and its issuance account to a successor.

    The successor's account quota does not apply, because one operator can fill it with new units.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; UNIT_NOT_FOUND; NOT_REPLACEABLE,
            ISSUER_STATE, CONSENT_NOT_FOUND; CAP_EXCEEDED.
        ApprovalsPending: More operators must sign the proposal.
    """
    check_key_and_scope(state, place, record)
    unit = require_row(state.units.get(record.unit), Code.UNIT_NOT_FOUND)
    require(state.control_of(record.unit).is_replaceable, Code.NOT_REPLACEABLE)
    require(record.issuer == unit.issuer != record.successor, Code.ISSUER_STATE)
    consent = (record.successor, record.unit)
    require(consent in state.consents, Code.CONSENT_NOT_FOUND)
    record_approval(state, place)

    state.consents.remove(consent)
    state.units.put(record.unit, replace(unit, issuer=record.successor))
    issuance = state.accounts[issuance_account(record.unit)]
    # Spending limits on this account never count anything, but would use the successor's quota.
    for limit in state.limits.members(unit.issuer):
        is_of_account = limit.target in (LimitTarget.ACCOUNT, LimitTarget.PAYEE)
        if is_of_account and limit.subject.startswith(issuance.account):
            state.limits.remove(limit.limit_key)
    state.put_account(replace(issuance, owner=record.successor))
    return []
