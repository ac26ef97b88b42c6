//! The signers of the conformance vectors, with their secret keys.

use std::collections::BTreeMap;

use ed25519_zebra::SigningKey;
use tallystick_core::format::{sha256, Hash32, Key32};

use crate::support::public_key;

/// Keys in the vectors are derived from this value and a label (`tests/vectors/fixed.py`).
const KEY_PREFIX: &str = "tallystick/vectors\0";
const LABELS: [&str; 45] = [
    "execution operator",
    "execution node",
    "bank",
    "alice",
    "bob",
    "carol",
    "alice spends",
    "alice meters",
    "alice, for a while",
    "x",
    "alice spends, rotated",
    "nobody",
    "bob reads",
    "an auditor",
    "another auditor",
    "y",
    "auditor 2",
    "bob's vouchers",
    "bob's old",
    "nobody's",
    "who names a tier",
    "carol's agent",
    "her tool",
    "her spare",
    "her tool, rotated",
    "Dora",
    "Erik",
    "dora",
    "dora's vault",
    "dora's safe",
    "dora's heir",
    "dora's second key",
    "another heir",
    "another vault",
    "dora's agent",
    "Faye",
    "Gil",
    "Hana",
    "Ida",
    "Jan",
    "Hana's agent",
    "its tool",
    "Hana's vouchers",
    "Jan's till",
    "Jan's meter",
];

pub struct Cast {
    pub ledger_id: Hash32,
    pub keys: Vec<SigningKey>,
    by_public_key: BTreeMap<Key32, usize>,
}

impl Cast {
    pub fn new(ledger_id: Hash32) -> Self {
        let keys: Vec<SigningKey> = LABELS.iter().copied().map(key_called).collect();
        Self {
            ledger_id,
            by_public_key: keys.iter().map(public_key).zip(0..).collect(),
            keys,
        }
    }

    pub fn secret(&self, key: &Key32) -> Option<&SigningKey> {
        self.by_public_key
            .get(key)
            .map(|&number| &self.keys[number])
    }
}

fn key_called(label: &str) -> SigningKey {
    SigningKey::from(<Hash32>::from(sha256(
        &[KEY_PREFIX, label].concat().into_bytes(),
    )))
}
