//! Replaces weak hashes with Argon2id, after good logins have shown their passwords.
//!
//! Any node may write a replacement without asking the others, because it loses against every real change of the user.
//! One that is lost is made again after a later login.

use crate::records::{RecordStore, accounts};
use bifro_access::auth::weak::{WeakLogin, WeakLogins};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Replacements that are written together.
const WRITTEN_AT_ONCE: usize = 16;
/// The work rests this many times as long as it has run, so it takes a fifth of one core at most.
const REST_FACTOR: u32 = 4;
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// Runs as long as the node.
pub(crate) async fn replace_weak_hashes(store: Arc<RecordStore>, logins: Arc<WeakLogins>) {
    loop {
        let batch = logins.take(WRITTEN_AT_ONCE);
        let (began, is_idle) = (Instant::now(), batch.is_empty());
        if !is_idle {
            replace(&store, batch).await;
        }
        tokio::time::sleep(if is_idle { IDLE_INTERVAL } else { began.elapsed() * REST_FACTOR }).await;
    }
}

async fn replace(store: &Arc<RecordStore>, batch: Vec<WeakLogin>) {
    let snapshot = store.accounts.snapshot();
    let entry_of = move |login| snapshot.with_stronger_hash(&login);
    let hashing = tokio::task::spawn_blocking(|| Vec::from_iter(batch.into_iter().filter_map(entry_of)));
    let entries = hashing.await.unwrap_or_default();
    let count = entries.len() as u64;
    if count > 0 && accounts::write(store, entries).await.is_ok() {
        store.local.metrics.weak_hashes_replaced.add(count);
    }
}
