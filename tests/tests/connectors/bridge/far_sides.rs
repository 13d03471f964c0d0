//! Real brokers as far sides: mosquitto, and a node that can fail.

use super::{ids, publish_in, send_all, text};
use crate::connectors::nodes::{free_address, until};
use crate::connectors::outages::{Arrival, Target};
use crate::connectors::proxy::Proxy;
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_tests::cluster::LONG_QUEUES;
use bifro_tests::foreign::find_server;
use bifro_tests::process::{Crashed, fresh_dir};
use bifro_tests::{Broker, Client, ConnectOptions};
use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command};

pub(super) struct Mosquitto {
    /// A listener for anonymous clients.
    pub(super) address: SocketAddr,
    dir: PathBuf,
    child: Child,
}

impl Mosquitto {
    /// `None` if it is not installed.
    pub(super) fn start(options: &str, files: &[(&str, &str)]) -> Option<Self> {
        let program = find_server("mosquitto")?;
        let (address, dir) = (free_address(), fresh_dir("mosquitto"));
        // Started by root, it would change to a user who may be unable to read the directory.
        let conf = format!(
            "per_listener_settings true\nuser root\nlog_type all\nlistener {} {}\nallow_anonymous true\n{options}\n",
            address.port(),
            address.ip()
        );
        for (name, text) in [files, &[("mosquitto.conf", &conf)]].concat() {
            fs::write(dir.join(name), text).unwrap();
        }
        let log = File::create(dir.join("log")).unwrap();
        let child = Command::new(program).args(["-c", "mosquitto.conf"]).current_dir(&dir).stderr(log).spawn().unwrap();
        let mosquitto = Self { address, dir, child };
        mosquitto.until_logged(" running", 1);
        Some(mosquitto)
    }

    /// How often its log has this text.
    pub(super) fn logged(&self, text: &str) -> usize {
        String::from_utf8_lossy(&fs::read(self.dir.join("log")).unwrap()).matches(text).count()
    }

    pub(super) fn until_logged(&self, text: &str, times: usize) {
        until(&format!("mosquitto logs {text:?} {times} times"), || self.logged(text) >= times);
    }
}

impl Drop for Mosquitto {
    fn drop(&mut self) {
        let _ = (self.child.kill(), self.child.wait(), fs::remove_dir_all(&self.dir));
    }
}

/// A node whose persistent session collects what arrives.
pub(super) struct Hub {
    node: Option<Broker>,
    crashed: Option<Crashed>,
    proxy: Proxy,
}

impl Hub {
    pub(super) fn new() -> Self {
        let address = free_address();
        let listener = format!("[[listener]]\nprotocol = \"tcp\"\nbind = \"{address}\"\nauth = [\"anonymous\"]\n");
        let node = Some(Broker::start_with(1, &(listener + LONG_QUEUES), &[]));
        let hub = Self { node, crashed: None, proxy: Proxy::to(address) };
        let mut collector = hub.collector();
        collector.subscribe("load/#", QoS::AtLeastOnce);
        collector.disconnect();
        hub
    }

    fn node(&self) -> &Broker {
        self.node.as_ref().unwrap()
    }

    fn collector(&self) -> Client {
        let mut options = ConnectOptions { clean: false, ..ConnectOptions::new(Version::V5, "collector") };
        let expiry = bifro_mqtt::property::PropertyId::SessionExpiryInterval;
        bifro_mqtt::property::PropertyWriter::new(&mut options.properties).u32(expiry, 3_600);
        Client::connect_with(self.node().tcp(), &options).0
    }
}

impl Target for Hub {
    fn keys(&self) -> String {
        format!("kind = \"mqtt\"\nurl = \"mqtt://{}\"", self.proxy.address)
    }

    fn proxy(&self) -> &Proxy {
        &self.proxy
    }

    fn kill(&mut self) {
        self.crashed = self.node.take().map(Broker::crash);
    }

    fn start(&mut self) {
        self.node = self.crashed.take().map(Crashed::restart);
    }

    fn freeze(&mut self) {
        self.node().signal(libc::SIGSTOP);
    }

    fn thaw(&mut self) {
        self.node().signal(libc::SIGCONT);
    }

    fn arrivals(&mut self) -> Vec<Arrival> {
        send_all(self.node().tcp(), &["load/end="]);
        let mut collector = self.collector();
        let all = std::iter::repeat_with(|| collector.recv_publish()).take_while(|it| text(it) != "load/end=");
        all.map(|received| {
            let (publish, id) = (publish_in(&received), ids(&received).remove(0));
            Arrival {
                topic: publish.topic.to_owned(),
                payload: str::from_utf8(publish.payload).unwrap().to_owned(),
                id,
            }
        })
        .collect()
    }
}
