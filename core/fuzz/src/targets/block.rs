//! Fuzzes a leader's block, which is checked before it is appended and applied once committed.
//!
//! Input: the envelope parts to repair, the signer, the header fields to repair, then the block.
//! Its first sequence number selects the position in the story.
//!
//! Properties: the kernel applies every block that passes the check; a rejected block leaves the
//! snapshot bytes unchanged; there is a result for each record and an outcome for each envelope;
//! the invariants of semantics.md section 4 hold.

use tallystick_core::format::limits::{
    BLOCK_HEADER_BYTES, BLOCK_MAGIC, EFFECT_BYTES, FORMAT_VERSION, RESULT_BYTES,
};
use tallystick_core::format::{u16_at, u64_at, FOURTH};
use tallystick_core::verify::{check_block, BlockContext, InForce};

use crate::repair::{count, Repair};
use crate::source::Source;
use crate::story::{story, Moment, Story};
use crate::support::{SECOND_NS, SECRET};

const VERSIONS: u8 = 1;
const PLACE: u8 = 2;
const COUNTS: u8 = 4;
const LENGTH: u8 = 8;

pub fn run(data: &[u8]) {
    let mut source = Source::new(data);
    let story = story();
    let what = source.u8();
    let key = &story.cast.keys[usize::from(source.u8()) % story.cast.keys.len()];
    let header = source.u8();
    let mut block = source.rest().to_vec();
    let first_sequence = block.get(16..24).map_or(0, |bytes| u64_at(bytes, 0));
    let moment = story.moment_before(first_sequence);
    let repair = Repair {
        what,
        ledger_id: &story.genesis.ledger_id,
        key,
        id_ms: moment.now_ns / 1_000_000,
        valid_until_ns: moment.now_ns + 60 * SECOND_NS,
    };
    if block.len() > BLOCK_HEADER_BYTES {
        let (head, body) = block.split_at_mut(BLOCK_HEADER_BYTES);
        repair.message(body);
        put_right(head, body, header, moment);
    }
    judge(&block, story, moment);
}

fn put_right(head: &mut [u8], body: &[u8], what: u8, moment: &Moment) {
    if what & VERSIONS != 0 {
        head[..4].copy_from_slice(BLOCK_MAGIC);
        head[4..6].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
        head[6..8].copy_from_slice(&moment.rules_version.to_le_bytes());
        head[36..].fill(0);
    }
    if what & PLACE != 0 {
        head[8..16].copy_from_slice(&moment.now_ns.to_le_bytes());
        head[16..24].copy_from_slice(&moment.next_sequence.to_le_bytes());
    }
    if what & COUNTS != 0 {
        let (envelopes, records) = count(body);
        head[24..28].copy_from_slice(&envelopes.to_le_bytes());
        head[28..32].copy_from_slice(&records.to_le_bytes());
    }
    if what & LENGTH != 0 {
        head[32..36].copy_from_slice(&(body.len() as u32).to_le_bytes());
    }
}

fn judge(block: &[u8], story: &Story, moment: &Moment) {
    let mut kernel = story.kernel(moment);
    let context = BlockContext {
        ledger_id: &story.genesis.ledger_id,
        max_lifetime_ns: story.genesis.max_lifetime_ns,
        next_sequence: moment.next_sequence,
        min_timestamp_ns: moment.now_ns,
        rules: InForce {
            version: moment.rules_version,
            operators: &story.genesis.operators,
            quorum: story.genesis.operator_quorum,
        },
    };
    let checked = check_block(block, &context, &SECRET, 1);
    let applied = match kernel.apply_citing(block, &story.postings.of(block)) {
        Ok(applied) => applied,
        Err(why) => {
            // Only the state shows whether the operators in office have approved an upgrade.
            let is_upgrade = || u16_at(block, 6) >= FOURTH.max(moment.rules_version + 1);
            assert!(
                checked.is_err() || is_upgrade(),
                "checked, but not applied: {why}"
            );
            assert!(
                kernel.checkpoint(17) == moment.checkpoint,
                "refused, but not as it was"
            );
            return;
        }
    };
    if let Ok(checked) = checked {
        let status = kernel.status();
        assert_eq!(checked.next_sequence, status.next_sequence);
        assert_eq!(checked.min_next_timestamp_ns, status.min_next_timestamp_ns);
        assert_eq!(checked.envelope_count as usize, applied.envelopes.len());
    }
    let records: u32 = applied.envelopes.iter().map(|one| one.record_count).sum();
    assert_eq!(records, applied.record_count);
    assert_eq!(applied.results.len(), records as usize * RESULT_BYTES);
    let effects: u32 = applied.envelopes.iter().map(|one| one.effect_count).sum();
    assert_eq!(applied.effects.len(), effects as usize * EFFECT_BYTES);
    assert_eq!(kernel.verify_invariants(), Vec::<String>::new());
}
