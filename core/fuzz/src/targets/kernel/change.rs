//! Mutates one field of a pending envelope.

use tallystick_core::format::{u64_at, Id16};

use super::{Machine, WAITS_NS};
use crate::item::{Item, Record};
use crate::source::Source;
use crate::support::public_key;

/// Number of 8-byte words in a head after its kind, flags and counts.
const HEAD_WORDS: usize = 14;
/// Offsets of the flags, and of the bytes between the CONT count and the fields.
const SMALL_FIELDS: [usize; 4] = [2, 3, 6, 7];

impl Machine {
    /// Applies a step `[op, item, word, how, what, which, _, _]` to the latest envelope.
    pub(super) fn change(&mut self, step: [u8; 8]) {
        let [_, which, word, how, ..] = step;
        let Some(mut draft) = self.drafts.pop() else {
            return;
        };
        let count = draft.items.len();
        let item = &mut draft.items[usize::from(which) % count];
        let words = 1 + HEAD_WORDS + item.content.len() / 8;
        match usize::from(word) % words {
            0 => item.head[SMALL_FIELDS[usize::from(how) % 4]] ^= step[4],
            number => {
                let value = self.value(item, number, how, Source::new(&step[4..]));
                write(item, number, &value);
            }
        }
        self.seal(item);
        self.drafts.push(draft);
    }

    /// Chooses a new value for a field.
    fn value(&self, item: &Item, word: usize, how: u8, mut choice: Source<'_>) -> Vec<u8> {
        let before = read(item, word);
        match how % 10 {
            0..=2 => self.other_id(&before, choice.u8(), choice.u8()).to_vec(),
            3 => amount(choice.u8()).to_le_bytes().to_vec(),
            4 => {
                let wait_ns = choice.one_of(&WAITS_NS);
                let moment = self.now_ns.saturating_add(wait_ns);
                let moment = moment.saturating_add(u64::from(choice.u8()));
                moment.saturating_sub(128).to_le_bytes().to_vec()
            }
            5 => vec![before[0] ^ choice.u8(), before[1] ^ choice.u8()],
            6 => u64::from(choice.u16()).to_le_bytes().to_vec(),
            7 => {
                let keys = &self.story.cast.keys;
                public_key(&keys[usize::from(choice.u8()) % keys.len()]).to_vec()
            }
            8 => {
                let more = i64::from(choice.u8() as i8) as u64;
                u64_at(&before, 0).wrapping_add(more).to_le_bytes().to_vec()
            }
            _ => {
                let next = self.kernel.status().next_sequence;
                next.saturating_sub(u64::from(choice.u8()))
                    .to_le_bytes()
                    .to_vec()
            }
        }
    }

    /// Returns another id of the same kind as `id`, or of any kind if `id` is unknown.
    fn other_id(&self, id: &Id16, low: u8, high: u8) -> Id16 {
        let before = self.renamed.iter().find(|(_, now)| *now == id);
        let kind = self.story.kind_of(before.map_or(id, |(before, _)| before));
        let kind = kind.unwrap_or_else(|| {
            let told = &self.story.told;
            told[usize::from(low) % told.len()].items[0].kind()
        });
        let ids = self.story.ids_of(kind);
        let choice = usize::from(u16::from_le_bytes([low, high & 0x7f]));
        let chosen = ids
            .get(choice % ids.len().max(1))
            .copied()
            .unwrap_or_default();
        match self.renamed.get(&chosen) {
            Some(now) if high < 0x80 => *now,
            _ => chosen,
        }
    }
}

/// Picks an amount: small, near typical balances, or at the 64-bit and 128-bit limits.
fn amount(choice: u8) -> u128 {
    match choice {
        0..=127 => u128::from(choice),
        128..=191 => u128::from(choice - 128) * 20,
        192..=207 => u128::MAX - u128::from(choice - 192),
        208..=223 => (u128::MAX / 2) + u128::from(choice - 208),
        224..=239 => u128::from(u64::MAX) + u128::from(choice - 224),
        _ => 1_000 + u128::from(choice - 240),
    }
}

/// Reads 16 bytes starting at a word.
fn read(item: &Item, word: usize) -> Id16 {
    let (bytes, at) = match word.checked_sub(1 + HEAD_WORDS) {
        None => (&item.head[..], 8 * word),
        Some(word) => (&item.content[..], 8 * word),
    };
    let mut out = [0; 16];
    let end = bytes.len().min(at + 16);
    out[..end - at].copy_from_slice(&bytes[at..end]);
    out
}

fn write(item: &mut Item, word: usize, value: &[u8]) {
    let (bytes, at) = match word.checked_sub(1 + HEAD_WORDS) {
        None => (&mut item.head[..], 8 * word),
        Some(word) => (&mut item.content[..], 8 * word),
    };
    let end = bytes.len().min(at + value.len());
    bytes[at..end].copy_from_slice(&value[..end - at]);
}

/// Checks `HEAD_WORDS` against the record size.
const _: () = assert!(8 * (1 + HEAD_WORDS) == std::mem::size_of::<Record>() - 8);
