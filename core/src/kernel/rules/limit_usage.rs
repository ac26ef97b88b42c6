//! Checks payments against spending limits and records their usage.
//!
//! See "What limits count" in semantics.md. A limit stores its usage for only one window, the last
//! in which anything was counted. A hold or channel has a *mark* for each limit that it counts
//! against. For a principal without limits, the check reads a single counter.

use super::calendar::window_end_ns;
use super::input::{require, Input};
use crate::format::limits::MAX_MARKS;
use crate::format::{Code, Id16, Key32, LimitTarget, LimitWindow, Scope, ZERO_ID};
use crate::kernel::rows::limit::pair;
use crate::kernel::rows::{sum, Account, Limit, LimitKey, Mark, Slot};
use crate::kernel::state::limits::WINDOWS;
use crate::kernel::state::State;

const SECOND_NS: u64 = 1_000_000_000;

/// The limits that a payment counts against, each with the amount to add.
#[derive(Default)]
pub struct Counting(Vec<(LimitKey, Limit, u128)>);

/// The hold or channel that reserves the amount being checked.
#[derive(Clone, Copy)]
pub struct Pinning {
    pub id: Id16,
    /// ID of the payee's account.
    pub payee: Id16,
    /// The maximum debt that captures may create above the hold's maximum.
    pub debt: u128,
}

impl Pinning {
    pub fn of(id: Id16, payee: Id16) -> Option<Self> {
        Some(Self { id, payee, debt: 0 })
    }

    /// Returns how much of the hold's allowed debt counts against a limit: none if the limit caps
    /// funds on hold (`Held`).
    fn debt_for(&self, key: &LimitKey) -> u128 {
        if key.window == LimitWindow::Held {
            0
        } else {
            self.debt
        }
    }
}

/// Checks a payment against all limits of the signing key, account and principal.
#[inline]
pub fn check_limits(
    state: &State,
    input: &Input<'_>,
    payer: &Account,
    amount: u128,
    pin: Option<Pinning>,
) -> Result<Counting, Code> {
    if state.principals.get(payer.owner).limit_count == 0 {
        return Ok(Counting::default());
    }
    check_each(
        state,
        input,
        &keys_of(state, input, payer, pin),
        amount,
        pin,
    )
}

/// Checks a payment against the account's limits only.
///
/// For amounts that all other limits have already counted.
pub fn check_account_limits(
    state: &State,
    input: &Input<'_>,
    payer: &Account,
    amount: u128,
) -> Result<Counting, Code> {
    let mut keys = keys_of(state, input, payer, None);
    keys.retain(|(key, _)| key.target == LimitTarget::Account);
    check_each(state, input, &keys, amount, None)
}

/// Checks a refund or waiver against the limits of the METER key that signs it.
///
/// Rules version 1 has no such limits.
pub fn check_returns(
    state: &State,
    input: &Input<'_>,
    payee: &Account,
    amount: u128,
) -> Result<Counting, Code> {
    let has_limits = state.principals.get(payee.owner).limit_count > 0;
    if !has_limits || state.keys.get(input.key).scope != Scope::Meter {
        return Ok(Counting::default());
    }
    let subject = state.keys.get(state.line_of(input.key)).key;
    let unit = state.units.get(payee.unit).id;
    let keys = WINDOWS.map(|window| {
        let key = LimitKey {
            target: LimitTarget::Key,
            window,
            subject,
            unit,
        };
        (key, 0)
    });
    check_each(state, input, &keys, amount, None)
}

/// Checks `amount` against each existing limit in `keys`.
#[inline(never)]
fn check_each(
    state: &State,
    input: &Input<'_>,
    keys: &[(LimitKey, u32)],
    amount: u128,
    pin: Option<Pinning>,
) -> Result<Counting, Code> {
    let mut counting = Counting::default();
    if amount == 0 {
        return Ok(counting);
    }
    for &(key, above) in keys {
        let begins_chain = key.target == LimitTarget::Key && key.window == WINDOWS[0];
        if begins_chain && state.is_shut_out(key.subject, key.unit) {
            input.detail.set(key.target as u32 | above << 6); // without a window
            return Err(Code::LimitExceeded);
        }
        let Some(limit) = state.limits.get(&key) else {
            continue;
        };
        let current = state.current_window(&key, *limit, input.t)?;
        let debt = pin.map_or(0, |pin| pin.debt_for(&key));
        // An amount that overflows exceeds every limit.
        let counted = amount.checked_add(debt);
        let total = counted.and_then(|counted| current.used.checked_add(counted));
        if total.is_none_or(|total| total > current.amount) {
            let rest = current.used.checked_sub(current.marked);
            let total = rest
                .zip(counted)
                .and_then(|(rest, more)| rest.checked_add(more));
            let fits_later = total.is_some_and(|total| total <= current.amount);
            let by_holds = u32::from(fits_later && state.rules.limits_tell_holds) << 9;
            input
                .detail
                .set(detail(&key, &current, above, input.t) | by_holds);
            return Err(Code::LimitExceeded);
        }
        counting.0.push((key, current, amount.saturating_add(debt)));
    }
    if let Some(pin) = pin {
        let marked = state.marks_of(pin.id).count();
        let keys = counting.0.iter().map(|(key, ..)| (pin.id, *key));
        let new = keys.filter(|key| !state.marks.contains_key(key)).count();
        require(marked + new <= MAX_MARKS, Code::CapExceeded)?;
    }
    Ok(counting)
}

/// Returns the `LimitKey` of every limit that may apply to a payment, each with its depth in the
/// delegation chain.
///
/// The order is: the signing key, its delegators, the account, the principal, the payee.
fn keys_of(
    state: &State,
    input: &Input<'_>,
    payer: &Account,
    pin: Option<Pinning>,
) -> Vec<(LimitKey, u32)> {
    let unit = state.units.get(payer.unit).id;
    let mut keys = Vec::new();
    let mut add = |target, subject: Key32, above, windows: &[LimitWindow]| {
        for &window in windows {
            let key = LimitKey {
                target,
                window,
                subject,
                unit,
            };
            keys.push((key, above));
        }
    };
    if input.is_spend(state) {
        for (line, above) in state.chain_of(input.key).zip(0..) {
            add(LimitTarget::Key, state.keys.get(line).key, above, &WINDOWS);
        }
    }
    add(LimitTarget::Account, pair(payer.id, ZERO_ID), 0, &WINDOWS);
    let principal = state.principals.get(payer.owner).id;
    add(
        LimitTarget::Principal,
        pair(principal, ZERO_ID),
        0,
        &WINDOWS,
    );
    if let Some(pin) = pin {
        add(
            LimitTarget::Payee,
            pair(payer.id, pin.payee),
            0,
            &[LimitWindow::Held],
        );
    }
    keys
}

/// Encodes the result detail for LIMIT_EXCEEDED: which limit, and when it resets.
///
/// See format.md section 7.
fn detail(key: &LimitKey, limit: &Limit, above: u32, t: u64) -> u32 {
    let left_ns = limit.ends_at_ns.saturating_sub(t);
    // A window lasts at most a month, which fits in 22 bits of seconds.
    let resets_in_s = left_ns.div_ceil(SECOND_NS) as u32;
    key.target as u32 | (key.window as u32) << 3 | above << 6 | resets_in_s << 10
}

impl State {
    /// Returns the limit as of time `t`, starting a new window if the last one has ended.
    pub fn current_window(&self, key: &LimitKey, limit: Limit, t: u64) -> Result<Limit, Code> {
        if !limit.is_over_at(t) {
            return Ok(limit);
        }
        Ok(Limit {
            used: 0,
            since_ns: t,
            ends_at_ns: self.end_of_window(key.window, limit.zone, t)?,
            marked: 0,
            ..limit
        })
    }

    /// Returns when the window that contains `t` ends, or 0 if it never ends.
    pub fn end_of_window(&self, which: LimitWindow, zone: Id16, t: u64) -> Result<u64, Code> {
        if which != LimitWindow::Day && which != LimitWindow::Month {
            return Ok(0);
        }
        let table = match zone {
            ZERO_ID => None,
            zone => Some(self.zones.get(&zone).ok_or(Code::ZoneNotFound)?),
        };
        window_end_ns(which, t, table).ok_or(Code::ZoneHorizon)
    }

    /// Adds a checked payment to its limits' usage. For a hold or channel, also records the amounts
    /// so that they can be released.
    #[inline]
    pub fn count(&mut self, counting: Counting, principal: Slot, pin: Option<Id16>) {
        for (key, limit, amount) in counting.0 {
            let used = sum(limit.used, amount, "limit usage overflows u128");
            self.put_limit(key, Some(Limit { used, ..limit }));
            if let Some(pin) = pin {
                self.mark(principal, (pin, key), limit.since_ns, amount);
            }
        }
    }

    /// Adds `amount` to what a hold or channel counts against one limit, discarding any amount from
    /// an earlier window.
    fn mark(&mut self, principal: Slot, key: (Id16, LimitKey), since_ns: u64, amount: u128) {
        let amount = match self.marks.get(&key) {
            Some(mark) if mark.since_ns == since_ns => {
                sum(mark.amount, amount, "limit mark overflows u128")
            }
            _ => amount,
        };
        self.put_mark(principal, key, Some(Mark { since_ns, amount }));
    }
}
