//! Stateless validation of a block before it is appended (format.md section 8).
//!
//! Because it uses no ledger state, a lagging node never rejects a valid block.

use super::envelopes::verify_envelopes;
use super::InForce;
use crate::format::limits::ID_FUTURE_TOLERANCE_NS;
use crate::format::{check_record_structure, BlockView, Code, EnvelopeView, Hash32, Refusal};

#[derive(Debug, Clone, Copy)]
pub struct BlockContext<'a> {
    pub ledger_id: &'a Hash32,
    /// Maximum envelope lifetime, from the genesis.
    pub max_lifetime_ns: u64,
    /// The sequence number that the block must start with.
    pub next_sequence: u64,
    /// The earliest timestamp that the block may have.
    pub min_timestamp_ns: u64,
    /// The previous block's rules version and the operators who can approve an upgrade.
    pub rules: InForce<'a>,
}

/// The counts of a valid block and the log position after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckedBlock {
    /// Number of records, including CONT records.
    pub record_count: u32,
    pub envelope_count: u32,
    pub next_sequence: u64,
    pub min_next_timestamp_ns: u64,
    /// Number of signatures verified, including proofs of possession.
    pub signatures: u64,
}

/// Validates a block's structure, log position, timestamps and signatures.
///
/// `secret` is as for [`verify_envelopes`].
///
/// # Errors
/// `MALFORMED` (layout or log position), `WRONG_LEDGER`, `BAD_ID_TIME`, `ID_IN_FUTURE`,
/// `BAD_SIGNATURE`, `BAD_ROOT`, `BAD_KEY` or `BAD_POSSESSION`. The detail identifies the envelope.
pub fn check_block(
    block: &[u8],
    context: &BlockContext<'_>,
    secret: &[u8; 32],
    threads: usize,
) -> Result<CheckedBlock, Refusal> {
    let view = BlockView::parse(block)?;
    let header = view.header();
    if header.first_sequence() != context.next_sequence {
        return Err(Refusal::malformed(format!(
            "block starts at sequence number {}, expected {}",
            header.first_sequence(),
            context.next_sequence
        )));
    }
    if header.timestamp_ns() < context.min_timestamp_ns {
        return Err(Refusal::malformed(format!(
            "block timestamp {} is before the minimum of {}",
            header.timestamp_ns(),
            context.min_timestamp_ns
        )));
    }
    if !context.rules.allow(view, context.ledger_id) {
        return Err(Refusal::malformed(format!(
            "block uses rules version {}, but the log is at version {}",
            header.rules_version(),
            context.rules.version
        )));
    }
    let envelopes: Vec<EnvelopeView<'_>> = view.envelopes().map(|entry| entry.view).collect();
    for (index, envelope) in envelopes.iter().enumerate() {
        check_record_structure(*envelope).map_err(|refusal| at_envelope(index, refusal))?;
    }
    for (index, envelope) in envelopes.iter().enumerate() {
        check_times(*envelope, context, header.timestamp_ns())
            .map_err(|refusal| at_envelope(index, refusal))?;
    }
    let verdicts = verify_envelopes(&envelopes, context.ledger_id, secret, threads);
    for (index, refusal) in verdicts.refusals.into_iter().enumerate() {
        if let Some(refusal) = refusal {
            return Err(at_envelope(index, refusal));
        }
    }
    // `BlockView` has already ruled out overflow.
    let overflow = || Refusal::malformed("sequence number or timestamp overflows 64 bits");
    Ok(CheckedBlock {
        record_count: header.record_count(),
        envelope_count: header.envelope_count(),
        next_sequence: header.next_sequence().ok_or_else(overflow)?,
        min_next_timestamp_ns: header.min_next_timestamp_ns().ok_or_else(overflow)?,
        signatures: verdicts.signatures,
    })
}

fn check_times(
    envelope: EnvelopeView<'_>,
    context: &BlockContext<'_>,
    timestamp_ns: u64,
) -> Result<(), Refusal> {
    envelope.check_binding(context.ledger_id, context.max_lifetime_ns)?;
    if envelope.header().id_time_ns() > timestamp_ns.saturating_add(ID_FUTURE_TOLERANCE_NS) {
        let why = "envelope ID timestamp is more than 5 s after the block's timestamp";
        return Err(Refusal::new(Code::IdInFuture, why));
    }
    Ok(())
}

fn at_envelope(index: usize, refusal: Refusal) -> Refusal {
    Refusal::new(
        refusal.code,
        format!("envelope {index}: {}", refusal.detail),
    )
}
