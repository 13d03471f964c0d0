//! Finds the keys that another key leaves without effect.
//!
//! Earlier releases have accepted all of these. So unlike the [rules](super::rules), they stop no node.

use super::{Loaded, Source};
use bifro_access::auth::{ClientIdRule, ProviderKind};
use bifro_core::config::{AdminConfig, AuthMethod};
use bifro_core::settings::TenantSettings;
use bifro_core::tenant::DEFAULT_TENANT;
use bifro_mqtt::topic::{ParsedFilter, TopicLimits, check_name, template};

struct Report<'a> {
    loaded: &'a Loaded,
    warnings: Vec<String>,
}

impl Report<'_> {
    fn warn(&mut self, when: bool, table: &str, key: &str, problem: &str) {
        if when {
            let file =
                if let Source::File(path) = &self.loaded.source { path.display().to_string() } else { String::new() };
            let path = format!("{table}.{key}");
            let origin = self.loaded.lines.origin(&file, &path).map_or_default(|origin| origin + ": ");
            self.warnings.push(format!("{origin}{path}: {problem}"));
        }
    }

    /// Warns of the `keys` that are set, if they lack their partner.
    fn need(&mut self, table: &str, keys: &[(&str, bool)], partner: &str, has_partner: bool) {
        for &(key, is_set) in keys {
            self.warn(is_set && !has_partner, table, key, &format!("has no effect without {partner}"));
        }
    }
}

/// One line for each.
pub fn warnings(loaded: &Loaded) -> Vec<String> {
    let (mut report, config) = (Report { loaded, warnings: Vec::new() }, &loaded.config);
    check_providers(&mut report);
    check_listeners(&mut report);
    check_admin(&mut report, &config.admin);
    check_tenant(&mut report, "tenant_defaults", &config.tenant_defaults.settings);
    for (name, tenant) in &config.tenant {
        // A tenant inherits the defaults, and their warnings with them.
        let before = report.warnings.len();
        check_tenant(&mut report, &format!("tenant.{name}"), &tenant.settings);
        let is_inherited = |warning: &mut String| warning.starts_with("tenant.");
        report.warnings.extract_if(before.., is_inherited).for_each(drop);
    }
    let settings = |tenant: &Option<String>| {
        &config.tenant.get(tenant.as_deref().unwrap_or(DEFAULT_TENANT)).unwrap_or(&config.tenant_defaults).settings
    };
    for (at, queue) in loaded.queues.queue.iter().enumerate() {
        let is_capped = queue.jobs_per_worker.is_some_and(|jobs| jobs > settings(&queue.tenant).send_maximum);
        report.warn(is_capped, &format!("queue[{at}]"), "jobs_per_worker", "raise the tenant's send_maximum as well");
    }
    report.warnings
}

fn check_providers(report: &mut Report<'_>) {
    let (auth, chains) = (&report.loaded.auth, report.loaded.auth_chains());
    let has_only_rules = auth.database.as_ref().is_some_and(|it| it.has_rules_for_all_logins());
    for (name, kind, is_configured) in [
        ("password_file", ProviderKind::PasswordFile, auth.password_file.is_some()),
        ("scram", ProviderKind::Scram, auth.scram.is_some()),
        ("jwt", ProviderKind::Jwt, auth.has_jwt()),
        ("database", ProviderKind::Database, auth.database.is_some() && !has_only_rules),
        ("http", ProviderKind::Http, auth.http.is_some()),
        ("certificate", ProviderKind::Certificate, auth.certificate.is_some()),
    ] {
        let is_idle = is_configured && report.loaded.config.roles.mqtt && !chains.iter().any(|it| it.contains(&kind));
        report.warn(is_idle, "auth", name, &format!("checks no client: add \"{name}\" to the key auth of a listener"));
    }
    let issuers = auth.jwt_issuer.iter().enumerate().map(|(at, jwt)| (format!("auth.jwt_issuer[{at}]"), jwt));
    for (table, jwt) in auth.jwt.iter().map(|jwt| ("auth.jwt".to_owned(), jwt)).chain(issuers) {
        let keys = [("ca_file", jwt.ca_file.is_some()), ("proxy_url", jwt.proxy_url.is_some())];
        report.need(&table, &keys, "jwks_url or issuer_url", jwt.jwks_url.is_some() || jwt.issuer_url.is_some());
    }
}

fn check_listeners(report: &mut Report<'_>) {
    let Loaded { auth, config, .. } = report.loaded;
    for (at, (listener, chain)) in config.listener.iter().zip(report.loaded.auth_chains().iter()).enumerate() {
        let (table, is_unverified) = (&format!("listener[{at}]"), !listener.verifies_clients());
        let is_required = auth.certificate.as_ref().is_some_and(|it| it.required);
        let is_left_out = is_required && is_unverified && listener.auth.contains(&AuthMethod::Configured);
        report.warn(is_left_out, table, "auth", "it admits clients without a certificate, because it verifies none");
        let has_no_ids = auth.client_id == ClientIdRule::Certificate && is_unverified;
        report.warn(has_no_ids, table, "auth", "it verifies no certificate, so auth.client_id refuses each client id");
        let hides_others = auth.anonymous.ignore_credentials == Some(true)
            && chain.iter().rev().skip(1).any(|kind| *kind == ProviderKind::Anonymous);
        report.warn(
            hides_others,
            table,
            "auth",
            "with ignore_credentials, \"anonymous\" admits any password: put it last",
        );
    }
}

fn check_admin(report: &mut Report<'_>, admin: &AdminConfig) {
    let default = AdminConfig::default();
    report.need(
        "admin",
        &[("sys_client_events", admin.sys_client_events)],
        "sys_tenants",
        !admin.sys_tenants.is_empty(),
    );
    for (key, is_set, partner, url) in [
        ("events", admin.events != default.events, "events_url", &admin.events_url),
        (
            "tenants_interval_s",
            admin.tenants_interval_s != default.tenants_interval_s,
            "tenants_url",
            &admin.tenants_url,
        ),
        (
            "authorization_cache_s",
            admin.authorization_cache_s != default.authorization_cache_s,
            "authorization_url",
            &admin.authorization_url,
        ),
    ] {
        report.need("admin", &[(key, is_set)], partner, !url.is_empty());
    }
}

fn check_tenant(report: &mut Report<'_>, table: &str, it: &TenantSettings) {
    let (default, limits) = (TenantSettings::default(), &TopicLimits::of(it));
    report.need(table, &[("redirect_permanently", it.redirect_permanently)], "redirect_to", !it.redirect_to.is_empty());
    let resends = [("resend_times_max", it.resend_times_max != default.resend_times_max)];
    report.need(table, &resends, "resend_timeout_s", it.resend_timeout_s > 0);
    report.need(table, &[("sparkplug_aware", it.sparkplug_aware)], "retain_enabled", it.retain_enabled);
    report.warn(
        it.force_transient && it.session_expiry_min_s > 0,
        table,
        "session_expiry_min_s",
        "force_transient overrides it",
    );
    let speaks_mqtt = it.mqtt_31_enabled || it.mqtt_311_enabled || it.mqtt_5_enabled;
    report.warn(!speaks_mqtt, table, "mqtt_5_enabled", "all versions of MQTT are disabled, so no client can connect");
    let is_refused = |topic: &str| {
        let sample = template::sample(topic).unwrap_or_default();
        ParsedFilter::parse(&sample, limits).ok().is_none_or(|filter| {
            filter.has_wildcard && !it.wildcard_subscription_enabled
                || filter.group.is_some() && !it.shared_subscription_enabled
        })
    };
    let has_refused = it.auto_subscribe.iter().any(|subscription| is_refused(&subscription.topic));
    report.warn(
        has_refused,
        table,
        "auto_subscribe",
        "the tenant's settings for topics and filters refuse one of these",
    );
    let has_too_many = it.auto_subscribe.len() > it.subscriptions_per_session_max as usize;
    report.warn(
        has_too_many,
        table,
        "auto_subscribe",
        "it exceeds subscriptions_per_session_max, so all clients are disconnected",
    );
    let response = template::sample(&it.response_information).unwrap_or_default();
    let is_too_long = !response.is_empty() && check_name(&response, limits).is_err();
    report.warn(
        is_too_long,
        table,
        "response_information",
        "it exceeds the tenant's limits for topics, and is not sent",
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(text: &str) -> Vec<String> {
        warnings(
            &Loaded::parse(text, Source::File("node.toml".into())).unwrap_or_else(|errors| panic!("{text}: {errors}")),
        )
    }

    #[test]
    fn the_defaults_have_none() {
        assert_eq!(of(include_str!("../../node.toml")), [""; 0]);
    }

    #[test]
    fn a_key_without_effect_is_named_once_with_its_line() {
        let tenant = |keys: &str| format!("[tenant_defaults]\n{keys}\n[tenant.other]\nusers_max = 1");
        for (text, expected) in [
            ("[auth.password_file]\npath = 'p'".to_owned(), "1: auth.password_file: checks no client"),
            ("[admin]\nsys_client_events = true\nsys_tenants = []".into(), "2: admin.sys_client_events: has no effect"),
            (
                "[admin]\ntenants_interval_s = 5".into(),
                "2: admin.tenants_interval_s: has no effect without tenants_url",
            ),
            (tenant("sparkplug_aware = true\nretain_enabled = false"), "2: tenant_defaults.sparkplug_aware: has no"),
            (tenant("resend_times_max = 9"), "2: tenant_defaults.resend_times_max: has no effect"),
            (
                tenant("auto_subscribe = [{ topic = 'a/#' }]\nwildcard_subscription_enabled = false"),
                "2: tenant_defaults.auto_subscribe: the tenant's settings",
            ),
            (
                tenant("response_information = 'a/b/%c'\ntopic_levels_max = 2"),
                "2: tenant_defaults.response_information",
            ),
            (
                "[[queue]]\nname = 'q'\nfilters = ['t']\njobs_per_worker = 129".into(),
                "4: queue[0].jobs_per_worker: raise",
            ),
            (
                "[[listener]]\nprotocol = 'tcp'\nbind = ':1'\nauth = ['anonymous', 'users']\n\
                 [auth.anonymous]\nignore_credentials = true"
                    .into(),
                "4: listener[0].auth: with ignore_credentials",
            ),
        ] {
            let found = of(&text);
            assert!(matches!(&found[..], [only] if only.starts_with(&format!("node.toml:{expected}"))), "{found:?}");
        }
    }
}
