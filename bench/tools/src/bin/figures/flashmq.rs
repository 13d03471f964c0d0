//! FlashMQ with one thread, for comparisons. It must be in PATH.

use bifro_tests::cluster::free_address;
use bifro_tests::process::fresh_dir;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

/// With its default limits, it drops messages for a busy subscriber.
const SETTINGS: &str = "thread_count 1\nallow_anonymous true\nlog_level error\nmax_qos_msg_pending_per_client 65535\n\
                        max_qos_bytes_pending_per_client 100000000\nclient_max_write_buffer_size 100000000\n";

/// A running FlashMQ. It is killed when dropped.
pub(crate) struct FlashMq {
    child: Child,
    dir: PathBuf,
    /// For TCP, WebSocket and mutual TLS.
    pub(crate) addresses: [SocketAddr; 3],
}

impl FlashMq {
    /// `files` has `server.pem` and `ca.pem`. If there are `filters`, only these are allowed.
    pub(crate) fn start(files: &[(&str, &[u8])], filters: &[String]) -> Option<Self> {
        let (dir, addresses) = (fresh_dir("flashmq"), [(); 3].map(|()| free_address()));
        let write = |name: &str, content: &[u8]| std::fs::write(dir.join(name), content).expect("a file for FlashMQ");
        files.iter().for_each(|(name, content)| write(name, content));
        let tls = "protocol mqtt\nfullchain server.pem\nprivkey server.pem\nclient_verification_ca_file ca.pem";
        let listen = |(address, keys): (&SocketAddr, &str)| {
            let place = format!("inet_protocol ip4\ninet4_bind_address {}\nport {}", address.ip(), address.port());
            format!("listen {{\n{keys}\n{place}\ntcp_nodelay true\n}}\n")
        };
        let listeners = addresses.iter().zip(["protocol mqtt", "protocol websockets", tls]).map(listen);
        let mut config = SETTINGS.to_owned() + &String::from_iter(listeners);
        if !filters.is_empty() {
            write("acl", String::from_iter(filters.iter().map(|it| format!("topic readwrite {it}\n"))).as_bytes());
            config += "mosquitto_acl_file acl\n";
        }
        write("flashmq.conf", config.as_bytes());
        let mut command = Command::new("flashmq");
        let child = match command.args(["-c", "flashmq.conf"]).current_dir(&dir).stdout(Stdio::null()).spawn() {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                eprintln!("FlashMQ is LEFT OUT: there is no `flashmq` in PATH");
                std::fs::remove_dir_all(dir).expect("it was just made");
                return None;
            }
            child => child.expect("FlashMQ starts"),
        };
        let running = Self { child, dir, addresses };
        bifro_tests::until("FlashMQ listens", || addresses.iter().all(|address| TcpStream::connect(address).is_ok()));
        Some(running)
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }
}

impl Drop for FlashMq {
    fn drop(&mut self) {
        // It may have ended already, and a leftover directory is harmless.
        let _ = (self.child.kill(), self.child.wait(), std::fs::remove_dir_all(&self.dir));
    }
}
