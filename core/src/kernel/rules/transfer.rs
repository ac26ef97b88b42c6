//! The rule for TRANSFER. A TRANSFER with CONTs is an exchange (`exchange.rs`).

use super::effect::Effects;
use super::exchange::exchange;
use super::input::{
    check_between, check_credit_room, check_funds, check_usable, require, Input, Outcome,
};
use super::limit_usage::check_limits;
use crate::format::records::Transfer;
use crate::format::{signed_by, Code, Group, Head};
use crate::kernel::state::State;

const GROUP: Group = Group::Money;

pub fn transfer(state: &mut State, effects: &mut Effects, input: &Input<'_>) -> Outcome {
    let record = input.record;
    let asked = Transfer::of(record);
    let (debit_id, credit_id, amount) = (asked.debit_account, asked.credit_account, asked.amount);
    input.check_flags::<Transfer>()?;
    if record.cont_count() != 0 {
        return exchange(state, effects, input);
    }
    input.check_reserved::<Transfer>()?;
    input.check_reference_shape()?;
    require(amount != 0, Code::ZeroAmount)?;
    require(debit_id != credit_id, Code::SelfTransfer)?;
    input.check_signer(state, &signed_by::TRANSFER)?;
    input.check_reference(state, GROUP)?;
    let debit_slot = input.own_account(state, debit_id, Code::DebitNotFound)?;
    let credit_slot = state.accounts.find(credit_id).ok_or(Code::CreditNotFound)?;
    let debit = state.accounts.get(debit_slot);
    let credit = state.accounts.get(credit_slot);
    check_usable(debit)?;
    check_usable(credit)?;
    check_between(state, debit, credit)?;
    input.check_reference_cap(state)?;
    let counting = check_limits(state, input, debit, amount, None)?;
    check_funds(debit, amount)?;
    check_credit_room(credit, amount)?;

    state.post(debit_slot, credit_slot, amount);
    state.count(counting, input.principal, None);
    input.remember_reference(state, GROUP);
    Ok(())
}
