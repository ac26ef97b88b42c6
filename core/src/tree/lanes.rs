//! Multi-buffer SHA-256, which hashes eight messages at once (FIPS 180-4 section 6.2).
//!
//! The rounds of one message depend on each other, but different messages are independent. With SHA
//! instructions, the `sha2` crate compresses one block at a time and the CPU overlaps them. Without
//! them, each lane of an AVX2 register holds a word of a different message. Both give the same
//! hashes.
//!
//! AVX-512 hashes sixteen messages 1.5 times as fast, but throttles the CPU for the signature
//! checks that follow, which lowered payment throughput.
//!
//! This is the only module with `unsafe`. It is needed to call AVX2 functions, and [`Hasher::hash`]
//! checks CPU support first. No raw pointers are used.
//!
//! The inner loops use `while` because `make build` does not inline iterators, and a call per word
//! would cost more than the hashing.

#![allow(unsafe_code)]

use std::mem::transmute;

use sha2::compress256;
use sha2::digest::generic_array::GenericArray;

use crate::format::Hash32;

pub const BLOCK_BYTES: usize = 64;
pub type Block = [u8; BLOCK_BYTES];

/// Number of messages hashed in parallel.
pub const LANES: usize = 8;

/// The SHA-256 initial hash value (FIPS 180-4 section 5.3.3).
const INITIAL: [u32; 8] = [
    0x6a09_e667,
    0xbb67_ae85,
    0x3c6e_f372,
    0xa54f_f53a,
    0x510e_527f,
    0x9b05_688c,
    0x1f83_d9ab,
    0x5be0_cd19,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hasher {
    /// One message at a time with the `sha2` crate, which uses SHA instructions if present.
    Serial,
    Avx2,
}

impl Hasher {
    pub fn fastest() -> Self {
        if !has_sha_instructions() && Self::Avx2.is_present() {
            Self::Avx2
        } else {
            Self::Serial
        }
    }

    /// Returns whether this CPU supports the implementation.
    pub fn is_present(self) -> bool {
        #[cfg(target_arch = "x86_64")]
        return self == Self::Serial || is_x86_feature_detected!("avx2");
        #[cfg(not(target_arch = "x86_64"))]
        return self == Self::Serial;
    }

    /// Returns the number of messages that it hashes in parallel.
    pub fn width(self) -> usize {
        match self {
            Self::Serial => 1,
            Self::Avx2 => LANES,
        }
    }

    /// Hashes padded messages, one per lane. Only the first `used` results are meaningful.
    ///
    /// `message` is indexed by block position and then by lane.
    pub fn hash(self, message: &[[Block; LANES]], used: usize) -> [Hash32; LANES] {
        #[cfg(target_arch = "x86_64")]
        if self == Self::Avx2 && self.is_present() {
            // SAFETY: `is_present` has confirmed that the CPU supports AVX2.
            return unsafe { avx2::hash(message) };
        }
        let mut states = [INITIAL; LANES];
        for blocks in message {
            for (state, block) in states.iter_mut().zip(blocks).take(used) {
                compress256(state, std::slice::from_ref(GenericArray::from_slice(block)));
            }
        }
        states.map(to_bytes)
    }
}

/// Returns whether the CPU has SHA instructions. Assumed true except on x86-64.
fn has_sha_instructions() -> bool {
    #[cfg(target_arch = "x86_64")]
    return is_x86_feature_detected!("sha");
    #[cfg(not(target_arch = "x86_64"))]
    return true;
}

fn to_bytes(state: [u32; 8]) -> Hash32 {
    let mut bytes = [[0; 4]; 8];
    let mut at = 0;
    while at < 8 {
        bytes[at] = state[at].to_be_bytes();
        at += 1;
    }
    // SAFETY: both types are 32 bytes.
    unsafe { transmute(bytes) }
}

/// The SHA-256 round constants (FIPS 180-4 section 4.2.2).
#[cfg(target_arch = "x86_64")]
#[rustfmt::skip]
const ROUND: [u32; 64] = [
    0x428a2f98, 0x71374491, 0xb5c0fbcf, 0xe9b5dba5, 0x3956c25b, 0x59f111f1, 0x923f82a4, 0xab1c5ed5,
    0xd807aa98, 0x12835b01, 0x243185be, 0x550c7dc3, 0x72be5d74, 0x80deb1fe, 0x9bdc06a7, 0xc19bf174,
    0xe49b69c1, 0xefbe4786, 0x0fc19dc6, 0x240ca1cc, 0x2de92c6f, 0x4a7484aa, 0x5cb0a9dc, 0x76f988da,
    0x983e5152, 0xa831c66d, 0xb00327c8, 0xbf597fc7, 0xc6e00bf3, 0xd5a79147, 0x06ca6351, 0x14292967,
    0x27b70a85, 0x2e1b2138, 0x4d2c6dfc, 0x53380d13, 0x650a7354, 0x766a0abb, 0x81c2c92e, 0x92722c85,
    0xa2bfe8a1, 0xa81a664b, 0xc24b8b70, 0xc76c51a3, 0xd192e819, 0xd6990624, 0xf40e3585, 0x106aa070,
    0x19a4c116, 0x1e376c08, 0x2748774c, 0x34b0bcb5, 0x391c0cb3, 0x4ed8aa4a, 0x5b9cca4f, 0x682e6ff3,
    0x748f82ee, 0x78a5636f, 0x84c87814, 0x8cc70208, 0x90befffa, 0xa4506ceb, 0xbef9a3f7, 0xc67178f2,
];

#[cfg(target_arch = "x86_64")]
mod avx2 {
    use std::arch::x86_64::{
        __m256i as Vector, _mm256_add_epi32 as add, _mm256_and_si256 as and, _mm256_or_si256 as or,
        _mm256_set1_epi32 as splat, _mm256_slli_epi32 as left, _mm256_srli_epi32 as right,
        _mm256_xor_si256 as xor,
    };
    use std::mem::transmute;

    use super::{to_bytes, Block, Hash32, INITIAL, LANES, ROUND};

    macro_rules! rotate {
        ($x:expr, $by:literal) => {
            or(right::<$by>($x), left::<{ 32 - $by }>($x))
        };
    }

    /// Transposes the blocks into big-endian words, indexed by position and then lane.
    #[inline(always)]
    fn by_position(blocks: &[Block; LANES]) -> [[u32; LANES]; 16] {
        let mut words = [[0; LANES]; 16];
        let mut lane = 0;
        while lane < LANES {
            let block = &blocks[lane];
            let mut at = 0;
            while at < 16 {
                let [a, b, c, d] = [4 * at, 4 * at + 1, 4 * at + 2, 4 * at + 3];
                words[at][lane] = u32::from_be_bytes([block[a], block[b], block[c], block[d]]);
                at += 1;
            }
            lane += 1;
        }
        words
    }

    /// Hashes eight padded messages in parallel.
    #[target_feature(enable = "avx2")]
    pub unsafe fn hash(message: &[[Block; LANES]]) -> [Hash32; LANES] {
        let mut state = [splat(0); 8];
        for (vector, word) in state.iter_mut().zip(INITIAL) {
            *vector = splat(word as i32);
        }
        for blocks in message {
            let words = by_position(blocks);
            // SAFETY: both types are 16 * `LANES` words, and any bit pattern is valid.
            let mut words: [Vector; 16] = unsafe { transmute(words) };
            let [mut a, mut b, mut c, mut d, mut e, mut f, mut g, mut h] = state;
            let mut t = 0;
            while t < 64 {
                let mut word = words[t % 16];
                if t >= 16 {
                    let (x, y) = (words[(t + 1) % 16], words[(t + 14) % 16]);
                    let x = xor(xor(rotate!(x, 7), rotate!(x, 18)), right::<3>(x));
                    let y = xor(xor(rotate!(y, 17), rotate!(y, 19)), right::<10>(y));
                    word = add(add(word, x), add(words[(t + 9) % 16], y));
                    words[t % 16] = word;
                }
                let sum = xor(xor(rotate!(e, 6), rotate!(e, 11)), rotate!(e, 25));
                let choice = xor(g, and(e, xor(f, g)));
                let known = add(add(h, word), splat(ROUND[t] as i32));
                let first = add(known, add(sum, choice));
                let sum = xor(xor(rotate!(a, 2), rotate!(a, 13)), rotate!(a, 22));
                let majority = or(and(a, or(b, c)), and(b, c));
                (h, g, f, e) = (g, f, e, add(d, first));
                (d, c, b, a) = (c, b, a, add(first, add(sum, majority)));
                t += 1;
            }
            for (vector, word) in state.iter_mut().zip([a, b, c, d, e, f, g, h]) {
                *vector = add(*vector, word);
            }
        }
        // SAFETY: both types are 8 * `LANES` words.
        let state: [[u32; LANES]; 8] = unsafe { transmute(state) };
        let mut hashes = [[0; 32]; LANES];
        for (lane, hash) in hashes.iter_mut().enumerate() {
            let [a, b, c, d, e, f, g, h] = &state;
            *hash = to_bytes([
                a[lane], b[lane], c[lane], d[lane], e[lane], f[lane], g[lane], h[lane],
            ]);
        }
        hashes
    }
}
