//! Rules for charges above a hold's maximum, and for the claims that they create.

use super::effect::{Cause, Effects};
use super::input::{
    check_between, check_credit_room, check_funds, check_open_account, check_usable, require,
    Input, Outcome,
};
use super::limit_usage::{check_account_limits, check_returns, Counting};
use crate::format::records::PayClaim;
use crate::format::{
    account_flag, signed_by, ClaimOperation, ClaimStatus, Code, HoldStatus, Id16, ZERO_ID,
};
use crate::kernel::rows::{difference, sum, Claim, Hold, Pin, Slot};
use crate::kernel::state::State;

/// How a charge on a hold is funded.
#[derive(Debug, Clone, Copy)]
pub struct Split {
    /// The part paid from the hold's reserved funds.
    pub pinned: u128,
    /// The part of a late capture that the hold's grants pay.
    pub granted: u128,
    /// The part paid from the payer's available balance.
    pub available: u128,
    /// The unpaid part, which becomes a claim.
    pub claimed: u128,
}

impl Split {
    pub fn posted(&self) -> u128 {
        let others = sum(
            self.granted,
            self.available,
            "capture amount overflows u128",
        );
        sum(self.pinned, others, "capture amount overflows u128")
    }
}

/// Funds `amount` from the hold, then from the available balance, then as a claim.
///
/// `granted` is the part of a late capture that grants pay. The available balance of a frozen or
/// closed account is not used.
pub fn split(state: &State, hold: &Hold, amount: u128, granted: u128) -> Split {
    let rest = if hold.status == HoldStatus::Open {
        hold.rest()
    } else {
        0
    };
    let pinned = amount.min(rest);
    let beyond = difference(
        amount - pinned,
        granted,
        "grants pay more than the requested amount",
    );
    if beyond == 0 {
        return Split {
            pinned,
            granted,
            available: 0,
            claimed: 0,
        };
    }
    let payer = state.accounts.get(hold.payer);
    let is_usable = !payer.is_frozen() && !payer.is(account_flag::CLOSED);
    let available = if is_usable {
        beyond.min(payer.available())
    } else {
        0
    };
    Split {
        pinned,
        granted,
        available,
        claimed: difference(
            beyond,
            available,
            "account pays more than the requested amount",
        ),
    }
}

pub fn check_claim_cap(state: &State, input: &Input<'_>, hold: &Hold, claimed: u128) -> Outcome {
    if claimed == 0 || state.claims.contains_key(&hold.id) {
        return Ok(());
    }
    let payer = state.accounts.get(hold.payer).owner;
    let count = state.principals.get(payer).claim_count;
    require(count < input.genesis.cap_references, Code::CapExceeded)
}

/// Records the part of a charge that exceeds the hold, and posts what the payer's available funds
/// cover.
pub fn charge_beyond(state: &mut State, hold: &Hold, parts: Split) {
    let charged = sum(
        parts.posted() - parts.pinned,
        parts.claimed,
        "capture amount overflows u128",
    );
    if charged > 0 {
        let before = state.terms.get(hold.terms).beyond;
        let beyond = sum(before, charged, "total charged overflows u128");
        state.set_beyond(hold.terms, beyond);
    }
    if parts.available > 0 {
        state.post(hold.payer, hold.payee, parts.available);
    }
}

/// Adds `amount` to the hold's claim, creating or reopening the claim if needed.
pub fn add_claim(
    state: &mut State,
    effects: &mut Effects,
    input: &Input<'_>,
    hold: &Hold,
    amount: u128,
) {
    if amount == 0 {
        return;
    }
    let before = state.claims.get(&hold.id).copied();
    let row = before.unwrap_or(Claim {
        id: hold.id,
        payer: hold.payer,
        payee: hold.payee,
        amount: 0,
        paid: 0,
        waived: 0,
        opened_at_ns: input.t,
        ended_at_ns: 0,
        status: ClaimStatus::Open,
    });
    state.put_claim(Claim {
        amount: sum(row.amount, amount, "claim amount overflows u128"),
        ended_at_ns: 0,
        status: ClaimStatus::Open,
        ..row
    });
    effects.push_claim(state, Cause::Claim, input.index, hold.into(), amount);
}

/// Executes PAY_CLAIM, in which the payer pays a claim or the payee waives it.
pub fn pay_claim(state: &mut State, effects: &mut Effects, input: &Input<'_>) -> Outcome {
    let asked: PayClaim = input.read()?;
    match asked.operation.ok_or(Code::BadField)? {
        ClaimOperation::Pay => pay(state, effects, input, &asked),
        ClaimOperation::Waive => waive(state, input, &asked),
    }
}

fn pay(state: &mut State, effects: &mut Effects, input: &Input<'_>, asked: &PayClaim) -> Outcome {
    let amount = asked.amount;
    require(amount != 0, Code::ZeroAmount)?;
    input.check_signer(state, &signed_by::PAY_CLAIM_PAY)?;
    let claim = claim_of_party(state, input, asked.claim)?;
    let payer = state.accounts.get(claim.payer);
    require(payer.owner == input.principal, Code::NotPayer)?;
    let debit_slot = input.own_account(state, asked.debit_account, Code::DebitNotFound)?;
    require(debit_slot != claim.payee, Code::SelfTransfer)?;
    require(claim.is_open(), Code::ClaimEnded)?;
    require(amount <= claim.rest(), Code::ClaimExceeds)?;
    let debit = state.accounts.get(debit_slot);
    let payee = state.accounts.get(claim.payee);
    check_usable(debit)?;
    check_open_account(payee)?;
    check_between(state, debit, payee)?;
    let counting = if state.rules.claims_count && debit_slot != claim.payer {
        check_account_limits(state, input, debit, amount)?
    } else {
        Counting::default()
    };
    check_funds(debit, amount)?;
    check_credit_room(payee, amount)?;

    state.count(counting, input.principal, None);
    state.post(debit_slot, claim.payee, amount);
    let mut paid = Claim {
        paid: sum(claim.paid, amount, "claim's paid amount overflows u128"),
        ..claim
    };
    if paid.rest() == 0 {
        paid.status = ClaimStatus::Paid;
        paid.ended_at_ns = input.t;
    }
    state.put_claim(paid);
    let pin = Pin {
        id: claim.id,
        payer: debit_slot,
        payee: claim.payee,
    };
    effects.push_claim(state, Cause::PayClaim, input.index, pin, amount);
    Ok(())
}

fn waive(state: &mut State, input: &Input<'_>, asked: &PayClaim) -> Outcome {
    let is_bare = asked.amount == 0 && asked.debit_account == ZERO_ID;
    require(is_bare, Code::ReservedNonzero)?;
    input.check_signer(state, &signed_by::PAY_CLAIM_WAIVE)?;
    let claim = claim_of_party(state, input, asked.claim)?;
    let payee = state.accounts.get(claim.payee);
    require(payee.owner == input.principal, Code::NotPayee)?;
    require(claim.is_open(), Code::ClaimEnded)?;
    let counting = if state.rules.waivers_count {
        check_returns(state, input, payee, claim.rest())?
    } else {
        Counting::default()
    };

    state.count(counting, input.principal, None);
    state.put_claim(Claim {
        waived: sum(
            claim.waived,
            claim.rest(),
            "claim's waived amount overflows u128",
        ),
        ended_at_ns: input.t,
        status: ClaimStatus::Waived,
        ..claim
    });
    Ok(())
}

/// Looks up a claim, failing with "not found" unless the signer is its payer or payee.
fn claim_of_party(state: &State, input: &Input<'_>, id: Id16) -> Result<Claim, Code> {
    let claim = state.claims.get(&id);
    let claim = *claim.ok_or(Code::ClaimNotFound)?;
    let is_own = |slot: Slot| state.accounts.get(slot).owner == input.principal;
    let is_party = is_own(claim.payer) || is_own(claim.payee);
    require(is_party, Code::ClaimNotFound)?;
    Ok(claim)
}
