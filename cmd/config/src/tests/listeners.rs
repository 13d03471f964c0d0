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
