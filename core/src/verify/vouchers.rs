//! Verification of voucher signatures.
//!
//! Vouchers are verified while a block is applied, where every node must get the same result
//! without using randomness. The batch seed is therefore a hash of the whole batch (Fiat-Shamir).
//! Getting an invalid voucher accepted takes about 2^128 attempts, no fewer than forging a
//! signature.

use sha2::{Digest, Sha256};

use super::batch::{verify_batch, verify_strict, Item, Lane, Seed};
use crate::format::{Hash32, Key32, Voucher, VOUCHER_PREFIX};

const SEED_PREFIX: &[u8] = b"tallystick/voucher-batch/v1\0";

#[derive(Debug, Clone, Copy)]
pub struct KeyedVoucher<'a> {
    pub key: Key32,
    pub voucher: Voucher<'a>,
}

/// Batch-verifies vouchers and returns whether each signature is valid.
///
/// The results match [`verify_voucher`] and do not depend on `threads`.
pub fn verify_vouchers(
    vouchers: &[KeyedVoucher<'_>],
    ledger_id: &Hash32,
    threads: usize,
) -> Vec<bool> {
    let bodies: Vec<_> = vouchers
        .iter()
        .map(|keyed| keyed.voucher.body(ledger_id))
        .collect();
    let items: Vec<Item<'_>> = vouchers
        .iter()
        .zip(&bodies)
        .map(|(keyed, body)| item(keyed, body))
        .collect();
    let mut hash = Sha256::new().chain_update(SEED_PREFIX);
    for item in &items {
        hash.update(item.key);
        hash.update(item.signature);
        hash.update(item.body);
    }
    let (secret, lane) = (hash.finalize().into(), Lane::Vouchers);
    let seed = Seed {
        secret: &secret,
        lane,
    };
    verify_batch(&items, seed, threads)
}

pub fn verify_voucher(keyed: &KeyedVoucher<'_>, ledger_id: &Hash32) -> bool {
    verify_strict(&item(keyed, &keyed.voucher.body(ledger_id)))
}

fn item<'a>(keyed: &'a KeyedVoucher<'_>, body: &'a [u8]) -> Item<'a> {
    Item {
        key: &keyed.key,
        signature: keyed.voucher.signature(),
        prefix: VOUCHER_PREFIX,
        body,
    }
}
