//! The settings of tenants from all sources. Each overrides those before it: `[tenant_defaults]`, the tenant's plan,
//! `[tenant.NAME]`, `admin.tenants_url`, the API.

use bifro_access::lock;
use bifro_api_types::Problem;
use bifro_broker::{TenantPolicy, TenantRegistry};
use bifro_config::{self as config, Lines, Loaded, Source};
use bifro_core::config::{NodeConfig, TenantConfig};
use bifro_core::limits::FORWARDED_PAYLOAD_MAX;
use bifro_core::settings::{QuotaLimits, TenantSettings};
use bifro_events::logging::Overridden;
use bifro_protocols::deletion::{DELETED, DELETING, SUSPENDED};
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Values by their key in `[tenant.NAME]`, such as `maximum_qos` or `quota.total_connections`.
pub(crate) type Overrides = BTreeMap<String, Value>;

/// The API keeps this mark among the settings of a tenant, as it does those of a deletion.
pub(crate) const CREATED_AT: &str = "created_at";

/// A key, and what is wrong with its value.
type InvalidSetting = (String, String);

/// The refusal of a change to a deleted tenant.
pub(crate) fn was_deleted(tenant: &str) -> Problem {
    let detail = format!("the tenant {tenant:?} was deleted: create it again with `bifroctl tenants create`");
    Problem::conflict(detail).at("tenant")
}

/// Turns a table `quota` into keys with a dot.
pub fn flatten(table: Map<String, Value>) -> Overrides {
    let mut flat = Overrides::new();
    for (key, value) in table {
        match value {
            Value::Object(quota) if key == "quota" => {
                flat.extend(quota.into_iter().map(|(key, value)| (format!("quota.{key}"), value)));
            }
            value => drop(flat.insert(key, value)),
        }
    }
    flat
}

/// The reverse of [`flatten`]: the settings, and the quota.
fn nest(flat: Overrides) -> (Map<String, Value>, Map<String, Value>) {
    let (mut settings, mut quota) = (Map::new(), Map::new());
    for (key, value) in flat {
        match key.strip_prefix("quota.") {
            Some(resource) => quota.insert(resource.to_owned(), value),
            None => settings.insert(key, value),
        };
    }
    (settings, quota)
}

fn values(settings: &TenantSettings, quota: &QuotaLimits) -> Overrides {
    let Value::Object(mut table) = json!(settings) else { unreachable!("a structure is an object") };
    table.insert("quota".to_owned(), json!(quota));
    flatten(table)
}

/// The policy of a node.
#[derive(Debug)]
pub struct Policies {
    layers: RwLock<Layers>,
    is_clustered: bool,
    /// `admin.admit_unknown_tenants`.
    pub(crate) admits_unknown_tenants: bool,
    /// Held by a reload until its settings are on their way to the shards, so that they cannot overtake newer ones.
    updating: Mutex<()>,
}

#[derive(Debug)]
struct Layers {
    file: NodeConfig,
    lines: Lines,
    fetched: BTreeMap<String, Overrides>,
    set: BTreeMap<String, Overrides>,
    plans: BTreeMap<String, Overrides>,
}

/// Release 0.5 has stored the defaults that its upgrade kept as this plan. They no longer apply.
const FORMER_DEFAULTS: &str = "$upgrade";

/// A source of settings besides the file.
#[derive(Clone, Copy, Debug)]
enum Override {
    Control,
    Fetched,
    Plan,
}

impl Layers {
    /// The source of a tenant's value, unless that is the file.
    fn override_of(&self, tenant: &str, key: &str) -> Option<Override> {
        let has = |layer: &BTreeMap<String, Overrides>| layer.get(tenant).is_some_and(|of| of.contains_key(key));
        if has(&self.set) {
            Some(Override::Control)
        } else if has(&self.fetched) {
            Some(Override::Fetched)
        } else {
            self.planned(tenant).any(|(planned, _)| planned == key).then_some(Override::Plan)
        }
    }

    /// The value that the API or `admin.tenants_url` gives.
    fn own(&self, tenant: &str, key: &str) -> Option<&Value> {
        [&self.set, &self.fetched].into_iter().find_map(|layer| layer.get(tenant)?.get(key))
    }

    fn plan_of(&self, tenant: &str) -> &str {
        self.own(tenant, "plan").and_then(Value::as_str).unwrap_or(&self.file.tenant(tenant).settings.plan)
    }

    /// The settings of a tenant's plan, except those in its own table.
    fn planned(&self, tenant: &str) -> impl Iterator<Item = (&String, &Value)> {
        let all = self.plans.get(self.plan_of(tenant)).into_iter().flatten();
        all.filter(move |(key, _)| !self.lines.has(&format!("tenant.{tenant}.{key}")))
    }

    fn is_deleting(&self, tenant: &str) -> bool {
        self.set.get(tenant).is_some_and(|set| set.contains_key(DELETING))
    }

    /// A node of release 0.5 knows only the suspension, and may have ended it.
    fn is_deleted(&self, tenant: &str) -> bool {
        let is_closed = |set: &Overrides| set.contains_key(DELETED) && set.get(SUSPENDED) == Some(&Value::Bool(true));
        self.set.get(tenant).is_some_and(is_closed) && !self.is_deleting(tenant)
    }

    fn names(&self) -> impl Iterator<Item = &String> {
        self.file.tenant.keys().chain(self.fetched.keys()).chain(self.set.keys()).filter(|name| !self.is_deleted(name))
    }
}

impl Policies {
    pub fn of(loaded: &Loaded) -> Self {
        let (file, lines) = (loaded.config.clone(), loaded.lines.clone());
        let (fetched, set, plans) = Default::default();
        let layers = RwLock::new(Layers { file, lines, fetched, set, plans });
        Self {
            layers,
            is_clustered: loaded.config.cluster.is_some(),
            admits_unknown_tenants: loaded.config.admin.admit_unknown_tenants,
            updating: Mutex::default(),
        }
    }

    /// Takes a reloaded file. Nothing else changes settings until the guard is dropped.
    pub fn set_file(&self, loaded: &Loaded) -> MutexGuard<'_, ()> {
        let (updating, file) = (lock(&self.updating), loaded.config.clone());
        let mut layers = self.write();
        (layers.file, layers.lines) = (file, loaded.lines.clone());
        updating
    }

    /// Takes what the API has set for a tenant. Returns whether the shards must be told.
    pub(crate) fn set(&self, tenant: &str, overrides: Overrides, registry: &TenantRegistry) -> bool {
        let _updating = lock(&self.updating);
        match overrides.is_empty() {
            true => self.write().set.remove(tenant),
            false => self.write().set.insert(tenant.to_owned(), overrides),
        };
        registry.refresh(tenant)
    }

    /// Takes the settings of a plan. Returns the tenants of which the shards must be told.
    pub(crate) fn set_plan(&self, plan: &str, overrides: Overrides, registry: &TenantRegistry) -> Vec<String> {
        let _updating = lock(&self.updating);
        match overrides.is_empty() || plan == FORMER_DEFAULTS {
            true => self.write().plans.remove(plan),
            false => self.write().plans.insert(plan.to_owned(), overrides),
        };
        let on_plan = registry.all().into_iter().filter(|tenant| tenant.settings.plan == plan);
        refresh(registry, on_plan.map(|tenant| tenant.name.to_string()).collect())
    }

    pub fn plans(&self) -> BTreeMap<String, Overrides> {
        self.read().plans.clone()
    }

    /// The plans that tenants have, but that do not exist.
    pub(crate) fn missing_plans(&self) -> BTreeSet<String> {
        let layers = self.read();
        let named = layers.names().map(String::as_str).chain([""]).map(|tenant| layers.plan_of(tenant));
        named.filter(|plan| !plan.is_empty() && !layers.plans.contains_key(*plan)).map(str::to_owned).collect()
    }

    /// The plan of a tenant, unless it has none or that plan exists.
    pub(crate) fn missing_plan_of(&self, tenant: &str) -> Option<String> {
        let layers = self.read();
        let plan = layers.plan_of(tenant);
        (!plan.is_empty() && !layers.plans.contains_key(plan)).then(|| plan.to_owned())
    }

    /// The plan of a tenant, if it has one.
    pub(crate) fn plan_of(&self, tenant: &str) -> Option<String> {
        Some(self.read().plan_of(tenant).to_owned()).filter(|plan| !plan.is_empty())
    }

    /// The tenants with settings of their own that have this plan.
    pub(crate) fn on_plan(&self, plan: &str) -> BTreeSet<String> {
        let layers = self.read();
        layers.names().filter(|name| layers.plan_of(name) == plan).cloned().collect()
    }

    pub(crate) fn is_deleting(&self, tenant: &str) -> bool {
        self.read().is_deleting(tenant)
    }

    /// Whether a tenant was deleted, and has not been created again.
    pub(crate) fn is_deleted(&self, tenant: &str) -> bool {
        self.read().is_deleted(tenant)
    }

    /// Whether any tenant was made with `bifroctl tenants create`.
    pub(crate) fn has_created(&self) -> bool {
        self.read().set.values().any(|set| set.contains_key(CREATED_AT))
    }

    pub(crate) fn is_suspended(&self, tenant: &str) -> bool {
        let layers = self.read();
        let own = layers.own(tenant, SUSPENDED).and_then(Value::as_bool);
        layers.is_deleting(tenant) || own.unwrap_or(layers.file.tenant(tenant).settings.suspended)
    }

    /// Takes the answer of `admin.tenants_url`. Returns the tenants of which the shards must be told.
    pub(crate) fn set_fetched(&self, fetched: BTreeMap<String, Overrides>, registry: &TenantRegistry) -> Vec<String> {
        let _updating = lock(&self.updating);
        let changed: BTreeSet<String> = {
            let mut layers = self.write();
            let (old, new) = (std::mem::replace(&mut layers.fetched, fetched), &layers.fetched);
            old.keys().chain(new.keys()).filter(|&name| old.get(name) != new.get(name)).cloned().collect()
        };
        refresh(registry, changed.into_iter().collect())
    }

    /// Checks what `admin.tenants_url` gives for a tenant.
    pub(crate) fn check_fetched(&self, tenant: &str, overrides: &Overrides) -> Result<(), InvalidSetting> {
        let layers = self.read();
        let (below, set) = (&layers.file.tenant(tenant).settings, layers.set.get(tenant));
        check(below, overrides.clone())?;
        // The plan or the API may give a key the partner that it needs.
        let plan = set.into_iter().chain([overrides]).find_map(|layer| layer.get("plan")?.as_str());
        let planned = layers.plans.get(plan.unwrap_or(&below.plan));
        let mut all = planned.cloned().unwrap_or_default();
        all.extend(overrides.clone());
        all.extend(set.cloned().unwrap_or_default());
        let known = values(below, &QuotaLimits::default());
        all.retain(|key, _| known.contains_key(key));
        let conflict = check_effects(below, &all).err();
        conflict.filter(|(key, _)| overrides.contains_key(key)).map_or(Ok(()), Err)
    }

    /// Checks all that the API would have set for a tenant.
    pub(crate) fn check_set(&self, tenant: &str, overrides: Overrides) -> Result<(), InvalidSetting> {
        let layers = self.read();
        let mut all = layers.fetched.get(tenant).cloned().unwrap_or_default();
        all.extend(overrides);
        check(&layers.file.tenant(tenant).settings, all)
    }

    /// Refuses a new limit for payloads that a cluster cannot carry.
    pub(crate) fn check_payloads(&self, changes: &Overrides) -> Result<(), InvalidSetting> {
        let is_too_large = |key: &&str| changes.get(*key).and_then(Value::as_u64) > Some(FORWARDED_PAYLOAD_MAX.into());
        if self.is_clustered
            && let Some(key) = ["payload_bytes_max", "will_bytes_max"].into_iter().find(is_too_large)
        {
            let problem = format!("a larger message cannot go to other nodes: set at most {FORWARDED_PAYLOAD_MAX}");
            return Err((key.to_owned(), problem));
        }
        Ok(())
    }

    /// Checks that changes, which are valid in themselves, leave none of a tenant's settings without effect.
    pub(crate) fn check_effects(&self, tenant: &str, changes: &Overrides) -> Result<(), InvalidSetting> {
        self.check_payloads(changes)?;
        let new_plan = changes.get("plan").and_then(Value::as_str);
        let mut all = new_plan.and_then(|plan| self.read().plans.get(plan).cloned()).unwrap_or_default();
        all.extend(changes.clone());
        check_effects(&self.policy(tenant).0, &all)
    }

    /// Checks all settings of a plan.
    pub(crate) fn check_plan(&self, overrides: Overrides) -> Result<(), InvalidSetting> {
        if let Some(key) = ["plan", SUSPENDED].into_iter().find(|key| overrides.contains_key(*key)) {
            return Err((key.to_owned(), "this is set for each tenant, not in a plan".to_owned()));
        }
        let layers = self.read();
        let defaults = &layers.file.tenant("").settings;
        check(defaults, overrides.clone())?;
        check_effects(defaults, &overrides)
    }

    /// The names of tenants that have settings of their own, unsorted and possibly repeated.
    pub(crate) fn names(&self, mut is_wanted: impl FnMut(&str) -> bool) -> Vec<String> {
        self.read().names().filter(|name| is_wanted(name)).cloned().collect()
    }

    /// Whether a tenant has settings of its own.
    pub(crate) fn knows(&self, tenant: &str) -> bool {
        let Layers { file, fetched, set, .. } = &*self.read();
        file.tenant.contains_key(tenant) || fetched.contains_key(tenant) || set.contains_key(tenant)
    }

    /// Every key of a tenant, its value in force, and the source of that.
    pub fn explain(&self, tenant: &str) -> Vec<(String, Value, &'static str)> {
        let (settings, quota) = self.policy(tenant);
        let layers = self.read();
        let values = values(&settings, &quota);
        let source = |key: &str| match layers.override_of(tenant, key) {
            Some(Override::Control) => "api",
            Some(Override::Fetched) => "webhook",
            Some(Override::Plan) => "plan",
            None if layers.lines.has(&format!("tenant.{tenant}.{key}")) => "tenant",
            None if layers.lines.has(&format!("tenant_defaults.{key}")) => "tenant_defaults",
            None => "default",
        };
        values.iter().map(|(key, value)| (key.clone(), value.clone(), source(key))).collect()
    }

    fn read(&self) -> RwLockReadGuard<'_, Layers> {
        self.layers.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Layers> {
        self.layers.write().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Gives tenants their new settings. Returns those of which the shards must be told.
fn refresh(registry: &TenantRegistry, tenants: Vec<String>) -> Vec<String> {
    let mut changed = Vec::new();
    for tenant in tenants {
        let is_changed = registry.refresh(&tenant);
        if is_changed {
            changed.push(tenant);
        }
    }
    changed
}

/// Checks values by loading them as a file.
fn check(below: &TenantSettings, mut overrides: Overrides) -> Result<(), InvalidSetting> {
    // A rule relates these two.
    overrides.entry("session_expiry_min_s".to_owned()).or_insert(below.session_expiry_min_s.into());
    overrides.entry("session_expiry_max_s".to_owned()).or_insert(below.session_expiry_max_s.into());
    if let Some((key, value)) =
        overrides.iter().find(|(key, value)| *key == "quota" || toml::Value::try_from(value).is_err())
    {
        return Err((key.clone(), format!("{value} is not a value of this key")));
    }
    let (mut table, quota) = nest(overrides);
    table.insert("quota".to_owned(), quota.into());
    let text = toml::to_string(&json!({ "tenant_defaults": table })).expect("each value is one of TOML");
    let first = Loaded::parse(&text, Source::Defaults).err().and_then(|errors| errors.0.into_iter().next());
    first.map_or(Ok(()), |error| Err((error.key.trim_start_matches("tenant_defaults.").to_owned(), error.problem)))
}

fn check_effects(before: &TenantSettings, changes: &Overrides) -> Result<(), InvalidSetting> {
    let mut all = values(before, &QuotaLimits::default());
    all.extend(changes.clone().into_iter().filter(|(_, value)| !value.is_null()));
    let after = serde_json::from_value(nest(all).0.into()).map_err(|error| (String::new(), error.to_string()))?;
    let first = config::tenant_conflicts(&after, before).into_iter().next();
    first.map_or(Ok(()), |(key, problem)| Err((key.to_owned(), problem.to_owned())))
}

impl Overridden for Policies {
    fn by(&self, tenant: &str, key: &str) -> Option<String> {
        let layers = self.read();
        Some(match layers.override_of(tenant, key)? {
            Override::Control => "the API".to_owned(),
            Override::Fetched => "admin.tenants_url".to_owned(),
            Override::Plan => format!("the plan {:?}", layers.plan_of(tenant)),
        })
    }
}

impl TenantPolicy for Policies {
    fn policy(&self, tenant: &str) -> (TenantSettings, QuotaLimits) {
        let layers = self.read();
        let TenantConfig { settings, quota, .. } = layers.file.tenant(tenant).clone();
        let own = layers.fetched.get(tenant).into_iter().chain(layers.set.get(tenant)).flatten();
        let mut overrides = layers.planned(tenant).chain(own).peekable();
        if overrides.peek().is_none() {
            return (settings, quota);
        }
        let mut all = values(&settings, &quota);
        // They were checked when they were set, but perhaps by another release.
        for (key, value) in overrides {
            let is_within = |(low, high)| value.as_i64().is_some_and(|number| (low..=high).contains(&number));
            if let Some(old) = all.get_mut(key)
                && config::bound(&format!("tenant_defaults.{key}")).is_none_or(is_within)
            {
                old.clone_from(value);
            }
        }
        let (new_settings, new_quota) = nest(all);
        let mut settings = serde_json::from_value(new_settings.into()).unwrap_or(settings);
        settings.suspended |= layers.is_deleting(tenant);
        settings.session_expiry_min_s = settings.session_expiry_min_s.min(settings.session_expiry_max_s);
        if self.is_clustered {
            settings.payload_bytes_max = settings.payload_bytes_max.min(FORWARDED_PAYLOAD_MAX);
            settings.will_bytes_max = settings.will_bytes_max.min(FORWARDED_PAYLOAD_MAX);
        }
        (settings, serde_json::from_value(new_quota.into()).unwrap_or(quota))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    fn overrides(table: &Value) -> Overrides {
        flatten(table.as_object().cloned().expect("a table"))
    }

    fn policies() -> Arc<Policies> {
        let file = "[tenant_defaults]\nsend_maximum = 5\nsession_expiry_min_s = 60\n[tenant.a]\nmaximum_qos = 0\nreceive_maximum = 7";
        Arc::new(Policies::of(&Loaded::parse(file, Source::Defaults).expect("a valid file")))
    }

    #[test]
    fn the_api_is_above_the_webhook_which_is_above_the_file() {
        let policies = policies();
        let registry = TenantRegistry::new(policies.clone());
        let fetched = overrides(&json!({ "maximum_qos": 1, "quota": { "total_connections": 3 } }));
        assert!(policies.set_fetched([("a".to_owned(), fetched)].into(), &registry).is_empty(), "no shard knows it");
        registry.intern(&"a".into());
        let set = overrides(&json!({ "quota.total_connections": 4, "of_a_later_release": 1, "topic_levels_max": 0 }));
        assert!(policies.set("a", set, &registry));
        let explained = policies.explain("a");
        for (key, value, source) in [
            ("quota.total_connections", 4, "api"),
            ("maximum_qos", 1, "webhook"),
            ("receive_maximum", 7, "tenant"),
            ("send_maximum", 5, "tenant_defaults"),
            ("topic_alias_max", 10, "default"),
        ] {
            assert!(explained.contains(&(key.to_owned(), value.into(), source)), "{key}");
        }
        assert_eq!(registry.find("a").map(|tenant| tenant.settings.topic_levels_max), Some(256), "0 is out of range");
        assert_eq!(policies.set_fetched(BTreeMap::new(), &registry), ["a"]);
        assert_eq!(registry.find("a").map(|tenant| tenant.settings.maximum_qos), Some(0));
    }

    #[test]
    fn the_defaults_that_0_5_has_kept_do_not_apply() {
        let policies = policies();
        let registry = TenantRegistry::new(policies.clone());
        policies.set_plan(FORMER_DEFAULTS, overrides(&json!({ "delayed_publish": false })), &registry);
        assert!(policies.policy("b").0.delayed_publish);
        assert_eq!(policies.plans(), BTreeMap::new());
    }

    #[test]
    fn a_fetched_value_without_effect_is_refused() {
        let policies = policies();
        let (registry, fetched) =
            (TenantRegistry::new(policies.clone()), overrides(&json!({ "redirect_permanently": true })));
        assert_eq!(policies.check_fetched("a", &fetched).expect_err("it has no effect").0, "redirect_permanently");
        policies.set("a", overrides(&json!({ "redirect_to": "other:1883" })), &registry);
        assert_eq!(policies.check_fetched("a", &fetched), Ok(()));
    }

    #[test]
    fn values_are_checked_as_in_the_file() {
        for (table, key, problem) in [
            (json!({ "maximum_qos": 3 }), "maximum_qos", "allowed is 0 to 2"),
            (json!({ "quota": { "total_connections": -1 } }), "quota.total_connections", "out of range"),
            (json!({ "quota": { "total_connections": u64::MAX } }), "quota.total_connections", ""),
            (json!({ "quota": 1 }), "quota", "not a value"),
            (json!({ "maximum_qoss": 1 }), "maximum_qoss", "maximum_qos"),
            (json!({ "retain_enabled": "no" }), "retain_enabled", ""),
            (json!({ "session_expiry_max_s": 59 }), "session_expiry_min_s", "is above"),
        ] {
            let refusal = policies().check_set("a", overrides(&table)).expect_err(key);
            assert!(refusal.0 == key && refusal.1.contains(problem), "{table}: {refusal:?}");
        }
    }
}
