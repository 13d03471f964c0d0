//! Checks across keys: those that need, exclude or contradict each other.
//!
//! A key that would do nothing is an error too: an operator who sets it expects something to happen.

use super::chains;
use super::document::Document;
use super::error::ConfigError;
use super::memory::BUDGET_MIB_MIN;
use bifro_access::auth::config::CertificateField;
use bifro_access::auth::{AuthConfig, ProviderKind, insecure};
use bifro_core::client::Transport;
use bifro_core::config::address::split_host_port;
use bifro_core::config::{
    AdminConfig, AuthMethod, ClientAuth, ClusterConfig, ListenerConfig, LogLevel, NodeConfig, TenantConfig, TlsConfig,
};
use bifro_core::event::EventKind;
use bifro_core::settings::AutoSubscription;
use bifro_core::tenant;
use bifro_core::traffic::Place;
use bifro_mqtt::topic::{ParsedFilter, TopicLimits, check_name, template};
use bifro_transport::stage::tls::RECORD_BYTES;
use std::collections::HashMap;
use std::net::SocketAddr;

/// Longest path of a Unix-domain socket that fits `sockaddr_un`, in bytes.
const SOCKET_PATH_BYTES_MAX: usize = 107;

/// Collects mistakes under their keys.
pub(super) struct Report<'d, 't> {
    pub(super) document: &'d Document<'t>,
    pub(super) errors: Vec<ConfigError>,
}

impl Report<'_, '_> {
    pub(super) fn refuse(&mut self, when: bool, path: &str, problem: impl Into<String>) {
        self.add(path, when.then(|| problem.into()));
    }

    /// Refuses a key if it has a problem.
    fn add(&mut self, path: &str, problem: Option<String>) {
        self.errors.extend(problem.map(|problem| self.document.error(path, problem)));
    }
}

/// Every broken rule of `config` and `auth`, which were read from `document`.
pub(super) fn check(document: &Document<'_>, config: &NodeConfig, auth: &AuthConfig) -> Vec<ConfigError> {
    let mut report = Report { document, errors: Vec::new() };
    check_process(&mut report, config);
    check_webhooks(&mut report, &config.admin);
    check_admin_tls(&mut report, &config.admin);
    for (key, problem) in insecure::servers(auth, &config.admin) {
        report.refuse(true, &key, problem);
    }
    let has_no_page = config.admin.oidc.is_some() && config.admin.bind.is_none();
    report.refuse(has_no_page, "admin.oidc", "does nothing while admin.bind is empty");
    if let Some(cluster) = &config.cluster {
        check_cluster(&mut report, cluster);
        check_announcement(&mut report, &cluster.place(&config.store));
    }
    let needs_listener = config.roles.mqtt && config.listener.is_empty();
    report.refuse(needs_listener, "listener", "at least one listener is needed, unless roles.mqtt is false");
    for (index, listener) in config.listener.iter().enumerate() {
        let at = format!("listener[{index}]");
        check_place(&mut report, &at, listener);
        check_websocket(&mut report, &at, listener);
        check_auth(&mut report, &at, listener, auth);
        check_tenant_choice(&mut report, &at, listener);
        check_proxy(&mut report, &at, listener);
        check_tls(&mut report, &at, listener);
    }
    check_addresses(&mut report, config);
    check_tenant(&mut report, "tenant_defaults", &config.tenant_defaults);
    for (name, tenant) in &config.tenant {
        check_tenant(&mut report, &format!("tenant.{name}"), tenant);
    }
    report.errors
}

fn check_process(report: &mut Report<'_, '_>, config: &NodeConfig) {
    let budget = config.node.memory_budget_mib;
    report.refuse(
        (1..BUDGET_MIB_MIN).contains(&budget),
        "node.memory_budget_mib",
        format!("{budget} is too little: allowed is 0 (60 % of the memory) or at least {BUDGET_MIB_MIN}"),
    );
    report.refuse(config.node.data_dir.is_empty(), "node.data_dir", "must not be empty");
    report.refuse(config.store.replicas == 4, "store.replicas", "4 survive no more failures than 3: use 3 or 5");
    let buffers = config.limits.ring_buffers;
    report.refuse(!buffers.is_power_of_two(), "limits.ring_buffers", format!("{buffers} is not a power of two"));
    for kind in config.log.events.keys() {
        let known = EventKind::ALL.iter().any(|known| known.name() == kind);
        report.refuse(!known, &format!("log.events.{kind}"), "there is no such kind of event");
    }
    if !config.tenant.values().chain([&config.tenant_defaults]).any(|tenant| tenant.settings.debug_mode) {
        for kind in EventKind::OF_DEBUG_MODE.map(EventKind::name) {
            let problem = format!("{kind:?} comes only with debug_mode: set that for a tenant, or remove the event");
            let is_logged = config.log.events.get(kind).is_some_and(|level| *level != LogLevel::Off);
            report.refuse(is_logged, &format!("log.events.{kind}"), problem.clone());
            report.refuse(config.admin.events.iter().any(|name| name == kind), "admin.events", problem);
        }
    }
}

fn check_webhooks(report: &mut Report<'_, '_>, admin: &AdminConfig) {
    let has_url = [&admin.events_url, &admin.tenants_url, &admin.authorization_url].iter().any(|url| !url.is_empty());
    let (secret, unused) =
        ("admin.webhook_secret_file", "does nothing without events_url, tenants_url or authorization_url");
    let has_secret = !admin.webhook_secret_file.is_empty();
    report.refuse(has_url && !has_secret, secret, "missing: requests to webhooks are signed");
    report.refuse(!has_url && has_secret, secret, unused);
    report.refuse(!has_url && !admin.webhook_ca_file.is_empty(), "admin.webhook_ca_file", unused);
    report.refuse(!has_url && !admin.webhook_proxy_url.is_empty(), "admin.webhook_proxy_url", unused);
    let known = || EventKind::ALL.iter().map(|kind| kind.name()).chain(["connected", "disconnected"]);
    let unknown = admin.events.iter().find(|name| known().all(|known| known != *name));
    report.add("admin.events", unknown.map(|name| format!("{name:?} is not a kind of event")));
}

fn check_cluster(report: &mut Report<'_, '_>, cluster: &ClusterConfig) {
    let reachable = !cluster.bind.ip().is_loopback();
    report.refuse(
        reachable && cluster.secret_file.is_none() && cluster.tls.is_none(),
        "cluster.bind",
        "other machines can reach it, so it needs cluster.secret_file, [cluster.tls] or both: only a peer with the secret, or with a certificate of the CA, can then join",
    );
    let lacks_own = cluster.accepted_secret_file.is_some() && cluster.secret_file.is_none();
    report.refuse(lacks_own, "cluster.accepted_secret_file", "does nothing without cluster.secret_file");
    let unspecified = cluster.bind.ip().is_unspecified();
    report.refuse(
        unspecified && cluster.advertise.is_none() && cluster.seeds.is_empty(),
        "cluster.advertise",
        format!(
            "missing: other nodes cannot connect to {}, and there are no seeds from which this node could find its own address",
            cluster.bind
        ),
    );
    if let Some(advertise) = &cluster.advertise {
        let nowhere = advertise.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified());
        report.refuse(nowhere, "cluster.advertise", format!("nobody can reach {advertise}"));
        report.add("cluster.advertise", address_problem(advertise));
    }
    report.add("cluster.seeds", cluster.seeds.iter().find_map(|seed| address_problem(seed)));
}

/// The text of a node's record. A record has 512 bytes, and `store.replicas` may change later.
pub const PLACE_BYTES_MAX: usize = 490;

fn check_announcement(report: &mut Report<'_, '_>, place: &Place) {
    report.add("cluster.zone", place.check_zone().err());
    report.add("cluster.groups", place.check_groups().err());
    report.add("cluster.server_reference", place.check_reference().err());
    let bytes = place.to_string().len();
    let problem = format!(
        "the zone, the groups and server_reference take {bytes} bytes, but at most {PLACE_BYTES_MAX}: use shorter names"
    );
    report.refuse(place.zone.is_some() && bytes > PLACE_BYTES_MAX, "cluster.zone", problem);
}

/// What is wrong with a node's `host:port`, if anything.
fn address_problem(place: &str) -> Option<String> {
    let is_not = format!("{place:?} is not of the form \"host:port\"");
    match split_host_port(place) {
        Ok((host, _)) if host.is_empty() || place.contains(char::is_whitespace) => Some(is_not),
        Ok((_, None)) => Some(format!("{is_not}: write \"{place}:7946\"")),
        Ok((_, Some(0))) => Some(is_not),
        Ok(_) => None,
        Err(problem) => Some(problem),
    }
}

/// Checks the address or socket path, and the keys that depend on which it is.
fn check_place(report: &mut Report<'_, '_>, at: &str, listener: &ListenerConfig) {
    let unset = ListenerConfig::new(listener.protocol);
    if listener.protocol == Transport::Unix {
        report.refuse(listener.bind.is_some(), &format!("{at}.bind"), "a unix listener has a path, not an address");
        let length = listener.path.as_ref().map_or(0, String::len);
        report.refuse(
            !(1..=SOCKET_PATH_BYTES_MAX).contains(&length),
            &format!("{at}.path"),
            format!("a unix listener needs a path of 1 to {SOCKET_PATH_BYTES_MAX} bytes, this one has {length}"),
        );
        let per_ip = listener.connections_per_ip_max != 0;
        report.refuse(per_ip, &format!("{at}.connections_per_ip_max"), "clients of a unix listener have no address");
        let probes = listener.tcp_keepalive_s != unset.tcp_keepalive_s;
        report.refuse(probes, &format!("{at}.tcp_keepalive_s"), "a unix listener does not use TCP");
    } else {
        report.refuse(listener.bind.is_none(), &format!("{at}.bind"), "missing: this protocol needs an address");
        report.refuse(listener.path.is_some(), &format!("{at}.path"), "only a unix listener has a socket path");
        report.refuse(listener.mode != unset.mode, &format!("{at}.mode"), "only a unix listener has permission bits");
    }
}

/// Checks the keys that only WebSocket listeners have.
fn check_websocket(report: &mut Report<'_, '_>, at: &str, listener: &ListenerConfig) {
    let (path, origins) = (format!("{at}.ws_path"), format!("{at}.ws_origins"));
    if !listener.protocol.is_websocket() {
        // The previous release's `--print-config` writes "/mqtt" for every listener.
        let is_set = listener.ws_path.as_deref().is_some_and(|path| path != "/mqtt");
        report.refuse(is_set, &path, "only ws and wss have a path");
        report.refuse(!listener.ws_origins.is_empty(), &origins, "only ws and wss are for web pages");
        let trusts = !listener.trust_forwarded_for.is_empty();
        report.refuse(trusts, &format!("{at}.trust_forwarded_for"), "only ws and wss have HTTP headers");
        return;
    }
    let is_part = |byte: u8| byte.is_ascii_graphic() && byte != b'?' && byte != b'#';
    let is_path = |text: &str| text.starts_with('/') && text.bytes().all(is_part);
    let wrong = listener.ws_path.as_ref().filter(|text| !is_path(text));
    report.add(&path, wrong.map(|text| format!("{text:?} is not an absolute URL path")));
    let is_origin = |text: &str| {
        let place = text.split_once("://").map_or("", |(_, place)| place);
        matches!(text, "*" | "null") || !place.is_empty() && !place.contains('/')
    };
    let wrong = listener.ws_origins.iter().find(|text| !is_origin(text));
    report.add(&origins, wrong.map(|text| format!("{text:?} is not of the form \"https://example.com\"")));
    let admits_any = listener.ws_origins.iter().any(|text| matches!(text.as_str(), "*" | "null"));
    report.refuse(
        admits_any && listener.verifies_clients(),
        &origins,
        "any web page could log in with its visitor's certificate: list your own pages, or serve the others on a \
         listener without client certificates",
    );
}

fn check_auth(report: &mut Report<'_, '_>, at: &str, listener: &ListenerConfig, auth: &AuthConfig) {
    let key = format!("{at}.auth");
    report.refuse(
        listener.auth.is_empty(),
        &key,
        "missing: a listener that other machines can reach must say how clients authenticate, such as [\"password_file\"]",
    );
    let twice = listener.auth.iter().enumerate().any(|(i, method)| listener.auth[..i].contains(method));
    report.refuse(twice, &key, "a method is named twice");
    let others = listener.auth.strip_prefix(&[AuthMethod::Users]).unwrap_or(&listener.auth);
    let is_mixed = others.contains(&AuthMethod::Configured) && others.len() > 1;
    report.refuse(
        is_mixed,
        &key,
        "\"configured\" cannot be combined with other methods, except with \"users\" before it",
    );
    let chain = chains::of(listener, auth);
    let missing = chain.iter().find(|kind| chains::lacks_table(auth, **kind));
    report.add(&key, missing.map(|name| format!("names \"{name}\", but there is no [auth.{name}]")));
    report.refuse(
        listener.auth.contains(&AuthMethod::Certificate) && !listener.verifies_clients(),
        &key,
        "\"certificate\" needs tls.client_ca and tls.client_auth = \"optional\" or \"required\", or proxy_certificate",
    );
    let has_only_rules = auth.database.as_ref().is_some_and(|it| it.user_query.is_empty());
    report.refuse(
        has_only_rules && chain == [ProviderKind::Database],
        &key,
        "admits nobody, because auth.database.user_query is missing: write that query, or name another provider",
    );
    let needs_more = auth.certificate.as_ref().is_some_and(|it| {
        it.user != CertificateField::CommonName || it.tenant_from.is_some() || !it.tenant_ca.is_empty()
    });
    report.refuse(
        listener.proxy_certificate && needs_more && chain.contains(&ProviderKind::Certificate),
        &format!("{at}.proxy_certificate"),
        "a proxy reports only the Common Name, but user, tenant_from or tenant_ca in [auth.certificate] needs more",
    );
}

fn check_tenant_choice(report: &mut Report<'_, '_>, at: &str, listener: &ListenerConfig) {
    report.add(&format!("{at}.tenant"), listener.tenant.as_deref().and_then(|name| tenant::check_name(name).err()));
    let (key, names) = (format!("{at}.tenant_by_server_name"), &listener.tenant_by_server_name);
    let learns_names = listener.protocol.is_tls() || listener.proxy_protocol;
    report.refuse(!names.is_empty() && !learns_names, &key, "only TLS and proxy_protocol carry a server name");
    let is_label =
        |it: &str| !it.is_empty() && it.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_'));
    for (name, tenant) in names {
        let problem = format!("{name:?} must be a host name in lower case, without a port or a wildcard");
        report.refuse(!name.split('.').all(is_label), &key, problem);
        report.add(&key, tenant::check_name(tenant).err());
    }
    report.refuse(
        listener.tenants_share_credentials && listener.tenant.is_none() && names.is_empty(),
        &format!("{at}.tenants_share_credentials"),
        "does nothing without tenant or tenant_by_server_name",
    );
}

fn check_proxy(report: &mut Report<'_, '_>, at: &str, listener: &ListenerConfig) {
    let key = format!("{at}.proxy_trusted");
    let (on, trusted) = (listener.proxy_protocol, !listener.proxy_trusted.is_empty());
    report.refuse(trusted && !on, &key, "does nothing without proxy_protocol = true");
    report.refuse(on && !trusted, &key, "missing: proxy_protocol = true needs the networks of the proxies");
    let certificate = format!("{at}.proxy_certificate");
    report.refuse(listener.proxy_certificate && !on, &certificate, "does nothing without proxy_protocol = true");
    let local = listener.protocol == Transport::Unix;
    report.refuse(on && local, &format!("{at}.proxy_protocol"), "a unix listener has no proxies before it");
}

fn check_tls(report: &mut Report<'_, '_>, at: &str, listener: &ListenerConfig) {
    let key = format!("{at}.tls");
    let needed = listener.protocol.is_tls();
    report.refuse(needed && listener.tls.is_none(), &key, "missing: this protocol needs certificate and key");
    report.refuse(!needed && listener.tls.is_some(), &key, "only tls and wss listeners have certificates");
    if let Some(tls) = &listener.tls {
        check_tls_keys(report, &key, tls);
    }
}

fn check_admin_tls(report: &mut Report<'_, '_>, admin: &AdminConfig) {
    let Some(tls) = &admin.tls else { return };
    report.refuse(admin.bind.is_none(), "admin.tls", "does nothing while admin.bind is empty");
    report.refuse(tls.record_bytes_max.is_some(), "admin.tls.record_bytes_max", "only MQTT listeners have this key");
    check_tls_keys(report, "admin.tls", tls);
}

fn check_tls_keys(report: &mut Report<'_, '_>, key: &str, tls: &TlsConfig) {
    let asked = tls.client_auth != ClientAuth::Off;
    let ca = format!("{key}.client_ca");
    report.refuse(asked && tls.client_ca.is_none(), &ca, "missing: client_auth needs the CA to verify with");
    report.refuse(!asked && tls.client_ca.is_some(), &ca, "does nothing while client_auth = \"off\"");
    let has_lists = !tls.crl.is_empty();
    report.refuse(!asked && has_lists, &format!("{key}.crl"), "does nothing while client_auth = \"off\"");
    report.refuse(tls.crl_strict && !has_lists, &format!("{key}.crl_strict"), "does nothing without crl");
    report.refuse(
        tls.record_bytes_max.is_some_and(|bytes| !RECORD_BYTES.contains(&bytes)),
        &format!("{key}.record_bytes_max"),
        format!("must be {} to {}", RECORD_BYTES.start(), RECORD_BYTES.end()),
    );
}

/// No two sockets may share an address. Port 0 never collides.
fn check_addresses(report: &mut Report<'_, '_>, config: &NodeConfig) {
    let mut taken: HashMap<SocketAddr, String> = HashMap::new();
    let listeners = config.listener.iter().enumerate();
    let binds = listeners.filter_map(|(index, l)| Some((format!("listener[{index}].bind"), l.bind?)));
    let admin = [("admin.bind", config.admin.bind), ("admin.monitoring_bind", config.admin.monitoring_bind)];
    for (key, bind) in binds.chain(admin.into_iter().filter_map(|(key, bind)| Some((key.to_owned(), bind?)))) {
        if bind.port() == 0 {
            continue;
        }
        match taken.get(&bind) {
            Some(first) => report.refuse(true, &key, format!("{bind} is the address of {first} already")),
            None => drop(taken.insert(bind, key)),
        }
    }
}

fn check_tenant(report: &mut Report<'_, '_>, at: &str, tenant: &TenantConfig) {
    let (low, high) = (tenant.settings.session_expiry_min_s, tenant.settings.session_expiry_max_s);
    report.refuse(
        low > high,
        &format!("{at}.session_expiry_min_s"),
        format!("{low} is above session_expiry_max_s = {high}"),
    );
    for subscription in &tenant.settings.auto_subscribe {
        let problem = subscription_problem(subscription).map(|it| format!("topic = {:?}: {it}", subscription.topic));
        report.add(&format!("{at}.auto_subscribe"), problem);
    }
    let is_topic = |sample: String| sample.is_empty() || check_name(&sample, &TopicLimits::HARD).is_ok();
    report.refuse(
        !template::sample(&tenant.settings.response_information).is_some_and(is_topic),
        &format!("{at}.response_information"),
        "must be a topic without wildcards; the placeholders are %c, %u and %t",
    );
}

fn subscription_problem(subscription: &AutoSubscription) -> Option<&'static str> {
    let Some(sample) = template::sample(&subscription.topic) else {
        return Some("has an unknown placeholder; use %c, %u or %t");
    };
    match ParsedFilter::parse(&sample, &TopicLimits::HARD) {
        Err(_) => Some("is not a topic filter"),
        Ok(parsed) if parsed.group.is_some() && subscription.no_local => {
            Some("no_local is not for shared subscriptions")
        }
        Ok(_) if subscription.qos.max(subscription.retain_handling) > 2 => {
            Some("qos and retain_handling must be 0 to 2")
        }
        Ok(_) => None,
    }
}
