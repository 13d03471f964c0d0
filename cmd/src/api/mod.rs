//! The management API, `/api/v1`: translates between HTTP and the [control plane](bifro_control).
//!
//! ```text
//! request ─► guard: key, turn, audit ─► a route ─► an operation of the control plane
//! ```
//! [`bifro_api_types`] declares the routes, and [`routes`] serves them.

mod audit;
mod connection;
pub(crate) mod credentials;
mod dashboard;
mod guard;
pub(crate) mod oidc;
pub(crate) mod problem;
mod routes;

pub(crate) use connection::{Connection, HEADER_DEADLINE};
pub(crate) use dashboard::cookie::TOKEN_HEADER;
pub(crate) use dashboard::files as dashboard_files;
pub(crate) use guard::{guard, is_publish};
pub(crate) use routes::router;

use bifro_control::Control;
use std::sync::Arc;

/// The control plane, and what only HTTP needs.
#[derive(Debug)]
pub(crate) struct Api {
    control: Arc<Control>,
    audit: audit::Audit,
    turns: connection::Turns,
}

impl Api {
    pub(crate) fn new(control: Arc<Control>) -> Arc<Self> {
        let audit = audit::Audit::new(control.local.data_dir.as_deref());
        Arc::new(Self { control, audit, turns: Default::default() })
    }
}
