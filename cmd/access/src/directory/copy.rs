//! The records of a cluster that has data of another one, from `--as-new-cluster` or from a restore. Its connectors
//! wait for an operator, because their targets may be those of production. A backup has none of these records.
//!
//! | key | value |
//! |---|---|
//! | `copy` | the id of the new cluster |
//! | `copy/TENANT/NAME` | the same id, once an operator has resumed that connector |
//! | `restored/TENANT/NAME` | `true`, from a restore until an operator resumes that connector |

use super::{Directory, Record};
use bifro_api_types::Timestamp;
use bifro_connect::CopyMark;
use bifro_core::ids::{ClusterId, NodeId};
use std::io;

const COPY: &str = "copy";

fn restored(tenant: &str, connector: &str) -> String {
    ["restored", tenant, connector].join("/")
}

impl Directory {
    /// Returns when the mark is durable.
    pub fn mark_as_copy(&self, cluster: ClusterId, node: NodeId, now: Timestamp) -> io::Result<()> {
        let mut mark = Record::new(COPY.to_owned(), &cluster.0, None);
        self.table().supersede(&mut mark, node, now);
        self.merge(vec![mark], now);
        self.store.save_blocking().map(drop)
    }

    /// `None` unless the cluster is a copy.
    pub fn copy_mark(&self) -> Option<CopyMark> {
        self.get(COPY).map(CopyMark)
    }

    /// Whether a connector must not run until an operator resumes it.
    pub fn awaits_resume(&self, tenant: &str, connector: &str) -> bool {
        self.get(&restored(tenant, connector)) == Some(true) || self.consent_in_copy(tenant, connector).is_some()
    }

    /// The record that pauses a connector for a restore. `None` if it is paused already.
    pub fn pause_for_restore(&self, tenant: &str, connector: &str) -> Option<Record> {
        let key = restored(tenant, connector);
        (self.get(&key) != Some(true)).then(|| Record::new(key, &true, None))
    }

    /// The record that a connector lacks before it may run in a copy.
    pub fn consent_in_copy(&self, tenant: &str, connector: &str) -> Option<Record> {
        let (CopyMark(mark), key) = (self.copy_mark()?, [COPY, tenant, connector].join("/"));
        (self.get(&key) != Some(mark)).then(|| Record::new(key, &mark, None))
    }

    /// The records that resume a connector. There are none unless it [waits](Self::awaits_resume).
    pub fn resumption(&self, tenant: &str, connector: &str, now: Timestamp) -> Vec<Record> {
        let key = restored(tenant, connector);
        let end_of_pause = (self.get(&key) == Some(true)).then(|| Record::deletion(key, now));
        end_of_pause.into_iter().chain(self.consent_in_copy(tenant, connector)).collect()
    }
}
