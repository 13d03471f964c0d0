//! Clients that connect again at once, or ping. The broker is stopped meanwhile, so that it finds everything at once.

use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_mqtt::reason::Reason;
use bifro_tests::{Broker, Client, ConnectOptions};

#[test]
fn a_connection_that_is_reset_before_its_connect_is_read_puts_nobody_out() {
    let broker = Broker::start(1, "");
    let mut living = Client::connect(broker.tcp(), Version::V5, "meter");
    broker.signal(libc::SIGSTOP);
    for _ in 0..10 {
        let dead = socket2::Socket::from(std::net::TcpStream::connect(broker.tcp()).expect("the kernel takes it"));
        dead.send(&ConnectOptions::new(Version::V5, "meter").encode()).expect("an open socket");
        dead.set_linger(Some(std::time::Duration::ZERO)).expect("an open socket");
    }
    broker.signal(libc::SIGCONT);
    Client::connect(broker.tcp(), Version::V5, "behind it");
    living.expect_silence();
}

#[test]
fn what_clients_have_sent_before_they_connect_again_is_read_first() {
    let broker = Broker::start(1, "");
    let mut reader = Client::connect(broker.tcp(), Version::V5, "reader");
    reader.subscribe("t", QoS::AtMostOnce);
    let clients: Vec<_> = (0..100).map(|n| Client::connect(broker.tcp(), Version::V5, &format!("c{n}"))).collect();
    broker.signal(libc::SIGSTOP);
    // The listener is the first that the kernel tells of.
    let _first = Client::open(broker.tcp(), Version::V5);
    for mut client in clients {
        client.publish("t", b"last words", QoS::AtMostOnce, false);
    }
    let mut back = Client::open(broker.tcp(), Version::V5);
    back.send_bytes(&ConnectOptions::new(Version::V5, "c99").encode());
    broker.signal(libc::SIGCONT);
    assert_eq!(reader.recv_publishes(100).len(), 100);
}

#[test]
fn pings_that_wait_while_the_broker_stands_still_count() {
    let broker = Broker::start(1, "");
    let connect = |id: &str| {
        Client::connect_with(broker.tcp(), &ConnectOptions { keep_alive: 3, ..ConnectOptions::new(Version::V5, id) }).0
    };
    // More than the ring reports in one turn.
    let mut clients: Vec<_> = (0..200).map(|n| connect(&format!("c{n}"))).collect();
    let mut silent = connect("silent");
    broker.signal(libc::SIGSTOP);
    std::thread::sleep(std::time::Duration::from_secs(5));
    clients.iter_mut().for_each(|client| client.send(&Packet::PingReq));
    broker.signal(libc::SIGCONT);
    for client in &mut clients {
        assert_eq!(client.recv().packet(), Packet::PingResp);
    }
    silent.expect_disconnect(Reason::KEEP_ALIVE_TIMEOUT);
}
