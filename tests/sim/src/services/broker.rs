//! How the simulated brokers are configured.

use super::options::PUBLISH_DEADLINE;
use bifro_broker::{BrokerSettings, ListenerSettings, TenantPolicy};
use bifro_core::client::{ClientInfo, Transport};
use bifro_core::ids::ReqId;
use bifro_core::plugin::{Action, AuthOutcome, AuthRequest, Authenticator, Authorizer, Grant, Verdict};
use bifro_core::settings::{QuotaLimits, TenantSettings};
use bifro_core::time::Instant;
use bifro_transport::limiter::{ConnLimiter, ConnLimits, Descriptors};
use bifro_transport::stage::ListenerStages;
use std::sync::Arc;
use std::time::Duration;

/// The only tenant whose sessions can become full, and what they hold.
pub(super) const NARROW_TENANT: &str = "narrow";
pub(super) const NARROW_MESSAGES_MAX: u32 = 20;

/// Admits every client, and permits everything. A user name selects a tenant.
#[derive(Debug)]
pub(super) struct Unrestricted;

impl Authenticator for Unrestricted {
    fn start(&mut self, _req: ReqId, request: AuthRequest, _now: Instant) -> Option<AuthOutcome> {
        Some(AuthOutcome::Granted(Box::new(Grant { tenant: request.username.map(Into::into), ..Grant::default() })))
    }

    fn cancel(&mut self, _req: ReqId) {}
}

impl Authorizer for Unrestricted {
    fn check(&self, _client: &ClientInfo, _action: Action, _topic: &str) -> Verdict {
        Verdict::Allowed
    }
}

impl TenantPolicy for Unrestricted {
    fn policy(&self, tenant: &str) -> (TenantSettings, QuotaLimits) {
        let settings = TenantSettings {
            inbox_messages_max: if tenant == NARROW_TENANT { NARROW_MESSAGES_MAX } else { u32::MAX },
            inbox_bytes_max: u64::MAX,
            no_will_at_drain: false,
            ..TenantSettings::default()
        };
        (settings, QuotaLimits::default())
    }
}

pub(super) fn settings(shards: u16, seed: u64, nonce: u64) -> BrokerSettings {
    let listener = ListenerSettings {
        name: "simulated".into(),
        transport: Transport::Tcp,
        stages: ListenerStages::default(),
        limiter: Arc::new(ConnLimiter::new(&ConnLimits::default(), Arc::new(Descriptors::new(u64::MAX)))),
        connect_deadline: Duration::from_secs(10),
        pre_auth_packet_bytes_max: 64 << 10,
    };
    BrokerSettings {
        shards,
        listeners: vec![listener],
        write_high_water_bytes: 1 << 20,
        stall_deadline: Duration::from_secs(30),
        publish_deadline: PUBLISH_DEADLINE,
        shard_budget_bytes: 1 << 30,
        stored: Default::default(),
        large: Default::default(),
        turn_bytes_per_conn: 64 << 10,
        drain_per_s: 20,
        seed,
        nonce,
    }
}
