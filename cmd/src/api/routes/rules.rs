//! Access rules of tenants, roles and users, and the question what they allow.

use super::{Route, serve};
use bifro_access::accounts::{Key, check_rules};
use bifro_api_types::keys::Principal;
use bifro_api_types::request::{Body, Paged, Query};
use bifro_api_types::rules::{
    AccessAction, AccessDecision, AccessQuery, NewRules, RuleScope, Rules, RulesChanged, RulesQuery, route,
};
use bifro_api_types::tenants::TenantQuery;
use bifro_api_types::{Access, Page, Problem, Timestamp};
use bifro_broker::TenantPolicy;
use bifro_control::Control;
use bifro_control::accounts::Writing;
use bifro_control::api_keys::Permissions;
use bifro_control::operations::Answer;
use bifro_control::operations::rules::{barrier, why_unknown};
use bifro_control::selector::ANY_TOPIC;
use bifro_core::client::{ClientInfo, Peer, Transport, Version};
use bifro_core::plugin::{Action, Verdict};
use bifro_events::clock;
use bifro_mqtt::topic::{ParsedFilter, check_name};
use std::sync::Arc;

pub(super) fn routes() -> Vec<Route> {
    vec![
        serve(route::ListRules, list_rules),
        serve(route::SetRules, set_rules),
        serve(route::DeleteRules, delete_rules),
        serve(route::CheckAccess, check_access),
    ]
}

async fn list_rules(
    control: Arc<Control>,
    who: Principal,
    Paged(query, paging): Paged<TenantQuery>,
) -> Answer<Page<Rules>> {
    let (snapshot, prefix) = (control.accounts.snapshot(), Key::of_rules(&who.tenant(query.tenant)?));
    let from: String = control.cursors.read("rules", paging.cursor.as_deref())?.unwrap_or_default();
    let (mut items, mut bytes) = (Vec::new(), 0);
    for entry in snapshot.below(&prefix, &from) {
        if items.len() == paging.limit() || bytes >= bifro_control::walk::PAGE_BYTES {
            return Ok(Page {
                items,
                next_cursor: Some(control.cursors.write("rules", &entry.text())),
                unanswered: Vec::new(),
            });
        }
        bytes += entry.bytes();
        if let (Some(Key::Rules { tenant, scope, name }), Some(rules)) = (entry.key(), entry.value()) {
            let name = (!name.is_empty()).then(|| name.to_owned());
            items.push(Rules { tenant: tenant.to_owned(), scope, name, rules, changed_at: Timestamp(entry.version()) });
        }
    }
    Ok(Page { items, next_cursor: None, unanswered: Vec::new() })
}

/// The key of a list that `who` may change.
fn key_of<'a>(who: &Principal, tenant: &'a str, scope: RuleScope, name: Option<&'a str>) -> Result<Key<'a>, Problem> {
    if scope == RuleScope::Platform {
        who.require(Access::ClusterAdmin).map_err(|problem| problem.at("scope"))?;
    }
    Ok(Key::Rules { tenant, scope, name: name.unwrap_or_default() })
}

async fn set_rules(control: Arc<Control>, who: Principal, Body(new): Body<NewRules>) -> Answer<RulesChanged> {
    let tenant = &who.tenant(new.tenant.clone())?;
    let (key, list) = (key_of(&who, tenant, new.scope, new.name.as_deref())?, check_rules(&new)?);
    let (count, mut warnings) = (list.len(), list.warnings(tenant));
    if who.tenant.is_none() && !control.knows_tenant(tenant) {
        warnings
            .push(format!("the tenant {tenant:?} has no settings, users or clients on this node; check its spelling"));
    }
    let writing = Writing::begin(&control, tenant).await?;
    let entry = writing.snapshot.stamp(key, &new.rules, clock::now());
    Ok(RulesChanged { count, warnings, unanswered: writing.commit(vec![entry]).await? })
}

async fn delete_rules(control: Arc<Control>, who: Principal, Query(query): Query<RulesQuery>) -> Answer<RulesChanged> {
    let tenant = &who.tenant(query.tenant)?;
    let key = key_of(&who, tenant, query.scope, query.name.as_deref())?;
    let writing = Writing::begin(&control, tenant).await?;
    if writing.snapshot.entry(&key.text()).is_none_or(|entry| entry.is_deleted()) {
        return Err(Problem::not_found(format!("the tenant {tenant:?} has no such list of rules")));
    }
    let deletion = writing.snapshot.stamp(key, &(), clock::now());
    let (shared_before, unanswered) =
        (writing.snapshot.summary(tenant).shared_lists, writing.commit(vec![deletion]).await?);
    let opens = shared_before > 0 && control.accounts.snapshot().summary(tenant).shared_lists == 0;
    let warning = "the tenant and its roles have no rules now. For users without their own rules, only acl.file and \
                   the platform's rules apply";
    Ok(RulesChanged { count: 1, warnings: Vec::from_iter(opens.then(|| warning.to_owned())), unanswered })
}

async fn check_access(
    control: Arc<Control>,
    who: Principal,
    Query(query): Query<AccessQuery>,
) -> Answer<AccessDecision> {
    let invalid = |error: bifro_mqtt::topic::TopicError| Problem::invalid("topic", error.to_string());
    let (action, is_shared) = match query.action {
        AccessAction::Publish => check_name(&query.topic, &ANY_TOPIC).map(|()| (Action::Publish, false)),
        AccessAction::Subscribe => {
            ParsedFilter::parse(&query.topic, &ANY_TOPIC).map(|parsed| (Action::Subscribe, parsed.group.is_some()))
        }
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
    if let Some(decided_by) = barrier(&control, &client) {
        return Ok(AccessDecision { allowed: false, partly: false, decided_by, unknown: None });
    }
    let acl = control.state().events.acl();
    let prediction = acl.predict(&client, action, &query.topic);
    let unknown = why_unknown(&control, prediction);
    let (allowed, partly) = match prediction.verdict {
        Verdict::Allowed => (true, false),
        Verdict::Partly => (true, true),
        Verdict::Beyond
            if !is_shared && control.local.policies.policy(&client.tenant).0.partial_subscription_enabled =>
        {
            let decided_by = "no rule allows the whole filter, but some allow a part of it".to_owned();
            return Ok(AccessDecision { allowed: true, partly: true, decided_by, unknown });
        }
        Verdict::Beyond | Verdict::Denied => (false, false),
    };
    let open = || "no rules restrict this client".to_owned();
    let decided_by = acl.explain(&client, action, &query.topic).unwrap_or_else(open);
    Ok(AccessDecision { allowed, partly, decided_by, unknown })
}
