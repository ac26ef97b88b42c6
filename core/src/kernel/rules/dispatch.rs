//! Dispatches a record to the rule for its kind.

use super::effect::Effects;
use super::input::{Input, Outcome};
use crate::format::{kind, Code};
use crate::kernel::state::State;

#[inline]
pub fn execute(state: &mut State, effects: &mut Effects, input: &Input<'_>) -> Outcome {
    match input.record.kind() {
        kind::TRANSFER => super::transfer::transfer(state, effects, input),
        kind::RESERVE => super::reserve::reserve(state, effects, input),
        kind::CAPTURE => super::hold_lifecycle::capture(state, effects, input),
        kind::RELEASE => super::hold_lifecycle::release(state, effects, input),
        kind::METER => super::meter::meter(state, effects, input),
        kind::MANDATE => super::mandate::mandate(state, input),
        kind::MANDATE_END => super::mandate::mandate_end(state, input),
        kind::EXTEND => super::hold_lifecycle::extend(state, input),
        kind::PAY_CLAIM => super::hold_overrun::pay_claim(state, effects, input),
        kind::VOUCHER => super::channel::voucher(state, effects, input),
        kind::CHANNEL => super::channel::channel(state, input),
        kind::TOP_UP => super::channel::top_up(state, input),
        kind::CHANNEL_CLOSE => super::channel::channel_close(state, effects, input),
        kind::ISSUE => super::unit::issue(state, input),
        kind::BURN => super::unit::burn(state, input),
        kind::CREDIT_LIMIT => super::unit::credit_limit(state, input),
        kind::PRICE => super::card::price(state, input),
        kind::CARD => super::card::card(state, input),
        kind::CARD_PUBLISH => super::card::card_publish(state, input),
        kind::REFUND => super::correction::refund(state, effects, input),
        kind::DISPUTE => super::correction::dispute(state, input),
        kind::DISPUTE_ANSWER => super::correction::dispute_answer(state, effects, input),
        kind::GRANT => super::grant::grant(state, effects, input),
        kind::CLAW_BACK => super::grant::claw_back(state, effects, input),
        kind::RELATION => super::grant::relation(state, input),
        kind::LIST => super::grant::list(state, input),
        kind::REPRICE => super::correction::reprice(state, effects, input),
        kind::UNIT => super::unit::unit(state, input),
        kind::LIMIT => super::limit::limit(state, input),
        kind::ZONE => super::limit::zone(state, input),
        kind::DELEGATE => super::delegation::delegate(state, input),
        kind::KILL => super::delegation::kill(state, input),
        kind::ACCOUNT => super::registry::account(state, input),
        kind::NAME => super::registry::name(state, input),
        kind::KEY => super::key::key(state, input),
        kind::RECOVER => super::recovery::recover(state, input),
        kind::VETO => super::recovery::veto(state, input),
        kind::PRINCIPAL => super::registry::principal(state, input),
        kind::UPGRADE => super::proposal::upgrade(state, input),
        kind::SUSPEND => super::proposal::suspend(state, input),
        kind::REFERENCE_WINDOW => super::proposal::reference_window(state, input),
        kind::NODE => super::nodes::node(state, input),
        kind::QUORUM => super::nodes::quorum(state, input),
        kind::AUTHORITY => super::nodes::authority(state, input),
        kind::MEMBERS => super::nodes::members(state, input),
        kind::TICK => super::system::tick(state, input),
        kind::JOIN => super::netting::join(state, input),
        kind::WINDOW_CLOSE => super::netting::window_close(state, effects, input),
        kind::SETTLE => super::netting::settle(state, effects, input),
        kind::FAIL => super::netting::fail(state, effects, input),
        _ => Err(Code::UnknownKind),
    }
}
