//! Finds the settings that other settings leave without effect.
//!
//! A node neither starts nor reloads with them. But the file still loads, so that a refused reload can revoke the
//! rights that the file no longer gives.

use super::Loaded;
use super::chains::lacks_table;
use super::error::ConfigError;
use bifro_access::auth::ClientIdRule;
use bifro_access::auth::ProviderKind::{Anonymous, Certificate, Database, Http, Jwt, PasswordFile, Scram};
use bifro_core::config::{AdminConfig, AuthMethod};
use bifro_core::limits::FORWARDED_PAYLOAD_MAX;
use bifro_core::settings::TenantSettings;
use bifro_mqtt::topic::{ParsedFilter, TopicLimits, check_name, template};

/// The key of a tenant's setting, and the problem with its remedy.
pub type Conflict = (&'static str, &'static str);

struct Report<'a> {
    loaded: &'a Loaded,
    errors: Vec<ConfigError>,
}

impl Report<'_> {
    fn refuse(&mut self, when: bool, table: &str, key: &str, problem: &str) {
        if when {
            let (key, source) = (format!("{table}.{key}"), self.loaded.source.to_string());
            let origin = [&*key, table].into_iter().find_map(|path| self.loaded.lines.origin(&source, path));
            let file = origin.unwrap_or(source);
            self.errors.push(ConfigError { file, line: None, key, problem: problem.to_owned() });
        }
    }

    /// Refuses a key that lacks its partner.
    fn need(&mut self, when: bool, table: &str, key: &str, partner: &str) {
        self.refuse(when, table, key, &format!("has no effect without {partner}: set that too, or remove this key"));
    }
}

pub(super) fn check(loaded: &Loaded) -> Vec<ConfigError> {
    let (mut report, config) = (Report { loaded, errors: Vec::new() }, &loaded.config);
    check_providers(&mut report);
    check_listeners(&mut report);
    check_admin(&mut report, &config.admin);
    let defaults = &config.tenant_defaults.settings;
    for (key, problem) in tenant_conflicts(defaults, &TenantSettings::default()) {
        report.refuse(true, "tenant_defaults", key, problem);
    }
    check_payloads(&mut report, "tenant_defaults", defaults, &TenantSettings::default());
    for (name, tenant) in &config.tenant {
        check_payloads(&mut report, &format!("tenant.{name}"), &tenant.settings, defaults);
        for (key, problem) in tenant_conflicts(&tenant.settings, defaults) {
            report.refuse(true, &format!("tenant.{name}"), key, problem);
        }
    }
    let runs_none = !config.roles.connector && config.cluster.is_none() && !loaded.queues.connector.is_empty();
    report.refuse(runs_none, "roles", "connector", "no other node can run the connectors: set this to true");
    report.errors
}

fn check_payloads(report: &mut Report<'_>, table: &str, own: &TenantSettings, inherited: &TenantSettings) {
    let is_clustered = report.loaded.config.cluster.is_some();
    let problem =
        format!("a larger message cannot go to other nodes: with [cluster], set at most {FORWARDED_PAYLOAD_MAX}");
    for (key, bytes, inherited) in [
        ("payload_bytes_max", own.payload_bytes_max, inherited.payload_bytes_max),
        ("will_bytes_max", own.will_bytes_max, inherited.will_bytes_max),
    ] {
        report.refuse(is_clustered && bytes > FORWARDED_PAYLOAD_MAX && bytes != inherited, table, key, &problem);
    }
}

fn check_providers(report: &mut Report<'_>) {
    let (auth, chains) = (&report.loaded.auth, report.loaded.auth_chains());
    let has_only_rules = auth.database.as_ref().is_some_and(|it| it.has_rules_for_all_logins());
    for kind in [PasswordFile, Scram, Jwt, Database, Http, Certificate] {
        if lacks_table(auth, kind) || kind == Database && has_only_rules {
            continue;
        }
        let is_idle = report.loaded.config.roles.mqtt && !chains.iter().any(|it| it.contains(&kind));
        let problem = format!("checks no client: add \"{kind}\" to the key auth of a listener, or remove this table");
        report.refuse(is_idle, "auth", &kind.to_string(), &problem);
    }
    for jwt in auth.jwt_tables() {
        let fetches_nothing = jwt.jwks_url.is_none() && jwt.issuer_url.is_none();
        for (key, is_set) in [("ca_file", jwt.ca_file.is_some()), ("proxy_url", jwt.proxy_url.is_some())] {
            report.need(is_set && fetches_nothing, &jwt.name(), key, "jwks_url or issuer_url");
        }
    }
}

fn check_listeners(report: &mut Report<'_>) {
    let Loaded { auth, config, .. } = report.loaded;
    for (at, (listener, chain)) in config.listener.iter().zip(report.loaded.auth_chains().iter()).enumerate() {
        let (table, is_unverified) = (&format!("listener[{at}]"), !listener.verifies_clients());
        let is_required = auth.certificate.as_ref().is_some_and(|it| it.required);
        report.refuse(
            is_required && is_unverified && listener.auth.contains(&AuthMethod::Configured),
            table,
            "auth",
            "auth.certificate.required cannot apply, because this listener verifies no certificate: set its \
             tls.client_ca and tls.client_auth, or name its providers instead of \"configured\"",
        );
        report.refuse(
            auth.client_id == ClientIdRule::Certificate && is_unverified,
            table,
            "auth",
            "auth.client_id would refuse every client, because this listener verifies no certificate: set its \
             tls.client_ca and tls.client_auth, or remove the listener",
        );
        let hides_others = auth.anonymous.ignore_credentials == Some(true)
            && chain.iter().rev().skip(1).any(|kind| *kind == Anonymous);
        let problem = "with ignore_credentials, \"anonymous\" admits any password: put it last";
        report.refuse(hides_others, table, "auth", problem);
    }
}

fn check_admin(report: &mut Report<'_>, admin: &AdminConfig) {
    let default = AdminConfig::default();
    report.need(admin.sys_client_events && admin.sys_tenants.is_empty(), "admin", "sys_client_events", "sys_tenants");
    report.need(admin.events != default.events && admin.events_url.is_empty(), "admin", "events", "events_url");
    let has_interval = admin.tenants_interval_s != default.tenants_interval_s;
    report.need(has_interval && admin.tenants_url.is_empty(), "admin", "tenants_interval_s", "tenants_url");
    let has_cache = admin.authorization_cache_s != default.authorization_cache_s;
    report.need(has_cache && admin.authorization_url.is_empty(), "admin", "authorization_cache_s", "authorization_url");
}

/// The conflicts that `settings` add to those that they override. A tenant may turn off a feature, and still inherit
/// its options.
pub fn tenant_conflicts(settings: &TenantSettings, below: &TenantSettings) -> Vec<Conflict> {
    let has_resends = settings.resend_times_max > 0 && settings.resend_times_max != below.resend_times_max;
    let options = [
        (
            settings.redirect_permanently && !below.redirect_permanently && settings.redirect_to.is_empty(),
            ("redirect_permanently", "has no effect without redirect_to: set that too, or remove this key"),
        ),
        (
            has_resends && settings.resend_timeout_s == 0,
            ("resend_times_max", "has no effect without resend_timeout_s: set that too, or remove this key"),
        ),
        (
            settings.sparkplug_aware && !below.sparkplug_aware && !settings.retain_enabled,
            ("sparkplug_aware", "has no effect without retain_enabled: set that too, or remove this key"),
        ),
        (
            settings.force_transient && settings.session_expiry_min_s > below.session_expiry_min_s,
            ("session_expiry_min_s", "has no effect with force_transient: remove one of the two keys"),
        ),
    ];
    let inherited = topic_conflicts(below);
    let of_topics = topic_conflicts(settings).into_iter().filter(|conflict| !inherited.contains(conflict));
    applying(options).into_iter().chain(of_topics).collect()
}

/// The topics and filters among the settings that the tenant's own limits refuse.
fn topic_conflicts(settings: &TenantSettings) -> Vec<Conflict> {
    let limits = &TopicLimits::of(settings);
    let is_refused = |topic: &str| {
        let sample = template::sample(topic).unwrap_or_default();
        ParsedFilter::parse(&sample, limits).ok().is_none_or(|filter| {
            filter.has_wildcard && !settings.wildcard_subscription_enabled
                || filter.group.is_some() && !settings.shared_subscription_enabled
        })
    };
    let response = template::sample(&settings.response_information).unwrap_or_default();
    applying([
        (
            settings.auto_subscribe.iter().any(|subscription| is_refused(&subscription.topic)),
            ("auto_subscribe", "the tenant's settings for topics and filters refuse one of these: allow or remove it"),
        ),
        (
            settings.auto_subscribe.len() > settings.subscriptions_per_session_max as usize,
            ("auto_subscribe", "has more filters than subscriptions_per_session_max: raise that limit"),
        ),
        (
            !response.is_empty() && check_name(&response, limits).is_err(),
            ("response_information", "exceeds the tenant's limits for topics: shorten it, or raise them"),
        ),
    ])
}

fn applying(conflicts: impl IntoIterator<Item = (bool, Conflict)>) -> Vec<Conflict> {
    conflicts.into_iter().filter_map(|(applies, conflict)| applies.then_some(conflict)).collect()
}
