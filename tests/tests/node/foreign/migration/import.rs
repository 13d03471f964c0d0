//! What the import writes, reports and refuses.

use super::{Site, assert_contains};
use bifro_tests::tls::Authority;
use std::os::unix::fs::PermissionsExt;

const HASH: &str =
    "$6$MDEyMzQ1Njc4OWFi$5X1J/NGh4bFWFyFTvu4B+80xJ+wxkcNEKZQlB3bm9NvWe28HuYqAS4gFPm8l8Cg2qUyXpd3rik8dXbpuZCPF0g==";

fn site(conf: &str) -> Site {
    let (ann, bob) = (format!("ann:{HASH}\n"), format!("bob:{HASH}\n"));
    Site::new(&[("mosquitto.conf", conf), ("ann", &ann), ("bob", &bob), ("acl", "pattern d/%c\n"), ("none", "")])
}

fn rules(site: &Site) -> Vec<String> {
    site.read("out/acl.conf").lines().filter(|line| line.starts_with(['a', 'd'])).map(str::to_owned).collect()
}

#[test]
fn limits_and_persistence_are_translated() {
    let site = site(
        "\u{feff}persistence true\r\nmax_queued_messages 0\r\nmax_queued_bytes 10\r\nmessage_size_limit 500\r\n\
         max_packet_size 900\r\npersistent_client_expiration 2w\r\nlog_type warning\r\nlog_type error\r\n\
         listener 9091 127.0.0.1\r\n  max_connections 7 # few\r\nmax_qos 1\r\nlistener 0 /run/mqtt.sock",
    );
    site.import().assert(true, &["mosquitto.conf:3: max_queued_bytes: a full session drops messages, as in mosquitto"]);
    let expected = [
        "durability = \"fsync\"",
        "inbox_messages_max = 4294967295\n",
        "inbox_bytes_max = 10\n",
        "inbox_when_full = \"drop_newest\"",
        "payload_bytes_max = 500\n",
        "session_expiry_max_s = 1209600\n",
        "level = \"warn\"",
        "connections_max = 7\n",
        "maximum_qos = 1\n",
        "path = \"/run/mqtt.sock\"",
        "[admin]\nbind = \"127.0.0.1:9092\"",
    ];
    assert_contains(&site.read("out/node.toml"), &expected);
}

#[test]
fn lines_without_a_counterpart_are_listed_without_their_values() {
    let site = site("pid_file /run/m.pid\ninclude_dir /mosquitto/config/conf.d\n");
    site.write("conf.d/bridge.conf", "# up\nconnection up\nremote_password hunter2\ninclude_dir conf.d\n");
    site.write("conf.d/README", "not a configuration");
    let outcome = site.bifroctl("import mosquitto mosquitto.conf --out out --map /mosquitto/config=.");
    let notes =
        ["conf:1: pid_file: ", "bridge.conf:2: connection: ", "conf:3: remote_password: ", "conf:4: include_dir"];
    outcome.assert(true, &notes);
    let config = site.read("out/node.toml");
    assert_contains(&config, &["auth = [\"anonymous\"]\nbind = \"127.0.0.1:1883\"", notes[1]]);
    assert!(!config.contains("volatile"), "without `persistence true`, the node stores its data all the same");
    assert!(!(config + &outcome.text).contains("hunter2"));
}

#[test]
fn a_restriction_without_a_counterpart_locks_the_listener() {
    for line in ["auth_plugin go-auth.so", "clientid_prefixes secure-"] {
        let site = site(&format!("{line}\nlistener 1883\nallow_anonymous true\npassword_file ann\n"));
        site.import().assert(true, &["mosquitto.conf:1: ", "listeners locked", "mosquitto.conf:4: password_file"]);
        assert_contains(&site.read("out/node.toml"), &["auth = [\"password_file\"]\n"]);
        assert_eq!(site.read("out/passwords"), "");
    }
}

#[test]
fn a_listener_that_would_grant_more_is_left_out() {
    for options in [
        "password_file bob",
        "password_file ann\nacl_file none",
        "password_file ann\nmount_point a/",
        "password_file ann\nbind_interface lo",
        "password_file ann\npsk_hint h",
        "password_file ann\nsocket_domain ipv6",
        "password_file ann\nplugin p.so",
        "allow_anonymous false",
    ] {
        let first = "per_listener_settings true\nlistener 1883\npassword_file ann\nacl_file acl";
        let site = site(&format!("{first}\nlistener 1884\n{options}\n"));
        site.import().assert(true, &["listener left out", "listeners: 1,"]);
        assert!(!site.read("out/node.toml").contains(":1884"), "{options}");
        assert_eq!(site.read("out/passwords"), site.read("ann"));
    }
}

#[test]
fn an_open_local_listener_does_not_open_the_others() {
    let site = site(
        "per_listener_settings true\nlistener 1883 127.0.0.1\nallow_anonymous true\n\
         listener 1884\npassword_file ann\nacl_file acl\nuse_username_as_clientid true\nallow_anonymous true\n",
    );
    site.import().assert(true, &["listeners: 2,"]);
    assert_eq!(rules(&site), ["allow all user=\"\" #", "deny all user=\"\" #", "allow all d/%u"]);
    assert_contains(&site.read("out/node.toml"), &["auth = [\"password_file\"]\n", "session_owner = \"user\""]);
}

#[test]
fn only_users_who_could_log_in_are_imported() {
    let site = site("listener 1883\npassword_file passwd\n");
    site.write("passwd", &format!("ann : {HASH}\nplain:hunter2\nsite/x:{HASH}\ntwice:{HASH}\ntwice:{HASH}\nhunter2\n"));
    let outcome = site.import();
    outcome.assert(true, &["passwd:2: user \"plain\"", "passwd:3: ", "passwd:5: ", "passwd:6: "]);
    assert!(!outcome.text.contains("hunter2"));
    assert_eq!(site.read("out/passwords"), site.read("ann"));
    assert_eq!(site.0.join("out/passwords").metadata().expect("it exists").permissions().mode() & 0o777, 0o600);
}

#[test]
fn only_hashed_names_in_capath_are_trusted() {
    let site = site("listener 8883\ncertfile server.pem\nkeyfile server.key\ncapath cas\nrequire_certificate true\n");
    site.write("cas/1a2b3c4d.0", &site.write_certificates().pem());
    site.write("cas/retired.pem", &Authority::new("retired").pem());
    site.import().assert(true, &["mosquitto.conf:4: capath"]);
    assert_eq!(site.read("out/client-ca-1.pem"), site.read("ca.pem"));
}

#[test]
fn bad_input_is_named_and_nothing_is_written() {
    for (conf, expected) in [
        ("listener 1883\nacl_fiel acl", "mosquitto.conf:2: the line that starts with \"acl_fiel\""),
        ("allow_anonymous yes", "mosquitto.conf:1: allow_anonymous: expected true or false"),
        ("listener 70000", "mosquitto.conf:1: listener: expected a port"),
        ("max_packet_size 1M", "mosquitto.conf:1: max_packet_size: expected a whole number"),
        ("acl_file missing", "mosquitto.conf:1: acl_file: cannot open"),
        ("acl_file ann", "ann:1: expected `user NAME`"),
        ("acl_file acl\nacl_file none", "mosquitto.conf:2: acl_file is already set"),
        ("acl_file acl\nper_listener_settings true", "mosquitto.conf:2: per_listener_settings must come before"),
        ("listener 8883\ncertfile ann", "mosquitto.conf:2: TLS needs both"),
        ("listener 8883\ncertfile ann\nkeyfile bob", "the broker would not start"),
        ("listener 1883\nmount_point a/", "no listener can be imported"),
    ] {
        let site = site(conf);
        site.import().assert(false, &[expected]);
        assert_eq!(site.0.join("out").read_dir().map_or(0, Iterator::count), 0, "{conf}");
    }
}

#[test]
fn nothing_is_overwritten() {
    let site = site("listener 1883\npassword_file ann\nacl_file acl\n");
    site.write("out/acl.conf", "mine");
    site.import().assert(false, &["out/acl.conf: exists already"]);
    assert_eq!(site.read("out/acl.conf"), "mine");
    assert_eq!(site.0.join("out").read_dir().expect("it exists").count(), 1);
}

#[test]
fn options_above_the_first_listener_are_explained_and_comments_may_be_latin_1() {
    let site = site("");
    let conf = b"# Gr\xfc\xdfe\nper_listener_settings true\npassword_file ann\nlistener 1884 127.0.0.1\n";
    std::fs::write(site.0.join("mosquitto.conf"), conf).expect("the site is writable");
    let outcome = site.import();
    outcome.assert(true, &["conf:3: password_file: stands before the first `listener`", "conf:4: listener left out"]);
    assert!(!outcome.text.contains("listener locked"), "{}", outcome.text);
}

#[test]
fn options_of_mosquitto_2_1_are_translated_or_listed() {
    let site = site(
        "allow_anonymous true\nretain_expiry_interval 60\npersistent_client_expiration 90s\nlistener 1883\n\
         protocol websockets\nwebsockets_origin https://example.com\nlistener_allow_anonymous false\n\
         listener 9883\nprotocol http_api\nlistener 1884\nenable_proxy_protocol 2\n",
    );
    site.import().assert(true, &["conf:2: retain_expiry_interval", "conf:9: protocol: listener left", "listeners: 1,"]);
    let expected = ["auth = [\"password_file\"]\n", "ws_origins = [\"https://example.com\"]", "expiry_max_s = 90\n"];
    assert_contains(&site.read("out/node.toml"), &expected);
}

#[test]
fn the_plugins_for_passwords_and_acls_are_imported() {
    let passwords = "/lib/mosquitto_password_file.so\nplugin_opt_password_file ann";
    let acl = "/lib/mosquitto_acl_file.so\nplugin_opt_acl_file acl";
    for conf in [
        format!("listener 1883\nplugin {passwords}\nglobal_plugin {acl}"),
        format!("plugin_load p {passwords}\nplugin_load a {acl}\nlistener 1883\nplugin_use a\nplugin_use p"),
    ] {
        let site = site(&conf);
        site.import().assert(true, &["listeners: 1,"]);
        assert_eq!(site.read("out/passwords"), site.read("ann"), "{conf}");
        assert_contains(&site.read("out/acl.conf"), &["d/%c"]);
    }
    for other in ["password_file bob", "global_plugin other.so", "plugin_use unknown"] {
        let site = site(&format!("listener 1883\nplugin {passwords}\n{other}"));
        site.import().assert(true, &["listeners locked"]);
        assert_eq!(site.read("out/passwords"), "", "{other}");
    }
}

#[test]
fn the_plugin_for_persistence_locks_no_listener() {
    let library = "/lib/mosquitto_persist_sqlite.so";
    for plugin in [format!("plugin {library}"), format!("plugin_load p {library}\nplugin_use p")] {
        let plugin = format!("{plugin}\nplugin /lib/mosquitto_sparkplug_aware.so");
        let site = site(&format!("allow_anonymous true\nlistener 1883\n{plugin}"));
        site.import().assert(true, &["listeners: 1,"]);
        assert_contains(&site.read("out/node.toml"), &["auth = [\"anonymous\"]"]);
    }
}
