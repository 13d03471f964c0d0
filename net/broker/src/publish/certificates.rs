//! A *Sparkplug aware* server retains a copy of each birth, so that a host need not ask for them (Sparkplug 3.0,
//! section 10.1.4).

use super::pending::Ack;
use super::routing::{Publish, Scope};
use super::{Driver, Router};
use bifro_core::client::{ClientInfo, Transport, Version};
use bifro_core::ids::TenantIdx;
use bifro_core::message::{MessageView, QoS};
use bifro_core::plugin::{Action, Effect, Rule};
use bifro_core::tenant::TenantCtx;
use std::sync::Arc;

pub(super) const SPARKPLUG: &str = "spBv1.0/";

const CERTIFICATES: &str = "$sparkplug/certificates/";

/// The publisher of a retained message is checked at each delivery, and an edge node has no right to this topic.
fn certifier(tenant: &TenantCtx) -> ClientInfo {
    ClientInfo {
        tenant: tenant.name.clone(),
        user: "".into(),
        client_id: "$sparkplug".into(),
        version: Version::V5,
        transport: Transport::Tcp,
        peer: None,
        rules: [Rule { effect: Effect::Allow, action: Some(Action::Publish), pattern: "$sparkplug/#".into() }].into(),
        expires_at: None,
        credentials: Default::default(),
    }
}

impl Router {
    /// Publishes the certificate of a message below [`SPARKPLUG`], if that is a birth.
    #[cold]
    pub(super) fn certify(&mut self, tenant: TenantIdx, view: &MessageView<'_>, driver: &mut impl Driver) {
        let is_birth = matches!(view.topic.split('/').nth(2), Some("NBIRTH" | "DBIRTH"));
        let fits = CERTIFICATES.len() + view.topic.len() <= u16::MAX.into();
        if is_birth && fits && driver.tenant(tenant).settings.sparkplug_aware {
            let (topic, client) = (&[CERTIFICATES, view.topic].concat(), Arc::new(certifier(driver.tenant(tenant))));
            let view = &MessageView { topic, qos: QoS::AtMostOnce, retain: true, ..*view };
            let retain_for = driver.tenant(tenant).settings.retain_enabled.then_some(&client);
            self.begin(&mut Publish { tenant, view, owned: None, ack: Ack::None }, &Scope::Cluster, retain_for, driver);
        }
    }
}
