//! The connector for Kafka, against Apache Kafka.

mod server;
mod sink;
mod source;

use std::net::SocketAddr;

/// A connector with further `keys`. Its name is also its default topic.
fn connector(name: &str, address: SocketAddr, keys: &str) -> String {
    format!("[[connector]]\nname = \"{name}\"\nkind = \"kafka\"\nurl = \"kafka://{address}\"\n{keys}\n")
}

/// The keys with which the user `app` logs in.
fn login(mechanism: &str) -> String {
    format!("sasl = \"{mechanism}\"\nuser = \"app\"\npassword = \"{}\"\n", server::PASSWORD)
}
