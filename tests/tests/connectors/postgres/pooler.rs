//! PgBouncer between the connector and the server.

use super::server::Server;
use super::{NAME, connector};
use crate::connectors::nodes::{self, free_address, publish, until_empty, until_state};
use bifro_tests::foreign::find_server;
use std::net::SocketAddr;
use std::process::Child;

pub(crate) struct PgBouncer(Child);

impl PgBouncer {
    /// Its clients share two server processes, which change with each transaction.
    pub(crate) fn start(server: &Server, address: SocketAddr) -> Option<Self> {
        let program = find_server("pgbouncer")?;
        let settings = format!(
            "[databases]\npostgres = host=127.0.0.1 port={}\n[pgbouncer]\nlisten_addr = {}\nlisten_port = {}\n\
             unix_socket_dir =\nauth_type = scram-sha-256\nauth_file = pooler.users\n\
             pool_mode = transaction\ndefault_pool_size = 2\nserver_round_robin = 1\n",
            server.proxy.address.port(),
            address.ip(),
            address.port()
        );
        server.write("pooler.ini", &settings);
        server.write("pooler.users", "\"admin\" \"new\"\n");
        Some(Self(server.command(program.to_str()?).args(["-q", "pooler.ini"]).spawn().unwrap()))
    }
}

impl Drop for PgBouncer {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

#[test]
fn a_pooler_holds_a_wrong_password_and_then_carries_good_and_bad_rows() {
    let (Some(server), address) = (Server::new(), free_address()) else { return };
    let Some(_pooler) = PgBouncer::start(&server, address) else { return };
    server.sql("CREATE TABLE readings (value int CHECK (value % 50 > 0))");
    let keys = "password_file = 'password'\ntable = 'readings'\ncolumns.value = '${payload}'";
    let node = nodes::one(&connector(&format!("postgres://admin@{address}/postgres"), keys), &[("password", b"old")]);
    let send = |first: u32| publish(&node, (first..first + 300).map(|n| (format!("t/{}", n % 21), n.to_string())));
    send(0);
    until_state(&node, NAME, "held", "authentication failed");
    std::fs::write(node.dir.join("password"), "new").unwrap();
    until_empty(&node, NAME);
    send(300);
    assert_eq!(until_empty(&node, NAME)["dead_letters"], 12);
    assert_eq!(server.sql("SELECT count(*), count(DISTINCT value) FROM readings"), "588|588");
}
