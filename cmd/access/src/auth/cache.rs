//! A bounded cache of authentication results.
//!
//! Keys are HMACs under a random key, so that neither the map's layout nor a core dump reveals a password. At the limit
//! the older half is dropped at once. Lookup and insertion are O(1), and no entry needs a timer.

use super::error::LoadError;
use bifro_core::time::Instant;
use ring::hmac;
use ring::rand::SystemRandom;
use std::collections::HashMap;
use std::mem;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

/// The HMAC of a request's fields.
pub(super) type CacheKey = [u8; 32];

/// A large cache has several parts, so that shards seldom wait for each other, and never for a large table to grow.
const PART_ENTRIES_MIN: usize = 1_024;
const PARTS_MAX: usize = 64;

/// Answers by [`CacheKey`].
pub(super) struct AnswerCache<V> {
    key: hmac::Key,
    parts: Vec<Mutex<Generations<V>>>,
    generation_max: usize,
}

struct Generations<V> {
    young: HashMap<CacheKey, (Instant, V)>,
    old: HashMap<CacheKey, (Instant, V)>,
}

impl<V: Clone> AnswerCache<V> {
    /// An empty cache of `entries_max` answers at most.
    ///
    /// # Errors
    /// [`LoadError::Random`].
    pub(super) fn new(entries_max: u32) -> Result<Self, LoadError> {
        let key = hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new()).map_err(|_| LoadError::Random)?;
        let count = (entries_max as usize / PART_ENTRIES_MIN).clamp(1, PARTS_MAX);
        let part = |_| Mutex::new(Generations { young: HashMap::new(), old: HashMap::new() });
        Ok(Self {
            key,
            parts: (0..count).map(part).collect(),
            generation_max: (entries_max as usize / count).div_ceil(2),
        })
    }

    /// The key for these fields. Field boundaries matter, and an absent field differs from an empty one.
    pub(super) fn key(&self, fields: &[Option<&[u8]>]) -> CacheKey {
        let mut context = hmac::Context::with_key(&self.key);
        for field in fields {
            let length = field.map_or(u64::MAX, |bytes| bytes.len() as u64);
            context.update(&length.to_be_bytes());
            context.update(field.unwrap_or_default());
        }
        context.sign().as_ref().try_into().expect("a key has the length of SHA-256")
    }

    /// The cached answer for `key`, unless it has expired.
    pub(super) fn answer(&self, key: &CacheKey, now: Instant) -> Option<V> {
        let generations = self.lock(key);
        let (until, value) = generations.young.get(key).or_else(|| generations.old.get(key))?;
        (now < *until).then(|| value.clone())
    }

    /// Caches an answer for `ttl`; zero disables caching.
    pub(super) fn remember(&self, key: CacheKey, value: V, ttl: Duration, now: Instant) {
        if ttl.is_zero() {
            return;
        }
        let mut generations = self.lock(&key);
        if generations.young.len() >= self.generation_max {
            generations.old = mem::take(&mut generations.young);
        }
        generations.young.insert(key, (now + ttl, value));
    }

    fn lock(&self, key: &CacheKey) -> MutexGuard<'_, Generations<V>> {
        crate::lock(&self.parts[usize::from(u16::from_le_bytes([key[0], key[1]])) % self.parts.len()])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(10);

    #[test]
    fn an_answer_is_forgotten_after_its_time() {
        let cache = AnswerCache::new(8).expect("randomness");
        let key = cache.key(&[Some(b"alice"), Some(b"secret")]);
        let start = Instant::from_micros(1_000_000);
        cache.remember(key, 7, TTL, start);
        assert_eq!(cache.answer(&key, start), Some(7));
        assert_eq!(cache.answer(&key, start + TTL), None);
        cache.remember(key, 8, Duration::ZERO, start + TTL);
        assert_eq!(cache.answer(&key, start + TTL), None);
    }

    #[test]
    fn fields_do_not_run_into_each_other() {
        let cache = AnswerCache::<()>::new(8).expect("randomness");
        assert_ne!(cache.key(&[Some(b"ab"), Some(b"c")]), cache.key(&[Some(b"a"), Some(b"bc")]));
        assert_ne!(cache.key(&[Some(b""), None]), cache.key(&[None, Some(b"")]));
    }

    #[test]
    fn the_number_of_answers_is_bounded() {
        let cache = AnswerCache::new(3_300).expect("randomness");
        let now = Instant::from_micros(0);
        for n in 0..10_000_u32 {
            cache.remember(cache.key(&[Some(&n.to_be_bytes())]), n, TTL, now);
        }
        let is_known = |n: &u32| cache.answer(&cache.key(&[Some(&n.to_be_bytes())]), now).is_some();
        assert!((1_650..=3_300).contains(&(0..10_000).filter(is_known).count()));
        let last = cache.key(&[Some(&9_999_u32.to_be_bytes())]);
        assert_eq!(cache.answer(&last, now), Some(9_999));
    }
}
