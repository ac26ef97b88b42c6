//! What a hold's grants pay from rules version 5: their ratio of the charge, within their shares.
//!
//! EXTEND raises the shares, and a late capture draws on the grants' unreserved funds. See "What
//! grants pay" in semantics.md.

use super::effect::{Cause, Effects, Source};
use super::grant_shares::{is_kept, pin_of};
use crate::format::limits::{MAX_SHARES, RATIO_UNITS};
use crate::format::HoldStatus;
use crate::format::Id16;
use crate::kernel::rows::pro_rata::{portion, split};
use crate::kernel::rows::{Grant, Hold, Share, Shares, Slot};
use crate::kernel::state::grants::are_related;
use crate::kernel::state::State;

/// An amount for each of a hold's shares, in their order. Unused places are zero.
pub type Parts = [u128; MAX_SHARES];

const NOTHING: Parts = [0; MAX_SHARES];

fn shares_of<'a>(state: &'a State, hold: &Hold) -> Option<&'a Shares> {
    let applies = hold.shares != Slot::MAX && state.rules.grants_pay_ratio;
    applies.then(|| state.shares.get(hold.shares))
}

/// Returns a share's grant, unless it has been pruned.
fn grant_of<'a>(state: &'a State, share: &Share) -> Option<&'a Grant> {
    state.grants.find_row(state.accounts.get(share.account).id)
}

fn ratio_of(grant: &Grant, amount: u128) -> u128 {
    portion(amount, grant.ratio.into(), RATIO_UNITS.into())
}

/// Returns the unreserved funds of a grant, or 0 if it may no longer fund the hold.
fn free_funds(state: &State, hold: &Hold, grant: &Grant, t: u64) -> u128 {
    let provider = state.principals.get(state.accounts.get(hold.payee).owner);
    if grant.is_live(t) && !is_kept(state, grant) && !are_related(state, grant, provider.id) {
        state.accounts.get(grant.account).available()
    } else {
        0
    }
}

/// Returns how much of an EXTEND each of the hold's grants reserves.
#[inline]
pub fn increases(state: &State, hold: &Hold, additional: u128, t: u64) -> Parts {
    let Some((shares, maximum)) = shares_of(state, hold).zip(hold.maximum.checked_add(additional))
    else {
        return NOTHING;
    };
    let (mut parts, mut left) = (NOTHING, additional);
    for (part, share) in parts.iter_mut().zip(shares.parts()) {
        if let Some(grant) = grant_of(state, share) {
            let cap = if grant.cap == 0 { maximum } else { grant.cap };
            let room = ratio_of(grant, maximum)
                .min(cap)
                .saturating_sub(share.maximum);
            *part = room.min(free_funds(state, hold, grant, t)).min(left);
            left -= *part;
        }
    }
    parts
}

/// Reserves the result of `increases` for a hold that has its new maximum.
///
/// The payer's part `own` must already be reserved.
pub fn reserve_increases(
    state: &mut State,
    effects: &mut Effects,
    (index, slot): (u32, Slot),
    own: u128,
    parts: Parts,
) {
    if parts == NOTHING {
        return;
    }
    let hold = *state.holds.get(slot);
    let mut shares = *state.shares.get(hold.shares);
    effects.push(state, Cause::Increase, index, (&hold).into(), own);
    for (share, part) in shares.parts_mut().iter_mut().zip(parts) {
        if part > 0 {
            share.maximum += part;
            let pin = pin_of(&hold, share);
            state.add_pending(pin, part);
            let granted = Source::of_grant(state.accounts.get(share.account).id);
            effects.push_from(state, Cause::Increase, index, pin, part, granted);
        }
    }
    shares.whole = hold.maximum;
    state.change_shares(hold.shares, shares);
}

/// Returns what each grant pays of `step`, in order, to come closer to its ratio of `total`.
///
/// Each pays at most the remainder of its share, and at most its `funds`.
fn steps(
    state: &State,
    shares: &Shares,
    [mut step, total]: [u128; 2],
    funds: impl Fn(&Grant) -> u128,
) -> Parts {
    let mut parts = NOTHING;
    for (part, share) in parts.iter_mut().zip(shares.parts()) {
        if let Some(grant) = grant_of(state, share) {
            let lacking = ratio_of(grant, total).saturating_sub(share.paid);
            *part = lacking.min(share.rest()).min(funds(grant)).min(step);
            step -= *part;
        }
    }
    parts
}

/// Returns what each grant has paid once `captured` has been taken from the open hold.
///
/// The grants also pay, in order, whatever exceeds the payer's own reservation. Before rules
/// version 5, they pay pro rata, and nothing of what EXTEND has added above the whole.
pub fn cumulative_shares(state: &State, hold: &Hold, captured: u128) -> Parts {
    let shares = state.shares.get(hold.shares);
    if !state.rules.grants_pay_ratio {
        let maxima = shares.parts().iter().map(|share| share.maximum);
        return split(captured.min(shares.whole), maxima, shares.whole);
    }
    let step = captured - hold.captured;
    let mut due = steps(state, shares, [step, captured], |_| u128::MAX);
    let (reserved, paid) = shares.totals();
    let own_rest = hold.rest() - (reserved - paid);
    let mut excess = (step - due.iter().sum::<u128>()).saturating_sub(own_rest);
    for (part, share) in due.iter_mut().zip(shares.parts()) {
        let more = excess.min(share.rest() - *part);
        excess -= more;
        *part += share.paid + more;
    }
    due
}

/// Returns what the grants pay of a capture that raises a hold's charge by `step`, to `total`.
///
/// They pay nothing unless the hold has expired, and nothing after a charge beyond the hold.
#[inline]
pub fn late_parts(state: &State, hold: &Hold, [step, total]: [u128; 2], t: u64) -> Parts {
    let is_first_late = hold.status == HoldStatus::Expired && total - step == hold.captured;
    match shares_of(state, hold) {
        Some(shares) if is_first_late => {
            let funds = |grant: &Grant| free_funds(state, hold, grant, t);
            steps(state, shares, [step, total], funds)
        }
        _ => NOTHING,
    }
}

/// Posts the result of `late_parts`.
pub fn pay_late(
    state: &mut State,
    effects: &mut Effects,
    (index, card): (u32, Option<Id16>),
    hold: &Hold,
    parts: Parts,
) {
    let shares = *state.shares.get(hold.shares);
    for (share, part) in shares.parts().iter().zip(parts) {
        if part > 0 {
            state.post(share.account, hold.payee, part);
            let source = Source {
                card,
                grant: Some(state.accounts.get(share.account).id),
                beyond: part,
            };
            effects.push_from(
                state,
                Cause::Capture,
                index,
                pin_of(hold, share),
                part,
                source,
            );
        }
    }
}
