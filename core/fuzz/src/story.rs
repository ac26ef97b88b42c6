//! The "story": the ledger history in the conformance vectors (`tests/vectors/execution.json`), in
//! which every record kind both succeeds and is rejected. Targets start from any of its blocks and
//! mutate it.
//!
//! A new record kind is therefore fuzzed as soon as it has vectors.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use tallystick_core::format::limits::RESULT_BYTES;
use tallystick_core::format::{kind, object_id, u16_at, BlockView, Genesis, Id16, Key32};
use tallystick_core::kernel::{Applied, Kernel};

use crate::cast::Cast;
use crate::item::Item;
use crate::support::postings::Postings;

const VECTORS: &str = include_str!("../../../tests/vectors/execution.json");
/// The ledger state before a block of the story, or after the last block.
pub struct Moment {
    pub checkpoint: Vec<u8>,
    /// Timestamp of the story's next block, or the smallest valid one at the end.
    pub now_ns: u64,
    pub next_sequence: u64,
    /// Version of the rules in force.
    pub rules_version: u16,
    /// Number of envelopes applied so far.
    pub told: usize,
}

/// An envelope of the story.
#[derive(Clone)]
pub struct Told {
    /// Whether this is the first envelope of its block.
    pub begins_block: bool,
    /// Timestamp of its block.
    pub timestamp_ns: u64,
    pub signer: Key32,
    /// The signer's principal, or zero if the key is unknown.
    pub principal: Id16,
    pub id: Id16,
    pub valid_until_ns: u64,
    pub is_atomic: bool,
    pub items: Vec<Item>,
    pub bytes: Vec<u8>,
}

impl Told {
    /// Returns a copy with only the successful records, or with all if none succeeded.
    pub fn done(&self) -> Self {
        let mut done = self.clone();
        if done.items.iter().any(|item| item.is_done) {
            done.items.retain(|item| item.is_done);
        }
        done
    }
}

pub struct Story {
    pub genesis: Genesis,
    pub moments: Vec<Moment>,
    pub told: Vec<Told>,
    /// The postings of all its records.
    pub postings: Postings,
    /// The signers and their keys.
    pub cast: Cast,
    /// For each id, the kind of the record that created it, or would have.
    kinds: BTreeMap<Id16, u16>,
    /// The ids of each kind, in the order of the story.
    ids: BTreeMap<u16, Vec<Id16>>,
    /// The key of each channel.
    pub channel_keys: BTreeMap<Id16, Key32>,
}

/// Returns the story, loading it on first use.
pub fn story() -> &'static Story {
    static STORY: OnceLock<Story> = OnceLock::new();
    STORY.get_or_init(tell)
}

impl Story {
    /// Returns the moment at index `choice`, modulo the number of moments.
    pub fn moment(&self, choice: u16) -> &Moment {
        &self.moments[usize::from(choice) % self.moments.len()]
    }

    /// Returns the last moment at or before a sequence number.
    pub fn moment_before(&self, sequence: u64) -> &Moment {
        let behind = |moment: &Moment| moment.next_sequence <= sequence;
        let count = self.moments.partition_point(behind);
        &self.moments[count.saturating_sub(1)]
    }

    /// Restores a kernel from the snapshot of a moment.
    pub fn kernel(&self, moment: &Moment) -> Kernel {
        Kernel::restore(self.genesis.clone(), &moment.checkpoint).expect("a checkpoint of our own")
    }

    /// Returns the record kind of an id, if the id occurs in the story.
    pub fn kind_of(&self, id: &Id16) -> Option<u16> {
        self.kinds.get(id).copied()
    }

    pub fn ids_of(&self, kind: u16) -> &[Id16] {
        self.ids.get(&kind).map_or(&[], Vec::as_slice)
    }

    fn name(&mut self, kind: u16, id: Id16) {
        if self.kinds.insert(id, kind).is_none() {
            self.ids.entry(kind).or_default().push(id);
        }
    }

    fn remember(&mut self, kernel: &Kernel, timestamp_ns: u64) {
        let status = kernel.status();
        self.moments.push(Moment {
            checkpoint: kernel.checkpoint(17),
            now_ns: timestamp_ns,
            next_sequence: status.next_sequence,
            rules_version: status.rules_version,
            told: self.told.len(),
        });
    }

    fn add(&mut self, view: BlockView<'_>, applied: &Applied) {
        for (index, (envelope, outcome)) in view.envelopes().zip(&applied.envelopes).enumerate() {
            let (header, records) = (envelope.view.header(), envelope.view.records_bytes());
            let derive = |index| {
                object_id(
                    header.ledger_id(),
                    &outcome.principal,
                    &header.envelope_id(),
                    index,
                )
            };
            let is_done = |index: u32| {
                let at = (envelope.first_record + index) as usize * RESULT_BYTES;
                applied.results[at..at + 2] == [0, 0]
            };
            let items = Item::all(records, outcome.first_sequence, derive, is_done);
            for item in &items {
                let number = u16_at(&item.head, 0);
                self.name(number, item.id);
                if number == kind::CHANNEL {
                    let key = item.head[80..112].first_chunk().expect("32 bytes");
                    self.channel_keys.insert(item.id, *key);
                }
            }
            self.told.push(Told {
                begins_block: index == 0,
                timestamp_ns: view.header().timestamp_ns(),
                signer: *header.signer(),
                principal: outcome.principal,
                id: header.envelope_id(),
                valid_until_ns: header.valid_until_ns(),
                is_atomic: header.is_atomic(),
                items,
                bytes: envelope.view.bytes().to_vec(),
            });
        }
    }
}

fn tell() -> Story {
    let genesis = Genesis::parse(&fields("genesis")[0]).expect("a genesis of our own");
    let mut kernel = Kernel::new(genesis.clone());
    let mut story = Story {
        moments: Vec::new(),
        told: Vec::new(),
        postings: Postings::default(),
        cast: Cast::new(genesis.ledger_id),
        kinds: BTreeMap::new(),
        ids: BTreeMap::new(),
        channel_keys: BTreeMap::new(),
        genesis,
    };
    story.name(kind::PRINCIPAL, story.genesis.operator_principal(0));
    story.name(kind::PRINCIPAL, story.genesis.node_principal(3));
    for block in fields("data") {
        let view = BlockView::parse(&block).expect("a block of our own");
        story.remember(&kernel, view.header().timestamp_ns());
        let citations = story.postings.of(&block);
        let applied = kernel.apply_citing(&block, &citations).expect("it fits");
        story.postings.add(&block, &applied);
        story.add(view, &applied);
    }
    story.remember(&kernel, kernel.status().min_next_timestamp_ns);
    story
}

/// Returns all values of a hexadecimal field in the vectors. Expects one field per line.
fn fields(name: &str) -> Vec<Vec<u8>> {
    let begin = format!("\"{name}\": \"");
    let values = VECTORS
        .lines()
        .filter_map(|line| line.trim().strip_prefix(&begin));
    values
        .map(|value| unhex(value.trim_end_matches(['"', ','])))
        .collect()
}

fn unhex(text: &str) -> Vec<u8> {
    let digit = |byte: u8| (byte as char).to_digit(16).expect("a hexadecimal digit") as u8;
    let pairs = text.as_bytes().chunks_exact(2);
    pairs
        .map(|pair| digit(pair[0]) << 4 | digit(pair[1]))
        .collect()
}
