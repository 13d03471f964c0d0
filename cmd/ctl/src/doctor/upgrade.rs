//! What this release would refuse of a running cluster's workers, connectors, plans and clients. No file shows that.

use super::{Report, Verdict};
use crate::endpoint::Endpoint;
use crate::error::CtlError;
use bifro_access::acl::{is_literal_mark, needs_literal_mark};
use bifro_access::auth::ProviderKind;
use bifro_api_types::clients::Selector;
use bifro_api_types::connectors::route::ListConnectors;
use bifro_api_types::plans::route::ListPlans;
use bifro_api_types::queues::route::ListQueues;
use bifro_api_types::queues::{DeclaredIn, Queue, QueuesQuery};
use bifro_api_types::request::{LIMIT_MAX, Nothing, Paged, Paging, Query};
use bifro_api_types::rules::route::{CheckAccess, ListRules};
use bifro_api_types::rules::{AccessAction, AccessQuery, RuleScope};
use bifro_api_types::status::Status;
use bifro_api_types::status::route::ShowStatus;
use bifro_api_types::subscriptions::Subscription;
use bifro_api_types::subscriptions::route::ListSubscriptions;
use bifro_api_types::tenants::TenantQuery;
use bifro_api_types::tenants::route::ListTenants;
use bifro_api_types::{Endpoint as Route, Page};
use bifro_config::Loaded;
use bifro_core::queue::WORKER_PREFIX;
use bifro_core::tenant::DEFAULT_TENANT;
use bifro_mqtt::topic::{WorkerFilter, stored_form};
use std::collections::{BTreeMap, BTreeSet};

const RELEASE: &str = env!("CARGO_PKG_VERSION");
/// A worker with more jobs than this probably answers them in batches.
const BATCH_JOBS_MIN: u16 = 65;
const REPARTITION_FIRST: &str = ". Do that before the upgrade, because messages that wait stay out of order. In the \
                                 API of 0.5, it needs a connector with a new name";

/// With `is_named`, the user has asked for this endpoint, so it is examined even if it runs this release.
pub(super) fn examine(endpoint: &Endpoint, loaded: &Loaded, is_named: bool) -> Report {
    let mut cluster = Cluster { endpoint, loaded, report: Report::new() };
    if let Err(error) = cluster.examine(is_named) {
        let text = format!("the running node could not be asked what an upgrade would refuse: {error}");
        cluster.report.push(("upgrade", if is_named { Verdict::Fail(text) } else { Verdict::Warn(text) }));
    }
    cluster.report
}

struct Cluster<'a> {
    endpoint: &'a Endpoint,
    loaded: &'a Loaded,
    report: Report,
}

impl Cluster<'_> {
    fn examine(&mut self, is_named: bool) -> Result<(), CtlError> {
        let status = self.endpoint.call(ShowStatus, &Query(Nothing {}))?;
        if status.version == RELEASE && !is_named {
            return Ok(());
        }
        self.check_connectors()?;
        self.check_tenants()?;
        let mut by_tenant = BTreeMap::<_, Vec<_>>::new();
        self.for_each(ListQueues, &QueuesQuery { tenant: None }, |queue| {
            if queue.connector.is_none() {
                by_tenant.entry(queue.tenant.clone()).or_default().push(queue);
            }
        })?;
        by_tenant.iter().try_for_each(|(tenant, queues)| self.check_workers(tenant, queues))?;
        self.check_clients(&status);
        self.check_logins();
        if self.report.is_empty() {
            let text = format!("the cluster of {} shows nothing that {RELEASE} refuses", status.version);
            self.report.push(("upgrade", Verdict::Ok(text)));
        }
        Ok(())
    }

    /// Fails if the list is incomplete.
    fn for_each<E, Q: Clone, T>(&self, route: E, query: &Q, mut visit: impl FnMut(T)) -> Result<(), CtlError>
    where
        E: Route<Request = Paged<Q>, Answer = Page<T>>,
    {
        let mut cursor = None;
        loop {
            let page = self.endpoint.call(route, &Paged(query.clone(), Paging { limit: Some(LIMIT_MAX), cursor }))?;
            if let Some(gap) = page.unanswered.into_iter().next() {
                return Err(self.endpoint.fault(gap.reason));
            }
            page.items.into_iter().for_each(&mut visit);
            cursor = page.next_cursor;
            if cursor.is_none() {
                return Ok(());
            }
        }
    }

    fn check_connectors(&mut self) -> Result<(), CtlError> {
        let (mut found, loaded) = (Vec::new(), self.loaded);
        self.for_each(ListConnectors, &QueuesQuery { tenant: None }, |connector| {
            let Queue { tenant, name, declared_in, .. } = connector.queue;
            // The file that is checked here replaces the declaration that the running node has read.
            let mut of_file = loaded.queues.connector.iter();
            if declared_in == DeclaredIn::File
                && of_file.any(|it| it.name == name && it.tenant.as_deref().unwrap_or(DEFAULT_TENANT) == tenant)
            {
                return;
            }
            for mistake in bifro_connect::mistakes(&connector.config) {
                let mut text = format!("{name:?} of {tenant:?} would be held: {}: {}", mistake.key, mistake.problem);
                if mistake.problem.starts_with(bifro_connect::SCATTERED_KEY) {
                    text += REPARTITION_FIRST;
                }
                found.push(("connector", Verdict::Fail(text)));
            }
        })?;
        self.report.extend(found);
        Ok(())
    }

    fn check_tenants(&mut self) -> Result<(), CtlError> {
        let (mut plans, mut tenants) = (BTreeSet::new(), Vec::new());
        self.for_each(ListPlans, &Nothing {}, |plan| _ = plans.insert(plan.name))?;
        self.for_each(ListTenants, &Nothing {}, |tenant| tenants.push((tenant.name, tenant.plan)))?;
        for (tenant, plan) in tenants {
            if let Some(plan) = plan.filter(|plan| !plans.contains(plan)) {
                let text = format!("{tenant:?} would admit no clients, because there is no plan {plan:?}");
                self.report.push(("plan", Verdict::Fail(format!("{text}: make it with `bifroctl plans set`"))));
            }
            self.check_stored_rules(&tenant)?;
        }
        Ok(())
    }

    /// Rules that look like mistakes stay in force, but their list cannot be set again as it is.
    fn check_stored_rules(&mut self, tenant: &str) -> Result<(), CtlError> {
        let mut doubtful = Vec::new();
        self.for_each(ListRules, &TenantQuery { tenant: Some(tenant.to_owned()) }, |list| {
            let mut is_marked = false;
            for rule in list.rules {
                let is_meant = std::mem::replace(&mut is_marked, is_literal_mark(&rule));
                if !is_meant && needs_literal_mark(&rule) {
                    doubtful.push(rule);
                }
            }
        })?;
        for rule in doubtful {
            let text = format!(
                "{rule:?} of {tenant:?} looks like a mistake. It stays, but cannot be set again: correct it, or put \
                 the line `# literal` before it"
            );
            self.report.push(("rules", Verdict::Warn(text)));
        }
        Ok(())
    }

    fn check_workers(&mut self, tenant: &str, queues: &[Queue]) -> Result<(), CtlError> {
        let (mut workers, mut lists) = (Vec::new(), Vec::new());
        let selector = Selector { tenant: Some(tenant.to_owned()), ..Selector::default() };
        self.for_each(ListSubscriptions, &selector, |subscription| {
            let queue = WorkerFilter::parse(stored_form(&subscription.filter)).map(|worker| worker.queue.to_owned());
            workers.extend(queue.map(|queue| (queue, subscription)));
        })?;
        self.for_each(ListRules, &TenantQuery { tenant: Some(tenant.to_owned()) }, |list| lists.push(list))?;
        let has_platform_rules = lists.iter().any(|list| list.scope == RuleScope::Platform);
        let names_queues = lists.iter().flat_map(|list| &list.rules).any(|rule| rule.contains(WORKER_PREFIX));
        for Queue { name, config, .. } in queues {
            let of_queue = Vec::from_iter(workers.iter().filter(|(queue, _)| queue == name).map(|(_, worker)| worker));
            let mut users = BTreeSet::new();
            for worker in &of_queue {
                if worker.qos == 0 {
                    let text = format!("{:?} of {tenant:?} would get no jobs of {name:?}", worker.client_id);
                    self.report.push(("worker", Verdict::Fail(format!("{text}: let it subscribe with QoS 1"))));
                }
                if users.insert(&worker.user) {
                    self.check_rule(worker, name, has_platform_rules)?;
                }
            }
            if of_queue.is_empty() && !lists.is_empty() && !names_queues {
                let text = format!("no rule of {tenant:?} opens {name:?} to a worker: {}", rule_remedy("USER", name));
                self.report.push(("rules", Verdict::Warn(text)));
            }
            if config.as_ref().is_some_and(|it| it.jobs_per_worker >= Some(BATCH_JOBS_MIN) && it.keep_order.is_none()) {
                let text = format!("a worker of {name:?} of {tenant:?} would have one job of each key at a time");
                let remedy = "if it answers in batches, set keep_order = false";
                self.report.push(("queue", Verdict::Warn(format!("{text}: {remedy}"))));
            }
        }
        Ok(())
    }

    /// Asks which rule admits the worker today. That rule must name the queue.
    fn check_rule(&mut self, worker: &Subscription, queue: &str, has_platform_rules: bool) -> Result<(), CtlError> {
        let Subscription { tenant, user, client_id, .. } = worker;
        let query = AccessQuery {
            tenant: Some(tenant.clone()),
            user: Some(user.clone()).filter(|user| !user.is_empty()),
            client_id: Some(client_id.clone()),
            address: None,
            action: AccessAction::Subscribe,
            topic: format!("{WORKER_PREFIX}{queue}"),
        };
        let decision = self.endpoint.call(CheckAccess, &Query(query))?;
        let line = decision.decided_by.rsplit_once(':').and_then(|(_, line)| line.parse().ok());
        let rule = match line {
            Some(line) => self.line_of_file(line),
            None => Some(decision.decided_by.clone()).filter(|text| text.contains(", line ")),
        };
        let (who, remedy) = (format!("{client_id:?} of {tenant:?}"), rule_remedy(user, queue));
        let verdict = match rule {
            Some(rule) if rule.contains(WORKER_PREFIX) => return Ok(()),
            Some(_) => Verdict::Fail(format!("{who} would be denied, because a broad rule admits it: {remedy}")),
            None if line.is_some() || decision.unknown.is_some() => {
                Verdict::Warn(format!("{who} may have rules that cannot be seen from here; if so, {remedy}"))
            }
            None if has_platform_rules => Verdict::Fail(format!("{who} would be denied: {remedy}")),
            None => return Ok(()),
        };
        self.report.push(("worker", verdict));
        Ok(())
    }

    fn line_of_file(&self, line: usize) -> Option<String> {
        let text = std::fs::read_to_string(self.loaded.acl.file.as_ref()?).ok()?;
        text.lines().nth(line.checked_sub(1)?).map(str::to_owned)
    }

    fn check_clients(&mut self, status: &Status) {
        let dropped: u64 = status.by_node.iter().filter_map(|node| node.dropped).sum();
        if dropped > 0 {
            let text = format!(
                "{dropped} messages were dropped for slow or full sessions; with QoS 1 or 2, such a session would \
                 refuse publishes or be disconnected: find it with `bifroctl sessions --queued-min 10000`"
            );
            self.report.push(("clients", Verdict::Warn(text)));
        }
        for kind in ["oversize_publish", "invalid_topic"] {
            let count = status.cluster.as_ref().and_then(|it| it.refusals.get(kind)).map_or(0, |it| it.last_hour);
            if count > 0 {
                let text = format!(
                    "{count} publishes were refused in the last hour ({kind}); with MQTT 3 and QoS 1 or 2, their \
                     clients would be disconnected: find them with `bifroctl clients refusals`"
                );
                self.report.push(("clients", Verdict::Warn(text)));
            }
        }
    }

    /// A node of 0.5 does not show what is in tokens, or which clients have rows.
    fn check_logins(&mut self) {
        let auth = &self.loaded.auth;
        if auth.jwt_tables().iter().any(|jwt| jwt.audience.is_empty()) {
            let text = "a token with the claim aud would be refused: if yours have it, list its value in audience";
            self.report.push(("logins", Verdict::Warn(text.to_owned())));
        }
        if auth.database.as_ref().is_some_and(|database| !database.user_query.is_empty()) {
            let text = "if the database ignores case, a client must spell its name as the table does, or user_query \
                        must select username. Either way, the sessions, bans and rules of another spelling no longer \
                        apply: first empty those sessions, and repeat the bans and rules with the table's spelling";
            self.report.push(("logins", Verdict::Warn(text.to_owned())));
        }
        let has_others = self.loaded.auth_chains().iter().flatten().any(|kind| *kind != ProviderKind::Database);
        if auth.database.as_ref().is_some_and(|database| database.has_rules_for_all_logins()) && has_others {
            let text = "by default, rules_query now restricts the clients of other providers too: give them rows, or \
                        set rules_for_all_logins = false";
            self.report.push(("logins", Verdict::Warn(text.to_owned())));
        }
    }
}

fn rule_remedy(user: &str, queue: &str) -> String {
    format!(
        "add `allow subscribe user={user} {WORKER_PREFIX}{queue}` to its rules, or to the platform's rules if it is a \
         superuser of a database"
    )
}
