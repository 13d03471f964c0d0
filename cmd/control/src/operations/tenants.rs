//! Lists tenants, and checks and stores their settings.

use super::Answer;
use crate::api_keys::Permissions;
use crate::calls::Call;
use crate::local::Local;
use crate::tenants::Overrides;
use crate::{Control, figures, replication, usage};
use bifro_access::accounts::Accounts;
use bifro_access::directory::{Record, SETTINGS, bans};
use bifro_api_types::keys::Principal;
use bifro_api_types::tenants::{Figures, Tenant, TenantName, TenantState};
use bifro_api_types::{Changed, Problem};
use bifro_core::settings::Resource;
use bifro_events::clock;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

calls! { ListTenants = "list_tenants" }

/// Asks a node for the tenants that it knows, in the order of their names.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListTenants {
    pub from: String,
    /// The only tenant of interest.
    pub only: Option<String>,
    pub limit: usize,
}

/// A tenant on one node.
#[derive(Debug, Serialize, Deserialize)]
pub struct OnNode {
    pub name: String,
    pub figures: Figures,
}

impl Call for ListTenants {
    /// With `only`, also the use of each quota.
    type Answer = Vec<(OnNode, BTreeMap<String, u64>)>;

    async fn run(self, control: &Arc<Control>) -> Result<Self::Answer, Problem> {
        let (snapshot, is_wanted) = (control.accounts.snapshot(), |name: &str| *name >= *self.from);
        let names: BTreeSet<String> = match &self.only {
            Some(only) => [only.clone()].into(),
            None => {
                // The registry never forgets a name.
                let is_left = |name: &str| {
                    snapshot.gone_at(name) == 0
                        || figures::of_name(&control.local, &control.accounts, name) != Figures::default()
                };
                let met = control.local.registry.all();
                let met = met.iter().map(|tenant| &*tenant.name).filter(|name| is_wanted(name) && is_left(name));
                let with_users = snapshot.tenants().filter(|name| is_wanted(name));
                met.chain(with_users).map(str::to_owned).chain(control.local.policies.names(is_wanted)).collect()
            }
        };
        let report = |name: String| {
            let tenant = control.local.registry.find(&name).filter(|_| self.only.is_some());
            let used = |&resource: &Resource| {
                Some((format!("quota.{}", resource.key()), tenant.as_ref()?.quota.used(resource)))
            };
            (
                OnNode { figures: figures::of_name(&control.local, &control.accounts, &name), name },
                Resource::ALL.iter().filter_map(used).collect(),
            )
        };
        Ok(names.into_iter().take(self.limit).map(report).collect())
    }
}

/// Completes the figures that the nodes in `answered` have given.
pub fn shown(local: &Local, accounts: &Accounts, name: String, figures: Figures, answered: &[String]) -> Tenant {
    let policies = &local.policies;
    let state = match policies.is_suspended(&name) {
        true if policies.is_deleting(&name) => TenantState::Deleting,
        true => TenantState::Suspended,
        false => TenantState::Active,
    };
    let (plan, users) = (policies.plan_of(&name), accounts.snapshot().summary(&name).users);
    Tenant { figures: usage::with_absent(accounts, &name, figures, answered), name, state, plan, users }
}

/// All settings of a tenant or a plan, once these changes are made.
pub(super) fn changed_settings(
    control: &Control,
    mut all: Overrides,
    changes: &Overrides,
) -> Result<Overrides, Problem> {
    let known = control.local.policies.explain("");
    let is_known = |key: &String| known.iter().any(|(known, ..)| known == key);
    if let Some((key, _)) =
        changes.iter().find(|(key, value)| value.is_null() && !is_known(key) && !all.contains_key(*key))
    {
        return Err(Problem::invalid(key, "there is no such key").within("settings"));
    }
    // What a later release has set does not stand in the way.
    all.retain(|key, _| is_known(key));
    all.extend(changes.clone());
    all.retain(|_, value| !value.is_null());
    Ok(all)
}

/// The records that make these changes to a tenant or a plan.
pub(crate) fn setting_records(prefix: &str, name: &str, changes: Overrides) -> Vec<Record> {
    let record = |(key, value): (String, Value)| match format!("{prefix}{name}/{key}") {
        key if value.is_null() => Record::deletion(key, clock::now()),
        key => Record::new(key, &value, None),
    };
    changes.into_iter().map(record).collect()
}

pub fn checked_records(control: &Control, tenant: &str, changes: Overrides) -> Result<Vec<Record>, Problem> {
    let policies = &control.local.policies;
    if policies.is_deleting(tenant) {
        return Err(Problem::conflict("the tenant is being deleted: repeat the deletion until it is done"));
    }
    let all = changed_settings(control, control.enforcer.overrides_of(SETTINGS, tenant), &changes)?;
    policies.check_set(tenant, all).map_err(|(key, problem)| Problem::invalid(&key, problem).within("settings"))?;
    match changes.get("plan").and_then(Value::as_str) {
        Some(plan) if !plan.is_empty() && !policies.plans().contains_key(plan) => {
            Err(Problem::invalid("settings.plan", format!("there is no plan {plan:?}: make it first")))
        }
        _ => Ok(setting_records(SETTINGS, tenant, changes)),
    }
}

pub async fn change(control: &Arc<Control>, tenant: &str, changes: Overrides) -> Answer<Changed> {
    let count = changes.len();
    let unanswered = replication::write(control, checked_records(control, tenant, changes)?).await?;
    Ok(Changed::of(count, unanswered))
}

/// Whether anything belongs to this name.
pub async fn exists(control: &Arc<Control>, tenant: &str) -> bool {
    control.local.policies.knows(tenant)
        || control.accounts.snapshot().summary(tenant).has_any()
        || control.directory.keys(|keys| !keys.ids_of(tenant).is_empty())
        || control.directory.read(&format!("{}{tenant}/", bans::RECORDS), "", |bans| bans.next().is_some())
        || figures::count(control, vec![tenant.to_owned()]).await.0.in_scope().0 != Figures::default()
}

/// A typing error must not look like a success.
pub async fn existing(control: &Arc<Control>, who: &Principal, TenantName { tenant }: TenantName) -> Answer<String> {
    let tenant = who.tenant(Some(tenant))?;
    let missing = Problem::not_found(format!("there is no tenant {tenant:?}")).at("tenant");
    exists(control, &tenant).await.then_some(tenant).ok_or(missing)
}
