//! What two nodes say about the routes of a range. The order of variants and fields is part of the wire format.
//!
//! Times are in microseconds. Only the node that has set one reads it, and the other sends it back.

use super::coalition::Replicas;
use crate::wire::is_filter;
use bifro_core::ids::RangeIdx;
use bifro_core::wire;
use bifro_range::dist::{BUCKETS, PackedRoute, records};

/// A request or a reply, with its range.
pub(crate) type Note<T> = (RangeIdx, T);

wire!(
    /// Goes over the sender's link.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub enum Request {
        /// Asks the leader of a term for a stream of [`Item`]s. `watch` is the sender's number for the stream.
        Watch { watch: u32, term: u64, digest: u64 },
        /// From a node that watches.
        Watcher { watch: u32, report: Report },
        /// Asks any node for buckets of its copy. Answered by `Buckets`.
        Fetch { fetch: u32, buckets: Vec<u8> },
        /// Asks a node to attest to the sender's copy. Answered by `Attested`, or not at all.
        Poll { at: u64, digest: u64 },
    }
);

wire!(
    /// What a watcher tells its leader.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub enum Report {
        /// All routes up to this change are in the sections. The sender has attested to the copies of `holders`.
        Installed { seq: u64, holders: Vec<u64> },
        /// Asks for a lease. Answered by `Granted`, as soon as the leader may grant one.
        Renew { at: u64 },
        /// Answers `IsTermCurrent`: the sender's replica knows no later term.
        TermIsCurrent { at: u64 },
        /// The sender has led the term before. Only `holders` may have a lease from it, or from an earlier leader.
        Preceded { holders: Vec<u64> },
    }
);

wire!(
    /// Goes back over the receiver's link.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub enum Reply {
        /// From the leader.
        Stream { watch: u32, item: Item },
        /// The first of the buckets that were asked for, in that order.
        Buckets { fetch: u32, buckets: Vec<Vec<u8>> },
        /// The sender attests to a copy that has all its routes. `digests` is empty if the two copies are equal.
        Attested { at: u64, term: u64, digests: Vec<u64> },
    }
);

wire!(
    /// What a leader tells a watcher.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub enum Item {
        /// The leader's copy after change `seq`. All later changes follow. `digests` is empty if the copies are equal.
        Digests { seq: u64, digests: Vec<u64> },
        /// The next change.
        Changed { seq: u64, is_added: bool, record: Vec<u8> },
        /// Grants the lease that was requested at `at`, to a copy that has change `confirmed`. It may overtake changes.
        /// `digest` is that of the leader's copy after change `seq`.
        Granted { at: u64, confirmed: u64, seq: u64, digest: u64, replicas: Replicas },
        /// Asks a voter. It answers only if the term is current.
        IsTermCurrent { at: u64 },
        /// The leader does not know the watch.
        Unknown,
    }
);

impl Request {
    /// Whether a lease depends on it. Then it must not wait behind a link's backlog.
    pub(crate) const fn is_urgent(&self) -> bool {
        match self {
            Self::Watcher { report, .. } => matches!(report, Report::Renew { .. } | Report::TermIsCurrent { .. }),
            Self::Poll { .. } => true,
            Self::Watch { .. } | Self::Fetch { .. } => false,
        }
    }
}

impl Reply {
    /// As [`Request::is_urgent`].
    pub(crate) const fn is_urgent(&self) -> bool {
        match self {
            Self::Stream { item, .. } => matches!(item, Item::Granted { .. } | Item::IsTermCurrent { .. }),
            Self::Attested { .. } => true,
            Self::Buckets { .. } => false,
        }
    }

    pub(super) fn is_valid(&self) -> bool {
        let is_route = |record: &[u8]| PackedRoute::read(record).is_some_and(|route| is_filter(route.filter));
        match self {
            Self::Stream { item: Item::Digests { digests, .. }, .. } | Self::Attested { digests, .. } => {
                matches!(digests.len(), 0 | BUCKETS)
            }
            Self::Stream { item: Item::Changed { record, .. }, .. } => is_route(record),
            Self::Buckets { buckets, .. } => buckets.iter().flat_map(|bucket| records(bucket)).all(is_route),
            Self::Stream { .. } => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::Remote;
    use crate::wire::tests::check_recorded;
    use bifro_core::ids::{NodeId, Slot};
    use bifro_raft::Membership;
    use bifro_range::dist::RouteSet;

    fn record(filter: &str) -> Vec<u8> {
        let (inbox, mut record) = (Slot { index: 1, generation: 1 }, Vec::new());
        PackedRoute { tenant: "t", filter, group: None, inbox, subscription: 0 }.write(&mut record);
        record
    }

    #[test]
    fn notes_are_as_recorded() {
        let mut routes = RouteSet::new(7);
        routes.insert(&record("a/+"));
        let (watch, fetch, term, at, seq, digest) = (1, 2, 3, 4, 5, routes.digest());
        let reports = [
            Report::Installed { seq, holders: vec![6] },
            Report::Renew { at },
            Report::TermIsCurrent { at },
            Report::Preceded { holders: vec![6] },
        ];
        let requests = [
            Request::Watch { watch, term, digest },
            Request::Fetch { fetch, buckets: routes.differing(&[0; BUCKETS]) },
            Request::Poll { at, digest },
        ];
        let replicas = (&Membership::new([1, 2, 3].map(NodeId), [NodeId(4)])).into();
        let items = [
            Item::Digests { seq, digests: vec![digest] },
            Item::Changed { seq, is_added: true, record: record("a/+") },
            Item::Granted { at, confirmed: 2, seq, digest, replicas },
            Item::IsTermCurrent { at },
            Item::Unknown,
        ];
        let replies =
            [Reply::Buckets { fetch, buckets: vec![record("a")] }, Reply::Attested { at, term, digests: vec![] }];
        let requests = requests.into_iter().chain(reports.map(|report| Request::Watcher { watch, report }));
        let replies = replies.into_iter().chain(items.map(|item| Reply::Stream { watch, item }));
        let requests = requests.map(|body| Remote::RangeRequests(vec![(RangeIdx(9), body)]));
        let replies = replies.map(|body| Remote::RangeReplies(vec![(RangeIdx(9), body)]));
        check_recorded("range-routes", &Vec::from_iter(requests.chain(replies)));
    }

    #[test]
    fn a_reply_is_valid_only_with_whole_records_valid_filters_and_all_digests() {
        let changed = |record| Reply::Stream { watch: 1, item: Item::Changed { seq: 1, is_added: true, record } };
        let buckets = |bucket| Reply::Buckets { fetch: 1, buckets: vec![Vec::new(), bucket] };
        let attested = |digests| Reply::Attested { at: 1, term: 1, digests: vec![0; digests] };
        let two = [record("a"), record("b/#")].concat();
        for valid in [changed(record("a/+")), buckets(two.clone()), attested(0), attested(BUCKETS)] {
            assert!(valid.is_valid(), "{valid:?}");
        }
        let cut = two[..two.len() - 1].to_vec();
        for invalid in [changed(record("a/#/b")), changed(two), changed(Vec::new()), buckets(cut), attested(3)] {
            assert!(!invalid.is_valid(), "{invalid:?}");
        }
    }
}
