//! Other TLS libraries against a real broker: those of small devices, and OpenSSL's key updates.

use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_tests::foreign::{checkout, has, is_here};
use bifro_tests::tls::Authority;
use bifro_tests::{Broker, Client, ConnectOptions};
use std::io::{Read, Write};
use std::path::Path;
use std::process::{Command, Stdio};

/// The first TLS listener has the default record size, the second one of 1 KiB. wolfSSL 5.5 refuses tickets.
fn broker() -> Broker {
    // The certificate is as long as a public chain, so it does not fit a record of 1 KiB.
    let names = vec!["a-rather-long-name.example"; 80];
    let server = Authority::new("ca").issue("localhost", &[&["localhost"], &names[..]].concat(), false);
    let listener =
        |protocol| format!("[[listener]]\nprotocol = \"{protocol}\"\nbind = \"127.0.0.1:0\"\nauth = [\"anonymous\"]\n");
    let tls = listener("tls") + "[listener.tls]\ncertificate = \"pem\"\nkey = \"key\"\nno_tickets = true\n";
    let config = format!("{}{tls}{tls}record_bytes_max = 1024\n", listener("tcp"));
    Broker::start_with(2, &config, &[("pem", server.certificate.as_bytes()), ("key", server.key.as_bytes())])
}

/// Builds `device.c` with a library, and runs it with each of `runs`: a TLS version, and whether it asks for a limit.
fn gets_retained_messages(library: &str, header: &str, links: &[&str], runs: &[[&str; 2]]) {
    if !is_here(library, Path::new("/usr/include").join(header).exists()) {
        return;
    }
    let broker = broker();
    let (source, device) = (checkout().join("tests/tests/tls_clients/device.c"), broker.dir.join("device"));
    let built =
        Command::new("cc").arg(format!("-DWITH_{library}")).arg(source).arg("-o").arg(&device).args(links).status();
    assert!(built.expect("a C compiler").success());
    let mut publisher = Client::connect(broker.tcp(), Version::V5, "publisher");
    for number in 0..200 {
        publisher.publish(&format!("state/{number}"), &[b'x'; 100], QoS::AtLeastOnce, true);
        publisher.recv();
    }
    for run in runs {
        let port = broker.nth_address("tls", usize::from(run[1] == "silent")).port();
        let output = Command::new(&device).arg(port.to_string()).args(run).output().expect("it was built");
        assert!(output.status.success(), "{run:?}: {output:?}");
    }
}

#[test]
fn bearssl_gets_200_retained_messages_in_small_records() {
    gets_retained_messages("BEARSSL", "bearssl.h", &["-lbearssl"], &[["1.2", "ask"]]);
}

#[test]
fn mbedtls_gets_200_retained_messages_in_small_records() {
    let links = ["-lmbedtls", "-lmbedx509", "-lmbedcrypto"];
    gets_retained_messages("MBEDTLS", "mbedtls/ssl.h", &links, &[["1.2", "ask"], ["1.2", "silent"]]);
}

#[test]
fn wolfssl_gets_200_retained_messages_in_small_records() {
    let runs = [["1.2", "ask"], ["1.2", "silent"], ["1.3", "ask"], ["1.3", "silent"]];
    gets_retained_messages("WOLFSSL", "wolfssl/ssl.h", &["-lwolfssl"], &runs);
}

#[test]
fn openssl_updates_the_keys_of_both_directions_with_every_cipher() {
    if !has(&["openssl"]) {
        return;
    }
    let broker = broker();
    for suite in ["TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"] {
        let trace = broker.dir.join(suite);
        let mut command = Command::new("timeout");
        command.args(["20", "openssl", "s_client", "-quiet", "-no_ign_eof", "-tls1_3", "-ciphersuites", suite]);
        command.args(["-connect", &broker.address("tls").to_string(), "-msg", "-msgfile"]).arg(&trace);
        let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut client = piped.spawn().expect("openssl starts");
        let (mut input, mut output) = (client.stdin.take().expect("piped"), client.stdout.take().expect("piped"));
        let mut notices = client.stderr.take().expect("piped");
        let mut exchange = |request: &[u8], answer: &[u8]| {
            input.write_all(request).expect("openssl runs");
            let mut received = vec![0; answer.len()];
            output.read_exact(&mut received).expect("an answer");
            assert_eq!(received, answer, "{suite}");
        };
        exchange(&ConnectOptions::new(Version::V311, "openssl").encode(), b"\x20\x02\0\0");
        // "K" also asks the broker for a new key, "k" does not.
        for command in [b"K\n", b"k\n", b"K\n", b"K\n"] {
            exchange(command, b"");
            // OpenSSL drops input that it reads together with a command.
            let (mut said, mut byte) = (Vec::new(), [0]);
            while !said.ends_with(b"KEYUPDATE\n") {
                notices.read_exact(&mut byte).expect("openssl confirms the command");
                said.extend(byte);
            }
            exchange(b"\xc0\0", b"\xd0\0");
        }
        drop(input);
        client.wait().expect("openssl ends");
        let trace = std::fs::read_to_string(trace).expect("a trace");
        let updates =
            |arrow| trace.lines().filter(|line| line.starts_with(arrow) && line.contains("KeyUpdate")).count();
        assert_eq!((updates(">>>"), updates("<<<")), (4, 3), "{trace}");
    }
}
