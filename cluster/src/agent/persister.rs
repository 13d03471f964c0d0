//! Persists membership state on another thread, so that a stalled disk does not make the node look dead.

use super::Done;
use crate::identity::{Identity, Known};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::mpsc;

pub(super) struct Persister {
    identity: Arc<Mutex<Identity>>,
    writing: Arc<AtomicBool>,
    pub(super) changed: bool,
    on_persisted: mpsc::Sender<(bool, Done)>,
}

impl Persister {
    pub(super) fn new(identity: Identity, on_persisted: mpsc::Sender<(bool, Done)>) -> Self {
        Self { identity: Arc::new(Mutex::new(identity)), writing: Arc::default(), changed: false, on_persisted }
    }

    /// Persists the drain state, then has it announced. It is announced even if the write fails, because a failing disk
    /// may be the reason for the drain.
    pub(super) fn persist_draining(&self, is_draining: bool, done: Done) {
        let (identity, on_persisted) = (self.identity.clone(), self.on_persisted.clone());
        tokio::task::spawn_blocking(move || {
            let saved = identity.lock().unwrap_or_else(PoisonError::into_inner).set_draining(is_draining);
            if let Err(error) = saved {
                tracing::error!(%error, is_draining, "the drain state cannot be saved, so a restart will lose it");
            }
            // Fails only if the underlay has stopped.
            let _ = on_persisted.blocking_send((is_draining, done));
        });
    }

    pub(super) fn persist(&mut self, starts: u32, known: impl FnOnce() -> Known) {
        if !self.changed || self.writing.swap(true, Ordering::Acquire) {
            return;
        }
        self.changed = false;
        let (known, identity, writing) = (known(), self.identity.clone(), self.writing.clone());
        tokio::task::spawn_blocking(move || {
            let saved = identity.lock().unwrap_or_else(PoisonError::into_inner).save(starts, known);
            if let Err(error) = saved {
                tracing::error!(%error, "the membership state cannot be saved");
            }
            writing.store(false, Ordering::Release);
        });
    }
}
