//! A deletion writes its last records only when the tenant's data is gone, with what was still on its way.

use crate::control::cluster::Cluster;
use crate::control::drivers::deletion::Data;

pub(in crate::control) fn check(cluster: &Cluster, tenant: &str) {
    let data = cluster.tenants.borrow()[tenant].data;
    assert!(data == Data::Erased, "the deletion of {tenant} leaves data behind: {data:?}");
}
