//! Operator proposals: quorum counting, WITHDRAW, UPGRADE, SUSPEND and REFERENCE_WINDOW.

use super::input::{check_ordinary, require, Input, Outcome};
use crate::format::limits::{MAX_ORDERS, MAX_SIGNED_ORDERS, REFERENCE_WINDOW_RANGE_NS};
use crate::format::records::{ReferenceWindow, Suspend, Withdraw};
use crate::format::rows::ReferenceWindowRow;
use crate::format::{account_flag, read_upgrade, sha256, signed_by, Code, SuspendOperation, THIRD};
use crate::kernel::rows::{Order, Slot};
use crate::kernel::state::State;

const ORDER_PREFIX: &[u8] = b"tallystick/order/v1\0";

/// Executes UPGRADE. The record succeeds only if it caused the switch of rules version at the start
/// of its block.
///
/// The switch itself happens at the start of the block.
pub fn upgrade(state: &State, input: &Input<'_>) -> Outcome {
    require(state.rules.operators_agree, Code::UnknownKind)?;
    read_upgrade(input.record, input.conts)?;
    input.check_signer(state, &signed_by::UPGRADE)?;
    let third = state
        .third_version
        .as_ref()
        .filter(|_| state.log_version == THIRD);
    let changed_over_at = third.map_or(state.changed_over_at, |row| row.since);
    let is_in_force = state.rules.version == state.log_version;
    require(
        is_in_force && changed_over_at == input.sequence,
        Code::RulesState,
    )
}

/// Executes SUSPEND, an operator proposal to suspend an account or lift a suspension.
///
/// The account's owner can do neither.
pub fn suspend(state: &mut State, input: &Input<'_>) -> Outcome {
    require(state.rules.operators_agree, Code::UnknownKind)?;
    let asked: Suspend = input.read()?;
    let operation = asked.operation.ok_or(Code::BadField)?;
    let length = asked
        .reference
        .iter()
        .take_while(|byte| **byte != 0)
        .count();
    let (text, padding) = asked.reference.split_at(length);
    let is_text = text.iter().all(|byte| (0x20..0x7F).contains(byte));
    let is_padded = padding.iter().all(|byte| *byte == 0);
    require(length > 0 && is_text && is_padded, Code::BadField)?;
    input.check_signer(state, &signed_by::SUSPEND)?;
    let found = state.accounts.find(asked.account);
    let slot = found.ok_or(Code::AccountNotFound)?;
    let account = state.accounts.get(slot);
    check_ordinary(account)?;
    require(!account.is(account_flag::CLOSED), Code::AccountClosed)?;
    let stops = operation == SuspendOperation::Suspend;
    let is_suspended = account.is(account_flag::SUSPENDED);
    require(stops != is_suspended, Code::AccountState)?;
    if agree(state, input)? {
        state.account_mut(slot).flags ^= account_flag::SUSPENDED;
    }
    Ok(())
}

/// Executes REFERENCE_WINDOW, a proposal to change how long idempotency keys are kept.
///
/// Existing keys are kept at least as long as originally promised.
pub fn reference_window(state: &mut State, input: &Input<'_>) -> Outcome {
    require(state.rules.references_change, Code::UnknownKind)?;
    let asked: ReferenceWindow = input.read()?;
    let fits = REFERENCE_WINDOW_RANGE_NS.contains(&asked.window_ns) && asked.cap > 0;
    require(fits, Code::BadField)?;
    input.check_signer(state, &signed_by::REFERENCE_WINDOW)?;
    if agree(state, input)? {
        let before = state.remembering(input.genesis);
        let promised_until_ns = input.t.saturating_add(before.window_ns);
        state.put_reference_window(ReferenceWindowRow {
            window_ns: asked.window_ns,
            former_ns: before.at(input.t).max(asked.window_ns),
            former_until_ns: before.former_until_ns.max(promised_until_ns),
            cap: asked.cap,
        });
    }
    Ok(())
}

/// Executes WITHDRAW, which removes the signer's operator from a pending proposal.
pub fn withdraw(state: &mut State, input: &Input<'_>) -> Outcome {
    require(state.rules.signatures_are_revocable, Code::UnknownKind)?;
    let Withdraw { proposed_at } = input.read()?;
    input.check_signer(state, &signed_by::WITHDRAW)?;
    let order = state.awaited.get(&proposed_at);
    let has_signed = order.is_some_and(|order| order.signers.contains(&input.principal));
    require(has_signed, Code::SignatureNotFound)?;

    state.remove_signer(proposed_at, input.principal);
    Ok(())
}

/// Adds the signer's approval to a proposal and returns whether it has a quorum.
///
/// Call this after all other checks. Without a quorum, the record's result detail is the number of
/// approvals still missing.
pub fn agree(state: &mut State, input: &Input<'_>) -> Result<bool, Code> {
    if !state.rules.operators_agree {
        return Ok(true);
    }
    let quorum = state.quorum_of(input.genesis);
    let digest = sha256(&[ORDER_PREFIX, &input.record.bytes()[..]].concat());
    let (key, mut order) = match state.order_of(&digest) {
        Some((key, order)) => (key, order.clone()),
        None if quorum == 1 => return Ok(true),
        None => {
            let is_mine = |order: &&Order| order.signers.first() == Some(&input.principal);
            let mine = state.awaited.values().filter(is_mine).count();
            require(mine < MAX_ORDERS, Code::CapExceeded)?;
            let order = Order {
                timestamp_ns: input.t,
                digest,
                signers: Vec::new(),
            };
            (input.sequence, order)
        }
    };
    let was_waiting = !order.signers.is_empty();
    let present = state.operators_without(Slot::MAX);
    order.signers.retain(|signer| present.contains(signer));
    let is_new_signer = !order.signers.contains(&input.principal);
    if is_new_signer {
        order.signers.push(input.principal);
    }
    let missing = quorum.saturating_sub(order.signers.len());
    if missing > 0 {
        if state.rules.signatures_are_revocable && is_new_signer {
            let signed = state.orders_signed_by(input.principal).count();
            require(signed < MAX_SIGNED_ORDERS, Code::CapExceeded)?;
        }
        state.put_order(key, Some(order));
        // At most 16.
        input.detail.set(missing as u32);
    } else if was_waiting {
        state.put_order(key, None);
    }
    Ok(missing == 0)
}
