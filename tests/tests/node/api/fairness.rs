//! One tenant uses up the memory, and another one goes on.

use super::{kept, node_with, text};
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_mqtt::reason::Reason;
use bifro_tests::api::Device;
use bifro_tests::{Broker, Client, ConnectOptions};
use std::io::Write;
use std::net::TcpStream;

const MIB: usize = 1 << 20;

fn loud_and_quiet(settings: &str) -> (Broker, Device, Device) {
    let (broker, api) = node_with("", &format!("[node]\nmemory_budget_mib = 64\n{settings}"), &[]);
    (broker, Device::add(&api, "loud", "d"), Device::add(&api, "quiet", "d"))
}

fn retain(client: &mut Client, topic: &str, payload: &[u8]) -> Reason {
    client.publish(topic, payload, QoS::AtLeastOnce, true);
    let received = client.recv();
    let Packet::PubAck(ack) = received.packet() else { panic!("not a PUBACK: {received:?}") };
    ack.reason
}

/// Connects, subscribes, stores for a session, and retains.
fn does_everything(broker: &Broker, device: &Device) {
    let mut subscriber = device.connect_with(broker.tcp(), kept("s")).expect("there is room");
    assert_eq!(subscriber.subscribe("t", QoS::AtLeastOnce), 1);
    assert_eq!(retain(&mut device.connect(broker.tcp()).expect("there is room"), "t", b"x"), Reason::SUCCESS);
    assert_eq!(text(&subscriber.recv_publish()), "t=x");
}

/// Begins 16 publishes of 14 MiB, and sends 12 MiB of each as far as the node takes them.
fn unfinished_uploads(broker: &Broker, device: &Device) -> [TcpStream; 16] {
    std::array::from_fn(|n| {
        let credentials = Some((device.login.clone(), device.secret.clone()));
        let connect = ConnectOptions { credentials, ..kept(&n.to_string()) }.encode();
        let mut socket = TcpStream::connect(broker.tcp()).expect("it listens");
        socket.set_write_timeout(Some(bifro_tests::PATIENCE / 20)).expect("a socket");
        _ = socket
            .write_all(&[&connect[..], &[0x30, 0x80, 0x80, 0x80, 0x07, 0, 1, b't', 0], &vec![0; 12 * MIB]].concat());
        socket
    })
}

#[test]
fn unfinished_uploads_stop_only_their_own_tenant() {
    let (broker, loud, quiet) = loud_and_quiet("");
    let _uploads = unfinished_uploads(&broker, &loud);
    broker.wait_for_metric("bifro_write_buffer_bytes", |held| held > 20.0 * MIB as f64);
    does_everything(&broker, &quiet);
}

#[test]
fn a_memory_quota_bounds_unfinished_uploads() {
    let (broker, loud, _) = loud_and_quiet("[tenant.loud.quota]\ntotal_session_memory_bytes = 4194304\n");
    let _uploads = unfinished_uploads(&broker, &loud);
    broker.wait_for_log("the quota", |line| {
        line.contains("unfinished packet") && line.contains("total_session_memory_bytes")
    });
    broker.wait_for_metric("bifro_write_buffer_bytes", |held| held < 8.0 * MIB as f64);
}

#[test]
fn retained_messages_that_fill_the_memory_leave_room_for_a_small_tenant() {
    let (broker, loud, quiet) = loud_and_quiet("");
    let mut client = loud.connect(broker.tcp()).expect("there is room");
    // Topics stay in memory. Payloads would go to the disk.
    let stored = (0..2_000).find(|n| retain(&mut client, &format!("{n:060000}"), b"x") == Reason::QUOTA_EXCEEDED);
    assert!(stored.is_some_and(|stored| stored > 700), "one tenant gets the whole budget: {stored:?}");
    does_everything(&broker, &quiet);
}
