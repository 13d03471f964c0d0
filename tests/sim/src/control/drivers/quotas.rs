//! Divides the quotas of one tenant, whose clients come and go on all nodes.

use crate::control::calls::Answer;
use crate::control::cluster::Node;
use crate::control::executor::Mailbox;
use bifro_api_types::Problem;
use bifro_core::ids::TenantIdx;
use bifro_core::settings::{Quota, QuotaLimits, Resource, TenantSettings};
use bifro_core::tenant::TenantCtx;
use bifro_protocols::quotas::{Claimant, Coordinator, Divisions, INTERVAL, INTERVAL_MIN, Report, Round};
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// The limits that are divided.
pub(in crate::control) const LEVEL: Resource = Resource::TotalConnections;
pub(in crate::control) const RATE: Resource = Resource::TotalConnectPerSecond;

const CALL_TIMEOUT: Duration = Duration::from_secs(1);
const START_WAIT: Duration = Duration::from_secs(4);
const PAUSE_BETWEEN_CLIENTS_MAX: Duration = Duration::from_millis(600);

pub(in crate::control) struct Quotas {
    tenants: [Arc<TenantCtx>; 1],
    claimant: RefCell<Claimant>,
    coordinator: RefCell<Coordinator>,
    asked: Mailbox<()>,
}

impl Quotas {
    pub(super) fn new(nodes: usize) -> Self {
        let limits = QuotaLimits { total_connections: 100, total_connect_per_second: 60, ..QuotaLimits::default() };
        let (settings, quota) = (TenantSettings::default(), Arc::new(Quota::new(&limits)));
        quota.divide(Some(nodes as u64));
        let (claimant, coordinator, asked) = Default::default();
        let tenant = TenantCtx { idx: TenantIdx(1), name: "busy".into(), settings, quota };
        Self { tenants: [Arc::new(tenant)], claimant, coordinator, asked }
    }

    pub(in crate::control) fn quota(&self) -> &Quota {
        &self.tenants[0].quota
    }
}

async fn serve_round(node: Rc<Node>, round: Round) -> Answer<Report> {
    node.cluster.narrate(format_args!("{} gets {round:?}", node.process.id));
    let news = node.quotas.claimant.borrow_mut().handle_round(round, &node.quotas.tenants, node.now());
    Ok((news.ok_or_else(|| Problem::unavailable("the round is late"))?, true))
}

async fn ask_for_round(node: &Rc<Node>) -> Answer<Divisions> {
    let serve = |callee: Rc<Node>| async move {
        callee.quotas.asked.put(&callee.cluster.tasks, ());
        Ok(callee.quotas.coordinator.borrow().divisions.clone())
    };
    node.call(node.members().live[0], CALL_TIMEOUT, serve).answer().await
}

pub(super) async fn start(node: &Rc<Node>) {
    node.spawn(report(node.clone()));
    node.spawn(coordinate(node.clone()));
    let (deadline, mut first) = (node.now() + START_WAIT, None);
    while node.now() < deadline && node.members().has_majority() && !node.others().is_empty() {
        if let Ok(divisions) = ask_for_round(node).await
            && divisions.include(node.process.nonce, first.get_or_insert_with(|| divisions.clone()))
        {
            break;
        }
        node.sleep(INTERVAL_MIN).await;
    }
    node.spawn(admit_clients(node.clone()));
}

async fn report(node: Rc<Node>) {
    loop {
        let coordinator = node.members().live[0].nonce;
        if node.quotas.claimant.borrow_mut().has_news(coordinator, &node.quotas.tenants, node.now()) {
            _ = ask_for_round(&node).await;
        }
        node.sleep(INTERVAL_MIN + node.cluster.up_to(INTERVAL)).await;
    }
}

async fn coordinate(node: Rc<Node>) {
    loop {
        let is_asked = node.quotas.asked.take(&node.cluster.tasks, node.cluster.now() + INTERVAL).await.is_some();
        let mut rounds = node.quotas.coordinator.borrow_mut().poll(&node.members(), is_asked);
        while !rounds.is_empty() {
            let call = |to: bifro_protocols::Process| {
                let round = rounds.get(&to.id)?;
                Some((to.id, node.call(to, CALL_TIMEOUT, |callee| serve_round(callee, round.clone()))))
            };
            let mut reports = Vec::new();
            for (id, call) in Vec::from_iter(node.members().live.into_iter().filter_map(call)) {
                reports.extend(call.answer().await.map(|report| (id, report)));
            }
            node.cluster.report.borrow_mut().rounds += 1;
            rounds = node.quotas.coordinator.borrow_mut().handle_reports(reports);
        }
        node.sleep(INTERVAL_MIN).await;
    }
}

/// After the faults, no client leaves, and new ones come only to the first machine.
async fn admit_clients(node: Rc<Node>) {
    let (cluster, quota) = (&node.cluster, node.quotas.quota());
    loop {
        node.sleep(cluster.up_to(PAUSE_BETWEEN_CLIENTS_MAX)).await;
        let is_healed = cluster.is_healed.get();
        if !is_healed && cluster.one_in(4) {
            quota.release(LEVEL, cluster.below(quota.used(LEVEL) + 1));
        } else if !is_healed || cluster.machines()[0].id == node.process.id {
            for _ in 0..cluster.below(20) {
                _ = quota.spend(RATE, 1, node.now()) && quota.acquire(LEVEL, 1);
            }
        }
    }
}
