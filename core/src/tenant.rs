//! A tenant as a shard sees it: its settings and what it may still use.

use crate::ids::TenantIdx;
use crate::settings::{Quota, TenantSettings};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;

/// The tenant's name, from authentication.
pub type TenantName = Arc<str>;

/// The tenant of clients to which authentication assigns none.
pub const DEFAULT_TENANT: &str = "default";

/// Longest name of a tenant, in bytes.
const NAME_BYTES_MAX: usize = 128;

/// Checks the name of a tenant, wherever it comes from. A name replaces `%t` in access rules and is a part of the keys
/// of records, so it must not contain topic syntax.
///
/// # Errors
/// What is wrong with it, as a sentence.
pub fn check_name(name: &str) -> Result<(), String> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX {
        return Err(format!("a tenant's name has 1 to {NAME_BYTES_MAX} bytes, and this one has {}", name.len()));
    }
    match name.chars().find(|c| c.is_control() || "+#/$".contains(*c)) {
        Some(odd) => Err(format!("a tenant's name may not contain {odd:?}")),
        None => Ok(()),
    }
}

/// The tenant that a user name of the form `tenant/user` claims. Nobody has checked that claim.
pub fn claimed_by(username: &str) -> Option<&str> {
    username.split_once('/').map(|(tenant, _)| tenant).filter(|tenant| check_name(tenant).is_ok())
}

/// What the machines need to know of a tenant; replaced as a whole at reload.
#[derive(Debug)]
pub struct TenantCtx {
    /// Interned id.
    pub idx: TenantIdx,
    /// Name.
    pub name: TenantName,
    /// Settings in force.
    pub settings: TenantSettings,
    /// Resource limits and their use, counted over all shards.
    pub quota: Arc<Quota>,
}
