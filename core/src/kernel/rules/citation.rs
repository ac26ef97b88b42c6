//! Citations: the details of earlier payments that a block's corrections refer to.
//!
//! Corrections cite a record by sequence number, but the state does not store past payments.
//! `cited_sequences` lists the records that a block cites. The node looks them up in the log and
//! passes in a 208-byte citation for each:
//!
//! | offset | size | field |
//! |---|---|---|
//! | 0 | 8 | sequence number |
//! | 8 | 8 | timestamp of the record |
//! | 16 | 16 | debit account |
//! | 32 | 16 | credit account |
//! | 48 | 16 | amount |
//! | 64 | 32 × 4 | grant-funded legs: grant (16), amount (16); unused ones are zero |
//! | 192 | 16 | the rate card or quote that priced it, or zero |
//!
//! If the record moved no money, all fields but the sequence number are zero. Citations that do not
//! match the block or contradict the state cause a panic, because continuing would make this
//! replica diverge.

use std::collections::{BTreeMap, BTreeSet};

use crate::format::limits::{CITATION_BYTES, MAX_CITED, NETTING_WORK};
use crate::format::{
    id16_at, kind, u128_at, u64_at, BlockView, Code, EnvelopeView, Id16, RecordView, ZERO_ID,
};
use crate::kernel::rows::{broken, Citation};
use crate::kernel::state::State;

const LEG_BYTES: usize = 32;
/// Offset of the rate card ID in an encoded citation.
const CARD_AT: usize = 192;

/// The part of a cited payment that one grant funded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Leg {
    pub grant: Id16,
    pub amount: u128,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cited {
    pub moved: Citation,
    /// The rate card that priced the payment, or the zero ID.
    pub card: Id16,
    /// The parts that grants funded, in the order in which the grants paid.
    pub legs: Vec<Leg>,
}

#[derive(Debug, Default)]
pub struct Citations {
    first_sequence: u64,
    /// Citations by sequence number. `None` if the record moved no money.
    cited: BTreeMap<u64, Option<Cited>>,
}

/// Returns the sequence numbers of the earlier records that a block cites, sorted.
///
/// At most the first 256 distinct records are returned, and none for a malformed block.
pub fn cited_sequences(block: &[u8]) -> Vec<u64> {
    let Ok(view) = BlockView::parse(block) else {
        return Vec::new();
    };
    sequences_of(view).into_iter().collect()
}

fn sequences_of(view: BlockView<'_>) -> BTreeSet<u64> {
    let first = view.header().first_sequence();
    let mut sequences = BTreeSet::new();
    for envelope in view.envelopes() {
        for record in envelope.view.records().filter(is_citing) {
            let cited = record.cited();
            if (1..first).contains(&cited) && sequences.len() < MAX_CITED {
                sequences.insert(cited);
            }
        }
    }
    sequences
}

/// Returns an envelope's cost beyond its size, in units of one correction record.
///
/// A correction needs a log lookup, and a netting record visits a whole unit.
pub fn extra_work(envelope: EnvelopeView<'_>) -> usize {
    let of_record = |record: RecordView<'_>| match record.kind() {
        kind::WINDOW_CLOSE | kind::SETTLE | kind::FAIL => NETTING_WORK,
        _ => usize::from(is_citing(&record)),
    };
    envelope.records().map(of_record).sum()
}

/// Returns whether a block has no citations, netting records or vouchers.
#[cfg(feature = "python")]
pub fn is_light(block: &[u8]) -> bool {
    BlockView::parse(block).is_ok_and(|view| {
        view.envelopes().all(|envelope| {
            let is_voucher = |record: RecordView<'_>| record.kind() == kind::VOUCHER;
            extra_work(envelope.view) == 0 && !envelope.view.records().any(is_voucher)
        })
    })
}

fn is_citing(record: &RecordView<'_>) -> bool {
    matches!(
        record.kind(),
        kind::REFUND | kind::DISPUTE | kind::DISPUTE_ANSWER | kind::REPRICE
    )
}

impl Citations {
    /// Decodes the citations that the node looked up for a block.
    ///
    /// If `bytes` is empty, the block is not scanned, and `find` detects any missing citation.
    ///
    /// # Panics
    /// If the citations do not match the block.
    pub fn of(state: &State, view: BlockView<'_>, bytes: &[u8]) -> Self {
        let mut cited = BTreeMap::new();
        if !bytes.is_empty() {
            for part in bytes.chunks(CITATION_BYTES) {
                if part.len() != CITATION_BYTES {
                    broken("truncated citation");
                }
                cited.insert(u64_at(part, 0), read(state, view, part));
            }
            let is_whole = cited.len() * CITATION_BYTES == bytes.len();
            if !is_whole || !cited.keys().eq(sequences_of(view).iter()) {
                broken("citations do not match the block");
            }
        }
        Self {
            first_sequence: view.header().first_sequence(),
            cited,
        }
    }

    /// Returns the payment made by the cited record.
    ///
    /// # Panics
    /// If the record should have been looked up but was not.
    pub fn find(&self, sequence: u64) -> Result<&Cited, Code> {
        if sequence >= self.first_sequence {
            return Err(Code::CitedNotFound);
        }
        match self.cited.get(&sequence) {
            Some(found) => found.as_ref().ok_or(Code::CitedNotFound),
            None if self.cited.len() < MAX_CITED => broken("a cited record was not looked up"),
            None => Err(Code::CitationsFull),
        }
    }

    /// Returns the cited payment if it was looked up. Never panics.
    pub fn peek(&self, sequence: u64) -> Option<Citation> {
        let found = self.cited.get(&sequence)?.as_ref()?;
        Some(found.moved)
    }
}

fn read(state: &State, view: BlockView<'_>, part: &[u8]) -> Option<Cited> {
    if part[8..].iter().all(|&byte| byte == 0) {
        return None;
    }
    let account = |at| {
        state
            .accounts
            .find(id16_at(part, at))
            .unwrap_or_else(|| broken("cited record refers to an unknown account"))
    };
    let citation = Citation {
        sequence: u64_at(part, 0),
        timestamp_ns: u64_at(part, 8),
        payer: account(16),
        payee: account(32),
        amount: u128_at(part, 48),
    };
    let units = [citation.payer, citation.payee].map(|slot| state.accounts.get(slot).unit);
    let is_posting = citation.payer != citation.payee && units[0] == units[1];
    if !is_posting || citation.amount == 0 || citation.timestamp_ns >= view.header().timestamp_ns()
    {
        broken("cited payment is inconsistent with the state");
    }
    let legs: Vec<Leg> = part[64..CARD_AT]
        .chunks_exact(LEG_BYTES)
        .map(|leg| Leg {
            grant: id16_at(leg, 0),
            amount: u128_at(leg, 16),
        })
        .filter(|leg| leg.grant != ZERO_ID)
        .collect();
    let mut amounts = legs.iter().map(|leg| leg.amount);
    let granted = amounts.try_fold(0, u128::checked_add);
    if granted.is_none_or(|granted| granted > citation.amount) {
        broken("grants paid more than the cited payment's amount");
    }
    Some(Cited {
        moved: citation,
        card: id16_at(part, CARD_AT),
        legs,
    })
}
