//! Messages between the services of two shards.
//!
//! A request goes to the shard that owns the state, and the answer carries the request's id. Messages carry no
//! settings, because every shard knows the tenants.

use super::absences::Reported;
use super::blobs::BlobMessage;
use super::dict::DictMessage;
use super::dist::{DistMessage, RangeMessage};
use super::inbox::Envelope;
use super::jobs::JobMessage;
use super::leaderships::LeadershipMessage;
use super::leases::LeaseMessage;
use super::retain::RetainMessage;

/// A message between the services of two shards. Opaque to the mesh.
#[derive(Debug)]
pub enum Message {
    /// For the session dict.
    Dict(DictMessage),
    /// For dist.
    Dist(DistMessage),
    /// For the routes of ranges.
    Range(RangeMessage),
    /// For the inbox service.
    Inbox(Envelope),
    /// For the job service.
    Job(JobMessage),
    /// For the retain service.
    Retain(RetainMessage),
    /// For leadership tracking.
    Leadership(LeadershipMessage),
    /// For the blob service.
    Blob(BlobMessage),
    /// For the route leases.
    Lease(LeaseMessage),
    /// What this node has missed.
    Reported(Reported),
}

macro_rules! wrap {
    ($($variant:ident($inner:ty)),*) => {$(
        impl From<$inner> for Message {
            fn from(message: $inner) -> Self {
                Self::$variant(message)
            }
        }
    )*};
}

wrap!(
    Blob(BlobMessage),
    Dict(DictMessage),
    Dist(DistMessage),
    Range(RangeMessage),
    Inbox(Envelope),
    Job(JobMessage),
    Retain(RetainMessage),
    Leadership(LeadershipMessage),
    Lease(LeaseMessage),
    Reported(Reported)
);
