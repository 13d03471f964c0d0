//! The operation of the [control plane](bifro_control) that serves each route.

use super::{Http, Route, json, login, serve, serve_change, serve_raw, streams};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use bifro_api_types as api;
use bifro_api_types::keys::Principal;
use bifro_api_types::messages::NewRequest;
use bifro_api_types::usage::UsageQuery;
use bifro_control::Answer;
use bifro_control::backup::{export, restore};
use bifro_control::calls::Peers;
use bifro_control::clients::{connections, sessions, subscriptions, top};
use bifro_control::cluster::{drain, listeners, nodes, ranges, rebalance, recovery, status, stop, traffic, upgrade};
use bifro_control::history::operations as history;
use bifro_control::keys::operations as keys;
use bifro_control::local::Local;
use bifro_control::messages::{blobs, delayed, publish, request, retained};
use bifro_control::queues::operations::{self as queues, connectors, messages as queue_messages};
use bifro_control::records::RecordStore;
use bifro_control::rights::{bans, refresh, rule_edits, rules, trial, users};
use bifro_control::tenants::{operations as tenants, plans, usage_report};
use std::sync::Arc;

pub(super) fn routes() -> impl Iterator<Item = Route> {
    let groups = [of_clients, of_data, of_operators, of_tenants, of_queues, of_cluster, login::routes, streams::routes];
    groups.into_iter().flat_map(|routes| routes())
}

fn of_clients() -> Vec<Route> {
    vec![
        serve(api::bans::route::ListBans, bans::list_bans),
        serve(api::bans::route::AddBan, bans::add_ban),
        serve(api::bans::route::RemoveBan, bans::remove_ban),
        serve(api::clients::route::ListClients, connections::list_clients),
        serve(api::clients::route::ShowClient, connections::show_client),
        serve(api::clients::route::DisconnectClients, connections::disconnect_clients),
        serve(api::clients::route::ListRefusals, connections::list_refusals),
        serve(api::sessions::route::ListSessions, sessions::list_sessions),
        serve(api::sessions::route::ShowSession, sessions::show_session),
        serve(api::sessions::route::EndSession, sessions::end_session),
        serve(api::sessions::route::PeekQueue, sessions::peek_queue),
        serve(api::sessions::route::ClearQueue, sessions::clear_queue),
        serve(api::subscriptions::route::ListSubscriptions, subscriptions::list_subscriptions),
        serve(api::subscriptions::route::Subscribe, subscriptions::subscribe),
        serve(api::subscriptions::route::Unsubscribe, subscriptions::unsubscribe),
        serve(api::clients::route::RankClients, top::rank_clients),
    ]
}

fn of_data() -> Vec<Route> {
    vec![
        serve(api::backup::route::ReadBackup, export::read_backup),
        serve(api::backup::route::ReadBlob, blobs::read_blob),
        serve(api::backup::route::RecordBackup, export::record_backup),
        serve(api::backup::route::BeginRestore, restore::begin_restore),
        serve(api::backup::route::Restore, restore::restore),
        serve(api::delayed::route::ListDelayed, delayed::list_delayed),
        serve(api::delayed::route::CancelMatching, delayed::cancel_matching),
        serve(api::delayed::route::CancelDelayed, delayed::cancel_delayed),
        serve(api::messages::route::Publish, publish::publish),
        serve(api::messages::route::PublishBatch, publish::publish_batch),
        serve_raw(api::messages::route::SendRequest, send_request),
        serve(api::retained::route::ListRetained, retained::list_retained),
        serve(api::retained::route::DeleteMatching, retained::delete_matching),
        serve(api::retained::route::ReadRetained, retained::read_retained),
        serve(api::retained::route::SetRetained, retained::set_retained),
        serve(api::retained::route::DeleteRetained, retained::delete_retained),
    ]
}

fn of_operators() -> Vec<Route> {
    vec![
        serve(api::status::route::ListSamples, history::list_samples),
        serve(api::status::route::ListChanges, history::list_changes),
        serve(api::keys::route::ListKeys, keys::list_keys),
        serve(api::keys::route::AddKey, keys::add_key),
        serve(api::keys::route::RevokeKey, keys::revoke_key),
        serve(api::keys::route::Whoami, |_: Arc<Local>, who, _| async { Ok(who) }),
        serve(api::status::route::ShowStatus, status::show_status),
    ]
}

fn of_tenants() -> Vec<Route> {
    vec![
        serve(api::plans::route::ListPlans, plans::list_plans),
        serve(api::plans::route::SetPlan, plans::set_plan),
        serve(api::plans::route::DeletePlan, plans::delete_plan),
        serve(api::rules::route::RefreshUsers, refresh::refresh_users),
        serve(api::rules::route::ListRules, rules::list_rules),
        serve(api::rules::route::SetRules, rules::set_rules),
        serve(api::rules::route::AddRules, rule_edits::add_rules),
        serve(api::rules::route::RemoveRules, rule_edits::remove_rules),
        serve(api::rules::route::DeleteRules, rules::delete_rules),
        serve(api::rules::route::CheckAccess, rules::check_access),
        serve(api::tenants::route::Overview, tenants::overview),
        serve(api::tenants::route::CreateTenant, tenants::create_tenant),
        serve(api::tenants::route::ListTenants, tenants::list_tenants),
        serve(api::tenants::route::ShowTenant, tenants::show_tenant),
        serve(api::tenants::route::SetTenant, tenants::set_tenant),
        serve(api::tenants::route::SuspendTenant, tenants::suspend_tenant),
        serve(api::tenants::route::ResumeTenant, tenants::resume_tenant),
        serve(api::tenants::route::DeleteTenant, tenants::delete_tenant),
        serve(api::users::route::TryLogin, trial::try_login),
        serve(api::usage::route::ListUsage, usage_report::list_usage),
        serve_raw(api::usage::route::ExportUsage, export_usage),
        serve(api::users::route::ListUsers, users::list_users),
        serve(api::users::route::AddUser, users::add_user),
        serve(api::users::route::ImportUsers, users::import_users),
        serve(api::users::route::ShowUser, users::show_user),
        serve(api::users::route::ChangeUser, users::change_user),
        serve(api::users::route::DeleteUser, users::delete_user),
    ]
}

fn of_queues() -> Vec<Route> {
    vec![
        serve(api::connectors::route::ListConnectors, connectors::list_connectors),
        serve(api::connectors::route::ShowConnector, connectors::show_connector),
        serve_change(api::connectors::route::SetConnector, connectors::set_connector),
        serve_change(api::connectors::route::DeleteConnector, connectors::delete_connector),
        serve(api::connectors::route::ResumeConnectors, connectors::resume_connectors),
        serve(api::connectors::route::TestConnector, connectors::test_connector),
        serve(api::queues::route::ListQueues, queues::list_queues),
        serve(api::queues::route::ShowQueue, queues::show_queue),
        serve_change(api::queues::route::SetQueue, queues::set_queue),
        serve_change(api::queues::route::DeleteQueue, queues::delete_queue),
        serve(api::queues::route::ReadQueue, queue_messages::read_queue),
        serve_change(api::queues::route::PurgeQueue, queue_messages::purge_queue),
        serve_change(api::queues::route::ReplayQueue, queue_messages::replay_queue),
        serve_change(api::queues::route::ReplayKept, queue_messages::replay_kept),
        serve_change(api::queues::route::SkipMessage, queue_messages::skip_message),
    ]
}

fn of_cluster() -> Vec<Route> {
    vec![
        serve(api::cluster::route::ListNodes, nodes::list_nodes),
        serve(api::cluster::route::DrainNode, drain::drain_node),
        serve(api::cluster::route::ReserveStop, stop::reserve_stop),
        serve(api::cluster::route::UndrainNode, drain::undrain_node),
        serve(api::cluster::route::RemoveNode, nodes::remove_node),
        serve(api::cluster::route::StartRebalance, rebalance::start_rebalance),
        serve(api::cluster::route::ShowRebalance, rebalance::show_rebalance),
        serve(api::cluster::route::CancelRebalance, rebalance::cancel_rebalance),
        serve(api::cluster::route::FinishUpgrade, upgrade::finish_upgrade),
        serve(api::ranges::route::ListRanges, ranges::list_ranges),
        serve(api::ranges::route::LeadRange, ranges::lead_range),
        serve(api::ranges::route::RecoverRange, recovery::recover_range),
        serve(api::cluster::route::ListTraffic, traffic::list_traffic),
        serve(api::cluster::route::DirectTraffic, traffic::direct_traffic),
        serve(api::cluster::route::ListListeners, listeners::list_listeners),
    ]
}

/// Waiting requests have a limit of their own, so they take no turn from other routes.
async fn send_request(peers: Arc<Peers>, who: Principal, new: NewRequest, http: Http) -> Answer<Response> {
    let Http { api, connection, .. } = &http;
    let admit =
        |tenant: &_, bytes, timeout| api.turns.await_reply(connection, &api.control.local, tenant, bytes, timeout);
    json(serde_json::to_vec(&request::send_request(&peers, &api.control.api_keys, &who, new, &admit).await?))
}

async fn export_usage(store: Arc<RecordStore>, who: Principal, query: UsageQuery, _: Http) -> Answer<Response> {
    let table = usage_report::export_usage(store, who, query).await?;
    Ok(([(header::CONTENT_TYPE, "text/csv; charset=utf-8")], table).into_response())
}
