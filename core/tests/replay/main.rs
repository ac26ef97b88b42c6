//! Replays the saved fuzz corpus (`tests/fuzz/corpus`) without a fuzzer: every input that added
//! coverage or found a bug.
//!
//! The targets from `core/fuzz` are compiled in here. tests/fuzz/README.md describes them.

use std::fs;
use std::path::Path;

#[path = "../../fuzz/src/cast.rs"]
mod cast;
#[path = "../../fuzz/src/item.rs"]
mod item;
#[path = "../kernel/ledger.rs"]
mod ledger;
#[path = "../../fuzz/src/repair.rs"]
mod repair;
#[path = "../../fuzz/src/source.rs"]
mod source;
#[path = "../../fuzz/src/story.rs"]
mod story;
#[path = "../support/mod.rs"]
mod support;
#[path = "../../fuzz/src/targets/mod.rs"]
mod targets;

/// Fewer inputs would mean that the corpus was not found.
const MIN_INPUTS: usize = 10;

#[test]
fn saved_corpus_replays_without_failure() {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/fuzz/corpus");
    for (name, run) in targets::ALL {
        let directory = corpus.join(name);
        let mut inputs: Vec<_> = fs::read_dir(&directory)
            .unwrap_or_else(|error| panic!("{}: {error}", directory.display()))
            .map(|entry| entry.expect("readable").path())
            .collect();
        inputs.sort();
        assert!(inputs.len() >= MIN_INPUTS, "{name}: {}", inputs.len());
        for input in inputs {
            // Shown on a panic.
            println!("{}", input.display());
            run(&fs::read(&input).expect("readable"));
        }
    }
}

/// The fuzzer's mutations must start from an exact replay of the story.
#[test]
fn all_zero_fuzz_input_replays_vectors_unchanged() {
    let moments = &story::story().moments;
    for (start, moment) in moments.iter().enumerate().step_by(10) {
        let end = moments
            .get(start + 25)
            .or(moments.last())
            .expect("one at least");
        let state = targets::kernel::told_on(start as u16, end.told - moment.told);
        let expected = story::story().kernel(end).state_digest();
        assert_eq!(state, expected, "told on from block {start}");
    }
}

#[test]
fn degenerate_inputs_do_not_crash_targets() {
    for (name, run) in targets::ALL {
        for input in [
            vec![],
            vec![0],
            vec![0xff; 3],
            vec![0; 4096],
            vec![0xff; 4096],
        ] {
            println!("{name}: {} bytes", input.len());
            run(&input);
        }
    }
}
