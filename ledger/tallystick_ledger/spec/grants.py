"""The rules for LIST, GRANT, CLAW_BACK and RELATION.

A grant's money is kept in a sponsor-owned account with the grant's id, which no record can use
directly. It leaves in two ways: the grantee's holds reserve and pay it (`grant_shares`), and the
remainder returns to the pool when the grant ends. Source: semantics.md sections 1 and 3.
"""

from dataclasses import replace

from tallystick_ledger import limits
from tallystick_ledger.codes import Code
from tallystick_ledger.ids import (
    NO_ID,
    Amount,
    GrantId,
    HoldId,
    ListId,
    PrincipalId,
    TimestampNs,
    grant_account,
)
from tallystick_ledger.records import (
    ClawBack,
    Grant,
    Group,
    List,
    Relation,
    RelationOperation,
)
from tallystick_ledger.results import Cause, Effect
from tallystick_ledger.spec import amounts
from tallystick_ledger.spec.accounts import (
    check_account_cap,
    check_funds,
    check_movable,
    own_account,
)
from tallystick_ledger.spec.grant_shares import return_to_sponsor, settle
from tallystick_ledger.spec.refusal import require, require_row
from tallystick_ledger.spec.signer_checks import (
    RecordContext,
    check_key_and_scope,
    check_reference,
    check_reference_cap,
    remember_reference,
)
from tallystick_ledger.spec.spending import check_limits, count
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import (
    AccountFlags,
    AccountRow,
    GrantRow,
    GrantStatus,
    ListRow,
    RelationRow,
)

_NEVER = TimestampNs(0)


def list_(state: State, place: RecordContext, record: List) -> list[Effect]:
    """Executes LIST, which stores an immutable set of ids.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; ID_CONFLICT; CAP_EXCEEDED for the
            principal's lists.
    """
    check_key_and_scope(state, place, record)
    list_id = ListId(place.derived_id(state))
    require(list_id not in state.lists, Code.ID_CONFLICT)
    require(state.lists.count(place.principal) < limits.MAX_LISTS, Code.CAP_EXCEEDED)

    state.lists.put(list_id, ListRow(list_id, place.principal, record.ids))
    return []


def grant(state: State, place: RecordContext, record: Grant) -> list[Effect]:
    """Executes GRANT, which moves money from the sponsor's account into a new grant.

    Returns:
        A GRANT effect for the amount.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; REFERENCE_USED; DEBIT_NOT_FOUND for the
            pool; PRINCIPAL_NOT_FOUND for the grantee or the registrar; LIST_NOT_FOUND; ID_CONFLICT;
            ACCOUNT_CLOSED, ACCOUNT_FROZEN, ISSUANCE_ACCOUNT, GRANT_ACCOUNT for the pool;
            UNIT_DEFERRED; EXPIRY_INVALID; DOUBLE_SUBSIDY; CAP_EXCEEDED for the grantee's grants,
            the sponsor's accounts or references; ZONE_HORIZON, LIMIT_EXCEEDED; INSUFFICIENT_FUNDS
            or FUNDS_HELD.
    """
    amount, at_ns = Amount(record.amount), place.timestamp_ns
    check_key_and_scope(state, place, record)
    check_reference(state, place, Group.SUBSIDY, record.reference, unique=record.unique)
    pool = own_account(state, place.principal, record.pool_account, Code.DEBIT_NOT_FOUND)
    require(record.grantee in state.principals, Code.PRINCIPAL_NOT_FOUND)
    for list_id in (record.providers, record.models, record.regions):
        require(list_id == NO_ID or list_id in state.lists, Code.LIST_NOT_FOUND)
    is_registrar = record.registrar == NO_ID or record.registrar in state.principals
    require(is_registrar, Code.PRINCIPAL_NOT_FOUND)
    grant_id = GrantId(place.derived_id(state))
    is_taken = grant_id in state.grants or grant_account(grant_id) in state.accounts
    require(not is_taken, Code.ID_CONFLICT)
    check_movable(pool)
    require(pool.unit not in state.deferred_units, Code.UNIT_DEFERRED)
    earliest_ns, latest_ns = at_ns + limits.MIN_GRANT_NS, at_ns + limits.MAX_GRANT_NS
    require(earliest_ns <= record.expires_at_ns <= latest_ns, Code.EXPIRY_INVALID)
    live = [row for row in state.grants.members(record.grantee) if row.is_live(at_ns)]
    taken = {row.exclusivity for row in live} - {NO_ID}
    require(record.exclusivity not in taken, Code.DOUBLE_SUBSIDY)
    _check_room(state, place.principal, record.grantee)
    check_account_cap(state, place.principal)
    check_reference_cap(state, place, unique=record.unique)
    counting = check_limits(state, place, pool, amount)
    check_funds(pool, amount)

    remember_reference(state, place, Group.SUBSIDY, record.reference, unique=record.unique)
    count(state, counting, amount)
    state.put_account(replace(pool, debits_posted=amounts.add(pool.debits_posted, amount)))
    account_id = grant_account(grant_id)
    account = AccountRow(account_id, pool.owner, pool.unit, AccountFlags.GRANT)
    state.put_account(replace(account, credits_posted=amount))
    state.put_grant(
        GrantRow(
            grant=grant_id,
            pool_account=record.pool_account,
            grantee=record.grantee,
            providers=record.providers,
            models=record.models,
            regions=record.regions,
            registrar=record.registrar,
            exclusivity=record.exclusivity,
            amount=amount,
            cap=Amount(record.cap),
            expires_at_ns=record.expires_at_ns,
            created_at_ns=at_ns,
            ended_at_ns=_NEVER,
            settled_at_ns=_NEVER,
            ratio=record.ratio,
            priority=record.priority,
            status=GrantStatus.OPEN,
        )
    )
    return [_funding_effect(place.index, pool, grant_id, amount)]


def _check_room(state: State, sponsor: PrincipalId, grantee: PrincipalId) -> None:
    """Checks two quotas: the grantee's total grants, and its grants from this sponsor."""
    grants = state.grants.members(grantee)
    require(len(grants) < limits.MAX_LIVE_GRANTS, Code.CAP_EXCEEDED)
    if state.rules.sponsors_share:
        own = [row for row in grants if state.accounts[row.pool_account].owner == sponsor]
        require(len(own) < limits.MAX_SPONSOR_GRANTS, Code.CAP_EXCEEDED)


def claw_back(state: State, place: RecordContext, record: ClawBack) -> list[Effect]:
    """Executes CLAW_BACK, which ends a grant and returns its unreserved funds.

    Reserved funds are returned as their holds close.

    Returns:
        A CLAW_BACK effect for the amount returned, even if it is 0.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; GRANT_NOT_FOUND, also for signers other
            than the sponsor and the grantee; NOT_SPONSOR; GRANT_ENDED.
    """
    check_key_and_scope(state, place, record)
    row = require_row(state.grants.get(record.grant), Code.GRANT_NOT_FOUND)
    sponsor = state.accounts[row.pool_account].owner
    require(place.principal in (sponsor, row.grantee), Code.GRANT_NOT_FOUND)
    may_end = place.principal == sponsor or state.rules.grantees_return
    require(may_end, Code.NOT_SPONSOR)
    require(row.is_live(place.timestamp_ns), Code.GRANT_ENDED)

    at_ns, index = place.timestamp_ns, place.index
    return [_end_grant(state, row, GrantStatus.CLAWED_BACK, Cause.CLAW_BACK, at_ns, index)]


def relation(state: State, place: RecordContext, record: Relation) -> list[Effect]:
    """Executes RELATION, which declares or withdraws a relation between two principals.

    Existing holds are not affected.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; PRINCIPAL_NOT_FOUND; RELATION_NOT_FOUND if
            there is none to withdraw; SELF_DECLARED if the signer is one of the two;
            RELATION_EXISTS; CAP_EXCEEDED for the registrar's relations.
    """
    check_key_and_scope(state, place, record)
    parties = (record.first, record.second)
    are_there = all(party in state.principals for party in parties)
    require(are_there, Code.PRINCIPAL_NOT_FOUND)
    key = (place.principal, record.first, record.second)
    states = record.operation is RelationOperation.STATE
    require(states or key in state.relations, Code.RELATION_NOT_FOUND)
    require(place.principal not in parties, Code.SELF_DECLARED)
    if not states:
        state.relations.remove(key)
        return []
    require(key not in state.relations, Code.RELATION_EXISTS)
    stated = state.relations.count(place.principal)
    require(stated < state.genesis.caps.references, Code.CAP_EXCEEDED)

    state.relations.put(key, RelationRow(*key, place.timestamp_ns))
    return []


def sweep(state: State, timestamp_ns: TimestampNs, index: int, limit: int) -> list[Effect]:
    """Ends up to `limit` expired grants and returns their unreserved funds.

    Grants are ended in order of (expires_at_ns, id), before the record at `index` runs. Each yields
    one GRANT_RETURN effect, even for an amount of 0.
    """
    effects: list[Effect] = []
    while len(effects) < limit:
        row = state.expiring_grants.first()
        if row is None or row.expires_at_ns > timestamp_ns:
            break
        ended = GrantStatus.EXPIRED, Cause.GRANT_RETURN
        effects.append(_end_grant(state, row, *ended, timestamp_ns, index))
    return effects


def _end_grant(
    state: State,
    row: GrantRow,
    status: GrantStatus,
    cause: Cause,
    timestamp_ns: TimestampNs,
    index: int,
) -> Effect:
    """Ends a grant and returns its available balance to the sponsor's account."""
    state.put_grant(replace(row, status=status, ended_at_ns=timestamp_ns))
    available = Amount(state.accounts[grant_account(row.grant)].available)
    effect = return_to_sponsor(state, row, available, cause, index)
    settle(state, row.grant, timestamp_ns)
    return effect


def _funding_effect(index: int, pool: AccountRow, grant_id: GrantId, amount: Amount) -> Effect:
    return Effect(
        cause=Cause.GRANT,
        record_index=index,
        debit_account=pool.account,
        credit_account=grant_account(grant_id),
        amount=amount,
        origin=HoldId(NO_ID),
        grant=grant_id,
    )
