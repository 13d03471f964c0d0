//! Finds the servers of logins and webhooks that are reached without verified TLS. Anybody on the way to such a server
//! could read passwords, hashes and events, and answer in its place.

use super::AuthConfig;
use bifro_core::config::AdminConfig;
use reqwest::Url;
use std::net::IpAddr;

const WEB_REMEDY: &str = "use https://";
const DATABASE_REMEDY: &str = "set ca_file, or for the public CAs add ?sslmode=verify-full (PostgreSQL) or \
                               ?require_ssl=true (MySQL) to the URL";

/// The key of each such server, with the problem and its remedy. This machine and `auth.insecure_hosts` are exempt.
pub fn servers(auth: &AuthConfig, admin: &AdminConfig) -> Vec<(String, String)> {
    let mut urls = vec![
        ("auth.http.url".to_owned(), auth.http.as_ref().map(|http| http.url.clone())),
        ("admin.oidc.issuer_url".to_owned(), admin.oidc.as_ref().map(|oidc| oidc.issuer_url.clone())),
        ("admin.authorization_url".to_owned(), Some(admin.authorization_url.clone())),
        ("admin.tenants_url".to_owned(), Some(admin.tenants_url.clone())),
        ("admin.events_url".to_owned(), Some(admin.events_url.clone())),
    ];
    for table in auth.jwt_tables() {
        urls.push((table.key(table.url_key()), table.url().map(str::to_owned)));
    }
    let web = urls.into_iter().filter_map(|(key, url)| Some((key, plain_host(&url?)?, WEB_REMEDY)));
    let databases = auth.database.iter().flat_map(|database| database.unverified_hosts());
    let all = web.chain(databases.map(|host| ("auth.database.url".to_owned(), host, DATABASE_REMEDY)));
    let explain = |(key, host, remedy): (String, String, &str)| {
        let host = host.trim_matches(['[', ']']);
        let is_exempt = is_local(host) || auth.insecure_hosts.iter().any(|it| it.eq_ignore_ascii_case(host));
        let problem = format!(
            "without verified TLS, anybody on the way to {host} can read and forge its answers: {remedy}. If you trust \
             that network, add \"{host}\" to auth.insecure_hosts"
        );
        (!is_exempt).then_some((key, problem))
    };
    all.filter_map(explain).collect()
}

/// The host of an `http` URL. Invalid URLs are refused when they are loaded.
fn plain_host(url: &str) -> Option<String> {
    Url::parse(url).ok().filter(|url| url.scheme() == "http")?.host_str().map(str::to_owned)
}

fn is_local(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(auth: &str) -> Vec<String> {
        let auth = toml::from_str(auth).expect("a table");
        servers(&auth, &AdminConfig::default()).into_iter().map(|(key, _)| key).collect()
    }

    #[test]
    fn a_database_on_another_machine_needs_a_checked_certificate() {
        for (url, more, is_refused) in [
            ("postgres://u@db/d", "", true),
            ("postgres://u@db/d?sslmode=require", "", true),
            ("postgres://u@localhost,db/d", "", true),
            ("postgres://u@db/d?sslmode=disable&sslrootcert=ca", "", true),
            ("postgres://u@db/d?sslmode=verify-full", "", false),
            ("postgres://u@db/d?sslmode=verify-ca", "ca_file = 'ca'", false),
            ("postgres://u@[::1]/d", "", false),
            ("postgres://u@%2Frun%2Fpostgresql/d", "", false),
            ("postgres://u@trusted/d", "", false),
            ("mysql://u@db/d", "", true),
            ("mysql://u@db/d?require_ssl=true&verify_ca=false", "", true),
            ("mysql://u@db/d?require_ssl=true&verify_identity=false", "", true),
            ("mysql://u@db/d?require_ssl=true", "", false),
            ("mysql://u@db/d?verify_identity=false", "ca_file = 'ca'", false),
            ("mysql://u@127.0.0.1/d", "", false),
        ] {
            let found = keys(&format!("insecure_hosts = ['trusted']\n[database]\nurl = '{url}'\n{more}"));
            assert_eq!(found, Vec::from_iter(is_refused.then_some("auth.database.url")), "{url}");
        }
    }

    #[test]
    fn a_webhook_on_another_machine_needs_https() {
        let urls = "authorization_url = 'http://a/'\ntenants_url = 'http://a/'\nevents_url = 'http://a/'";
        let admin: AdminConfig = toml::from_str(urls).expect("a table");
        let found = Vec::from_iter(servers(&AuthConfig::default(), &admin).into_iter().map(|(key, _)| key));
        assert_eq!(found, ["admin.authorization_url", "admin.tenants_url", "admin.events_url"]);
    }

    #[test]
    fn a_web_service_on_another_machine_needs_https() {
        let tables = "[http]\nurl = 'http://id/'\n[[jwt_issuer]]\nissuer_url = 'http://id'";
        assert_eq!(keys(tables), ["auth.http.url", "auth.jwt_issuer[0].issuer_url"]);
        for (old, new) in [("http:", "https:"), ("//id", "//[::1]:80"), ("[http]", "insecure_hosts = ['ID']\n[http]")] {
            assert_eq!(keys(&tables.replace(old, new)), [""; 0], "{new}");
        }
    }
}
