//! Fuzzes admission: client envelopes are screened, verified and put into a block.
//!
//! Input: the parts to repair, the signer, the id's offset from "now" in ms, the position in the
//! story, then the message.
//!
//! Properties: the entries cover the message without gaps; verification never changes a code from
//! screening; results do not depend on threads or on other messages in the call; and the admitted
//! envelopes form a block that every follower accepts and the kernel applies.

use tallystick_core::admission::Admission;
use tallystick_core::format::limits::MAX_ENVELOPE_BYTES;
use tallystick_core::format::{write_block_header, Code};
use tallystick_core::kernel::Kernel;
use tallystick_core::verify::{check_block, BlockContext, InForce};

use crate::repair::Repair;
use crate::source::Source;
use crate::story::story;
use crate::support::{SECOND_NS, SECRET};

pub fn run(data: &[u8]) {
    let mut source = Source::new(data);
    let story = story();
    let what = source.u8();
    let key = &story.cast.keys[usize::from(source.u8()) % story.cast.keys.len()];
    let late_ms = u64::from(source.u16());
    let moment = story.moment(source.u16());
    let (kernel, now_ns) = (story.kernel(moment), moment.now_ns);
    let repair = Repair {
        what,
        ledger_id: &story.genesis.ledger_id,
        key,
        id_ms: now_ns / 1_000_000 + late_ms,
        valid_until_ns: now_ns + 60 * SECOND_NS,
    };
    let mut message = source.rest().to_vec();
    repair.message(&mut message);

    let mut alone = Admission::new(vec![&message[..]], now_ns, &story.genesis, &kernel);
    let screened: Vec<Code> = alone.codes(0).collect();
    check_tiling(&alone, &message);
    alone.verify(&SECRET, 1);
    let verified: Vec<Code> = alone.codes(0).collect();
    check_codes(&screened, &verified);

    let neighbour = &story.told[moment.told % story.told.len()].bytes[..];
    let messages = vec![neighbour, &message[..], neighbour];
    let mut amid = Admission::new(messages, now_ns, &story.genesis, &kernel);
    amid.verify(&[0x17; 32], 3);
    let again: Vec<Code> = amid.codes(1).collect();
    assert_eq!(verified, again, "neighbours or threads change an answer");

    order(kernel, now_ns, &alone);
}

fn check_tiling(admission: &Admission<&[u8]>, message: &[u8]) {
    let count = admission.envelope_count(0);
    assert!(count > 0);
    let joined: Vec<u8> = (0..count)
        .flat_map(|e| admission.envelope_bytes(0, e).iter().copied())
        .collect();
    assert_eq!(joined, message, "the entries do not tile the message");
    let is_whole = admission.is_whole(0);
    assert_eq!(is_whole, admission.ok_count(0) == count);
    let records = admission.record_counts(0);
    for (index, (code, records)) in admission.codes(0).zip(records).enumerate() {
        let is_last = index + 1 == count;
        assert!(records > 0 || (is_last && code != Code::Ok), "a lost rest");
        let is_explained = !admission.detail(0, index).is_empty();
        let is_plain = matches!(code, Code::Ok | Code::Duplicate | Code::IdConflict);
        assert_eq!(is_explained, !is_plain);
    }
}

fn check_codes(screened: &[Code], verified: &[Code]) {
    assert_eq!(screened.len(), verified.len());
    for (&before, &after) in screened.iter().zip(verified) {
        assert!(
            before == after || before == Code::Ok,
            "{before:?} {after:?}"
        );
        let is_of_key = matches!(after, Code::KeyRevoked | Code::KeyExpired);
        assert!(
            after.value() < 66 || is_of_key,
            "no code of admission: {after:?}"
        );
    }
}

/// Checks that followers and the kernel accept the admitted envelopes.
fn order(mut kernel: Kernel, now_ns: u64, admission: &Admission<&[u8]>) {
    let body: Vec<u8> = admission.ok_slices(0).flatten().copied().collect();
    if body.is_empty() {
        return;
    }
    assert!(body.len() <= MAX_ENVELOPE_BYTES);
    assert!(admission
        .min_valid_until_ns(0)
        .is_some_and(|ns| ns >= now_ns));
    let (envelopes, records) = (admission.ok_count(0) as u32, admission.ok_records(0));
    let status = kernel.status();
    let header = write_block_header(
        status.rules_version,
        now_ns,
        status.next_sequence,
        envelopes,
        records,
        body.len() as u32,
    );
    let block = [&header[..], &body].concat();
    let context = BlockContext {
        ledger_id: &kernel.genesis().ledger_id,
        max_lifetime_ns: kernel.genesis().max_lifetime_ns,
        next_sequence: status.next_sequence,
        min_timestamp_ns: status.min_next_timestamp_ns,
        rules: InForce {
            version: status.rules_version,
            ..InForce::FIRST
        },
    };
    let checked = check_block(&block, &context, &SECRET, 1).expect("admitted, so ordered");
    assert_eq!(checked.record_count, records);
    let citations = story().postings.of(&block);
    let applied = kernel
        .apply_citing(&block, &citations)
        .expect("checked, so applied");
    assert_eq!(applied.record_count, records);
    assert_eq!(kernel.verify_invariants(), Vec::<String>::new());
}
