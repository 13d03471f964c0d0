//! Where a node stands in work that takes several requests. If a bookmark is lost, the work begins again, harmlessly.

use bifro_access::lock;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::OwnedMutexGuard;

/// Bookmarks of one kind, and for how long an unused one stays.
const BOOKMARKS_MAX: usize = 256;
const UNUSED_FOR_MAX: Duration = Duration::from_secs(600);

type Bookmark<K, V> = (K, Instant, Arc<tokio::sync::Mutex<V>>);

/// The last used is last.
pub(super) struct Bookmarks<K, V>(Mutex<VecDeque<Bookmark<K, V>>>);

impl<K: PartialEq, V: Default> Bookmarks<K, V> {
    pub(super) const fn new() -> Self {
        Self(Mutex::new(VecDeque::new()))
    }

    /// Waits for an earlier request with this key.
    pub(super) fn open(&self, key: K) -> impl Future<Output = OwnedMutexGuard<V>> + use<K, V> {
        let mut all = lock(&self.0);
        all.retain(|(_, used_at, _)| used_at.elapsed() < UNUSED_FOR_MAX);
        let found = all.iter().position(|(other, ..)| *other == key).and_then(|at| all.remove(at));
        let value = found.map_or_default(|(.., value)| value);
        if all.len() == BOOKMARKS_MAX {
            all.pop_front();
        }
        all.push_back((key, Instant::now(), value.clone()));
        value.lock_owned()
    }
}
