//! The kind `http`, against a service in the test process. It also stands in for all kinds where these are alike.

mod backlog;
mod faults;
mod influx;
mod records;
mod requests;
pub(crate) mod service;

use crate::connectors::outages::{self, Arrival, Target};
use crate::connectors::proxy::Proxy;
use bifro_core::message::QoS;
use serde_json::Value;
use service::Service;

/// The name of the connector.
const HOOK: &str = "hook";

/// The smallest configuration, and further keys.
fn hook(url: &str, keys: &str) -> String {
    format!("[[connector]]\nname = \"{HOOK}\"\nkind = \"http\"\nfilters = [\"telemetry/#\"]\nurl = \"{url}\"\n{keys}\n")
}

fn url(address: std::net::SocketAddr) -> String {
    format!("http://{address}/in")
}

fn text(object: &Value, field: &str) -> String {
    object[field].as_str().unwrap_or_else(|| panic!("no text {field} in {object}")).to_owned()
}

struct Remote {
    service: Service,
    proxy: Proxy,
    batch: u32,
}

impl Remote {
    fn new(batch: u32) -> Self {
        let service = Service::new();
        Self { proxy: Proxy::to(service.address), service, batch }
    }
}

impl Target for Remote {
    fn keys(&self) -> String {
        format!("kind = \"http\"\nurl = \"{}\"\nbatch = {}", url(self.proxy.address), self.batch)
    }

    fn proxy(&self) -> &Proxy {
        &self.proxy
    }

    fn kill(&mut self) {
        self.service.kill();
    }

    fn start(&mut self) {
        self.service.start();
    }

    fn freeze(&mut self) {
        self.service.set_frozen(true);
    }

    fn thaw(&mut self) {
        self.service.set_frozen(false);
    }

    fn arrivals(&mut self) -> Vec<Arrival> {
        let arrival =
            |it: &Value| Arrival { topic: text(it, "topic"), payload: text(it, "payload"), id: text(it, "id") };
        self.service.messages().iter().map(arrival).collect()
    }
}

#[test]
fn single_messages_survive_all_outages() {
    outages::run(&mut Remote::new(1), QoS::ExactlyOnce);
}

#[test]
fn batches_survive_all_outages() {
    outages::run(&mut Remote::new(100), QoS::AtLeastOnce);
}
