//! Access rules of tenants, roles and users, and the question what they allow.

use crate::Answer;
use crate::calls::walk::PAGE_BYTES;
use crate::keys::Permissions;
use crate::local::Local;
use crate::messages::delayed::publishers::after_new_rules;
use crate::records::RecordStore;
use crate::records::accounts::Writing;
use crate::tenants::screen;
use bifro_access::accounts::{Key, check_rules};
use bifro_access::acl::Prediction;
use bifro_api_types::keys::Principal;
use bifro_api_types::request::Paged;
use bifro_api_types::rules::{
    AccessAction, AccessDecision, AccessQuery, NewRules, RuleScope, Rules, RulesChanged, RulesQuery,
};
use bifro_api_types::tenants::TenantQuery;
use bifro_api_types::{Access, Page, Problem, Timestamp};
use bifro_broker::{Bans, TenantPolicy};
use bifro_core::client::{ClientInfo, Peer, Transport, Version};
use bifro_core::plugin::{Action, Verdict};
use bifro_events::clock;
use bifro_mqtt::topic::{ParsedFilter, TopicLimits, check_name};
use std::sync::Arc;

pub async fn list_rules(
    store: Arc<RecordStore>,
    who: Principal,
    Paged(query, paging): Paged<TenantQuery>,
) -> Answer<Page<Rules>> {
    let (snapshot, prefix) = (store.accounts.snapshot(), Key::of_rules(&who.tenant(query.tenant)?));
    let from: String = store.local.cursors.read("rules", paging.cursor.as_deref())?.unwrap_or_default();
    let (mut items, mut bytes) = (Vec::new(), 0);
    for entry in snapshot.below(&prefix, &from) {
        if items.len() == paging.limit() || bytes >= PAGE_BYTES {
            return Ok(store.local.cursors.page("rules", items, Some(entry.key())));
        }
        bytes += entry.bytes();
        if let (Some(Key::Rules { tenant, scope, name }), Some(rules)) = (entry.account(), entry.value()) {
            let name = (!name.is_empty()).then(|| name.to_owned());
            items.push(Rules { tenant: tenant.to_owned(), scope, name, rules, changed_at: Timestamp(entry.version()) });
        }
    }
    Ok(Page { items, next_cursor: None, unanswered: Vec::new() })
}

/// The key of a list that `who` may change.
pub(crate) fn key_of<'a>(who: &Principal, tenant: &'a str, scope: RuleScope, name: Option<&'a str>) -> Answer<Key<'a>> {
    if scope == RuleScope::Platform {
        who.require(Access::ClusterAdmin).map_err(|problem| problem.at("scope"))?;
    }
    Ok(Key::Rules { tenant, scope, name: name.unwrap_or_default() })
}

/// Whether nothing in the cluster belongs to this name, so that it may be misspelt.
pub(crate) async fn is_unknown(store: &RecordStore, who: &Principal, tenant: &str) -> bool {
    let is_known = who.tenant.is_some()
        || screen::knows_tenant(store, tenant)
        || screen::has_usage(&store.accounts.snapshot(), tenant);
    !is_known && !crate::tenants::operations::exists(store, tenant).await
}

pub(crate) fn no_such_tenant(tenant: &str) -> Problem {
    let detail = format!("there is no tenant {tenant:?}: correct the name, or run `bifroctl tenants create` first");
    Problem::not_found(detail).at("tenant")
}

pub async fn set_rules(store: Arc<RecordStore>, who: Principal, new: NewRules) -> Answer<RulesChanged> {
    let tenant = &who.tenant(new.tenant.clone())?;
    let (key, list) = (key_of(&who, tenant, new.scope, new.name.as_deref())?, check_rules(&new)?);
    list.check_meaning(tenant)?;
    let (count, mut warnings) = (list.len(), Vec::new());
    if is_unknown(&store, &who, tenant).await {
        // Where nobody creates tenants, their rules must be there before their first login.
        if screen::are_all_created(&store) {
            return Err(no_such_tenant(tenant));
        }
        warnings.push(format!("the tenant {tenant:?} has no settings, users or clients; check its spelling"));
    }
    let writing = Writing::begin(&store, tenant).await?;
    let entry = writing.snapshot.stamp(key, &new.rules, clock::now());
    let unanswered = writing.commit(vec![entry]).await?;
    warnings.extend(after_new_rules(&store.peers, tenant).await);
    Ok(RulesChanged { count, warnings, unanswered })
}

pub async fn delete_rules(store: Arc<RecordStore>, who: Principal, query: RulesQuery) -> Answer<RulesChanged> {
    let tenant = &who.tenant(query.tenant)?;
    let key = key_of(&who, tenant, query.scope, query.name.as_deref())?;
    let writing = Writing::begin(&store, tenant).await?;
    if writing.snapshot.get(&key.text()).is_none_or(|entry| entry.is_deleted()) {
        return Err(Problem::not_found(format!("the tenant {tenant:?} has no such list of rules")));
    }
    let deletion = writing.snapshot.stamp(key, &(), clock::now());
    let (shared_before, unanswered) =
        (writing.snapshot.summary(tenant).shared_lists, writing.commit(vec![deletion]).await?);
    let opens = shared_before > 0 && store.accounts.snapshot().summary(tenant).shared_lists == 0;
    let warning = "the tenant and its roles have no rules now. For users without their own rules, only acl.file and \
                   the platform's rules apply";
    let mut warnings = Vec::from_iter(opens.then(|| warning.to_owned()));
    warnings.extend(after_new_rules(&store.peers, tenant).await);
    Ok(RulesChanged { count: 1, warnings, unanswered })
}

pub async fn check_access(store: Arc<RecordStore>, who: Principal, query: AccessQuery) -> Answer<AccessDecision> {
    let invalid = |error: bifro_mqtt::topic::TopicError| Problem::invalid("topic", error.to_string());
    let (action, is_shared) = match query.action {
        AccessAction::Publish => check_name(&query.topic, &TopicLimits::HARD).map(|()| (Action::Publish, false)),
        AccessAction::Subscribe => ParsedFilter::parse(&query.topic, &TopicLimits::HARD)
            .map(|parsed| (Action::Subscribe, parsed.group.is_some())),
    }
    .map_err(invalid)?;
    let ip = query.address.map(|address| address.parse()).transpose();
    let ip = ip.map_err(|_| Problem::invalid("address", "expected an IP address, such as 10.0.0.7"))?;
    let user = query.user.unwrap_or_default();
    let client = ClientInfo {
        tenant: who.tenant(query.tenant)?.into(),
        client_id: query.client_id.unwrap_or_else(|| user.clone()).into(),
        user: user.into(),
        version: Version::V5,
        transport: Transport::Tcp,
        peer: ip.map(|ip| Peer { ip, port: 0 }),
        rules: [].into(),
        expires_at: None,
        credentials: Default::default(),
    };
    if let Some(decided_by) = barrier(&store, &client) {
        return Ok(AccessDecision { allowed: false, partly: false, decided_by, unknown: None });
    }
    let acl = store.local.state.events.acl();
    let prediction = acl.predict(&client, action, &query.topic);
    let unknown = why_unknown(&store.local, prediction);
    let (allowed, partly) = match prediction.verdict {
        Verdict::Allowed => (true, false),
        Verdict::Partly => (true, true),
        Verdict::Beyond if !is_shared && store.local.policies.policy(&client.tenant).0.partial_subscription_enabled => {
            let decided_by = "no rule allows the whole filter, but some allow a part of it".to_owned();
            return Ok(AccessDecision { allowed: true, partly: true, decided_by, unknown });
        }
        Verdict::Beyond | Verdict::Denied => (false, false),
    };
    let open = || "no rules restrict this client".to_owned();
    let decided_by = acl.explain(&client, action, &query.topic).unwrap_or_else(open);
    Ok(AccessDecision { allowed, partly, decided_by, unknown })
}

/// Why a client cannot connect at all.
pub(crate) fn barrier(store: &RecordStore, client: &ClientInfo) -> Option<String> {
    if store.local.policies.is_suspended(&client.tenant) {
        return Some("the tenant is suspended".to_owned());
    }
    if store.accounts.snapshot().user(&client.tenant, &client.user).is_some_and(|user| user.disabled.is_some()) {
        return Some("the user is disabled".to_owned());
    }
    store.directory.bans()?.of_client(client).map(str::to_owned)
}

/// A check has no login, so it lacks the permissions and the values of placeholders that a login brings.
fn why_unknown(local: &Local, prediction: Prediction) -> Option<String> {
    if prediction.needs_attributes {
        return Some("a rule for this topic needs a value from the client's token or certificate".to_owned());
    }
    let auth = local.auth().filter(|_| !prediction.precedes_login)?;
    let mut providers = auth.outside_providers();
    providers.extend(auth.has_rules_for_all_logins().then(|| "database".to_owned()));
    let bring_rules = Vec::from_iter(["database", "http", "jwt"].into_iter().filter(|name| providers.contains(*name)));
    (!bring_rules.is_empty()).then(|| {
        format!("a login through {} can bring rules, which `bifroctl users try` lists", bring_rules.join(" or "))
    })
}
