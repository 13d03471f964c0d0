//! `$SYS` topics: mosquitto's statistics, and EMQX's messages about clients that come and go.
//!
//! Statistics are published only for tenants that have had a subscriber since the node started, at once for a new one,
//! and then at an interval. Nodes with subscribers ask the node with the lowest id, so that each value comes once.

use super::{Spec, Streams};
use crate::Answer;
use crate::calls::Call;
use crate::local::tasks::spawn;
use crate::records::RecordStore;
use crate::tenants::figures;
use bifro_access::lock;
use bifro_api_types::streams::StreamEvent;
use bifro_api_types::tenants::{Figures, Totals};
use bifro_broker::{AdminCommand, ConnectionTerms};
use bifro_core::admin::Reply;
use bifro_core::client::Version;
use bifro_core::config::AdminConfig;
use bifro_core::tenant::DEFAULT_TENANT;
use bifro_events::message;
use bifro_events::reports::as_level;
use bifro_mqtt::topic::{SYS_PREFIX, TopicLimits, check_name};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// The least time between two rounds, however many clients subscribe.
const ROUND_PAUSE: Duration = Duration::from_secs(1);
/// The windows of the load averages, in minutes.
const WINDOWS: [u32; 3] = [1, 5, 15];

calls! { Sys: PublishSys = "publish_sys" }

/// Who wants statistics, and what was published for them.
#[derive(Debug)]
pub(crate) struct Sys {
    store: Arc<RecordStore>,
    config: AdminConfig,
    /// Tenants with a subscriber on this node, and whether one is new.
    wanted: Mutex<HashMap<String, bool>>,
    has_new_subscriber: Notify,
    /// Used on the node that publishes.
    published: Mutex<HashMap<String, History>>,
}

/// What the next statistics of a tenant depend on.
#[derive(Debug, Default)]
struct History {
    at: Option<Instant>,
    clients_max: u64,
    /// For each counter: its last value, and its averages per minute.
    loads: HashMap<&'static str, (u64, [f64; WINDOWS.len()])>,
}

impl History {
    /// Topics below `$SYS/broker/` with their values. `totals` are given for the default tenant.
    fn advance(&mut self, now: Instant, of: Figures, uptime_s: u64, totals: Option<Totals>) -> Vec<(String, String)> {
        let elapsed = self.at.replace(now).map(|before| (now - before).as_secs_f64()).filter(|&seconds| seconds > 0.0);
        self.clients_max = self.clients_max.max(of.clients);
        let away = of.sessions.saturating_sub(of.sessions_connected);
        let mut counts = vec![
            ("clients/connected", of.clients),
            ("clients/active", of.clients),
            ("clients/disconnected", away),
            ("clients/inactive", away),
            ("clients/total", of.clients + away),
            ("clients/maximum", self.clients_max),
            ("subscriptions/count", of.subscriptions),
            ("retained messages/count", of.retained),
            ("store/messages/bytes", of.queued_bytes + of.retained_bytes),
            ("messages/received", of.messages_received),
            ("messages/sent", of.messages_sent),
            ("publish/messages/received", of.messages_received),
            ("publish/messages/sent", of.messages_sent),
            ("bytes/received", of.bytes_received),
            ("bytes/sent", of.bytes_sent),
        ];
        let mut counters = vec![
            ("messages/received", of.messages_received),
            ("messages/sent", of.messages_sent),
            ("publish/received", of.messages_received),
            ("publish/sent", of.messages_sent),
            ("bytes/received", of.bytes_received),
            ("bytes/sent", of.bytes_sent),
        ];
        if let Some(Totals { queued, dropped, sockets, connects, memory_bytes, .. }) = totals {
            let stored = queued + of.retained;
            counts.extend([("messages/stored", stored), ("store/messages/count", stored)]);
            counts.extend([("publish/messages/dropped", dropped), ("heap/current", memory_bytes)]);
            counters.extend([("publish/dropped", dropped), ("sockets", sockets), ("connections", connects)]);
        }
        let mut values = vec![
            ("version".to_owned(), format!("bifro-uring version {}", env!("CARGO_PKG_VERSION"))),
            ("uptime".to_owned(), format!("{uptime_s} seconds")),
        ];
        values.extend(counts.into_iter().map(|(topic, count)| (topic.to_owned(), count.to_string())));
        for (topic, count) in counters {
            let (before, averages) = self.loads.entry(topic).or_insert((count, [0.0; WINDOWS.len()]));
            // The sum falls when a node leaves.
            let added = count.saturating_sub(std::mem::replace(before, count)) as f64;
            for (average, minutes) in averages.iter_mut().zip(WINDOWS) {
                if let Some(seconds) = elapsed {
                    let (rate, kept) = (added * 60.0 / seconds, (-seconds / f64::from(60 * minutes)).exp());
                    *average = rate + kept * (*average - rate);
                }
                values.push((format!("load/{topic}/{minutes}min"), format!("{average:.2}")));
            }
        }
        values
    }
}

/// Asks for statistics for some tenants: at once if the flag is set, and otherwise if they are due.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PublishSys {
    tenants: HashMap<String, bool>,
}

impl Call for PublishSys {
    type Answer = ();

    async fn run(self, sys: &Arc<Sys>) -> Answer<()> {
        // A little early, or a caller with the same interval would miss every other time.
        let interval = sys.interval().mul_f64(0.9);
        let is_due = |tenant: &String| {
            lock(&sys.published).get(tenant).and_then(|history| history.at).is_none_or(|at| at.elapsed() >= interval)
        };
        let due: Vec<_> =
            self.tenants.into_iter().filter(|(tenant, is_new)| *is_new || is_due(tenant)).map(|of| of.0).collect();
        if due.is_empty() {
            return Ok(());
        }
        let (counted, _) = figures::count(&sys.store, due.clone()).await;
        for (tenant, own) in due.iter().zip(counted.tenants) {
            let (figures, totals) =
                if tenant == DEFAULT_TENANT { (counted.all, Some(counted.totals)) } else { (own, None) };
            let uptime_s = counted.totals.uptime_s;
            let now = Instant::now();
            let values =
                lock(&sys.published).entry(tenant.clone()).or_default().advance(now, figures, uptime_s, totals);
            for (topic, value) in values {
                sys.publish(tenant, &format!("broker/{topic}"), &value);
            }
            // The shard's mailbox holds the values of a few hundred tenants only.
            tokio::time::sleep(Duration::from_micros(100)).await;
        }
        Ok(())
    }
}

impl Sys {
    pub(crate) fn new(store: &Arc<RecordStore>, config: &AdminConfig) -> Self {
        let (wanted, has_new_subscriber, published) = Default::default();
        Self { store: store.clone(), config: config.clone(), wanted, has_new_subscriber, published }
    }

    fn interval(&self) -> Duration {
        Duration::from_secs(self.config.sys_interval_s.into())
    }

    fn serves(&self, tenant: &str) -> bool {
        let names = |name: &String| name.strip_suffix('*').map_or(name == tenant, |prefix| tenant.starts_with(prefix));
        self.config.sys_tenants.iter().any(names)
    }

    pub(crate) fn note_subscriber(&self, tenant: &str) {
        if self.serves(tenant) {
            lock(&self.wanted).insert(tenant.to_owned(), true);
            self.has_new_subscriber.notify_one();
        }
    }

    fn publish_presence(&self, event: &StreamEvent, terms: ConnectionTerms) {
        let Some((tenant, client_id)) = event.tenant.as_deref().zip(event.client_id.as_deref()) else { return };
        if !self.serves(tenant) {
            return;
        }
        let listener = terms.listener.and_then(|index| self.store.local.listeners().get(index));
        let socket = |address: &str| address.parse::<SocketAddr>().ok();
        let version = event.protocol.map(Version::from);
        let mut payload = json!({
            "clientid": client_id,
            "username": event.user.as_deref().filter(|user| !user.is_empty()).unwrap_or("undefined"),
            "ipaddress": event.address.as_deref().and_then(socket).map(|peer| peer.ip()),
            "sockport": listener.and_then(|(_, address)| socket(address)).map(|own| own.port()),
            "protocol": "mqtt",
            "proto_name": if version == Some(Version::V31) { "MQIsdp" } else { "MQTT" },
            "proto_ver": version.map(|version| version as u8),
            "connected_at": self.store.local.clock.steady_date(terms.since).0,
            "ts": event.at.0,
        });
        let what = if let Some(reason) = &event.reason {
            payload["reason"] = as_in_emqx(reason, listener.is_some_and(|(protocol, _)| *protocol == "tls")).into();
            payload["disconnected_at"] = event.at.0.into();
            "disconnected"
        } else {
            payload["keepalive"] = terms.keep_alive_s.into();
            payload["clean_start"] = terms.clean_start.into();
            payload["expiry_interval"] = terms.expiry_s.into();
            payload["connack"] = 0.into();
            "connected"
        };
        let level = as_level(client_id);
        self.publish(tenant, &format!("brokers/{}/clients/{level}/{what}", event.node), &payload.to_string());
    }

    fn publish(&self, tenant: &str, below: &str, payload: &str) {
        let topic = [SYS_PREFIX, below].concat();
        if check_name(&topic, &TopicLimits::HARD).is_ok() {
            let (publisher, message) =
                (message::publisher(tenant, "", &topic), message::plain(&topic, payload.as_bytes()));
            self.store.local.shards.tell(0, AdminCommand::Publish(publisher, message, Reply::new(drop)));
        }
    }
}

/// EMQX's word for the end of a connection. For other reasons it uses the name of the reason code too.
fn as_in_emqx(reason: &str, is_tls: bool) -> &str {
    match reason {
        "client" => "normal",
        "connection_lost" if is_tls => "ssl_closed",
        "connection_lost" => "tcp_closed",
        "keep_alive_timeout" => "keepalive_timeout",
        "session_taken_over" => "takenover",
        "administrative_action" => "kicked",
        other => other,
    }
}

/// Starts the tasks that `[admin]` asks for.
pub(crate) fn start(sys: &Arc<Sys>, streams: &Streams) {
    if sys.config.sys_interval_s > 0 {
        spawn(ask_for_statistics(sys.clone()));
    }
    if sys.config.sys_client_events {
        let (sys, (_, mut events)) = (sys.clone(), streams.lasting_tap(Spec::Presence { tenant: None }));
        spawn(async move {
            while let Some(stamped) = events.recv().await {
                stamped.terms.into_iter().for_each(|terms| sys.publish_presence(&stamped.event, terms));
            }
        });
    }
}

async fn ask_for_statistics(sys: Arc<Sys>) {
    sys.has_new_subscriber.notified().await;
    let mut ticks = tokio::time::interval(sys.interval());
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            () = sys.has_new_subscriber.notified() => {}
        }
        let tenants =
            lock(&sys.wanted).iter_mut().map(|(tenant, is_new)| (tenant.clone(), std::mem::take(is_new))).collect();
        let call = PublishSys { tenants };
        for member in sys.store.peers.members().0 {
            if sys.store.peers.call(&member, call.clone()).await.is_ok() {
                break;
            }
        }
        tokio::time::sleep(ROUND_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_load_is_per_minute_and_approaches_a_steady_rate() {
        let (mut history, start) = (History::default(), Instant::now());
        let mut load = |seconds: u64, topic: &str| {
            let figures = Figures { messages_received: 5_000 + 10 * seconds, ..Figures::default() };
            let values = history.advance(start + Duration::from_secs(seconds), figures, 0, None);
            values.into_iter().find(|(name, _)| name == topic).map(|(_, value)| value)
        };
        assert_eq!(load(0, "load/messages/received/1min").as_deref(), Some("0.00"));
        assert_eq!(load(60, "load/messages/received/1min").as_deref(), Some("379.27"), "600 × (1 − 1/e)");
        assert_eq!(load(90_000, "load/messages/received/15min").as_deref(), Some("600.00"));
        assert_eq!(load(90_001, "heap/current"), None, "that is not the tenant's");
    }
}
