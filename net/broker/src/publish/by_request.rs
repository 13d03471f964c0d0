//! A map from request ids, for the tables that each stored message passes through.
//!
//! Ids rise, and most are answered in that order. So they serve as their own hash, and a table of thousands is walked
//! from front to back. With a random hash, nearly every access would miss the cache. No client can choose an id.

use bifro_core::ids::ReqId;
use std::hash::{BuildHasherDefault, Hasher};

pub(super) type ByRequest<V> = hashbrown::HashMap<ReqId, V, BuildHasherDefault<InOrder>>;

#[derive(Debug, Default)]
pub(super) struct InOrder(u64);

impl Hasher for InOrder {
    fn write(&mut self, _: &[u8]) {
        unreachable!("a request id is one u64");
    }

    /// The table takes the place from the lowest bits. It tells neighbours apart by the highest seven.
    fn write_u64(&mut self, id: u64) {
        self.0 = id ^ id << 57;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
