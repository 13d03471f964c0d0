//! Settings that other settings leave without effect.

use super::*;

fn refusals(text: &str) -> Vec<String> {
    let checked = Loaded::parse(text, Source::File("node.toml".into())).and_then(|loaded| loaded.check_effects());
    checked.err().map_or_default(|errors| errors.0.iter().map(ToString::to_string).collect())
}

#[test]
fn a_key_without_effect_is_refused_once_with_its_line() {
    let tenant = |keys: &str| format!("[tenant_defaults]\n{keys}\n[tenant.other]\nusers_max = 1");
    let listener = |keys: &str| format!("[[listener]]\nprotocol = 'tcp'\nbind = '127.0.0.1:1'\n{keys}");
    let wildcard = "auto_subscribe = [{ topic = 'a/#' }]";
    for (text, expected) in [
        ("[auth.password_file]\npath = 'p'".to_owned(), "1: auth.password_file: checks no client"),
        ("[admin]\nsys_client_events = true\nsys_tenants = []".into(), "2: admin.sys_client_events: has no effect"),
        ("[admin]\ntenants_interval_s = 5".into(), "2: admin.tenants_interval_s: has no effect without tenants_url"),
        (tenant("sparkplug_aware = true\nretain_enabled = false"), "2: tenant_defaults.sparkplug_aware: has no"),
        (
            tenant("payload_bytes_max = 15728641")
                + "\n[cluster]\nbind = '127.0.0.1:7946'\nseeds = ['127.0.0.1:7946']\nsecret_file = 's'",
            "2: tenant_defaults.payload_bytes_max: a larger message cannot go",
        ),
        (tenant("resend_times_max = 9"), "2: tenant_defaults.resend_times_max: has no effect"),
        (tenant("response_information = 'a/b/%c'\ntopic_levels_max = 2"), "2: tenant_defaults.response_information"),
        (tenant(wildcard) + "\nwildcard_subscription_enabled = false", "3: tenant.other.auto_subscribe: the tenant's"),
        (
            listener("auth = ['anonymous', 'users']\n[auth.anonymous]\nignore_credentials = true"),
            "4: listener[0].auth: with ignore_credentials",
        ),
        (listener("auth = ['users']\n[auth]\nclient_id = 'certificate'"), "4: listener[0].auth: auth.client_id"),
    ] {
        let found = refusals(&text);
        assert!(matches!(&found[..], [only] if only.starts_with(&format!("node.toml:{expected}"))), "{found:?}");
    }
}

#[test]
fn the_defaults_pass_and_a_tenant_may_turn_off_what_it_inherits() {
    let text = "[tenant_defaults]\nresend_timeout_s = 5\nresend_times_max = 9\n[tenant.quiet]\nresend_timeout_s = 0";
    assert_eq!([REFERENCE, text].map(refusals), [[""; 0]; 2]);
}

#[test]
fn one_run_names_removed_keys_broken_rules_and_keys_without_effect() {
    let found = refusals("[admin]\nmetrics_need_key = false\ntenants_interval_s = 5\n[store]\nreplicas = 4");
    let expected = [":2: admin.metrics_need_key: this key no", ":5: store.replicas", ":3: admin.tenants_interval_s"];
    assert_eq!(found.len(), expected.len(), "{found:?}");
    assert!(found.iter().zip(expected).all(|(told, part)| told.contains(part)), "{found:?}");
}
