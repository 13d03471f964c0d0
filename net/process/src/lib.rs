//! What the process gives to all of its shards: settings, tenants, limits for the whole node, and hooks.
//!
//! Logins and events use these types too. In a crate of their own, they compile without waiting for the broker.

mod counters;
mod demand;
mod hooks;
mod observers;
mod settings;
mod tenants;

pub use counters::{LargeWindow, PROMPT, StoredMemory, Ticket, WINDOW_BYTES_MIN};
pub use hooks::{Bans, EventSink, QueueHooks, RevokedUsers};
pub use observers::{ConnectionTerms, Observed, Observer, Observers};
pub use settings::{BrokerSettings, ListenerSettings};
pub use tenants::{TENANTS_MAX, TenantPolicy, TenantRegistry};
