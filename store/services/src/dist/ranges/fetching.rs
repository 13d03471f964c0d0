//! Fetches the buckets in which a copy differs from that of another node.
//!
//! A node that starts has to fetch everything. So only a few fetches run at a time, and each asks for its next buckets
//! when the last ones are in the sections. That keeps turns short and links free.

use super::attesting::Attestation;
use super::copy::{Surplus, Then};
use super::notes::Request;
use super::post::Post;
use super::{Env, Range};
use bifro_core::ids::{NodeIdx, RangeIdx};
use std::collections::VecDeque;

/// Fetches of a shard that run at one time. The others wait.
const RUNNING_MAX: usize = 2;

/// A reply ends with the bucket that reaches this size: about a thousand routes.
const REPLY_BYTES: usize = 64 << 10;

/// The simulator has few routes, and other events must come between its steps too.
const SIMULATED_REPLY_BYTES: usize = 128;

/// Why buckets are fetched.
#[derive(Debug)]
pub(super) enum Purpose {
    /// The copy must become equal to the leader's.
    Watch,
    /// The copy must have all routes of the nodes that attest, and whose copies have this digest.
    Attestation(Vec<Attestation>, u64),
}

#[derive(Debug)]
pub(super) struct Fetch {
    number: u32,
    pub(super) range: RangeIdx,
    pub(super) node: NodeIdx,
    pub(super) purpose: Purpose,
    /// The buckets that have not arrived yet.
    buckets: Vec<u8>,
    is_asked: bool,
}

/// The fetches of a shard, oldest first.
#[derive(Debug, Default)]
pub(super) struct Fetches {
    queue: VecDeque<Fetch>,
    last_number: u32,
}

impl Fetches {
    pub(super) fn push(&mut self, range: RangeIdx, node: NodeIdx, purpose: Purpose, buckets: Vec<u8>) {
        self.last_number = self.last_number.wrapping_add(1);
        self.queue.push_back(Fetch { number: self.last_number, range, node, purpose, buckets, is_asked: false });
    }

    /// Equal copies are fetched only once, however many nodes attest with them.
    pub(super) fn push_for_attestation(
        &mut self,
        range: RangeIdx,
        node: NodeIdx,
        attestation: Attestation,
        digest: u64,
        buckets: Vec<u8>,
    ) {
        for fetch in self.queue.iter_mut().filter(|fetch| fetch.range == range) {
            match &mut fetch.purpose {
                Purpose::Attestation(attestations, fetched) if *fetched == digest => {
                    attestations.retain(|other| other.node != attestation.node);
                    return attestations.push(attestation);
                }
                _ if fetch.node == node => return,
                _ => {}
            }
        }
        self.push(range, node, Purpose::Attestation(vec![attestation], digest), buckets);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn cancel(&mut self, is_meant: impl Fn(&Fetch) -> bool) {
        self.queue.retain(|fetch| !is_meant(fetch));
    }

    pub(super) fn send_next(&mut self, post: &mut Post) {
        for fetch in self.queue.iter_mut().take(RUNNING_MAX).filter(|fetch| !fetch.is_asked) {
            fetch.is_asked = true;
            let buckets = fetch.buckets.clone();
            post.request(fetch.node, fetch.range, Request::Fetch { fetch: fetch.number, buckets });
        }
    }

    fn position(&self, range: RangeIdx, number: u32) -> Option<usize> {
        self.queue.iter().take(RUNNING_MAX).position(|fetch| (fetch.range, fetch.number) == (range, number))
    }
}

impl Range {
    /// The first of these buckets, as many as fit into a reply.
    pub(super) fn first_buckets(&self, env: &Env<'_>, numbers: &[u8]) -> Vec<Vec<u8>> {
        let bytes_max = if env.cx.is_simulated() { SIMULATED_REPLY_BYTES } else { REPLY_BYTES };
        let mut bytes = 0;
        let buckets = numbers.iter().map(|&number| self.copy.routes().bucket(number));
        buckets
            .take_while(|bucket| {
                let has_room = bytes < bytes_max;
                bytes += bucket.len();
                has_room
            })
            .map(<[u8]>::to_vec)
            .collect()
    }

    pub(super) fn handle_buckets(&mut self, env: &mut Env<'_>, number: u32, buckets: &[Vec<u8>]) {
        let Some(at) = env.common.fetches.position(self.idx, number) else { return };
        let fetch = &mut env.common.fetches.queue[at];
        let surplus = if matches!(fetch.purpose, Purpose::Watch) { Surplus::Remove } else { Surplus::Keep };
        let numbers: Vec<u8> = fetch.buckets.drain(..buckets.len().min(fetch.buckets.len())).collect();
        for (bucket, records) in numbers.into_iter().zip(buckets) {
            self.copy.take_bucket(env, bucket, records, surplus);
        }
        let added = self.copy.end_step(Then::Fetched { fetch: number });
        env.cx.metrics.routes_fetched.add(added as u64);
    }

    pub(super) fn fetch_installed(&mut self, env: &mut Env<'_>, number: u32) {
        let fetches = &mut env.common.fetches;
        let Some(at) = fetches.position(self.idx, number) else { return };
        let fetch = &mut fetches.queue[at];
        fetch.is_asked = false;
        if fetch.buckets.is_empty() {
            match fetches.queue.remove(at).map(|fetch| fetch.purpose) {
                Some(Purpose::Watch) => self.set_in_step(env),
                Some(Purpose::Attestation(attestations, digest)) => {
                    self.copy.set_includes(digest);
                    attestations.into_iter().for_each(|attestation| self.count_attestation(env, attestation));
                }
                None => {}
            }
        }
    }
}
