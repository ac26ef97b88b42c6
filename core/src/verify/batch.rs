//! Batch verification of Ed25519 signatures that identifies each invalid one.
//!
//! Follows format.md section 2 and ZIP 215. For signatures (R_i, S_i) by keys A_i over messages
//! M_i, with k_i = SHA-512(R_i ‖ A_i ‖ M_i), random 128-bit z_i, and terms grouped by key, it
//! checks one equation:
//!
//! ```text
//! [8] ( Σ z_i R_i  +  Σ_keys [Σ z_i k_i] A  −  [Σ z_i S_i] B )  =  0
//! ```
//!
//! The equation holds if all signatures are valid, and otherwise with probability at most 2^-128,
//! provided that signers cannot predict the z_i. They come from ChaCha20 with a secret seed that
//! the caller must renew for each call. Single verification is also cofactored, so both agree on
//! every input.
//!
//! A failed batch is split recursively into sixteen smaller batches, down to a few signatures that
//! are checked individually. One invalid signature costs about one extra batch. If all are invalid,
//! each is in at most three batches before its individual check. Hashing and point decompression
//! happen only once per signature.

use curve25519_dalek::edwards::{CompressedEdwardsY, EdwardsPoint};
use curve25519_dalek::scalar::Scalar;
use curve25519_dalek::traits::{IsIdentity, VartimeMultiscalarMul};
use hashbrown::HashMap;
use rand_chacha::ChaCha20Rng;
use rand_core::{RngCore, SeedableRng};
use sha2::{Digest, Sha512};

use super::key::point_is_canonical;
use super::keycache::decompress_cached;
use crate::threads::run_tasks;

/// Maximum number of signatures in one batch equation.
///
/// Larger batches save little. This size covers a full block of one-record envelopes, so each key
/// in a block is processed once.
const CHUNK_ITEMS: usize = 4_096;
/// Minimum number of signatures worth giving to a separate thread.
const MIN_CHUNK_ITEMS: usize = 32;
/// Number of parts that a failed batch is split into.
const SEARCH_PARTS: usize = 16;
/// Minimum size of each part of a failed batch. Verifying such a part costs about as much as three
/// single signatures.
const MIN_PART_ITEMS: usize = 8;
/// A failed batch of at most this size is verified one signature at a time.
const MAX_SINGLE_CHECKS: usize = 16;

/// A signature to verify. The signed message is `prefix ‖ body`.
#[derive(Debug, Clone, Copy)]
pub struct Item<'a> {
    pub key: &'a [u8; 32],
    /// The signature, `R ‖ S`.
    pub signature: &'a [u8; 64],
    /// The domain separator at the start of the message.
    pub prefix: &'a [u8],
    pub body: &'a [u8],
}

/// The source of the random coefficients in batch verification.
#[derive(Debug, Clone, Copy)]
pub struct Seed<'a> {
    /// 32 random bytes that signers cannot predict. The caller supplies new ones for each call.
    pub secret: &'a [u8; 32],
    /// Selects an independent random stream.
    pub lane: Lane,
}

/// The purpose of a batch. Each purpose gets an independent random stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub enum Lane {
    /// Envelope header signatures. The same public keys recur, so they are cached.
    Headers = 0,
    /// Proofs of possession. Each key occurs once and is not cached.
    Possessions = 1,
    /// Voucher signatures. Channel keys recur and are cached.
    Vouchers = 2,
    /// Checks that newly registered public keys have prime order.
    Orders = 3,
}

impl Seed<'_> {
    /// Returns the random generator for one chunk of the batch.
    pub(super) fn random(self, chunk: usize) -> ChaCha20Rng {
        let mut random = ChaCha20Rng::from_seed(*self.secret);
        random.set_stream(((self.lane as u64) << 32) | chunk as u64);
        random
    }
}

/// A decoded signature with its challenge `k` and random coefficient `z`.
struct Prepared {
    /// Index of the item in its chunk.
    item: usize,
    /// Index of the public key in the [`KeyTable`].
    key: usize,
    r: EdwardsPoint,
    s: Scalar,
    k: Scalar,
    z: Scalar,
}

/// Returns whether each signature is valid, using up to `threads` threads.
///
/// A valid signature has canonical R and S and satisfies the equation of format.md section 2. The
/// result does not depend on `threads`.
pub fn verify_batch(items: &[Item<'_>], seed: Seed<'_>, threads: usize) -> Vec<bool> {
    let per_thread = items.len().div_ceil(threads.max(1));
    let size = per_thread.clamp(MIN_CHUNK_ITEMS, CHUNK_ITEMS);
    let chunks: Vec<&[Item<'_>]> = items.chunks(size).collect();
    let parts = run_tasks(chunks.len(), threads, |index| {
        verify_chunk(chunks[index], &mut seed.random(index), seed.lane)
    });
    parts.concat()
}

/// Verifies one signature under the same rules as [`verify_batch`].
pub fn verify_strict(item: &Item<'_>) -> bool {
    let mut keys = KeyTable::default();
    match prepare(0, item, &mut keys, Scalar::ONE) {
        Some(prepared) => single_holds(&prepared, &keys),
        None => false,
    }
}

fn verify_chunk(items: &[Item<'_>], random: &mut ChaCha20Rng, lane: Lane) -> Vec<bool> {
    let mut keys = KeyTable {
        cached: lane != Lane::Possessions,
        ..KeyTable::default()
    };
    let prepared: Vec<Prepared> = items
        .iter()
        .enumerate()
        .filter_map(|(index, item)| prepare(index, item, &mut keys, random_z(random)))
        .collect();
    let mut good = vec![false; items.len()];
    let mut search = Search {
        keys: &keys,
        good: &mut good,
    };
    search.judge(&prepared, false);
    good
}

fn random_z(random: &mut ChaCha20Rng) -> Scalar {
    let mut bytes = [0; 16];
    random.fill_bytes(&mut bytes);
    Scalar::from(u128::from_le_bytes(bytes))
}

/// Decodes a signature. Returns `None` if R or S is non-canonical or a point is invalid.
fn prepare(index: usize, item: &Item<'_>, keys: &mut KeyTable, z: Scalar) -> Option<Prepared> {
    let (r_bytes, rest) = item.signature.split_first_chunk::<32>()?;
    let s_bytes = rest.first_chunk::<32>()?;
    let s = Option::<Scalar>::from(Scalar::from_canonical_bytes(*s_bytes))?;
    if !point_is_canonical(r_bytes) {
        return None;
    }
    let key = keys.index_of(item.key)?;
    let r = CompressedEdwardsY(*r_bytes).decompress()?;
    let hash = Sha512::new()
        .chain_update(r_bytes)
        .chain_update(item.key)
        .chain_update(item.prefix)
        .chain_update(item.body);
    Some(Prepared {
        item: index,
        key,
        r,
        s,
        k: Scalar::from_hash(hash),
        z,
    })
}

/// The distinct public keys of a chunk, each decompressed once.
#[derive(Default)]
struct KeyTable {
    /// Whether to use the process-wide key cache.
    cached: bool,
    indexes: HashMap<[u8; 32], Option<usize>>,
    points: Vec<EdwardsPoint>,
}

impl KeyTable {
    /// Returns the key's index in `points`, or `None` if it is not a curve point.
    fn index_of(&mut self, key: &[u8; 32]) -> Option<usize> {
        if let Some(&known) = self.indexes.get(key) {
            return known;
        }
        let point = if self.cached {
            decompress_cached(key)
        } else {
            CompressedEdwardsY(*key).decompress()
        };
        let index = point.map(|point| {
            self.points.push(point);
            self.points.len() - 1
        });
        self.indexes.insert(*key, index);
        index
    }
}

/// Finds the valid signatures in a chunk by recursively splitting failed batches.
struct Search<'a> {
    keys: &'a KeyTable,
    /// Whether each item has been found valid.
    good: &'a mut [bool],
}

impl Search<'_> {
    /// Marks the valid signatures in `group` and returns whether all are valid.
    ///
    /// `known_bad` means that at least one is known to be invalid.
    fn judge(&mut self, group: &[Prepared], known_bad: bool) -> bool {
        if group.len() <= 1 {
            return self.judge_singles(group);
        }
        if !known_bad && batch_holds(group, self.keys) {
            for prepared in group {
                self.good[prepared.item] = true;
            }
            return true;
        }
        if group.len() <= MAX_SINGLE_CHECKS {
            return self.judge_singles(group);
        }
        let size = group.len().div_ceil(SEARCH_PARTS).max(MIN_PART_ITEMS);
        let last = group.len().div_ceil(size) - 1;
        let mut all = true;
        for (index, part) in group.chunks(size).enumerate() {
            // If all other parts are valid, the invalid signature must be in the last one.
            all &= self.judge(part, all && index == last);
        }
        all
    }

    fn judge_singles(&mut self, group: &[Prepared]) -> bool {
        let mut all = true;
        for prepared in group {
            let holds = single_holds(prepared, self.keys);
            self.good[prepared.item] = holds;
            all &= holds;
        }
        all
    }
}

/// Checks the cofactored batch equation `8 (Σ z·R + Σ z·k·A − (Σ z·s)·B) = 0`.
fn batch_holds(group: &[Prepared], keys: &KeyTable) -> bool {
    let mut key_scalars = vec![Scalar::ZERO; keys.points.len()];
    let mut base_scalar = Scalar::ZERO;
    for prepared in group {
        key_scalars[prepared.key] += prepared.z * prepared.k;
        base_scalar -= prepared.z * prepared.s;
    }
    // Collected because multiscalar multiplication needs exact-size iterators.
    let used: Vec<usize> = (0..keys.points.len())
        .filter(|&key| key_scalars[key] != Scalar::ZERO)
        .collect();
    let scalars = group.iter().map(|prepared| prepared.z);
    let points = group.iter().map(|prepared| prepared.r);
    let scalars = scalars.chain(used.iter().map(|&key| key_scalars[key]));
    let points = points.chain(used.iter().map(|&key| keys.points[key]));
    let sum = EdwardsPoint::vartime_multiscalar_mul(scalars, points)
        + EdwardsPoint::mul_base(&base_scalar);
    sum.mul_by_cofactor().is_identity()
}

/// Checks the cofactored equation `8 (R + k·A − s·B) = 0` for one signature.
fn single_holds(prepared: &Prepared, keys: &KeyTable) -> bool {
    let minus_key = -keys.points[prepared.key];
    let expected =
        EdwardsPoint::vartime_double_scalar_mul_basepoint(&prepared.k, &minus_key, &prepared.s);
    (prepared.r - expected).mul_by_cofactor().is_identity()
}

#[cfg(test)]
mod tests {
    use curve25519_dalek::constants::{ED25519_BASEPOINT_POINT, EIGHT_TORSION};

    use super::*;

    /// Returns `count` valid signatures whose keys and R have small-order components.
    fn signed(count: u64) -> (Vec<Prepared>, KeyTable) {
        let mut keys = KeyTable::default();
        let mut random = ChaCha20Rng::from_seed([3; 32]);
        let prepared = (0..count)
            .map(|n| {
                let (secret, nonce) = (Scalar::from(n % 5 + 3), Scalar::from(n + 100));
                let torsion = EIGHT_TORSION[n as usize % 8];
                keys.points.push(ED25519_BASEPOINT_POINT * secret + torsion);
                let k = Scalar::from(17 * n + 1);
                Prepared {
                    item: n as usize,
                    key: n as usize,
                    r: ED25519_BASEPOINT_POINT * nonce + EIGHT_TORSION[3],
                    s: nonce + k * secret,
                    k,
                    z: random_z(&mut random),
                }
            })
            .collect();
        (prepared, keys)
    }

    /// Tests the batch equation directly. If it always failed, `verify_batch` would still be
    /// correct, so other tests would pass.
    #[test]
    fn batch_equation_holds_only_if_all_signatures_are_valid() {
        for count in [1, 2, 30, 250] {
            let (mut prepared, keys) = signed(count);
            assert!(batch_holds(&prepared, &keys), "{count} valid signatures");
            assert!(prepared.iter().all(|one| single_holds(one, &keys)));
            prepared[0].s += Scalar::ONE;
            assert!(
                !batch_holds(&prepared, &keys),
                "one invalid signature among {count}"
            );
            assert!(!single_holds(&prepared[0], &keys));
        }
    }
}
