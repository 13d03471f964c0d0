//! The kind `mqtt`: a bridge to another broker, which is called the *far side*.
//!
//! ```text
//! sink ──batch──► link: window ──────► wire ◄──► far side
//!        inlet ◄──────  arrivals ◄──────┘
//! ```
//! One task, the [`link`], owns the one connection and the state of the session, which outlives connections.

mod arrivals;
mod dial;
mod link;
mod mapping;
mod message;
mod rate;
mod subscriptions;
mod window;
mod wire;

use crate::time::now_us;
use crate::{Attempt, ConfigError, Context, Record, Sink, Target};
use bifro_api_types::connectors::ConnectorConfig;
use bifro_core::ids::keyed_hash;
use dial::{Dialer, Session};
use mapping::Mapping;
use std::sync::Arc;

pub(crate) struct Bridge {
    config: ConnectorConfig,
    dialer: Dialer,
    fallback: Option<Dialer>,
    mapping: Mapping,
}

pub(crate) fn target(config: &ConnectorConfig) -> Result<Bridge, ConfigError> {
    if config.rate == Some(0) {
        return Err(ConfigError::new("rate", "it must be at least 1: remove the key for no limit"));
    }
    let dialer = Dialer::new(config, "url", &config.url)?;
    let fallback = config.fallback_url.as_ref().map(|url| Dialer::new(config, "fallback_url", url)).transpose()?;
    Ok(Bridge { config: config.clone(), dialer, fallback, mapping: Mapping::new(config)? })
}

impl Bridge {
    /// Every broker must accept 23 letters and digits [MQTT-3.1.3-5]. The default has 21.
    fn client_id(&self, cluster: u64) -> String {
        let hash = keyed_hash(cluster, &[crate::target::tenant(&self.config).as_bytes(), self.config.name.as_bytes()]);
        self.config.client_id.clone().unwrap_or_else(|| format!("bifro{hash:016x}"))
    }
}

impl Target for Bridge {
    fn open(self: Arc<Self>, context: Context) -> Box<dyn Sink> {
        Box::new(link::open(self, context))
    }

    fn probe(&self) -> Attempt<'_> {
        Box::pin(async {
            // The bridge's own id would end the bridge's connection.
            let mut session = Session::new(format!("bifrotest{:014x}", now_us()), false);
            for dialer in std::iter::once(&self.dialer).chain(&self.fallback) {
                dialer.dial(self, &mut session).await?.0.close().await;
            }
            Ok(())
        })
    }

    fn sample(&self, entry: &Record<'_>) -> Result<String, String> {
        let message = self.mapping.outgoing(entry)?;
        let (qos, retained) = (message.qos as u8, if message.retain { ", retained" } else { "" });
        Ok(format!("PUBLISH {} (QoS {qos}{retained})\n\n{}", message.topic, String::from_utf8_lossy(&message.payload)))
    }
}
