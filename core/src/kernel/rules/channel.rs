//! Rules for payment channels: CHANNEL, TOP_UP, VOUCHER and CHANNEL_CLOSE.

use super::effect::{Cause, Effects};
use super::input::{
    check_between, check_credit_room, check_funds, check_not_suspended_self_payment,
    check_open_account, check_room, check_usable, require, Input, Outcome,
};
use super::limit_usage::{check_limits, Pinning};
use crate::format::limits::MIN_CHALLENGE_NS;
use crate::format::{records, signed_by, ChannelStatus, Code, Group, Id16, Key32, Scope, Voucher};
use crate::kernel::rows::{difference, sum, Channel, Slot};
use crate::kernel::state::State;
use crate::verify::KeyedVoucher;

const GROUP: Group = Group::Streaming;

/// Executes CHANNEL, which opens a payment channel and reserves its deposit.
pub fn channel(state: &mut State, input: &Input<'_>) -> Outcome {
    let records::Channel {
        payer_account: payer_id,
        payee_account: payee_id,
        deposit,
        challenge_ns,
        key,
        ..
    } = input.read()?;
    input.check_reference_shape()?;
    require(deposit != 0, Code::ZeroAmount)?;
    require(payer_id != payee_id, Code::SelfTransfer)?;
    let challenges = MIN_CHALLENGE_NS..=input.genesis.hold_max_lifetime_ns;
    require(challenges.contains(&challenge_ns), Code::BadField)?;
    input.check_signer(state, &signed_by::CHANNEL)?;
    input.check_reference(state, GROUP)?;
    let payer_slot = input.own_account(state, payer_id, Code::DebitNotFound)?;
    let payee_slot = state.accounts.find(payee_id).ok_or(Code::CreditNotFound)?;
    let key_slot = own_channel_key(state, input, key)?;
    let id = input.derived_id(state);
    require(state.channels.find(id).is_none(), Code::IdConflict)?;
    let is_active = state.keys.get(key_slot).is_active(input.t);
    require(is_active, Code::KeyState)?;
    let payer = state.accounts.get(payer_slot);
    let payee = state.accounts.get(payee_slot);
    check_usable(payer)?;
    check_usable(payee)?;
    check_between(state, payer, payee)?;
    input.check_pin_cap(state, input.principal, false)?;
    input.check_reference_cap(state)?;
    let counting = check_limits(state, input, payer, deposit, Pinning::of(id, payee_id))?;
    check_funds(payer, deposit)?;
    check_room(payee.credits_pending, deposit)?;

    let channel = Channel {
        id,
        payer: payer_slot,
        payee: payee_slot,
        key,
        deposit,
        paid: 0,
        highest: 0,
        challenge_ns,
        closes_at_ns: 0,
        status: ChannelStatus::Open,
        ended_at_ns: 0,
    };
    state.add_pending((&channel).into(), deposit);
    state.insert_channel(channel);
    state.count(counting, input.principal, Some(id));
    input.remember_reference(state, GROUP);
    Ok(())
}

/// Looks up a key that must be one of the signer's CHANNEL keys.
fn own_channel_key(state: &State, input: &Input<'_>, key: Key32) -> Result<Slot, Code> {
    let slot = state.keys.find(key).ok_or(Code::KeyNotFound)?;
    let row = state.keys.get(slot);
    let is_own = row.principal == input.principal && row.scope == Scope::Channel;
    require(is_own, Code::KeyNotFound)?;
    Ok(slot)
}

/// A channel and the signer's role in it.
struct Party {
    slot: Slot,
    channel: Channel,
    is_payer: bool,
    is_payee: bool,
}

/// Looks up a channel. It is reported as not found unless the signer is a party.
fn party(state: &State, input: &Input<'_>, id: Id16) -> Result<Party, Code> {
    let slot = state.channels.find(id).ok_or(Code::ChannelNotFound)?;
    let channel = *state.channels.get(slot);
    let is_own = |account: Slot| state.accounts.get(account).owner == input.principal;
    let (is_payer, is_payee) = (is_own(channel.payer), is_own(channel.payee));
    require(is_payer || is_payee, Code::ChannelNotFound)?;
    Ok(Party {
        slot,
        channel,
        is_payer,
        is_payee,
    })
}

pub fn top_up(state: &mut State, input: &Input<'_>) -> Outcome {
    let records::TopUp {
        channel: id,
        amount,
    } = input.read()?;
    require(amount != 0, Code::ZeroAmount)?;
    input.check_signer(state, &signed_by::TOP_UP)?;
    let party = party(state, input, id)?;
    let channel = party.channel;
    require(party.is_payer, Code::NotPayer)?;
    require(!channel.is_over(input.t), Code::ChannelEnded)?;
    let is_closing = channel.status == ChannelStatus::Closing;
    require(!is_closing, Code::ChannelClosing)?;
    if state.rules.channels_need_keys {
        let key = state.keys.find_row(channel.key);
        let is_good = key.is_some_and(|key| key.is_active(input.t));
        require(is_good, Code::KeyState)?;
    }
    let payer = state.accounts.get(channel.payer);
    let payee = state.accounts.get(channel.payee);
    check_open_account(payer)?;
    check_open_account(payee)?;
    let counting = check_limits(state, input, payer, amount, Pinning::of(id, payee.id))?;
    check_funds(payer, amount)?;
    check_room(channel.deposit, amount)?;
    check_room(payee.credits_pending, amount)?;

    state.add_pending((&channel).into(), amount);
    let topped_up = Channel {
        deposit: sum(channel.deposit, amount, "channel deposit overflows u128"),
        ..channel
    };
    state.change_channel(party.slot, topped_up);
    state.count(counting, input.principal, Some(id));
    Ok(())
}

/// Executes VOUCHER, which pays the payee up to the voucher's cumulative amount.
pub fn voucher(state: &mut State, effects: &mut Effects, input: &Input<'_>) -> Outcome {
    let voucher = Voucher::of(input.record).ok_or(Code::UnknownKind)?;
    let cumulative = voucher.cumulative();
    input.read::<records::Voucher>()?;
    require(cumulative != 0, Code::ZeroAmount)?;
    input.check_signer(state, &signed_by::VOUCHER)?;
    let party = party(state, input, voucher.channel())?;
    let channel = party.channel;
    require(party.is_payee, Code::NotPayee)?;
    require(!channel.is_over(input.t), Code::ChannelEnded)?;
    let payee = state.accounts.get(channel.payee);
    check_open_account(payee)?;
    check_not_suspended_self_payment(state, state.accounts.get(channel.payer), payee)?;
    require(cumulative >= channel.highest, Code::VoucherLowered)?;
    let keyed = KeyedVoucher {
        key: channel.key,
        voucher,
    };
    let ledger_id = &input.genesis.ledger_id;
    let is_signed = input.vouchers.holds(input.sequence, &keyed, ledger_id);
    require(is_signed, Code::BadVoucher)?;
    let payable = difference(
        cumulative.min(channel.deposit),
        channel.paid,
        "channel paid more than its vouchers allow",
    );
    if payable == 0 {
        let is_replay = cumulative == channel.highest;
        return require(is_replay, Code::ChannelExhausted);
    }
    check_credit_room(payee, payable)?;

    state.post_pending((&channel).into(), payable);
    let paid = Channel {
        paid: sum(
            channel.paid,
            payable,
            "channel's paid amount overflows u128",
        ),
        highest: cumulative,
        ..channel
    };
    state.change_channel(party.slot, paid);
    state.reduce_held_usage(channel.id, channel.payer, paid.rest());
    let pin = (&channel).into();
    effects.push(state, Cause::Voucher, input.index, pin, payable);
    Ok(())
}

/// Executes CHANNEL_CLOSE, which closes a channel or starts its challenge period.
///
/// The payee closes it immediately, and the payer after the challenge period. A principal that is
/// both counts as the payee.
pub fn channel_close(state: &mut State, effects: &mut Effects, input: &Input<'_>) -> Outcome {
    let asked: records::ChannelClose = input.read()?;
    input.check_signer(state, &signed_by::CHANNEL_CLOSE)?;
    let party = party(state, input, asked.channel)?;
    let channel = party.channel;
    match state.keys.get(input.key).scope {
        Scope::Spend => require(party.is_payer, Code::ScopeDenied)?,
        Scope::Meter => require(party.is_payee, Code::ScopeDenied)?,
        _ => {}
    }
    require(!channel.is_over(input.t), Code::ChannelEnded)?;
    let is_open = channel.status == ChannelStatus::Open;
    require(is_open || party.is_payee, Code::ChannelClosing)?;

    if party.is_payee {
        let rest = state.close_channel(party.slot, input.t);
        if rest > 0 {
            let pin = (&channel).into();
            effects.push(state, Cause::ChannelClose, input.index, pin, rest);
        }
        return Ok(());
    }
    let closing = Channel {
        status: ChannelStatus::Closing,
        // On overflow the channel never closes, because no timestamp reaches u64::MAX.
        closes_at_ns: input.t.saturating_add(channel.challenge_ns),
        ..channel
    };
    state.change_channel(party.slot, closing);
    Ok(())
}
