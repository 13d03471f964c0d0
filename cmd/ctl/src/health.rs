//! `bifroctl health`: a probe for containers that have no HTTP client.

use super::cluster::print;
use super::endpoint::Admin;
use super::error::CtlError;
use super::{Console, load_config};
use clap::Args;
use std::path::PathBuf;

/// Asks a node whether it is alive.
#[derive(Debug, Args)]
pub(crate) struct HealthArgs {
    /// Ask whether the node accepts clients (/readyz) as well as whether its shards run (/healthz).
    #[arg(long)]
    ready: bool,
    /// Endpoint of the node: host and port, or a URL. Default: BIFROCTL_URL, BIFRO_ADMIN__MONITORING_BIND,
    /// BIFRO_ADMIN__BIND, or 127.0.0.1:9091.
    #[arg(long, visible_alias = "url")]
    admin: Option<String>,
    /// Take the admin endpoint from the node's configuration file and the environment.
    #[arg(long, value_name = "FILE", conflicts_with = "admin")]
    config: Option<PathBuf>,
}

impl HealthArgs {
    pub(crate) fn run(&self, console: &mut Console<'_>) -> Result<(), CtlError> {
        let admin = self.endpoint()?;
        if admin.is_empty() {
            return Err(CtlError::Usage("the node has no admin endpoint to ask: set admin.bind".to_owned()));
        }
        let admin = Admin::at(admin);
        let health = admin.probe("/healthz")?;
        print(console, &if self.ready { admin.probe("/readyz")? } else { health })
    }

    /// An address such as 0.0.0.0 needs no translation: Linux connects it to loopback.
    fn endpoint(&self) -> Result<String, CtlError> {
        let Some(file) = &self.config else {
            let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
            let stated = self.admin.clone().or_else(|| variable("BIFROCTL_URL"));
            let stated = stated.or_else(|| variable("BIFRO_ADMIN__MONITORING_BIND"));
            let stated = stated.or_else(|| std::env::var("BIFRO_ADMIN__BIND").ok());
            return Ok(stated.unwrap_or_else(|| "127.0.0.1:9091".to_owned()));
        };
        let admin = load_config(file)?.config.admin;
        if admin.tls.is_some() && admin.monitoring_bind.is_none() {
            return Err(CtlError::Usage(
                "admin.bind speaks TLS: set admin.monitoring_bind, or give --url https://NAME:PORT".to_owned(),
            ));
        }
        Ok(admin.monitoring_bind.or(admin.bind).map_or_default(|bind| bind.to_string()))
    }
}
