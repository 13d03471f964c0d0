//! The user properties with which the broker says who has sent a message, and when.

use crate::property::{Properties, PropertyId, PropertyWriter};
use alloc::vec::Vec;

/// The time of arrival.
pub const TIME: &str = "bifro-time";
/// The publisher's client id.
pub const CLIENT_ID: &str = "bifro-client-id";
/// The publisher's user.
pub const USER: &str = "bifro-user";

const NAMES: [&str; 3] = [TIME, CLIENT_ID, USER];

/// Whether a message has one of these properties, in any case of letters.
pub fn is_named(properties: &[u8]) -> bool {
    Properties::new(properties).user_properties().any(|(name, _)| NAMES.iter().any(|it| it.eq_ignore_ascii_case(name)))
}

/// Replaces `copy` with all other properties.
pub fn copy_others(properties: &[u8], copy: &mut Vec<u8>) {
    copy.clear();
    Properties::new(properties).copy_without(&NAMES, copy);
}

/// Appends the three properties, even if a value is empty.
pub fn append(properties: &mut Vec<u8>, time: &str, client_id: &str, user: &str) {
    for (name, value) in NAMES.into_iter().zip([time, client_id, user]) {
        let value = &value[..value.floor_char_boundary(u16::MAX.into())];
        PropertyWriter::new(properties).pair(PropertyId::UserProperty, name, value);
    }
}
