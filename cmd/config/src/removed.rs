//! The keys of earlier releases that no longer exist, each with its remedy.

use super::document::Document;
use super::error::ConfigError;

/// Table, key and remedy.
const REMOVED: [(&str, &str, &str); 2] = [
    (
        "admin",
        "metrics_need_key",
        "delete this line. On admin.bind, other machines always need a cluster-wide key to see the names of tenants",
    ),
    ("cluster", "wait_for_all_seeds", "delete this line. A new cluster always waits for all its seeds"),
];

/// Takes these keys out of the document, so that the same run can name all other mistakes too.
pub(super) fn take(document: &mut Document<'_>) -> Vec<ConfigError> {
    let mut errors = Vec::new();
    for (table, key, remedy) in REMOVED {
        if document.remove(table, key) {
            errors.push(document.error(&format!("{table}.{key}"), format!("this key no longer exists: {remedy}")));
        }
    }
    errors
}
