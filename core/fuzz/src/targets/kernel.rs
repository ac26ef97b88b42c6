//! Fuzzes the kernel with variations of the story in the conformance vectors.
//!
//! Input: two bytes for the starting point in the story, then a program with eight bytes per step.
//! All zeros replay the story unchanged. Other steps send an envelope out of order, again or from
//! another signer, mutate a field of its last records, advance time, restart from a snapshot, or
//! send a corrupt block (`retell`, `change`).
//!
//! Properties: no panic; the invariants of semantics.md section 4 hold after each block; a rejected
//! block changes nothing; a failed ATOMIC envelope leaves all lasting rows unchanged; a kernel
//! restored from a snapshot gives the same results for every later block as the original.
//!
//! If `TALLYSTICK_BLOCKS` names a file, the blocks of each input are also written there, for
//! `tests/fuzz/compare.py` to check against the specification.

mod change;
mod retell;

use std::collections::BTreeMap;
use std::env;
use std::fs::OpenOptions;
use std::io::Write;

use tallystick_core::format::limits::RESULT_BYTES;
use tallystick_core::format::{kind, table, u16_at, u32_at, Code, Id16, Key32};
use tallystick_core::kernel::{cited_sequences, Applied, Kernel};

use crate::item::Item;
use crate::ledger::{write_block, Envelope};
use crate::source::Source;
use crate::story::{story, Moment, Story};
use crate::support::postings::Postings;
use crate::support::SECOND_NS;

const MAX_STEPS: usize = 160;
/// Larger blocks are slower and add no coverage.
const MAX_BLOCK_RECORDS: usize = 400;
const WAITS_NS: [u64; 8] = [
    0,
    1,
    SECOND_NS,
    25 * SECOND_NS,
    101 * SECOND_NS,
    3_601 * SECOND_NS,
    86_401 * SECOND_NS,
    400 * 86_400 * SECOND_NS,
];
/// Environment variable that names an optional file to write the blocks to.
const BLOCKS_VARIABLE: &str = "TALLYSTICK_BLOCKS";

/// An envelope to be sent.
#[derive(Clone)]
struct Draft {
    signer: Key32,
    principal: Id16,
    id: Id16,
    valid_until_ns: u64,
    is_atomic: bool,
    items: Vec<Item>,
}

impl Draft {
    fn envelope(&self) -> Envelope {
        let mut records = Vec::new();
        self.items.iter().for_each(|item| item.write(&mut records));
        Envelope {
            key: self.signer,
            id: self.id,
            valid_until_ns: self.valid_until_ns,
            atomic: self.is_atomic,
            records,
        }
    }
}

struct Machine {
    story: &'static Story,
    kernel: Kernel,
    /// A kernel restored from a snapshot, which gets every later block too.
    twin: Option<Kernel>,
    now_ns: u64,
    /// Index of the story's next envelope.
    next: usize,
    /// Index of the first story envelope that has not been sent yet.
    first_untold: usize,
    drafts: Vec<Draft>,
    sent: Vec<Draft>,
    made: u64,
    /// Maps the story's ids and sequence numbers to those of their re-created copies.
    renamed: BTreeMap<Id16, Id16>,
    renumbered: BTreeMap<u64, u64>,
    postings: Postings,
    first_sequence: u64,
    blocks: Vec<Vec<u8>>,
}

pub fn run(data: &[u8]) {
    let mut source = Source::new(data);
    let start = source.u16();
    let mut machine = Machine::new(story().moment(start));
    for _ in 0..MAX_STEPS {
        if source.is_empty() {
            break;
        }
        machine.step(source.array());
    }
    machine.end_block(0);
    machine.write_down(start);
}

/// Replays `envelopes` envelopes of the story from `start`, and returns the state digest.
#[cfg(test)]
pub fn told_on(start: u16, envelopes: usize) -> [u8; 32] {
    let mut machine = Machine::new(story().moment(start));
    (0..envelopes).for_each(|_| machine.step([0; 8]));
    machine.end_block(0);
    machine.kernel.state_digest()
}

impl Machine {
    fn new(moment: &Moment) -> Self {
        let story = story();
        Self {
            story,
            kernel: story.kernel(moment),
            twin: None,
            now_ns: moment.now_ns,
            next: moment.told,
            first_untold: moment.told,
            drafts: Vec::new(),
            sent: Vec::new(),
            made: 0,
            renamed: BTreeMap::new(),
            renumbered: BTreeMap::new(),
            postings: Postings::default(),
            first_sequence: moment.next_sequence,
            blocks: Vec::new(),
        }
    }

    fn step(&mut self, step: [u8; 8]) {
        match step[0] {
            0..=95 => self.retell(step),
            96..=207 => self.change(step),
            208..=227 => self.end_block(WAITS_NS[usize::from(step[1]) % WAITS_NS.len()]),
            228..=235 => {
                self.end_block(0);
                self.twin = Some(self.restored());
            }
            236..=243 => self.repeat(step[1]),
            _ => self.hostile_block(step),
        }
    }

    fn restored(&self) -> Kernel {
        let checkpoint = self.kernel.checkpoint(3);
        let genesis = self.story.genesis.clone();
        let kernel = Kernel::restore(genesis, &checkpoint).expect("a checkpoint of our own");
        assert!(kernel.checkpoint(3) == checkpoint);
        kernel
    }

    /// Resends an earlier envelope unchanged.
    fn repeat(&mut self, which: u8) {
        let count = self.sent.len().max(1);
        if let Some(draft) = self.sent.get(usize::from(which) % count) {
            let draft = draft.clone();
            self.add(draft);
        }
    }

    fn add(&mut self, draft: Draft) {
        let records = |draft: &Draft| draft.items.iter().map(Item::count).sum::<usize>();
        let before: usize = self.drafts.iter().map(records).sum();
        if before + records(&draft) <= MAX_BLOCK_RECORDS {
            self.drafts.push(draft);
        }
    }

    fn end_block(&mut self, wait_ns: u64) {
        let drafts = std::mem::take(&mut self.drafts);
        if !drafts.is_empty() {
            let block = self.block(&drafts);
            let is_one_atomic = drafts.len() == 1 && drafts[0].is_atomic;
            if let Some(applied) = self.apply(&block, is_one_atomic) {
                self.remember(&drafts, &applied);
            }
            self.sent.extend(drafts);
        }
        let least = self.kernel.status().min_next_timestamp_ns;
        self.now_ns = self.now_ns.saturating_add(wait_ns).max(least);
    }

    /// Builds the next block from the drafts.
    fn block(&self, drafts: &[Draft]) -> Vec<u8> {
        let envelopes: Vec<Envelope> = drafts.iter().map(Draft::envelope).collect();
        write_block(&self.kernel, self.now_ns, &envelopes)
    }

    /// Returns the postings that a block cites, from the story or from later blocks.
    fn citations(&self, block: &[u8]) -> Vec<u8> {
        let find = |sequence: u64| {
            let is_told = sequence < self.first_sequence;
            let postings = if is_told {
                &self.story.postings
            } else {
                &self.postings
            };
            postings.find(sequence)
        };
        cited_sequences(block).into_iter().flat_map(find).collect()
    }

    fn apply(&mut self, block: &[u8], is_one_atomic: bool) -> Option<Applied> {
        let swept = is_one_atomic.then(|| self.rows_when_swept());
        let rules_version = self.kernel.status().rules_version;
        let citations = self.citations(block);
        self.blocks.push(block.to_vec());
        let Ok(applied) = self.kernel.apply_citing(block, &citations) else {
            self.expect_unchanged(block, &citations);
            return None;
        };
        assert_eq!(self.kernel.verify_invariants(), Vec::<String>::new());
        if let Some(twin) = &mut self.twin {
            let again = twin.apply_citing(block, &citations);
            assert_eq!(again.as_ref(), Ok(&applied), "restored, so another");
            assert_eq!(twin.state_digest(), self.kernel.state_digest());
        }
        check_answer(&applied);
        let is_aborted = codes(&applied).any(|code| code == Code::AtomicAborted);
        if let (Some(rows), true) = (swept, is_aborted) {
            // The block itself upgrades the rules, which adds the membership table.
            let changed_over = self.kernel.status().rules_version != rules_version;
            let is_as_before = rows == lasting_rows(&self.kernel);
            assert!(changed_over || is_as_before, "aborted, but left a trace");
        }
        self.postings.add(block, &applied);
        Some(applied)
    }

    /// Returns the rows left after sweeping and pruning, which run before a block's envelopes.
    fn rows_when_swept(&self) -> Vec<u8> {
        let tick = self.story.told.iter().find(|told| {
            let is_tick = |item: &Item| item.kind() == kind::TICK;
            told.items.len() == 1 && told.items.iter().all(is_tick)
        });
        let told = tick.expect("a tick of its own is in the story");
        let draft = self.draft_of(told, told.signer, told.principal, self.fresh_id(0xff));
        let mut other = self.restored();
        let _ = other.apply(&self.block(&[draft]));
        lasting_rows(&other)
    }

    fn expect_unchanged(&mut self, block: &[u8], citations: &[u8]) {
        let digest = self.kernel.state_digest();
        assert!(self.kernel.apply_citing(block, citations).is_err());
        assert_eq!(
            self.kernel.state_digest(),
            digest,
            "refused, but not as it was"
        );
    }

    /// Applies a block with one corrupted byte.
    fn hostile_block(&mut self, step: [u8; 8]) {
        let drafts = std::mem::take(&mut self.drafts);
        let Some(draft) = drafts.first().or(self.sent.last()) else {
            return;
        };
        let mut block = self.block(std::slice::from_ref(draft));
        let at = usize::from(u16::from_le_bytes([step[5], step[6]])) % block.len();
        block[at] ^= step[7];
        self.apply(&block, false);
        self.now_ns = self.now_ns.max(self.kernel.status().min_next_timestamp_ns);
    }

    fn write_down(&self, start: u16) {
        let Some(path) = env::var_os(BLOCKS_VARIABLE) else {
            return;
        };
        let hex = |block: &Vec<u8>| block.iter().map(|byte| format!("{byte:02x}")).collect();
        let blocks: Vec<String> = self.blocks.iter().map(hex).collect();
        let place = usize::from(start) % self.story.moments.len();
        let file = OpenOptions::new().create(true).append(true).open(path);
        let line = format!("{place} {}\n", blocks.join(" "));
        let written = file.and_then(|mut file| file.write_all(line.as_bytes()));
        written.expect("the blocks can be written down");
    }
}

fn codes(applied: &Applied) -> impl Iterator<Item = Code> + '_ {
    let results = applied.results.chunks_exact(RESULT_BYTES);
    results.map(|result| Code::from_u16(u16_at(result, 0)).expect("a code of the format"))
}

fn check_answer(applied: &Applied) {
    let records: u32 = applied.envelopes.iter().map(|one| one.record_count).sum();
    assert_eq!(records, applied.record_count);
    assert_eq!(applied.results.len(), records as usize * RESULT_BYTES);
    let is_plain = applied.effects.is_empty() && codes(applied).all(|code| code == Code::Ok);
    assert_eq!(applied.plain, is_plain);
    for code in codes(applied) {
        assert!(
            code == Code::Ok || code.value() >= 64,
            "{code:?} in the ledger"
        );
    }
    let consumed = applied.envelopes.iter().filter(|one| one.consumed);
    for envelope in consumed {
        assert!(matches!(envelope.code, Code::Ok | Code::Expired));
    }
}

/// Returns all rows except the ledger and live id rows, which every envelope changes, and the rules
/// rows, which the block changes.
fn lasting_rows(kernel: &Kernel) -> Vec<u8> {
    let rows = kernel.state_rows();
    let (mut rest, mut out) = (&rows[..], Vec::new());
    while !rest.is_empty() {
        let length = 8 + u32_at(rest, 4) as usize;
        if !matches!(
            u16_at(rest, 0),
            table::LEDGER | table::LIVE_ID | table::RULES | table::CHANGE_OVER
        ) {
            out.extend_from_slice(&rest[..length]);
        }
        rest = &rest[length..];
    }
    out
}
