"""The rules for CHANNEL, TOP_UP, VOUCHER and CHANNEL_CLOSE.

The payee can close a channel immediately. When the payer closes it, the channel still pays vouchers
during the challenge period, and the next sweep after that closes it. Until then its remainder
(deposit - paid) counts in the payer's debits_pending and the payee's credits_pending. Source:
semantics.md sections 1 and 3.
"""

from dataclasses import replace
from typing import Final

from tallystick_ledger.codes import Code
from tallystick_ledger.ids import Amount, ChannelId, PrincipalId, TimestampNs
from tallystick_ledger.limits import MAX_U64
from tallystick_ledger.records import Channel, ChannelClose, Group, Scope, TopUp, Voucher
from tallystick_ledger.results import Cause, Effect
from tallystick_ledger.signing.vouchers import is_valid_voucher
from tallystick_ledger.spec import amounts
from tallystick_ledger.spec.accounts import (
    add_pending,
    check_between,
    check_can_pin,
    check_credit_room,
    check_funds,
    check_movable,
    check_not_suspended_self_payment,
    check_open,
    check_open_hold_quota,
    own_account,
    post_pending,
    release_pending,
)
from tallystick_ledger.spec.key_chains import is_active
from tallystick_ledger.spec.refusal import require, require_row
from tallystick_ledger.spec.signer_checks import (
    RecordContext,
    check_key_and_scope,
    check_reference,
    check_reference_cap,
    remember_reference,
)
from tallystick_ledger.spec.spending import check_limits, count, reduce_held_usage, release_unspent
from tallystick_ledger.spec.state import State
from tallystick_ledger.state_rows import ChannelRow, ChannelStatus

_NEVER: Final = TimestampNs(0)


def channel(state: State, place: RecordContext, record: Channel) -> list[Effect]:
    """Executes CHANNEL, which opens a channel and reserves its deposit.

    Also checks the challenge period against the genesis limit, which `records` does not know.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; REFERENCE_USED; DEBIT_NOT_FOUND,
            CREDIT_NOT_FOUND, KEY_NOT_FOUND, ID_CONFLICT; KEY_STATE; for the payer's, then for the
            payee's account: ACCOUNT_CLOSED, ACCOUNT_FROZEN, ISSUANCE_ACCOUNT, GRANT_ACCOUNT;
            UNIT_MISMATCH, NOT_A_MEMBER; CAP_EXCEEDED for open holds and channels or for references;
            ZONE_HORIZON, LIMIT_EXCEEDED; INSUFFICIENT_FUNDS or FUNDS_HELD; AMOUNT_OVERFLOW.
    """
    deposit = Amount(record.deposit)
    require(record.challenge_ns <= state.genesis.hold_max_lifetime_ns, Code.BAD_FIELD)
    check_key_and_scope(state, place, record)
    check_reference(state, place, Group.STREAMING, record.reference, unique=record.unique)
    payer = own_account(state, place.principal, record.payer_account, Code.DEBIT_NOT_FOUND)
    payee = require_row(state.accounts.get(record.payee_account), Code.CREDIT_NOT_FOUND)
    key = require_row(state.keys.get(record.key), Code.KEY_NOT_FOUND)
    of_signer = key.principal == place.principal and key.scope is Scope.CHANNEL
    require(of_signer, Code.KEY_NOT_FOUND)
    channel_id = ChannelId(place.derived_id(state))
    require(channel_id not in state.channels, Code.ID_CONFLICT)
    require(is_active(key, place.timestamp_ns), Code.KEY_STATE)
    check_movable(payer)
    check_movable(payee)
    check_between(state, payer, payee)
    check_open_hold_quota(state, place.principal)
    check_reference_cap(state, place, unique=record.unique)
    counting = check_limits(state, place, payer, deposit, pin=channel_id, payee=payee.account)
    check_can_pin(payer, payee, deposit, deposit)

    remember_reference(state, place, Group.STREAMING, record.reference, unique=record.unique)
    count(state, counting, deposit, pin=channel_id)
    add_pending(state, record.payer_account, record.payee_account, deposit)
    state.put_channel(
        ChannelRow(
            channel=channel_id,
            payer_account=record.payer_account,
            payee_account=record.payee_account,
            key=record.key,
            deposit=deposit,
            paid=Amount(0),
            highest=Amount(0),
            challenge_ns=record.challenge_ns,
            closes_at_ns=_NEVER,
            status=ChannelStatus.OPEN,
            ended_at_ns=_NEVER,
        )
    )
    return []


def top_up(state: State, place: RecordContext, record: TopUp) -> list[Effect]:
    """Executes TOP_UP, which adds to a channel's deposit.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; CHANNEL_NOT_FOUND, NOT_PAYER;
            CHANNEL_ENDED, CHANNEL_CLOSING; KEY_STATE if the channel's key is revoked or expired;
            for the payer's, then for the payee's account: ACCOUNT_CLOSED, ACCOUNT_FROZEN;
            ZONE_HORIZON, LIMIT_EXCEEDED, CAP_EXCEEDED; INSUFFICIENT_FUNDS or FUNDS_HELD;
            AMOUNT_OVERFLOW for the deposit or the payee's account.
    """
    amount = Amount(record.amount)
    check_key_and_scope(state, place, record)
    row = _channel_of_party(state, place, record.channel)
    require(_payer(state, row) == place.principal, Code.NOT_PAYER)
    require(not _is_over(row, place.timestamp_ns), Code.CHANNEL_ENDED)
    require(row.status is not ChannelStatus.CLOSING, Code.CHANNEL_CLOSING)
    if state.rules.channels_need_keys:
        key = require_row(state.keys.get(row.key), Code.KEY_STATE)
        require(is_active(key, place.timestamp_ns), Code.KEY_STATE)
    payer = state.accounts[row.payer_account]
    payee = state.accounts[row.payee_account]
    check_open(payer)
    check_open(payee)
    counting = check_limits(state, place, payer, amount, pin=row.channel, payee=payee.account)
    check_funds(payer, amount)
    require(amounts.fits(row.deposit + amount), Code.AMOUNT_OVERFLOW)
    require(amounts.fits(payee.credits_pending + amount), Code.AMOUNT_OVERFLOW)

    count(state, counting, amount, pin=row.channel)
    add_pending(state, row.payer_account, row.payee_account, amount)
    state.put_channel(replace(row, deposit=amounts.add(row.deposit, amount)))
    return []


def voucher(state: State, place: RecordContext, record: Voucher) -> list[Effect]:
    """Executes VOUCHER, which pays the unpaid part of a voucher, up to the deposit.

    Returns:
        A VOUCHER effect for the newly paid amount. Replaying the highest voucher has no effect if
        nothing more can be paid.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; CHANNEL_NOT_FOUND, NOT_PAYEE;
            CHANNEL_ENDED; ACCOUNT_CLOSED, ACCOUNT_FROZEN for the payee's account; ACCOUNT_FROZEN if
            the payer's is suspended and has the same owner; VOUCHER_LOWERED; BAD_VOUCHER;
            CHANNEL_EXHAUSTED; AMOUNT_OVERFLOW.
    """
    cumulative = Amount(record.cumulative)
    check_key_and_scope(state, place, record)
    row = _channel_of_party(state, place, record.channel)
    require(_payee(state, row) == place.principal, Code.NOT_PAYEE)
    require(not _is_over(row, place.timestamp_ns), Code.CHANNEL_ENDED)
    payee = state.accounts[row.payee_account]
    check_open(payee)
    check_not_suspended_self_payment(state, state.accounts[row.payer_account], payee)
    require(cumulative >= row.highest, Code.VOUCHER_LOWERED)
    signed = is_valid_voucher(
        row.key, state.ledger_id, row.channel, cumulative, record.commitment, record.signature
    )
    require(signed, Code.BAD_VOUCHER)
    payable = amounts.subtract(min(cumulative, row.deposit), row.paid)
    if payable == 0 and cumulative == row.highest:
        return []
    require(payable > 0, Code.CHANNEL_EXHAUSTED)
    check_credit_room(payee, payable)

    post_pending(state, row.payer_account, row.payee_account, payable)
    paid = amounts.add(row.paid, payable)
    state.put_channel(replace(row, paid=paid, highest=cumulative))
    reduce_held_usage(state, row.channel, amounts.subtract(row.deposit, paid))
    return [_effect(Cause.VOUCHER, place.index, row, payable)]


def channel_close(state: State, place: RecordContext, record: ChannelClose) -> list[Effect]:
    """Executes CHANNEL_CLOSE, which closes a channel or starts its challenge period, the payee's
    last chance to redeem a voucher.

    The payee closes immediately, and the payer starts the challenge period. An owner of both
    accounts counts as the payee.

    Returns:
        A CHANNEL_CLOSE effect if a non-zero remainder is released now.

    Raises:
        Refused: KEY_REVOKED, KEY_EXPIRED, SCOPE_DENIED; CHANNEL_NOT_FOUND; SCOPE_DENIED for a SPEND
            key that is not the payer's or a METER key that is not the payee's; CHANNEL_ENDED,
            CHANNEL_CLOSING.
    """
    check_key_and_scope(state, place, record)
    row = _channel_of_party(state, place, record.channel)
    scope = state.keys[place.signing_key].scope
    is_payee = _payee(state, row) == place.principal
    is_payer = _payer(state, row) == place.principal
    require(is_payer or scope is not Scope.SPEND, Code.SCOPE_DENIED)
    require(is_payee or scope is not Scope.METER, Code.SCOPE_DENIED)
    require(not _is_over(row, place.timestamp_ns), Code.CHANNEL_ENDED)
    require(is_payee or row.status is not ChannelStatus.CLOSING, Code.CHANNEL_CLOSING)

    if is_payee:
        rest = _close_channel(state, row, place.timestamp_ns)
        return [_effect(Cause.CHANNEL_CLOSE, place.index, row, rest)] if rest > 0 else []
    closes_at_ns = TimestampNs(min(place.timestamp_ns + row.challenge_ns, MAX_U64))
    state.put_channel(replace(row, status=ChannelStatus.CLOSING, closes_at_ns=closes_at_ns))
    return []


def sweep(state: State, timestamp_ns: TimestampNs, index: int, limit: int) -> list[Effect]:
    """Closes up to `limit` channels whose challenge period has ended.

    Channels are closed in order of (closes_at_ns, id), before the record at `index` runs. Each
    yields one CHANNEL_CLOSE effect, even for a remainder of 0.
    """
    effects: list[Effect] = []
    while len(effects) < limit:
        row = state.closing_channels.first()
        if row is None or row.closes_at_ns > timestamp_ns:
            break
        rest = _close_channel(state, row, timestamp_ns)
        effects.append(_effect(Cause.CHANNEL_CLOSE, index, row, rest))
    return effects


def _channel_of_party(state: State, place: RecordContext, channel_id: ChannelId) -> ChannelRow:
    """Returns a channel of which the signer is the payer or the payee."""
    row = require_row(state.channels.get(channel_id), Code.CHANNEL_NOT_FOUND)
    parties = (_payer(state, row), _payee(state, row))
    require(place.principal in parties, Code.CHANNEL_NOT_FOUND)
    return row


def _payer(state: State, row: ChannelRow) -> PrincipalId:
    return state.accounts[row.payer_account].owner


def _payee(state: State, row: ChannelRow) -> PrincipalId:
    return state.accounts[row.payee_account].owner


def _is_over(row: ChannelRow, timestamp_ns: TimestampNs) -> bool:
    """Returns whether a channel is closed, or the time to redeem its last voucher has ended."""
    if row.status is ChannelStatus.CLOSING:
        return row.closes_at_ns <= timestamp_ns
    return row.status is ChannelStatus.CLOSED


def _close_channel(state: State, row: ChannelRow, timestamp_ns: TimestampNs) -> Amount:
    """Closes a channel, releases its unspent deposit and returns that amount."""
    rest = amounts.subtract(row.deposit, row.paid)
    release_pending(state, row.payer_account, row.payee_account, rest)
    release_unspent(state, row.channel, rest)
    closed = replace(
        row, status=ChannelStatus.CLOSED, closes_at_ns=_NEVER, ended_at_ns=timestamp_ns
    )
    state.put_channel(closed)
    return rest


def _effect(cause: Cause, index: int, row: ChannelRow, amount: Amount) -> Effect:
    return Effect(
        cause=cause,
        record_index=index,
        debit_account=row.payer_account,
        credit_account=row.payee_account,
        amount=amount,
        origin=row.channel,
    )
