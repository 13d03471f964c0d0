//! A deletion finishes. If it was interrupted, it is enough to repeat it once.

use crate::control::cluster::Node;
use crate::control::drivers::deletion::is_marked;

pub(super) fn check(node: &Node) {
    for name in node.cluster.tenants.borrow().keys() {
        let is_unfinished = is_marked(node, name) || node.deletions.borrow().contains(name);
        assert!(!is_unfinished, "the deletion of {name} does not finish on {}", node.process.id);
    }
}
