//! The keys with which a listener chooses tenants, or believes a proxy.

use super::assert_refused;

#[test]
fn keys_that_could_not_work_are_refused() {
    let proxy = "proxy_protocol = true\nproxy_trusted = ['127.0.0.1']";
    for (first, second, expected) in [
        ("", "tenant = 'a/b'", "listener[0].tenant"),
        ("", "tenant_by_server_name = { a = 'a' }", "only TLS and proxy_protocol"),
        ("", "tenants_share_credentials = true", "does nothing without tenant"),
        ("", "proxy_certificate = true", "does nothing without proxy_protocol"),
        (proxy, "tenant_by_server_name = { '*.example.com' = 'a' }", "must be a host name"),
        (proxy, "tenant_by_server_name = { a = '#' }", "listener[0].tenant_by_server_name"),
        (proxy, "auth = ['certificate']\n[auth.certificate]", "or proxy_certificate"),
        (proxy, "proxy_certificate = true\nauth = ['configured']\n[auth.certificate]\nuser = 'dns'", "only the Common"),
    ] {
        assert_refused(&format!("[[listener]]\nprotocol = 'tcp'\nbind = '127.0.0.1:0'\n{first}\n{second}"), expected);
    }
}

#[test]
fn logins_that_strangers_could_forge_are_refused_with_their_line() {
    let listener = "[[listener]]\nprotocol = 'ws'\nbind = '127.0.0.1:1'\nws_origins = ['*']\n";
    let proxy = "proxy_protocol = true\nproxy_trusted = ['127.0.0.1']\nproxy_certificate = true";
    assert_refused(&format!("{listener}{proxy}"), ":4: listener[0].ws_origins: any web page could log in");
    assert_refused("[auth.database]\nurl = 'mysql://u@db/d'", ":2: auth.database.url: without verified TLS");
    assert_refused("[auth]\nclient_id = 'username_prefix'", ":2: auth.client_id: username_prefix would let");
}

#[test]
fn a_database_with_only_rules_cannot_be_the_only_provider() {
    let listener = "[[listener]]\nprotocol = 'tcp'\nbind = '127.0.0.1:1'\nauth = ['database']\n";
    assert_refused(&format!("{listener}[auth.database]\nrules_query = 'q'"), ":4: listener[0].auth: admits nobody");
}
