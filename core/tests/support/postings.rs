//! Postings of a log's records, for blocks that cite them (format.md section 8). A real node looks
//! these up in its store.

use std::collections::BTreeMap;

use tallystick_core::format::limits::{CITATION_BYTES, EFFECT_BYTES, RECORD_BYTES, RESULT_BYTES};
use tallystick_core::format::{kind, u128_at, u16_at, u32_at, BlockView, ZERO_ID};
use tallystick_core::kernel::{cited_sequences, Applied};

type Citation = [u8; CITATION_BYTES];

const CAPTURE: u16 = 1;
const VOUCHER: u16 = 4;
const METER: u16 = 6;
const PAY_CLAIM: u16 = 18;
/// Offsets of a citation's amount, and of the share that grants paid.
const AMOUNT_AT: usize = 48;
const LEGS_AT: usize = 64;
const LEG_BYTES: usize = 32;
const CARD_AT: usize = 192;

/// Citations by sequence number.
#[derive(Debug, Clone, Default)]
pub struct Postings(BTreeMap<u64, Citation>);

impl Postings {
    /// Stores the postings of a block's records.
    pub fn add(&mut self, block: &[u8], applied: &Applied) {
        let view = BlockView::parse(block).expect("it was applied");
        let mut effects = applied.effects.chunks_exact(EFFECT_BYTES);
        for (envelope, outcome) in view.envelopes().zip(&applied.envelopes) {
            let place = |index: usize| {
                let (first, began) = (outcome.first_sequence, outcome.timestamp_ns);
                (first + index as u64, began + index as u64)
            };
            let records = envelope.view.records_bytes().chunks_exact(RECORD_BYTES);
            for (index, record) in records.enumerate() {
                let at = (place(index).0 - applied.first_sequence) as usize * RESULT_BYTES;
                let is_ok = u16_at(&applied.results, at) == 0;
                if is_ok && u16_at(record, 0) == kind::TRANSFER && u16_at(record, 4) == 0 {
                    self.moved(place(index))[16..LEGS_AT].copy_from_slice(&record[8..56]);
                }
            }
            for effect in effects.by_ref().take(outcome.effect_count as usize) {
                self.add_effect(place(u32_at(effect, 4) as usize), effect);
            }
        }
    }

    /// Returns a record's postings so far, initially empty.
    fn moved(&mut self, (sequence, timestamp_ns): (u64, u64)) -> &mut Citation {
        self.0.entry(sequence).or_insert_with(|| {
            let mut citation = nothing(sequence);
            citation[8..16].copy_from_slice(&timestamp_ns.to_le_bytes());
            citation
        })
    }

    fn add_effect(&mut self, place: (u64, u64), effect: &[u8]) {
        let cause = u16_at(effect, 0);
        if !matches!(cause, CAPTURE | VOUCHER | METER | PAY_CLAIM) {
            return;
        }
        let citation = self.moved(place);
        let total = u128_at(citation, AMOUNT_AT) + u128_at(effect, 40);
        citation[AMOUNT_AT..LEGS_AT].copy_from_slice(&total.to_le_bytes());
        let is_granted = matches!(cause, CAPTURE | METER) && effect[88..104] != ZERO_ID;
        if is_granted {
            let mut legs = citation[LEGS_AT..CARD_AT].chunks_exact_mut(LEG_BYTES);
            let free = legs.find(|leg| leg[..16] == ZERO_ID);
            let leg = free.expect("at most four grants pay");
            leg[..16].copy_from_slice(&effect[88..104]);
            leg[16..].copy_from_slice(&effect[40..56]);
        } else {
            citation[16..AMOUNT_AT].copy_from_slice(&effect[8..40]);
            citation[CARD_AT..].copy_from_slice(&effect[72..88]);
        }
    }

    /// Returns the citations for a block that follows all added blocks.
    pub fn of(&self, block: &[u8]) -> Vec<u8> {
        let cited = cited_sequences(block).into_iter();
        cited.flat_map(|sequence| self.find(sequence)).collect()
    }

    /// Returns the postings of a record.
    pub fn find(&self, sequence: u64) -> Citation {
        let found = self.0.get(&sequence).copied();
        let moved = found.filter(|citation| u128_at(citation, AMOUNT_AT) != 0);
        moved.unwrap_or_else(|| nothing(sequence))
    }
}

fn nothing(sequence: u64) -> Citation {
    let mut citation = [0; CITATION_BYTES];
    citation[..8].copy_from_slice(&sequence.to_le_bytes());
    citation
}
