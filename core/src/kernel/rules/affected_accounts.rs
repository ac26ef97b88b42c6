//! Decides which account histories list a record, in addition to those of the accounts that it
//! changed.
//!
//! | record | appears in the history of |
//! |---|---|
//! | executed | the accounts that it changed or created; if none, those of its subject |
//! | rejected | the signer's own accounts among those that it or its subject refers to |
//! | DUPLICATE, UNKNOWN_KEY | no account |
//!
//! A record's subject is its hold, channel, claim, dispute, mandate, unit or cited record. A
//! mandate appears only in the paying account's history.
//!
//! Rejected records reach only their signer's history, so nobody can flood someone else's.
//! Duplicates are omitted because they add nothing and anyone can resend them. An expired hold or
//! automatically closed channel appears in the history of both accounts, at the record that its
//! sweep preceded. A correction appears in the history of both accounts of the cited payment, at
//! its own sequence number.
//!
//! A record kind that refers to accounts declares those fields. One that refers to a hold, channel
//! or similar needs a match arm in `pinned`.

use super::cited_payment::Citations;
use super::input::{Input, Outcome};
use crate::format::records::accounts_of;
use crate::format::{kind, Code, EnvelopeView, Heads, RecordView};
use crate::history::posting_tag;
use crate::kernel::rows::{Pin, Slot};
use crate::kernel::state::State;

/// Adds history index entries for a record that was rejected or changed no account.
///
/// `before` is the number of postings collected before the record was executed.
#[inline]
pub fn note(state: &mut State, input: &Input<'_>, outcome: Outcome, before: usize) {
    if outcome.is_err() {
        let place = (input.index, input.record);
        refused(state, input.principal, input.citations, place);
    } else if state.gather.len() == before {
        unchanging(state, input.record);
    }
}

/// Adds a successful record that changed no account to the histories of the accounts that it refers
/// to.
///
/// Examples: a replayed capture or voucher, a postponed expiry, a payer's channel close, a dispute,
/// a mandate or a waived claim.
fn unchanging(state: &mut State, record: RecordView<'_>) {
    if !state.gather.is_on() {
        return;
    }
    for slot in pinned(state, record).into_iter().flatten() {
        state.gather.touch(slot);
    }
}

#[cold]
fn refused(
    state: &mut State,
    principal: Slot,
    citations: &Citations,
    (index, record): (u32, RecordView<'_>),
) {
    if !state.gather.is_on() {
        return;
    }
    state.gather.at(
        index,
        posting_tag::of_kind(record.kind()) | posting_tag::REFUSED,
    );
    for slot in named(state, citations, record).into_iter().flatten() {
        if state.accounts.get(slot).owner == principal {
            state.gather.touch(slot);
        }
    }
}

/// Adds history index entries for every record of a rejected envelope, unless the envelope is a
/// duplicate.
#[cold]
pub fn refused_all(
    state: &mut State,
    envelope: EnvelopeView<'_>,
    principal: Slot,
    citations: &Citations,
    code: Code,
) {
    if code == Code::Duplicate {
        return;
    }
    for (index, record, _) in Heads::new(envelope) {
        refused(state, principal, citations, (index, record));
    }
}

/// Returns the accounts of the hold, channel or other object that a record acts on.
///
/// If the object has only one account, it is returned twice.
fn pinned(state: &State, record: RecordView<'_>) -> Option<[Slot; 2]> {
    let id = || record.subject();
    let pin: Option<Pin> = match record.kind() {
        kind::EXTEND | kind::CAPTURE | kind::RELEASE => state.holds.find_row(id()).map(Pin::from),
        kind::TOP_UP | kind::VOUCHER | kind::CHANNEL_CLOSE => {
            state.channels.find_row(id()).map(Pin::from)
        }
        kind::PAY_CLAIM => {
            let claim = state.claims.get(&id())?;
            return Some([claim.payer, claim.payee]);
        }
        kind::CLAW_BACK => {
            let grant = state.grants.find_row(id())?;
            return Some([grant.pool, grant.account]);
        }
        kind::DISPUTE | kind::DISPUTE_ANSWER => {
            let dispute = state.disputes.get(&record.cited())?;
            return Some([dispute.cited.payer, dispute.cited.payee]);
        }
        // A window without debts uses the unit's issuance account, and a mandate the payer's
        // account.
        kind::WINDOW_CLOSE | kind::SETTLE | kind::MANDATE => {
            let account = state.accounts.find(id())?;
            return Some([account, account]);
        }
        kind::MANDATE_END => {
            let payer = state.mandates.find_row(id())?.payer;
            return Some([payer, payer]);
        }
        _ => None,
    };
    pin.map(|pin| [pin.payer, pin.payee])
}

/// Returns the accounts that a record refers to, directly or indirectly.
fn named(state: &State, citations: &Citations, record: RecordView<'_>) -> [Option<Slot>; 2] {
    match record.kind() {
        kind::REFUND | kind::DISPUTE | kind::REPRICE => match citations.peek(record.cited()) {
            Some(cited) => [Some(cited.payer), Some(cited.payee)],
            None => [None, None],
        },
        _ => match (accounts_of(record), pinned(state, record)) {
            (_, Some(accounts)) => accounts.map(Some),
            (accounts, None) => accounts.map(|id| state.accounts.find(id?)),
        },
    }
}
