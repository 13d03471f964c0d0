//! The certificates that people make for mosquitto with `openssl`.

use super::far_sides::Mosquitto;
use crate::connectors::nodes::{self, free_address};
use bifro_tests::api::Api;
use bifro_tests::foreign::has;
use serde_json::json;
use std::process::Command;

const REQUEST: &str = "req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
const SIGN: &str = "x509 -req -CA ca -CAkey ca.key -set_serial 1";

#[test]
fn a_bridge_trusts_what_mosquitto_trusts() {
    if !has(&["openssl"]) {
        return;
    }
    let (node, names) = (nodes::one("", &[]), ["own", "own_san", "v1", "v3", "sub_ca", "misnamed"]);
    let addresses = names.map(|_| free_address());
    let [own, own_san, v1, v3, sub_ca, _] = addresses.map(|address| address.ip());
    std::fs::write(node.dir.join("leaf.ext"), "basicConstraints=CA:FALSE").unwrap();
    std::fs::write(node.dir.join("ca.ext"), "basicConstraints=CA:TRUE").unwrap();
    let issued = |name: &str, host: &dyn std::fmt::Display, more: &str| {
        let request = format!("{REQUEST} -subj /CN={host} -keyout {name}.key -out request");
        [request, format!("{SIGN} -in request -out {name} {more}")]
    };
    let self_signed = [
        format!("{REQUEST} -x509 -subj /CN=CA -keyout ca.key -out ca"),
        format!("{REQUEST} -x509 -subj /CN={own} -keyout own.key -out own"),
        format!("{REQUEST} -x509 -subj /CN=far -addext subjectAltName=IP:{own_san} -keyout own_san.key -out own_san"),
    ];
    let signed = [
        issued("v1", &v1, ""),
        issued("v3", &v3, "-extfile leaf.ext"),
        issued("sub_ca", &sub_ca, "-extfile ca.ext"),
        issued("misnamed", &"elsewhere", ""),
        issued("client", &"edge", ""),
    ];
    for line in self_signed.iter().chain(signed.as_flattened()) {
        let output = Command::new("openssl").args(line.split_whitespace()).current_dir(&node.dir).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    let listener = |(name, address): (&&str, std::net::SocketAddr)| {
        let (port, ip) = (address.port(), address.ip());
        let tls = format!("certfile {name}\nkeyfile {name}.key\ncafile ca\nrequire_certificate true");
        format!("listener {port} {ip}\nallow_anonymous true\n{tls}\n")
    };
    let files = names.iter().flat_map(|name| [name.to_string(), format!("{name}.key")]).chain(["ca".to_owned()]);
    let files = Vec::from_iter(files.map(|name| (std::fs::read_to_string(node.dir.join(&name)).unwrap(), name)));
    let files = Vec::from_iter(files.iter().map(|(text, name)| (&**name, &**text)));
    let Some(_far) = Mosquitto::start(&String::from_iter(names.iter().zip(addresses).map(listener)), &files) else {
        return;
    };
    for (at, trusted, accepts_any_name, expected) in [
        (0, "own", false, ""),
        (1, "own_san", false, ""),
        (2, "ca", false, ""),
        (3, "ca", false, ""),
        (4, "ca", false, ""),
        (5, "ca", true, ""),
        (5, "ca", false, "NotValidForName"),
        (5, "own", true, "UnknownIssuer"),
        (0, "own_san", true, "UnknownIssuer"),
        (4, "own", false, "UnknownIssuer"),
    ] {
        let config = json!({
            "name": "up", "kind": "mqtt", "filters": ["a"], "url": format!("mqtts://{}", addresses[at]),
            "ca_file": node.dir.join(trusted), "accept_any_host_name": accepts_any_name,
            "cert_file": node.dir.join("client"), "key_file": node.dir.join("client.key"),
        });
        let result = Api::of(&node).ok("POST /connector/test", &json!({ "config": config }));
        let problem = result["target_problem"].as_str().unwrap_or_default();
        assert!(problem.contains(expected) && problem.is_empty() == expected.is_empty(), "{}: {problem}", names[at]);
    }
}
