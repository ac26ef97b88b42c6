"""The rules for PRINCIPAL, KEY, NAME and ACCOUNT.

Source: semantics.md section 3.
"""

import hashlib
from dataclasses import replace

from tallystick_ledger.codes import Code
from tallystick_ledger.ids import (
    AccountId,
    NameId,
    PrincipalId,
    SequenceNumber,
    TimestampNs,
    joined_operator_principal,
)
from tallystick_ledger.limits import MAX_OPERATORS
from tallystick_ledger.records import (
    Account,
    AccountOperation,
    Key,
    KeyOperation,
    Name,
    Principal,
    PrincipalType,
    Scope,
)
from tallystick_ledger.records.kinds import OPERATORS_SCOPES
from tallystick_ledger.results import Effect
from tallystick_ledger.spec import debts, key_eviction, proposals
from tallystick_ledger.spec.accounts import check_account_cap, check_ordinary, own_account
from tallystick_ledger.spec.key_chains import is_active, link_rotated_key, newer_keys, revoke
from tallystick_ledger.spec.refusal import require, require_row
from tallystick_ledger.spec.signer_checks import RecordContext, check_key_and_scope
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import (
    AccountFlags,
    AccountRow,
    KeyRow,
    KeyStatus,
    NameRow,
    PrincipalRow,
)

_NEVER = TimestampNs(0)
_NOT_REVOKED = SequenceNumber(0)


def principal(state: State, place: RecordContext, record: Principal) -> list[Effect]:
    """Executes PRINCIPAL, which registers a principal with its first key.

    The key's scope is OWNER, or OPERATE for an operator, which requires a proposal.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; PRINCIPAL_MISMATCH, KEY_EXISTS,
            ID_CONFLICT; for an operator CAP_EXCEEDED.
        ApprovalsPending: More operators must sign the proposal.
    """
    is_operator = record.principal_type is PrincipalType.OPERATOR
    check_key_and_scope(state, place, record)
    if is_operator:
        derived: bytes = joined_operator_principal(state.ledger_id, record.key)
    else:
        derived = place.derived_id(state)
    require(record.principal == derived, Code.PRINCIPAL_MISMATCH)
    require(not state.knows_key(record.key), Code.KEY_EXISTS)
    require(record.principal not in state.principals, Code.ID_CONFLICT)
    if is_operator:
        count = len(proposals.operators(state))
        require(count < MAX_OPERATORS, Code.CAP_EXCEEDED)
        proposals.record_approval(state, place)

    state.principals.put(
        record.principal,
        PrincipalRow(
            principal=record.principal,
            principal_type=record.principal_type,
            registered_at=place.sequence_number,
        ),
    )
    state.keys.put(
        record.key,
        KeyRow(
            key=record.key,
            principal=record.principal,
            scope=Scope.OPERATE if is_operator else Scope.OWNER,
            status=KeyStatus.ACTIVE,
            registered_at=place.sequence_number,
            until_ns=_NEVER,
            revoked_at=_NOT_REVOKED,
        ),
    )
    return []


def key(state: State, place: RecordContext, record: Key) -> list[Effect]:
    operation = {
        KeyOperation.ADD: key_add,
        KeyOperation.REVOKE: key_revoke,
        KeyOperation.ROTATE: key_rotate,
        KeyOperation.RENEW: key_renew,
    }[record.operation]
    operation(state, place, record)
    return []


def key_add(state: State, place: RecordContext, record: Key) -> None:
    """Adds a key to the signer's principal or, by proposal, to an operator.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; PRINCIPAL_MISMATCH, KEY_EXISTS;
            EXPIRY_INVALID if the key has already expired, or is an OPERATE key with an expiry;
            CAP_EXCEEDED.
        ApprovalsPending: More operators must sign the proposal.
    """
    scope = Scope.OWNER if record.scope is None else record.scope
    by_operators = scope in OPERATORS_SCOPES
    check_key_and_scope(state, place, record)
    require(_may_manage_keys(state, place, record.principal), Code.PRINCIPAL_MISMATCH)
    require(not state.knows_key(record.key), Code.KEY_EXISTS)
    in_time = record.until_ns == 0 or record.until_ns > place.timestamp_ns
    has_no_end = record.until_ns == 0 or scope is not Scope.OPERATE
    require(in_time and has_no_end, Code.EXPIRY_INVALID)
    making_room = key_eviction.check_key_quota(state, place, record.principal)
    if by_operators:
        proposals.record_approval(state, place)

    key_eviction.evict_key(state, making_room)
    _register_key(state, place, record, scope, record.until_ns)


def key_revoke(state: State, place: RecordContext, record: Key) -> None:
    """Revokes a key, effective from the next record. Since rules version 2, also revokes the keys
    that replaced it by rotation. Since version 4, revoking an OPERATE key voids its operator's
    signatures on pending proposals.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; PRINCIPAL_MISMATCH, KEY_NOT_FOUND,
            SCOPE_DENIED (see below); KEY_STATE; RECOVERY_PENDING if the key started a recovery,
            which only VETO can cancel; LAST_OWNER_KEY, also if too few operators would remain.
        ApprovalsPending: More operators must sign the proposal.
    """
    check_key_and_scope(state, place, record)
    require(_may_manage_keys(state, place, record.principal), Code.PRINCIPAL_MISMATCH)
    revoked = require_row(state.keys.get(record.key), Code.KEY_NOT_FOUND)
    require(revoked.principal == record.principal, Code.KEY_NOT_FOUND)
    by_operators = state.keys[place.signing_key].scope is Scope.OPERATE
    require(not by_operators or revoked.scope in OPERATORS_SCOPES, Code.SCOPE_DENIED)
    doomed = _keys_revoked_with(state, place, revoked)
    require(len(doomed) > 0, Code.KEY_STATE)
    pending = state.recoveries.get(place.principal)
    began_pending = pending is not None and pending.recovery_key == revoked.key
    require(not began_pending, Code.RECOVERY_PENDING)
    owner_keys_left = any(
        other.scope is Scope.OWNER and is_active(other, place.timestamp_ns)
        for other in state.keys.members(place.principal)
        if other not in doomed
    )
    require(owner_keys_left or revoked.scope is not Scope.OWNER, Code.LAST_OWNER_KEY)
    if revoked.scope is Scope.OPERATE:
        left = proposals.operators(state, without=revoked.key)
        require(len(left) >= proposals.operator_quorum(state), Code.LAST_OWNER_KEY)
    if by_operators:
        proposals.record_approval(state, place)

    for row in doomed:
        _revoke_key(state, place, row)
    if revoked.scope is Scope.OPERATE and state.rules.signatures_are_revocable:
        proposals.void_signatures(state, revoked.principal)


def key_rotate(state: State, place: RecordContext, record: Key) -> None:
    """Replaces the signing key with a new key of the same scope.

    The old key stops working immediately or after an overlap period.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; PRINCIPAL_MISMATCH, KEY_EXISTS;
            EXPIRY_INVALID if the overlap ends in the past; KEY_STATE if the key was already
            rotated; CAP_EXCEEDED.
    """
    ends_for_good = state.rules.keys_end_for_good
    check_key_and_scope(state, place, record, "ROTATE" if ends_for_good else "ROTATE in version 1")
    require(record.principal == place.principal, Code.PRINCIPAL_MISMATCH)
    require(not state.knows_key(record.key), Code.KEY_EXISTS)
    in_time = record.until_ns == 0 or record.until_ns >= place.timestamp_ns
    require(in_time, Code.EXPIRY_INVALID)
    old = state.keys[place.signing_key]
    require(not (ends_for_good and newer_keys(state, old)), Code.KEY_STATE)
    by_owner = old.scope is Scope.OWNER
    making_room = key_eviction.check_key_quota(state, place, place.principal, by_owner=by_owner)

    key_eviction.evict_key(state, making_room)
    _register_key(state, place, record, old.scope, old.until_ns if ends_for_good else _NEVER)
    if ends_for_good or old.scope is Scope.SPEND:
        link_rotated_key(state, record.key, old.key)
    if record.until_ns == 0:
        _revoke_key(state, place, old)
    else:
        ends = [until for until in (record.until_ns, old.until_ns) if until != 0]
        state.keys.put(old.key, replace(old, until_ns=min(ends)))


def key_renew(state: State, place: RecordContext, record: Key) -> None:
    """Postpones the expiry of a key, which may already have expired.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; PRINCIPAL_MISMATCH, KEY_NOT_FOUND;
            KEY_STATE if the key is revoked or replaced; EXPIRY_INVALID if it never expires, or the
            new expiry is earlier or has passed; CAP_EXCEEDED if it has expired.
        ApprovalsPending: More operators must sign the proposal.
    """
    check_key_and_scope(state, place, record)
    require(_may_manage_keys(state, place, record.principal), Code.PRINCIPAL_MISMATCH)
    row = require_row(state.keys.get(record.key), Code.KEY_NOT_FOUND)
    require(row.principal == record.principal, Code.KEY_NOT_FOUND)
    require(row.status is KeyStatus.ACTIVE and not newer_keys(state, row), Code.KEY_STATE)
    is_postponed = 0 < row.until_ns <= record.until_ns
    require(is_postponed and record.until_ns > place.timestamp_ns, Code.EXPIRY_INVALID)
    if not is_active(row, place.timestamp_ns):
        key_eviction.check_active_keys(state, place, row.principal)
    if state.keys[place.signing_key].scope is Scope.OPERATE:
        proposals.record_approval(state, place)

    state.keys.put(row.key, replace(row, until_ns=record.until_ns))


def name(state: State, place: RecordContext, record: Name) -> list[Effect]:
    """Executes NAME, which registers a name for the signer's principal.

    The state stores only the text's hash. The text itself stays in the log.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; NAME_EXISTS, ID_CONFLICT; CAP_EXCEEDED.
    """
    check_key_and_scope(state, place, record)
    raw = record.text.encode()
    row = NameRow(
        name=NameId(place.derived_id(state)),
        owner=place.principal,
        name_kind=record.name_kind,
        length=len(raw),
        text_hash=hashlib.sha256(raw).digest(),
    )
    alias = (row.owner, row.name_kind, row.text_hash)
    require(state.names.find(alias) is None, Code.NAME_EXISTS)
    require(row.name not in state.names, Code.ID_CONFLICT)
    require(state.names.count(place.principal) < state.genesis.caps.names, Code.CAP_EXCEEDED)

    state.names.put(row.name, row)
    return []


def account(state: State, place: RecordContext, record: Account) -> list[Effect]:
    """Executes ACCOUNT, which opens, freezes, unfreezes or closes an account.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; then for OPEN the codes of `account_open`,
            for the others ACCOUNT_NOT_FOUND; ISSUANCE_ACCOUNT, GRANT_ACCOUNT, ACCOUNT_CLOSED; the
            codes of `account_freeze`, `account_unfreeze` or `account_close`.
    """
    check_key_and_scope(state, place, record)
    if record.operation is AccountOperation.OPEN:
        account_open(state, place, record)
        return []
    row = own_account(state, place.principal, record.account, Code.ACCOUNT_NOT_FOUND)
    check_ordinary(row)
    require(not row.flags & AccountFlags.CLOSED, Code.ACCOUNT_CLOSED)
    operation = {
        AccountOperation.FREEZE: account_freeze,
        AccountOperation.UNFREEZE: account_unfreeze,
        AccountOperation.CLOSE: account_close,
    }[record.operation]
    changed = operation(row)
    if record.operation is AccountOperation.CLOSE:
        require(not debts.has_open_claim(state, row), Code.ACCOUNT_NOT_EMPTY)
        _check_nothing_returns(state, row.account)
        if row.account in state.members:
            state.members.remove(row.account)
    state.put_account(changed)
    return []


def _check_nothing_returns(state: State, account_id: AccountId) -> None:
    """Checks that no grant or unsettled netting debt can still pay into an account.

    Raises:
        Refused: ACCOUNT_NOT_EMPTY.
    """
    is_pool = any(grant.pool_account == account_id for grant in state.grants)
    require(not is_pool, Code.ACCOUNT_NOT_EMPTY)
    is_netted = account_id in state.members and state.owes_or_is_owed(account_id)
    require(not is_netted, Code.ACCOUNT_NOT_EMPTY)


def account_open(state: State, place: RecordContext, record: Account) -> None:
    """Opens an empty account for the signer's principal.

    Raises:
        Refused: UNIT_NOT_FOUND, ID_CONFLICT; CAP_EXCEEDED for the principal's accounts.
    """
    account_id = AccountId(place.derived_id(state))
    require(record.unit in state.units, Code.UNIT_NOT_FOUND)
    require(account_id not in state.accounts, Code.ID_CONFLICT)
    check_account_cap(state, place.principal)

    is_deferred = record.unit in state.deferred_units
    flags = AccountFlags.DEFERRED if is_deferred else AccountFlags.NONE
    state.put_account(AccountRow(account_id, place.principal, record.unit, flags))


def account_freeze(row: AccountRow) -> AccountRow:
    """Freezes an account, which blocks transfers and holds in both directions.

    Raises:
        Refused: ACCOUNT_STATE if it is already frozen.
    """
    require(not row.flags & AccountFlags.FROZEN, Code.ACCOUNT_STATE)
    return replace(row, flags=row.flags | AccountFlags.FROZEN)


def account_unfreeze(row: AccountRow) -> AccountRow:
    """Returns the account's row with the FROZEN flag cleared.

    Raises:
        Refused: ACCOUNT_STATE if it is not frozen.
    """
    require(bool(row.flags & AccountFlags.FROZEN), Code.ACCOUNT_STATE)
    return replace(row, flags=row.flags & ~AccountFlags.FROZEN)


def account_close(row: AccountRow) -> AccountRow:
    """Checks that an account is empty and returns its row with the CLOSED flag set.

    Closing is permanent, and leaves the FROZEN flag unchanged.

    Raises:
        Refused: ACCOUNT_NOT_EMPTY if it has a balance or pending amounts.
    """
    empty = (
        row.debits_pending == 0
        and row.credits_pending == 0
        and row.credits_posted == row.debits_posted
    )
    require(empty, Code.ACCOUNT_NOT_EMPTY)
    return replace(row, flags=row.flags | AccountFlags.CLOSED)


def _may_manage_keys(state: State, place: RecordContext, principal: PrincipalId) -> bool:
    """Returns whether the signer may manage the keys of `principal`.

    An operator may manage the keys of all operators.
    """
    if state.rules.operators_agree and state.keys[place.signing_key].scope is Scope.OPERATE:
        row = state.principals.get(principal)
        return row is not None and row.principal_type is PrincipalType.OPERATOR
    return principal == place.principal


def _keys_revoked_with(state: State, place: RecordContext, revoked: KeyRow) -> list[KeyRow]:
    """Returns the active keys to revoke with a key: itself and its successors.

    Successors are included since rules version 2. The signing key is spared if it revokes one of
    its predecessors.
    """
    grown = newer_keys(state, revoked) if state.rules.keys_end_for_good else []
    others = [row for row in grown if row.key != place.signing_key]
    return [row for row in (revoked, *others) if row.status is KeyStatus.ACTIVE]


def _register_key(
    state: State, place: RecordContext, record: Key, scope: Scope, until_ns: TimestampNs
) -> None:
    row = KeyRow(
        key=record.key,
        principal=record.principal,
        scope=scope,
        status=KeyStatus.ACTIVE,
        registered_at=place.sequence_number,
        until_ns=until_ns,
        revoked_at=_NOT_REVOKED,
    )
    state.keys.put(row.key, row)


def _revoke_key(state: State, place: RecordContext, row: KeyRow) -> None:
    revoke(state, row, place.sequence_number, place.timestamp_ns)
