//! The manual's recipe for InfluxDB, with a real server.

use crate::connectors::manual;
use crate::connectors::nodes::{self, dead_letters, free_address, publish, until, until_empty, until_state};
use bifro_tests::PATIENCE;
use bifro_tests::foreign::has;
use serde_json::{Value, json};
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};

struct Influx(Child, SocketAddr);

impl Influx {
    fn start(dir: &Path, address: SocketAddr) -> Self {
        // Debian and InfluxData name the switch for usage reports differently.
        let settings = format!(
            "reporting-enabled = false\nreporting-disabled = true\nbind-address = '127.0.0.1:0'\n\
             [meta]\ndir = 'influx/meta'\n[data]\ndir = 'influx/data'\nwal-dir = 'influx/wal'\nmax-values-per-tag = 2\n\
             [monitor]\nstore-enabled = false\n[http]\nbind-address = '{address}'\n"
        );
        std::fs::write(dir.join("influx.conf"), settings).unwrap();
        let mut command = Command::new("influxd");
        command.args(["-config", "influx.conf"]).current_dir(dir).stdout(Stdio::null()).stderr(Stdio::null());
        let server = Self(command.spawn().unwrap(), address);
        until("InfluxDB listens", || TcpStream::connect(address).is_ok());
        server
    }

    fn query(&self, query: &str) -> Value {
        let mut stream = TcpStream::connect(self.1).unwrap();
        stream.set_read_timeout(Some(3 * PATIENCE)).unwrap();
        write!(stream, "POST /query?db=iot&q={} HTTP/1.0\r\n\r\n", query.replace(' ', "+")).unwrap();
        serde_json::from_str(std::io::read_to_string(stream).unwrap().split_once("\r\n\r\n").unwrap().1).unwrap()
    }
}

impl Drop for Influx {
    fn drop(&mut self) {
        _ = self.0.kill();
        _ = self.0.wait();
    }
}

/// InfluxDB refuses the third device, because it allows two values for a tag.
#[test]
fn the_recipe_gives_one_point_for_each_good_message() {
    if !has(&["influxd"]) {
        return;
    }
    let address = free_address();
    let node = nodes::one(&manual::configuration("InfluxDB", "127.0.0.1:8086", &address.to_string()), &[]);
    let influx = Influx::start(&node.dir, address);
    let (device, note) = ("a b,c=d", "\"x\", y=1 \\");
    publish(&node, [(format!("sensors/{device}"), json!({ "temperature": -1.5, "note": note }).to_string())]);
    until_state(&node, "influx", "held", "database not found");
    influx.query("CREATE DATABASE iot");
    until_empty(&node, "influx");

    let values =
        (0..50).map(Value::from).chain([json!(true), json!("1\nair celsius=99")]).chain((50..100).map(Value::from));
    publish(&node, values.map(|it| ("sensors/burst", json!({ "temperature": it }).to_string())));
    assert_eq!(until_empty(&node, "influx")["dead_letters"], 2);
    let letters = json!(dead_letters(&node, "influx")).to_string();
    assert_eq!(letters.matches("${json.temperature}: it is not a number").count(), 2, "{letters}");
    publish(&node, [("sensors/third", r#"{"temperature":7}"#), ("sensors/burst", r#"{"temperature":"+01"}"#)]);
    assert_eq!(until_empty(&node, "influx")["dead_letters"], 3);
    let letters = json!(dead_letters(&node, "influx")).to_string();
    assert!(letters.contains("400 Bad Request") && letters.contains("max-values-per-tag"), "{letters}");
    let row = |query| json!(nodes::items(&influx.query(query)["results"][0]["series"][0]["values"][0])[1..]);
    assert_eq!(row("SELECT device,celsius,note FROM air LIMIT 1"), json!([device, -1.5, note]));
    assert_eq!(row("SELECT count(celsius),sum(celsius),count(note) FROM air"), json!([102, 4949.5, 1]));
}

#[test]
fn lines_without_a_time_do_not_replace_each_other() {
    if !has(&["influxd"]) {
        return;
    }
    let address = free_address();
    let toml = manual::configuration("InfluxDB", "127.0.0.1:8086", &address.to_string());
    let node = nodes::one(&toml.replace(" ${time_ns}", ""), &[]);
    let influx = Influx::start(&node.dir, address);
    influx.query("CREATE DATABASE iot");
    publish(&node, (0..100).map(|value| ("sensors/a", json!({ "temperature": value }).to_string())));
    until_empty(&node, "influx");
    assert_eq!(influx.query("SELECT count(celsius) FROM air")["results"][0]["series"][0]["values"][0][1], 100);
}
