//! Cuts the pages of a backup into requests that pass a proxy with default settings.

use bifro_api_types::backup::{BackupEntry, KEY_RECORDS, RestoredPage};
use serde::Serialize;

/// Bytes of the entries in one request. By default, nginx refuses a body above 1 MiB.
pub(super) const PART_BYTES_MAX: usize = 1_000_000;

/// Groups items in their order. An item that is too large by itself is alone in its group.
pub(super) fn grouped<T: Serialize>(items: impl IntoIterator<Item = T>) -> Vec<Vec<T>> {
    let (mut groups, mut room) = (Vec::<Vec<T>>::new(), 0);
    for item in items {
        let bytes = serde_json::to_vec(&item).expect("entries are JSON").len() + 1;
        if bytes > room {
            groups.push(Vec::new());
            room = PART_BYTES_MAX;
        }
        room = room.saturating_sub(bytes);
        groups.last_mut().expect("the first item begins a group").push(item);
    }
    groups
}

fn split_entry(entry: BackupEntry) -> Vec<BackupEntry> {
    let BackupEntry::Messages { session, mut place, messages } = entry else { return vec![entry] };
    let part = |messages: Vec<_>| {
        let first = place;
        place += messages.len();
        BackupEntry::Messages { session: session.clone(), place: first, messages }
    };
    grouped(messages).into_iter().map(part).collect()
}

pub(super) fn split(page: RestoredPage) -> Vec<RestoredPage> {
    // A restore that began without a key cannot go on once one exists, so all keys go together.
    if page.entries.iter().any(|entry| matches!(entry, BackupEntry::Record { key, .. } if key.starts_with(KEY_RECORDS)))
    {
        return vec![page];
    }
    let parts = grouped(page.entries.into_iter().flat_map(split_entry));
    parts.into_iter().map(|entries| RestoredPage { format: page.format, entries }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn parts_of(entries: Vec<Value>) -> Vec<Value> {
        let page = serde_json::from_value(json!({ "format": 1, "entries": entries })).expect("a page");
        split(page).iter().map(|part| json!(part)).collect()
    }

    #[test]
    fn a_long_queue_is_cut_and_each_part_knows_its_place() {
        let message = json!({
            "topic": "t", "payload": "x".repeat(300_000), "payload_bytes": 300_000, "truncated": false, "qos": 1,
            "retain": false, "properties": {},
        });
        let messages = vec![json!({ "message": message, "check": false }); 7];
        let session = json!({ "tenant": "t", "client_id": "c", "user": "" });
        let parts = parts_of(vec![json!({ "messages": { "session": session, "place": 10, "messages": messages } })]);
        assert!(parts.iter().all(|part| part.to_string().len() < 1 << 20));
        let queues = parts.iter().map(|part| &part["entries"][0]["messages"]);
        let found: Vec<_> =
            queues.map(|queue| (queue["place"].as_u64(), queue["messages"].as_array().map(Vec::len))).collect();
        assert_eq!(found, [(Some(10), Some(3)), (Some(13), Some(3)), (Some(16), Some(1))]);
    }

    #[test]
    fn keys_stay_together_and_other_records_do_not() {
        let records = |key: &str| vec![json!({ "record": { "key": key, "value": "x".repeat(600_000) } }); 2];
        assert_eq!((parts_of(records("key/a")).len(), parts_of(records("ban/a")).len()), (1, 2));
    }
}
