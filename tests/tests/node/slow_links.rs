//! Devices that receive more slowly than the broker could send.

use bifro_core::client::Version::{V5, V311};
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_tests::client::{AckKind, Stream};
use bifro_tests::tls::{Authority, client_config, handshake};
use bifro_tests::websocket::WebSocketStream;
use bifro_tests::{Broker, Client, ConnectOptions};
use socket2::{Domain, Socket, Type};
use std::net::TcpStream;
use std::time::Duration;

const LISTENERS: &str = r#"
[[listener]]
protocol = "tcp"
bind = "127.0.0.1:0"
[[listener]]
protocol = "ws"
bind = "127.0.0.1:0"
[[listener]]
protocol = "tls"
bind = "127.0.0.1:0"
tls = { certificate = "crt", key = "key" }
"#;

const MESSAGES: usize = 200;
const PAYLOAD_BYTES: usize = 10_000;
/// The device takes this long for each message.
const PACE: Duration = Duration::from_millis(200);
/// Messages in the two sockets, in the client's buffer, and in a part or two.
const AHEAD_MAX: usize = 25;

struct Site(Broker, Authority);

impl Site {
    fn start(io: &str) -> Self {
        let ca = Authority::new("ca");
        let server = ca.issue("server", &["localhost"], false);
        let files = [("crt", server.certificate.as_bytes()), ("key", server.key.as_bytes())];
        let settings = format!("[node]\nio = '{io}'\n[tenant_defaults]\npayload_bytes_max = 8000000");
        Self(Broker::start_with(1, &format!("{LISTENERS}{settings}"), &files), ca)
    }

    /// Its socket holds little, so that the rest waits at the broker.
    fn device(&self, protocol: &str, options: &ConnectOptions) -> Client {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.set_recv_buffer_size(8 << 10).unwrap();
        socket.connect(&self.0.address(protocol).into()).unwrap();
        let stream: Box<dyn Stream> = match protocol {
            "tls" => Box::new(handshake(socket.into(), "localhost", &client_config(&self.1, None)).unwrap()),
            "ws" => Box::new(WebSocketStream::over(socket.into())),
            _ => Box::new(TcpStream::from(socket)),
        };
        let mut client = Client::over(stream, V311);
        client.login(options).unwrap();
        client
    }
}

fn assert_answers_pass(mut device: Client, case: &str) {
    let (mut topics, mut answers) = (Vec::new(), 0);
    while topics.len() < MESSAGES {
        let received = device.recv();
        let Packet::Publish(publish) = received.packet() else {
            assert!(matches!(received.packet(), Packet::PingResp | Packet::PubAck(_)), "{case}: {received:?}");
            answers += 1;
            continue;
        };
        topics.push(publish.topic.to_owned());
        publish.packet_id.into_iter().for_each(|id| device.ack(AckKind::PubAck, id));
        if topics.len() == 2 {
            device.send(&Packet::PingReq);
            device.publish("reading", b"", QoS::AtLeastOnce, false);
        }
        if answers < 2 {
            assert!(topics.len() < AHEAD_MAX, "{case}: the answers wait behind the messages");
            std::thread::sleep(PACE);
        }
    }
    topics.sort();
    topics.dedup();
    assert_eq!(topics.len(), MESSAGES, "{case}");
}

#[test]
fn answers_pass_retained_values_and_the_backlog_of_a_session() {
    const PROTOCOLS: [&str; 3] = ["tcp", "tls", "ws"];
    let kept = |id| ConnectOptions { clean: false, ..ConnectOptions::new(V311, id) };
    for io in ["auto", "epoll"] {
        let site = Site::start(io);
        for protocol in PROTOCOLS {
            let mut absent = site.device(protocol, &kept(protocol));
            absent.subscribe("state/#", QoS::AtLeastOnce);
            absent.disconnect();
        }
        let mut publisher = Client::connect(site.0.tcp(), V5, "publisher");
        for number in 0..MESSAGES {
            publisher.publish(&format!("state/{number}"), &[b'x'; PAYLOAD_BYTES], QoS::AtLeastOnce, true);
            publisher.recv();
        }
        std::thread::scope(|scope| {
            for protocol in PROTOCOLS {
                let [back, mut new] =
                    [kept(protocol), ConnectOptions::new(V311, "")].map(|it| site.device(protocol, &it));
                new.subscribe("state/#", QoS::AtMostOnce);
                scope.spawn(move || assert_answers_pass(new, &format!("retained, {protocol}, {io}")));
                scope.spawn(move || assert_answers_pass(back, &format!("backlog, {protocol}, {io}")));
            }
        });
    }
}

#[test]
fn a_large_message_is_not_copied_whole_for_each_device() {
    let site = Site::start("auto");
    let protocols = ["tls", "ws"].repeat(15).into_iter();
    let mut devices = Vec::from_iter(protocols.map(|protocol| site.device(protocol, &ConnectOptions::new(V311, ""))));
    devices.iter_mut().for_each(|device| _ = device.subscribe("firmware", QoS::AtMostOnce));
    let (before, firmware) =
        (site.0.peak_resident_bytes(), Vec::from_iter((0..1_000_000_u32).flat_map(u32::to_le_bytes)));
    Client::connect(site.0.tcp(), V5, "publisher").publish_acked("firmware", &firmware);
    assert!(devices[..2].iter_mut().all(|device| device.recv_publish().bytes().ends_with(&firmware)));
    let copies = (site.0.peak_resident_bytes() - before) as usize / firmware.len();
    assert!(copies < devices.len() / 2, "{copies} copies");
}
