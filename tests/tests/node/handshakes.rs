//! Many TLS handshakes at once.

use bifro_core::client::Version;
use bifro_mqtt::packet::Packet;
use bifro_tests::tls::{Authority, client_config};
use bifro_tests::{Broker, Client, ConnectOptions, PATIENCE};
use rustls::{ClientConnection, StreamOwned};
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};

const DEVICES: usize = 500;

const LISTENERS: &str = r#"
[[listener]]
protocol = "tcp"
bind = "127.0.0.1:0"
[[listener]]
protocol = "tls"
bind = "127.0.0.1:0"
tls = { certificate = "crt", key = "key" }
"#;

fn start(io: &str) -> (Broker, Authority) {
    let authority = Authority::new("ca");
    let server = authority.issue("server", &["localhost"], false);
    let files = [("crt", server.certificate.as_bytes()), ("key", server.key.as_bytes())];
    (Broker::start_with(1, &format!("{LISTENERS}[node]\nio = '{io}'"), &files), authority)
}

fn open(broker: &Broker, protocol: &str) -> TcpStream {
    let socket = TcpStream::connect(broker.address(protocol)).expect("it listens");
    socket.set_read_timeout(Some(PATIENCE)).and(socket.set_nodelay(true)).expect("both are allowed");
    socket
}

fn tls_client(authority: &Authority) -> ClientConnection {
    ClientConnection::new(client_config(authority, None), "localhost".try_into().expect("a name")).expect("a client")
}

/// Runs `cause`, and returns the indexes of the sockets in the order in which they have got input. Epoll keeps that.
fn order_of_input(sockets: &[&TcpStream], cause: impl FnOnce()) -> Vec<u64> {
    // SAFETY: the call returns a new descriptor.
    let epoll = unsafe { OwnedFd::from_raw_fd(libc::epoll_create1(libc::EPOLL_CLOEXEC)) };
    for (index, socket) in (0..).zip(sockets) {
        let mut event = libc::epoll_event { events: (libc::EPOLLIN | libc::EPOLLONESHOT).cast_unsigned(), u64: index };
        // SAFETY: both descriptors are open, and the event is valid.
        let added =
            unsafe { libc::epoll_ctl(epoll.as_raw_fd(), libc::EPOLL_CTL_ADD, socket.as_raw_fd(), &raw mut event) };
        assert_eq!(added, 0);
    }
    cause();
    let next = |_| {
        let mut event = libc::epoll_event { events: 0, u64: 0 };
        // SAFETY: there is room for one event.
        assert_eq!(unsafe { libc::epoll_wait(epoll.as_raw_fd(), &raw mut event, 1, PATIENCE.as_millis() as i32) }, 1);
        event.u64
    };
    sockets.iter().map(next).collect()
}

#[test]
fn a_connected_client_does_not_wait_behind_the_hellos_of_a_fleet() {
    for io in ["auto", "epoll"] {
        let (broker, authority) = start(io);
        let socket = open(&broker, "tcp");
        let mut connected = Client::over(Box::new(socket.try_clone().expect("a descriptor")), Version::V5);
        connected.login(&ConnectOptions::new(Version::V5, "connected")).expect("it is admitted");
        let fleet = Vec::from_iter((0..DEVICES).map(|_| open(&broker, "tls")));
        let mut clients = Vec::from_iter(fleet.iter().map(|_| tls_client(&authority)));
        broker.wait_for_metric("bifro_connections", |open| open > DEVICES as f64);

        let order = order_of_input(&Vec::from_iter(fleet.iter().chain([&socket])), || {
            broker.signal(libc::SIGSTOP);
            for (client, mut socket) in clients.iter_mut().zip(&fleet) {
                client.write_tls(&mut socket).expect("the socket has room for a hello");
            }
            connected.send(&Packet::PingReq);
            broker.signal(libc::SIGCONT);
        });
        let answered_before = order.iter().position(|&index| index == DEVICES as u64).expect("all have got input");
        assert!(answered_before < DEVICES / 2, "{io}: the ping has waited for {answered_before} handshakes");

        for (number, (client, socket)) in clients.into_iter().zip(fleet).enumerate() {
            let mut device = Client::over(Box::new(StreamOwned::new(client, socket)), Version::V5);
            device.login(&ConnectOptions::new(Version::V5, &format!("d{number}"))).expect("its handshake goes on");
        }
        assert_eq!(broker.metric("bifro_handshakes_waiting"), 0.0);
    }
}

#[test]
fn a_probe_that_closes_its_side_behind_the_hello_gets_the_answer() {
    let (broker, authority) = start("auto");
    let (mut probe, mut hello, mut answer) = (open(&broker, "tls"), Vec::new(), Vec::new());
    tls_client(&authority).write_tls(&mut hello).expect("a vector has room");
    broker.signal(libc::SIGSTOP);
    probe.write_all(&hello).and(probe.shutdown(Shutdown::Write)).expect("the socket is open");
    broker.signal(libc::SIGCONT);
    probe.read_to_end(&mut answer).expect("the broker closes the connection");
    assert_eq!(answer.first(), Some(&0x16), "a record of the handshake");
}
