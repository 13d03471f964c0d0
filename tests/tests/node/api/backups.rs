//! Backups on a schedule, and through pipes.

use bifro_tests::Broker;
use bifro_tests::api::Api;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Stdio;

const METRIC: &str = "bifro_api_backup_timestamp_seconds";

fn node_with_a_message() -> (Broker, Api) {
    let node = Broker::start(1, "");
    let api = Api::of(&node);
    api.ctl(&["retained", "set", "-t", "kept", "-m", "value"], 0);
    (node, api)
}

/// Runs `bifroctl` with this input. Returns what it says if it fails.
fn piped(api: &Api, arguments: &[&str], input: &str) -> Result<(), String> {
    let mut command = api.command(arguments);
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().expect("it runs");
    child.stdin.take().expect("a pipe").write_all(input.as_bytes()).expect("it reads");
    let output = child.wait_with_output().expect("it ends");
    output.status.success().then_some(()).ok_or_else(|| String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
fn a_directory_keeps_the_newest_backups_and_a_failed_one_removes_none() {
    let (node, api) = node_with_a_message();
    let directory = node.dir.join("backups");
    let (path, files) = (directory.to_string_lossy(), || std::fs::read_dir(&directory).expect("it exists").count());
    assert_eq!(node.metric(METRIC), 0.0);
    for expected in [1, 2, 2] {
        api.ctl(&["backup", &path, "--keep", "2"], 0);
        assert_eq!(files(), expected);
    }
    let recorded = node.metric(METRIC);
    Api { key: Some("wrong".to_owned()), ..api }.ctl(&["backup", &path, "--keep", "1"], 4);
    assert_eq!(files(), 2);
    let node = node.crash().restart();
    assert!(recorded > 0.0 && node.metric(METRIC) == recorded);
    let empty = Broker::start(1, "");
    Api::of(&empty).ctl(&["restore", &path], 0);
    assert_eq!(Api::of(&empty).ctl(&["retained", "get", "kept"], 0), "value");
}

#[test]
fn the_backups_of_an_empty_cluster_replace_none_of_another_and_a_restore_does_not_choose_them() {
    let ((node, api), empty) = (node_with_a_message(), Broker::start(1, ""));
    let [directory, file] = ["backups", "last"].map(|name| node.dir.join(name).to_string_lossy().into_owned());
    api.ctl(&["backup", &directory, "--keep", "1"], 0);
    api.ctl(&["backup", &file], 0);
    let (api, node) = (Api::of(&empty), node.crash().restart());
    (0..2).for_each(|_| _ = api.ctl(&["backup", &directory, "--keep", "1"], 0));
    assert_eq!(std::fs::read_dir(&directory).expect("it exists").count(), 2);
    assert!(api.ctl(&["backup", &file, "--force"], 1).contains("another cluster"));
    assert!(api.ctl(&["restore", &directory], 1).contains("name the file"));
    Api::of(&node).ctl(&["backup", &file, "--force"], 0);
}

#[test]
fn a_backup_goes_through_pipes_and_one_that_is_cut_short_has_no_effect() {
    let (_source, source) = node_with_a_message();
    let backup = source.ctl(&["backup", "-"], 0);
    let node = Broker::start(1, "");
    let api = Api::of(&node);
    for arguments in [&["verify", "-", "--record"][..], &["restore", "-"], &["restore", "/dev/stdin"]] {
        for (input, cause) in [(&backup[..backup.len() - 9], "ends too early"), ("", "is empty")] {
            assert!(piped(&api, arguments, input).is_err_and(|told| told.contains(cause)), "{arguments:?}: {cause}");
        }
    }
    api.ctl(&["retained", "get", "kept"], 3);
    assert_eq!(node.metric(METRIC), 0.0);
    assert_eq!(piped(&api, &["restore", "-"], &backup).and(piped(&api, &["verify", "-", "--record"], &backup)), Ok(()));
    assert_eq!(api.ctl(&["retained", "get", "kept"], 0), "value");
    assert!(node.metric(METRIC) > 0.0);
}

#[test]
fn a_restore_does_not_take_an_error_for_an_empty_queue() {
    let broker = Broker::start(1, "");
    let api = Api::of(&broker);
    let file = broker.dir.join("backup").to_string_lossy().into_owned();
    api.ctl(&["backup", &file], 0);
    let (proxy, node) = (TcpListener::bind("127.0.0.1:0").expect("a port"), api.address);
    let through = Api { address: proxy.local_addr().expect("its address"), key: None, headers: String::new() };
    // Passes requests on, until one asks for the queues.
    let refusing = std::thread::spawn(move || {
        for mut caller in proxy.incoming().flatten() {
            let lines = BufReader::new(&caller).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
            let head = Vec::from_iter(lines).join("\r\n");
            if head.contains("/queues") {
                return caller.write_all(b"HTTP/1.1 503 Service Unavailable\r\ncontent-length: 4\r\n\r\nbusy");
            }
            let mut node = TcpStream::connect(node)?;
            write!(node, "{head}\r\nconnection: close\r\n\r\n")?;
            std::io::copy(&mut node, &mut caller)?;
        }
        unreachable!("a listener has no end")
    });
    let output = through.command(&["restore", &file]).output().expect("bifroctl runs");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && said.contains("busy"), "{said}");
    refusing.join().expect("the proxy ends").expect("the proxy works");
}
