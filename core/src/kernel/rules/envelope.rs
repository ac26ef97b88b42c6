//! Executes one envelope (semantics.md section 2).
//!
//! Checks the signer, duplicates and expiry, then executes the records either independently or
//! atomically.

use std::cell::Cell;

use super::affected_accounts;
use super::citation::Citations;
use super::dispatch::execute;
use super::effect::Effects;
use super::input::{Input, Outcome};
use super::log_leaf::result_bytes;
use super::prefetch::ReadAhead;
use super::voucher_batch::CheckedVouchers;
use crate::format::limits::RESULT_BYTES;
use crate::format::{Code, EnvelopeView, Genesis, Hash32, Heads};
use crate::history::tag;
use crate::kernel::rows::{LiveId, Slot};
use crate::kernel::state::State;

pub struct Placed<'a> {
    pub view: EnvelopeView<'a>,
    /// SHA-256 of the header, used to tell duplicates from ID conflicts.
    pub header_digest: Hash32,
    pub first_sequence: u64,
    /// Log time of the envelope's first record.
    pub timestamp_ns: u64,
    pub block_timestamp_ns: u64,
}

/// The result buffer for one envelope's records, initially all zeros (success).
pub struct Results<'a> {
    bytes: &'a mut [u8],
    /// Whether every result is still all zeros.
    is_plain: bool,
}

pub struct Verdict {
    /// `Ok` if the records were executed, else the reason why they were skipped.
    pub code: Code,
    /// Whether the envelope used up its ID.
    pub consumed: bool,
    /// The signer's principal, or `None` if the key is unknown.
    pub principal: Option<Slot>,
    /// For a duplicate or ID conflict, the original's first sequence number, else 0.
    pub original_sequence: u64,
}

pub struct Run<'a> {
    pub genesis: &'a Genesis,
    pub state: &'a mut State,
    pub effects: &'a mut Effects,
    pub vouchers: &'a CheckedVouchers,
    pub citations: &'a Citations,
    /// Number of due holds, channels and recoveries that this block may still process.
    pub sweep_budget: u32,
}

impl<'a> Results<'a> {
    pub fn new(bytes: &'a mut [u8]) -> Self {
        Self {
            bytes,
            is_plain: true,
        }
    }

    pub fn is_plain(&self) -> bool {
        self.is_plain
    }

    pub fn bytes(&self) -> &[u8] {
        self.bytes
    }

    #[cold]
    fn set(&mut self, index: u32, code: Code, detail: u32) {
        let at = index as usize * RESULT_BYTES;
        self.bytes[at..at + RESULT_BYTES].copy_from_slice(&result_bytes(Err(code), detail));
        self.is_plain = false;
    }

    fn refuse_all(&mut self, view: EnvelopeView<'_>, code: Code) {
        for (index, _, _) in Heads::new(view) {
            self.set(index, code, 0);
        }
    }
}

impl Run<'_> {
    pub fn envelope(&mut self, placed: &Placed<'_>, results: &mut Results<'_>) -> Verdict {
        self.state.gather.begin_envelope(placed.first_sequence);
        self.sweep(placed.timestamp_ns, placed.first_sequence, 0);
        let header = placed.view.header();
        let mut verdict = Verdict {
            code: Code::UnknownKey,
            consumed: false,
            principal: None,
            original_sequence: 0,
        };
        let Some(key) = self.state.keys.find(*header.signer()) else {
            results.refuse_all(placed.view, verdict.code);
            return verdict;
        };
        let principal = self.state.keys.get(key).principal;
        verdict.principal = Some(principal);
        let live_key = (principal, header.envelope_id());
        if let Some(live) = self.state.live_ids.find(live_key) {
            verdict.original_sequence = live.first_sequence;
            verdict.code = if live.header_digest == placed.header_digest {
                Code::Duplicate
            } else {
                Code::IdConflict
            };
            results.refuse_all(placed.view, verdict.code);
            affected_accounts::refused_all(
                self.state,
                placed.view,
                principal,
                self.citations,
                verdict.code,
            );
            return verdict;
        }
        self.state.insert_live_id(LiveId {
            first_sequence: placed.first_sequence,
            principal,
            record_count: placed.view.record_count(),
            block_timestamp_ns: placed.block_timestamp_ns,
            envelope_id: header.envelope_id(),
            header_digest: placed.header_digest,
        });
        verdict.consumed = true;
        if header.valid_until_ns() < placed.block_timestamp_ns {
            verdict.code = Code::Expired;
            results.refuse_all(placed.view, verdict.code);
            affected_accounts::refused_all(
                self.state,
                placed.view,
                principal,
                self.citations,
                verdict.code,
            );
            return verdict;
        }
        verdict.code = Code::Ok;
        if header.is_atomic() {
            self.execute_atomically(placed, (key, principal), results);
        } else {
            self.execute_independently(placed, (key, principal), results);
        }
        verdict
    }

    #[inline]
    fn sweep(&mut self, t: u64, sequence: u64, index: u32) {
        if self.state.next_due_ns() <= t {
            self.state.gather.at_sweep(index);
            let place = (sequence, index);
            self.state
                .sweep(t, place, &mut self.sweep_budget, self.effects);
        }
    }

    fn execute_independently(
        &mut self,
        placed: &Placed<'_>,
        signer: (Slot, Slot),
        results: &mut Results<'_>,
    ) {
        let mut ahead = ReadAhead::new(self.state, placed.view);
        for input in inputs(
            self.genesis,
            (self.vouchers, self.citations),
            placed,
            signer,
        ) {
            ahead.reach(self.state, input.index);
            if input.index > 0 {
                self.sweep(input.t, input.sequence, input.index);
            }
            let gathered = self.state.gather.len();
            let outcome = self.execute(&input);
            affected_accounts::note(self.state, &input, outcome, gathered);
            let detail = input.detail.get();
            match outcome {
                Ok(()) if detail == 0 => {}
                Ok(()) => results.set(input.index, Code::Ok, detail),
                Err(code) => results.set(input.index, code, detail),
            }
        }
    }

    #[inline]
    fn execute(&mut self, input: &Input<'_>) -> Outcome {
        let tag = tag::of_kind(input.record.kind());
        self.state.gather.at(input.index, tag);
        execute(self.state, self.effects, input)
    }

    fn execute_atomically(
        &mut self,
        placed: &Placed<'_>,
        signer: (Slot, Slot),
        results: &mut Results<'_>,
    ) {
        let (effects_before, gathered_before) = (self.effects.count(), self.state.gather.len());
        self.state.journal.begin();
        let mut ahead = ReadAhead::new(self.state, placed.view);
        let failure = inputs(
            self.genesis,
            (self.vouchers, self.citations),
            placed,
            signer,
        )
        .find_map(|input| {
            ahead.reach(self.state, input.index);
            let gathered = self.state.gather.len();
            let outcome = self.execute(&input);
            affected_accounts::note(self.state, &input, outcome, gathered);
            let detail = input.detail.get();
            if outcome.is_ok() && detail != 0 {
                results.set(input.index, Code::Ok, detail);
            }
            outcome.err().map(|code| (input.index, code, detail))
        });
        let Some((failed, code, detail)) = failure else {
            self.state.journal.commit();
            return;
        };
        self.state.roll_back();
        self.effects.truncate(effects_before);
        self.state.gather.truncate(gathered_before);
        affected_accounts::refused_all(self.state, placed.view, signer.1, self.citations, code);
        for (index, _, _) in Heads::new(placed.view) {
            if index == failed {
                results.set(index, code, detail);
            } else {
                results.set(index, Code::AtomicAborted, failed);
            }
        }
    }
}

#[inline]
fn inputs<'a>(
    genesis: &'a Genesis,
    (vouchers, citations): (&'a CheckedVouchers, &'a Citations),
    placed: &Placed<'a>,
    (key, principal): (Slot, Slot),
) -> impl Iterator<Item = Input<'a>> {
    let header = placed.view.header();
    let (sequence, t) = (placed.first_sequence, placed.timestamp_ns);
    // Cannot overflow: the block's last sequence number and timestamp were validated.
    Heads::new(placed.view).map(move |(index, record, conts)| Input {
        genesis,
        record,
        conts,
        index,
        sequence: sequence + u64::from(index),
        t: t + u64::from(index),
        signer: header.signer(),
        key,
        principal,
        envelope_id: header.envelope_id(),
        vouchers,
        citations,
        detail: Cell::new(0),
    })
}
