//! A process-wide cache of decompressed public keys.
//!
//! For a signer that appears once in a batch, decompressing the key is about a quarter of the
//! verification cost. The cache affects only speed, never results. It holds only valid points, and
//! only keys from envelope headers and channels, which are registered.

use std::sync::LazyLock;

use curve25519_dalek::edwards::{CompressedEdwardsY, EdwardsPoint};
use hashbrown::HashMap;
use parking_lot::Mutex;

/// Maximum number of keys in each of the cache's two generations (about 7 MiB each).
const GENERATION_KEYS: usize = 32_768;

static CACHE: LazyLock<Mutex<Generations>> = LazyLock::new(Mutex::default);

/// A cache that keeps a current and a previous set of keys. Keys not used again before the next
/// swap are evicted.
#[derive(Default)]
struct Generations {
    young: HashMap<[u8; 32], EdwardsPoint>,
    old: HashMap<[u8; 32], EdwardsPoint>,
}

impl Generations {
    fn get(&mut self, key: &[u8; 32]) -> Option<EdwardsPoint> {
        if let Some(point) = self.young.get(key) {
            return Some(*point);
        }
        let point = self.old.remove(key)?;
        self.insert(*key, point);
        Some(point)
    }

    fn insert(&mut self, key: [u8; 32], point: EdwardsPoint) {
        if self.young.len() >= GENERATION_KEYS {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(key, point);
    }
}

/// Decompresses a key through the cache. Returns `None` if it is not a curve point.
pub(super) fn decompress_cached(key: &[u8; 32]) -> Option<EdwardsPoint> {
    if let Some(point) = CACHE.lock().get(key) {
        return Some(point);
    }
    let point = CompressedEdwardsY(*key).decompress()?;
    CACHE.lock().insert(*key, point);
    Some(point)
}

#[cfg(test)]
mod tests {
    use curve25519_dalek::constants::ED25519_BASEPOINT_POINT;

    use super::*;

    fn name(n: usize) -> [u8; 32] {
        let mut key = [0; 32];
        key[..8].copy_from_slice(&(n as u64).to_le_bytes());
        key
    }

    #[test]
    fn cache_is_bounded_and_keeps_recently_used_keys() {
        let mut cache = Generations::default();
        for n in 0..5 * GENERATION_KEYS {
            cache.insert(name(n), ED25519_BASEPOINT_POINT);
            assert!(cache.young.len() + cache.old.len() <= 2 * GENERATION_KEYS);
            assert!(
                cache.get(&name(0)).is_some(),
                "key 0 is used constantly and must stay cached"
            );
        }
        assert!(cache.get(&name(1)).is_none());
    }
}
