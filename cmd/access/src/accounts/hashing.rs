//! The slow part of an import of users, which `bifroctl` takes off the node.
//!
//! A new hash disconnects the user's clients and drops their wills. So a row is hashed with the salt that its user has
//! already: then an unchanged password gives the stored hash, and neither of the two has to travel.

use crate::auth::LoadError;
use crate::auth::hash::{hash_password, hash_with_salt};
use crate::auth::users::{needs_slow_fingerprint, slow_fingerprint};
use bifro_api_types::users::UserRow;

/// Whether the row can be compared with the stored user only by that user's salt.
pub fn needs_salt(row: &UserRow) -> bool {
    row.password.is_some()
        || row.slow_fingerprint.is_none() && row.password_hash.as_deref().is_some_and(needs_slow_fingerprint)
}

/// Whether [`hash`] has work to do.
pub fn is_due(row: &UserRow, salt: Option<&str>) -> bool {
    row.password.is_some() || salt.is_some() && needs_salt(row)
}

/// Replaces the password of a row with its hash, or adds the slow fingerprint of its weak hash.
///
/// # Errors
/// [`LoadError::Random`] if there is no randomness for a new salt.
pub fn hash(row: &mut UserRow, salt: Option<&str>) -> Result<(), LoadError> {
    if let Some(password) = row.password.take() {
        let again = salt.and_then(|salt| hash_with_salt(salt, password.as_bytes()));
        row.password_hash = Some(again.map_or_else(|| hash_password(password.as_bytes()), Ok)?);
    } else if let Some((salt, weak)) = salt.zip(row.password_hash.as_deref()) {
        row.slow_fingerprint = slow_fingerprint(salt, weak);
    }
    Ok(())
}
