//! The records of a cluster that was started with `--as-new-cluster`. A backup has none of them.
//!
//! | key | value |
//! |---|---|
//! | `copy` | the id of the new cluster |
//! | `copy/TENANT/NAME` | the same id, once an operator has resumed that connector |

use super::{Directory, Record};
use bifro_api_types::Timestamp;
use bifro_connect::CopyMark;
use bifro_core::ids::{ClusterId, NodeId};
use std::io;

const COPY: &str = "copy";

impl Directory {
    /// Returns when the mark is durable.
    pub fn mark_as_copy(&self, cluster: ClusterId, node: NodeId, now: Timestamp) -> io::Result<()> {
        let version = (now.0.max(self.version_of(COPY) + 1), node.0);
        self.save_blocking(&self.merge(vec![Record { version, ..Record::new(COPY.to_owned(), &cluster.0, None) }], now))
    }

    /// `None` unless the cluster is a copy.
    pub fn copy_mark(&self) -> Option<CopyMark> {
        self.get(COPY).map(CopyMark)
    }

    /// The record that a connector lacks before it may run in a copy. `None` if it may run.
    pub fn missing_consent(&self, tenant: &str, connector: &str) -> Option<Record> {
        let (CopyMark(mark), key) = (self.copy_mark()?, [COPY, tenant, connector].join("/"));
        (self.get(&key) != Some(mark)).then(|| Record::new(key, &mark, None))
    }
}
