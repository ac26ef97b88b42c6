//! Replays envelopes of the story at other positions.
//!
//! An envelope that the story has not reached yet keeps its id, so zeros replay the story
//! unchanged. Any other envelope gets a new id. The objects that it creates then get new ids too,
//! and later references to them are rewritten. Timestamps shift with the clock.

use std::collections::BTreeMap;

use tallystick_core::format::limits::{POSITIONS_PREFIX, RESULT_BYTES};
use tallystick_core::format::{
    id16_at, kind, object_id, sha256, table, u64_at, Hash32, Id16, Key32, ZERO_ID,
};
use tallystick_core::kernel::Applied;
use tallystick_core::tree;

use super::{Draft, Machine};
use crate::item::{Item, Record};
use crate::story::Told;
use crate::support::{public_key, SECOND_NS};

/// Values this close to an envelope's timestamp are treated as times, and shift with it.
const TIMES_NS: u64 = 500 * 86_400 * SECOND_NS;
/// Size of a card line, as hashed into the card's root.
const LINE_BYTES: usize = 184;

// Option flags of a replay step.
const IN_THE_SAME_BLOCK: u8 = 1;
const OTHERWISE_ATOMIC: u8 = 2;
const BY_ITS_OLD_ID: u8 = 4;
const OF_THE_OLD_OBJECTS: u8 = 8;
const BY_ANOTHER_SIGNER: u8 = 16;
const JOINED: u8 = 32;
/// Omits records that failed in the story, which would abort an ATOMIC envelope early.
const ONLY_WHAT_WAS_DONE: u8 = 64;
/// Appends a failing record, so that an ATOMIC envelope rolls everything back.
const FAILING_AT_ITS_END: u8 = 128;
/// An envelope with this many heads accepts no more merged records.
const MAX_JOINED: usize = 40;

impl Machine {
    /// Runs a step `[op, jump, index, index, how, signer, _, _]`: the next envelope, or any on a
    /// jump.
    pub(super) fn retell(&mut self, step: [u8; 8]) {
        let [_, jump, low, high, how, who, _, _] = step;
        let count = self.story.told.len();
        let index = match jump {
            0 => self.next % count,
            _ => usize::from(u16::from_le_bytes([low, high])) % count,
        };
        let done;
        let mut told = &self.story.told[index];
        if how & ONLY_WHAT_WAS_DONE != 0 {
            done = told.done();
            told = &done;
        }
        if how & IN_THE_SAME_BLOCK == 0 && told.begins_block {
            self.begin_block(index, jump == 0);
        }
        self.next = index + 1;
        let (signer, principal) = self.signer(told, how, who);
        let is_due = jump == 0 && index >= self.first_untold;
        let id = if is_due || how & BY_ITS_OLD_ID != 0 {
            told.id
        } else {
            self.made += 1;
            self.fresh_id(self.made)
        };
        if is_due {
            self.first_untold = index + 1;
        }
        let mut draft = self.draft_of(told, signer, principal, id);
        draft.is_atomic ^= how & OTHERWISE_ATOMIC != 0;
        if how & OF_THE_OLD_OBJECTS == 0 {
            self.translate(told, &mut draft);
        }
        if how & FAILING_AT_ITS_END != 0 {
            draft.items.push(Item::failing());
        }
        match self.drafts.last_mut() {
            Some(last) if how & JOINED != 0 && last.items.len() < MAX_JOINED => {
                last.items.extend(draft.items);
            }
            _ => self.add(draft),
        }
    }

    /// Ends the current block. When replaying in order, advances time as the story does.
    fn begin_block(&mut self, index: usize, is_told_on: bool) {
        let began_ns = self.now_ns;
        let is_first = self.drafts.is_empty() && self.blocks.is_empty();
        self.end_block(0);
        if let (true, false, Some(before)) = (is_told_on, is_first, index.checked_sub(1)) {
            let told = &self.story.told;
            let past_ns = told[index].timestamp_ns - told[before].timestamp_ns;
            self.now_ns = self.now_ns.max(began_ns.saturating_add(past_ns));
        }
    }

    fn signer(&self, told: &Told, how: u8, who: u8) -> (Key32, Id16) {
        if how & BY_ANOTHER_SIGNER == 0 {
            return (told.signer, told.principal);
        }
        let keys = &self.story.cast.keys;
        let key = public_key(&keys[usize::from(who) % keys.len()]);
        let row = self.kernel.row(table::KEY, &key);
        (key, row.map_or(ZERO_ID, |row| id16_at(&row, 32)))
    }

    /// Returns a new id with the current time.
    pub(super) fn fresh_id(&self, number: u64) -> Id16 {
        let milliseconds = u128::from(self.now_ns / 1_000_000);
        ((milliseconds << 80) | u128::from(number)).to_le_bytes()
    }

    /// Returns a story envelope as if it were sent now.
    pub(super) fn draft_of(&self, told: &Told, signer: Key32, principal: Id16, id: Id16) -> Draft {
        Draft {
            signer,
            principal,
            id,
            valid_until_ns: moved(told.valid_until_ns, told.timestamp_ns, self.now_ns),
            is_atomic: told.is_atomic,
            items: told.items.clone(),
        }
    }

    /// Rewrites the records to refer to the current objects and times.
    fn translate(&mut self, told: &Told, draft: &mut Draft) {
        let mut names = self.renamed.clone();
        for (item, id) in told.items.iter().zip(self.derived(draft)) {
            names.insert(item.id, id);
        }
        for (item, before) in draft.items.iter_mut().zip(&told.items) {
            translate_item(item, &names, (told.timestamp_ns, self.now_ns));
            if matches!(item.kind(), kind::REFUND..=kind::REPRICE) {
                if let Some(cited) = self.renumbered.get(&u64_at(&item.head, 8)) {
                    item.head[8..16].copy_from_slice(&cited.to_le_bytes());
                }
            }
            if (item.head, &item.content) == (before.head, &before.content) {
                continue;
            }
            if item.kind() == kind::CARD && before.head[40..72] == self.lines_root(before, None) {
                let root = self.lines_root(before, Some(&names));
                item.head[40..72].copy_from_slice(&root);
            }
            self.seal(item);
            if let (Some(old), Some(new)) = (before.quote_id(), item.quote_id()) {
                names.insert(old, new);
                self.renamed.insert(old, new);
            }
        }
    }

    /// Returns the Merkle root of a card's lines in the story, with ids mapped by `names`.
    fn lines_root(&self, card: &Item, names: Option<&BTreeMap<Id16, Id16>>) -> Hash32 {
        let items = self.story.told.iter().flat_map(|told| &told.items);
        let is_line = |item: &&Item| item.kind() == kind::PRICE && item.head[8..24] == card.id;
        let mut leaves = Vec::new();
        for line in items.filter(is_line) {
            let mut line = line.clone();
            if let Some(names) = names {
                translate_item(&mut line, names, (0, 0));
            }
            leaves.extend_from_slice(&line.head[..80]);
            leaves.extend_from_slice(&line.content);
        }
        tree::root(&leaves, LINE_BYTES)
    }

    /// Returns the derived id of each record in an envelope.
    fn derived<'a>(&'a self, draft: &'a Draft) -> impl Iterator<Item = Id16> + 'a {
        let ledger_id = &self.story.genesis.ledger_id;
        draft.items.iter().scan(0, move |index, item| {
            let id = object_id(ledger_id, &draft.principal, &draft.id, *index);
            *index += item.count() as u32;
            Some(id)
        })
    }

    /// Records the new id and sequence number of each successful record.
    pub(super) fn remember(&mut self, drafts: &[Draft], applied: &Applied) {
        let mut sequence = applied.first_sequence;
        for draft in drafts {
            let derived: Vec<Id16> = self.derived(draft).collect();
            for (item, id) in draft.items.iter().zip(derived) {
                let at = (sequence - applied.first_sequence) as usize * RESULT_BYTES;
                if applied.results[at..at + 2] == [0, 0] {
                    self.renamed.insert(item.id, id);
                    self.renumbered.insert(item.sequence, sequence);
                }
                sequence += item.count() as u64;
            }
        }
    }

    /// Recomputes an item's signatures and hashes after a mutation.
    pub(super) fn seal(&self, item: &mut Item) {
        match item.kind() {
            kind::VOUCHER => {
                let channel = id16_at(&item.head, 8);
                let renamed = self.renamed.iter().find(|(_, now)| **now == channel);
                let first = renamed.map_or(&channel, |(before, _)| before);
                item.sign_voucher(&self.story.cast, self.story.channel_keys.get(first));
            }
            kind::SETTLE => {
                let hash = self.positions_hash(&item.head);
                item.head[40..72].copy_from_slice(&hash);
            }
            _ => item.seal(&self.story.cast),
        }
    }

    /// Returns the hash of the closed window's positions that a SETTLE must contain.
    fn positions_hash(&self, head: &Record) -> Hash32 {
        let view = self.kernel.netting_view(id16_at(head, 8), None, None);
        let closed = view.map_or(Vec::new(), |view| view.closed);
        let place = [&self.story.genesis.ledger_id, &head[8..32]].concat();
        sha256(&[POSITIONS_PREFIX, &place, &closed].concat())
    }
}

/// Replaces ids, and shifts timestamps from `then_ns` to `now_ns`.
fn translate_item(item: &mut Item, names: &BTreeMap<Id16, Id16>, (then_ns, now_ns): (u64, u64)) {
    let content = item.content.len();
    for (bytes, end) in [(&mut item.head[8..], 112), (&mut item.content[..], content)] {
        for at in (0..end.saturating_sub(15)).step_by(8) {
            if let Some(id) = names.get(&id16_at(bytes, at)) {
                bytes[at..at + 16].copy_from_slice(id);
            }
        }
        for word in bytes[..end].chunks_exact_mut(8) {
            let moment = moved(u64_at(word, 0), then_ns, now_ns);
            word.copy_from_slice(&moment.to_le_bytes());
        }
    }
}

/// Shifts a timestamp near `then_ns` by `now_ns - then_ns`. Other values are unchanged.
fn moved(moment_ns: u64, then_ns: u64, now_ns: u64) -> u64 {
    if then_ns == now_ns || moment_ns.abs_diff(then_ns) > TIMES_NS {
        return moment_ns;
    }
    let moment = i128::from(moment_ns) - i128::from(then_ns) + i128::from(now_ns);
    u64::try_from(moment).unwrap_or(moment_ns)
}
