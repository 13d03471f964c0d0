//! Numbered messages from one client to another, as fast as they go: each has to arrive, once and in order.

use crate::client::{AckKind, Client, ConnectOptions};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_mqtt::property::{PropertyId, PropertyWriter};
use bifro_mqtt::reason::Reason;
use std::net::SocketAddr;
use std::time::Duration;

/// Maximum unacknowledged publishes, as in mosquitto's client.
const IN_FLIGHT: u32 = 20;

/// The parameters of a transfer.
#[derive(Clone, Debug)]
pub struct Stream {
    /// The topic, which is also part of both client ids.
    pub topic: String,
    /// The protocol version of both clients.
    pub version: Version,
    /// QoS of publishes and subscription: 1 or 2.
    pub qos: QoS,
    /// The subscriber has a stored session.
    pub persistent: bool,
    /// The number of messages.
    pub messages: u32,
    /// The subscriber pauses this long after every hundredth message.
    pub rest: Duration,
}

impl Stream {
    /// Sends all from one address to the other.
    ///
    /// # Panics
    /// If a message is lost, duplicated, reordered or refused.
    pub fn run(&self, publisher: SocketAddr, subscriber: SocketAddr) {
        let mut receiver = self.subscribed(subscriber);
        std::thread::scope(|scope| {
            scope.spawn(|| self.publish(publisher));
            self.receive(&mut receiver);
        });
    }

    fn options(&self, name: &str) -> ConnectOptions {
        // MQTT 3.1 limits client ids to 23 bytes.
        ConnectOptions::new(self.version, &format!("{name}-{}", self.topic))
    }

    fn subscribed(&self, address: SocketAddr) -> Client {
        let mut options = self.options("s");
        options.clean = !self.persistent;
        if self.persistent && self.version == Version::V5 {
            PropertyWriter::new(&mut options.properties).u32(PropertyId::SessionExpiryInterval, 3_600);
        }
        let mut client = Client::connect_with(address, &options).0;
        assert_eq!(client.subscribe(&self.topic, self.qos), self.qos as u8);
        client
    }

    fn publish(&self, address: SocketAddr) {
        let mut client = Client::connect_with(address, &self.options("p")).0;
        let (mut sent, mut done) = (0, 0);
        while done < self.messages {
            while sent < self.messages && sent - done < IN_FLIGHT {
                client.publish(&self.topic, sent.to_string().as_bytes(), self.qos, false);
                sent += 1;
            }
            let received = client.recv();
            match received.packet() {
                Packet::PubAck(ack) | Packet::PubComp(ack) => {
                    assert_eq!(ack.reason, Reason::SUCCESS, "{self:?}");
                    done += 1;
                }
                Packet::PubRec(ack) => {
                    assert_eq!(ack.reason, Reason::SUCCESS, "{self:?}");
                    client.ack(AckKind::PubRel, ack.packet_id);
                }
                other => panic!("unexpected: {other:?}, {self:?}"),
            }
        }
        client.disconnect();
    }

    fn receive(&self, client: &mut Client) {
        let (mut next, mut open) = (0, 0);
        while next < self.messages || open > 0 {
            let received = client.recv();
            match received.packet() {
                Packet::Publish(publish) => {
                    assert_eq!(String::from_utf8_lossy(publish.payload), next.to_string(), "{self:?}");
                    next += 1;
                    let id = publish.packet_id.expect("QoS 1 and 2 have one");
                    if publish.qos == QoS::ExactlyOnce {
                        open += 1;
                        client.ack(AckKind::PubRec, id);
                    } else {
                        client.ack(AckKind::PubAck, id);
                    }
                    if next % 100 == 0 {
                        std::thread::sleep(self.rest);
                    }
                }
                Packet::PubRel(ack) => {
                    open -= 1;
                    client.ack(AckKind::PubComp, ack.packet_id);
                }
                other => panic!("unexpected: {other:?}, {self:?}"),
            }
        }
    }
}
