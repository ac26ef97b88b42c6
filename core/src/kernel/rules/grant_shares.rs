//! Splits holds and payments between the payer and the grants that subsidize them.
//!
//! A hold's initial maximum is the *whole*. Each grant reserves a share of it and the payer the
//! rest. Captures and refunds are split in the same proportions, always recomputed from the
//! cumulative amount. Rounding errors therefore do not accumulate, and no part ever decreases or
//! exceeds its share. From rules version 5, `grant_ratio.rs` splits the captures instead.

use super::effect::{Cause, Effects, Source};
use super::input::{self, Outcome};
use crate::format::limits::{MAX_SHARES, RATIO_UNITS};
use crate::format::{account_flag, Id16, ZERO_ID};
use crate::kernel::rows::pro_rata::portion;
use crate::kernel::rows::{
    broken, difference, sum, Account, Grant, GrantLife, Hold, Pin, Share, Shares, Slot,
};
use crate::kernel::state::grants::is_earmarked;
use crate::kernel::state::State;

/// Returns how much of `maximum` each of the payer's grants funds, or `None` if no grant applies.
///
/// `agreed` is the model and regions if a card or quote prices the payment. Zero regions are
/// ignored.
#[inline]
pub fn of_grants(
    state: &State,
    t: u64,
    parties: [&Account; 2],
    agreed: Option<(Id16, &[Id16])>,
    maximum: u128,
) -> Option<Shares> {
    if state.principals.get(parties[0].owner).grants.is_empty() {
        return None;
    }
    Some(choose(state, t, parties, agreed, maximum)).filter(|chosen| chosen.count > 0)
}

/// Selects the eligible grants in priority order and computes their shares.
///
/// The first eligible grants normally pay. If they do not cover the amount and there are more, the
/// largest are used instead, so that a third party's small grants cannot crowd out a real
/// sponsor's.
#[inline(never)]
fn choose(
    state: &State,
    t: u64,
    [payer, payee]: [&Account; 2],
    agreed: Option<(Id16, &[Id16])>,
    maximum: u128,
) -> Shares {
    // The amount that each grant would pay if it came first.
    let mut offers = Shares::none(maximum);
    let (mut offered, mut least) = (0_u128, 0);
    for &slot in &state.principals.get(payer.owner).grants {
        let grant = state.grants.get(slot);
        let account = state.accounts.get(grant.account);
        let by_ratio = portion(maximum, grant.ratio.into(), RATIO_UNITS.into());
        let cap = if grant.cap == 0 { maximum } else { grant.cap };
        let most = by_ratio.min(cap).min(account.available());
        let fits = most > least && grant.is_live(t) && account.unit == payer.unit;
        let fits = fits && !is_kept(state, grant);
        if !fits || !is_earmarked(state, grant, payee.owner, agreed) {
            continue;
        }
        let is_among_first = least == 0;
        offers.push_greater(Share {
            account: grant.account,
            maximum: most,
            paid: 0,
        });
        if is_among_first {
            offered = offered.saturating_add(most);
            let is_full = offers.count == MAX_SHARES;
            if offered >= maximum || is_full && !state.rules.sponsors_share {
                break;
            }
        }
        least = offers.least();
    }
    divide(maximum, offers.parts())
}

/// Returns whether a grant is blocked because the sponsor's account that funded it is suspended.
pub fn is_kept(state: &State, grant: &Grant) -> bool {
    let pool = state.accounts.get(grant.pool);
    pool.is(account_flag::SUSPENDED) && state.rules.suspension_keeps
}

/// Rejects a capture that would pay grant funds to the grant's sponsor while the sponsor's funding
/// account is suspended.
pub fn check_not_suspended_self_payment(state: &State, hold: &Hold, payee: &Account) -> Outcome {
    let shares = state.shares.get(hold.shares).parts();
    shares.iter().try_for_each(|share| {
        // A grant that has paid its whole share can be pruned while the hold is still open.
        let Some(grant) = state.grants.find_row(state.accounts.get(share.account).id) else {
            return Ok(());
        };
        let pool = state.accounts.get(grant.pool);
        input::check_not_suspended_self_payment(state, pool, payee)
    })
}

/// Divides `maximum` among the grants in order, giving each at most its share in `offers`.
fn divide(maximum: u128, offers: &[Share]) -> Shares {
    let mut shares = Shares::none(maximum);
    let mut left = maximum;
    for offer in offers {
        let part = offer.maximum.min(left);
        if part > 0 {
            left -= part;
            shares.push(Share {
                maximum: part,
                ..*offer
            });
        }
    }
    shares
}

/// Returns the reservation for one grant's share of a hold, from the grant's account to the payee.
pub fn pin_of(hold: &Hold, share: &Share) -> Pin {
    Pin {
        payer: share.account,
        ..hold.into()
    }
}

/// Reserves each grant's share of a new hold and returns the slot of the shares row.
///
/// The payer's own part must already be reserved.
pub fn pin(
    state: &mut State,
    effects: &mut Effects,
    index: u32,
    hold: &Hold,
    mut shares: Shares,
) -> Slot {
    let own = hold.maximum - shares.totals().0;
    effects.push(state, Cause::Pin, index, hold.into(), own);
    for share in shares.parts() {
        let pin = pin_of(hold, share);
        state.add_pending(pin, share.maximum);
        let granted = Source::of_grant(state.accounts.get(share.account).id);
        effects.push_from(state, Cause::Pin, index, pin, share.maximum, granted);
    }
    shares.hold = hold.id;
    state.shares.insert(shares)
}

/// Posts a capture from the payer and the hold's grants, of which each has then paid its `due`.
pub fn pay(
    state: &mut State,
    effects: &mut Effects,
    (index, t): (u32, u64),
    (hold, cumulative, due): (&Hold, u128, [u128; MAX_SHARES]),
    source: Source,
) {
    let mut shares = *state.shares.get(hold.shares);
    let own_before = hold.captured - shares.totals().1;
    let own = cumulative - due.iter().sum::<u128>();
    let step = difference(own, own_before, "payer's share of a capture decreased");
    state.post_pending(hold.into(), step);
    let told = sum(step, source.beyond, "capture amount overflows u128");
    effects.push_from(state, Cause::Capture, index, hold.into(), told, source);
    for (share, after) in shares.parts_mut().iter_mut().zip(due) {
        let step = difference(after, share.paid, "grant's share of a capture decreased");
        if step == 0 {
            continue;
        }
        share.paid = after;
        let pin = pin_of(hold, share);
        state.post_pending(pin, step);
        let granted = Source {
            card: source.card,
            ..Source::of_grant(state.accounts.get(share.account).id)
        };
        effects.push_from(state, Cause::Capture, index, pin, step, granted);
        settle(state, share.account, t);
    }
    state.change_shares(hold.shares, shares);
}

/// Releases a hold's remainder to the payer and its grants. If a grant has ended, its part goes to
/// the sponsor.
pub fn free(
    state: &mut State,
    effects: &mut Effects,
    cause: Cause,
    (index, t): (u32, u64),
    hold: &Hold,
) {
    let shares = *state.shares.get(hold.shares);
    let (maxima, paid) = shares.totals();
    let own = hold.rest() - (maxima - paid);
    state.free_pending(hold.into(), own);
    if own > 0 || matches!(cause, Cause::Expiry) {
        effects.push(state, cause, index, hold.into(), own);
    }
    for share in shares.parts() {
        let rest = share.rest();
        if rest == 0 {
            continue;
        }
        let pin = pin_of(hold, share);
        state.free_pending(pin, rest);
        let id = state.accounts.get(share.account).id;
        let granted = Source::of_grant(id);
        effects.push_from(state, cause, index, pin, rest, granted);
        let slot = grant_of(state, id);
        if !state.grants.get(slot).is_open() {
            give_back(state, effects, (slot, rest), Cause::GrantReturn, index);
            settle(state, share.account, t);
        }
    }
}

fn grant_of(state: &State, id: Id16) -> Slot {
    state
        .grants
        .find(id)
        .unwrap_or_else(|| broken("grant was pruned while a hold reserved its funds"))
}

/// Moves `amount` from a grant back to the sponsor's account, or less if that account would
/// overflow `u128`.
pub fn give_back(
    state: &mut State,
    effects: &mut Effects,
    (slot, amount): (Slot, u128),
    cause: Cause,
    index: u32,
) {
    let grant = *state.grants.get(slot);
    let pool = state.accounts.get(grant.pool);
    let taken = sum(
        pool.credits_posted,
        pool.credit_limit,
        "posted credits plus credit limit overflow u128",
    );
    let returned = amount.min(u128::MAX - taken);
    let account = state.account_mut(grant.account);
    account.debits_posted = sum(
        account.debits_posted,
        returned,
        "debits_posted overflows u128",
    );
    let pool = state.account_mut(grant.pool);
    pool.credits_posted = sum(
        pool.credits_posted,
        returned,
        "credits_posted overflows u128",
    );
    let pin = Pin {
        id: ZERO_ID,
        payer: grant.account,
        payee: grant.pool,
    };
    let granted = Source::of_grant(grant.id);
    effects.push_from(state, cause, index, pin, returned, granted);
}

/// Marks a grant as settled if it has ended and no hold reserves its funds.
pub fn settle(state: &mut State, account: Slot, t: u64) {
    let row = state.accounts.get(account);
    if row.debits_pending > 0 {
        return;
    }
    let slot = grant_of(state, row.id);
    let life = state.grants.get(slot).life;
    if !state.grants.get(slot).is_open() {
        let settled = GrantLife {
            settled_at_ns: t,
            ..life
        };
        state.change_grant(slot, settled);
    }
}
