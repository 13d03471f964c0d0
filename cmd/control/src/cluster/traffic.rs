//! Traffic rules as the admin endpoint shows and changes them: see [`bifro_core::traffic`].

use super::joined;
use crate::Answer;
use crate::cells::{AdminState, traffic};
use crate::inserted;
use crate::local::Local;
use bifro_api_types::Problem;
use bifro_api_types::cluster::{Done, PlacePage, RulePage, TrafficPage, TrafficRule};
use bifro_api_types::keys::Principal;
use bifro_api_types::request::Nothing;
use bifro_cluster::View;
use bifro_core::ids::NodeId;
use bifro_core::traffic::{Place, Rule, Service, Traffic, Weights};
use bifro_swim::Key;
use std::sync::Arc;

/// All rules and groups.
pub async fn list_traffic(local: Arc<Local>, _: Principal, _: Nothing) -> Answer<TrafficPage> {
    let Traffic { mut rules, places } = known(&local.state);
    bifro_core::sort::by(&mut rules, |one, other| (one.service, &one.prefix).cmp(&(other.service, &other.prefix)));
    let rule = |Rule { service, prefix, weights }| RulePage {
        service: service.name().to_owned(),
        tenants: String::from(prefix),
        groups: inserted(weights.iter().map(|(group, weight)| (group.to_owned(), weight))),
    };
    let is_directed = |(_, place): &(NodeId, Place)| !place.groups.is_empty() || place.reference.is_some();
    let node = |(id, place): (NodeId, Place)| PlacePage {
        id: id.to_string(),
        groups: place.groups.into_iter().map(String::from).collect(),
        server_reference: place.reference.map(String::from),
    };
    let nodes = places.into_iter().filter(is_directed).map(node).collect();
    Ok(TrafficPage { rules: rules.into_iter().map(rule).collect(), nodes })
}

fn known(state: &AdminState) -> Traffic {
    state.cluster.handle().map_or_default(|handle| traffic(&handle.view.get().records))
}

pub async fn direct_traffic(local: Arc<Local>, _: Principal, rule: TrafficRule) -> Answer<Done> {
    if let Some(odd) = rule.groups.keys().find(|group| group.contains(|c: char| c == '=' || c.is_whitespace())) {
        return Err(Problem::invalid("groups", format!("{odd:?} is not a valid group name")));
    }
    let groups = rule.groups.iter().map(|(group, weight)| format!("{group}={weight}")).collect::<Vec<_>>().join(" ");
    let groups = (!groups.is_empty()).then_some(groups.as_str());
    Ok(Done { detail: direct(&local.state, &rule.service, &rule.tenants, groups).await? })
}

/// Assigns tenants to groups of nodes. Without `groups`, removes the rule.
async fn direct(state: &AdminState, service: &str, tenants: &str, groups: Option<&str>) -> Answer<String> {
    let service: Service = service.parse().map_err(Problem::malformed)?;
    let weights = groups.map(str::parse::<Weights>).transpose().map_err(Problem::malformed)?;
    let handle = joined(&state.cluster)?;
    let is_known = known(state).rules.iter().any(|rule| rule.service == service && *rule.prefix == *tenants);
    if weights.is_none() && !is_known {
        return Err(Problem::not_found(format!("there is no such rule for {}", named(tenants))));
    }
    let text = weights.as_ref().map_or_default(ToString::to_string);
    if !handle.put_record(Key::Shared(Rule::key(service, tenants)), text).await {
        return Err(Problem::conflict("there are too many rules, or the prefix is too long"));
    }
    let service_name = service.name();
    Ok(match weights {
        None => format!("{service_name}: {} now follow the other rules, or are served by any node", named(tenants)),
        Some(weights) => {
            let idle = idle_groups(&handle.view.get(), service, &weights);
            let idle = match idle.as_slice() {
                [] => String::new(),
                idle => format!("; no live node belongs to {} yet", idle.join(", ")),
            };
            format!("{service_name}: {} are served by {weights}{idle}", named(tenants))
        }
    })
}

fn named(tenants: &str) -> String {
    if tenants.is_empty() { "all tenants".to_owned() } else { format!("tenants {tenants}*") }
}

/// Groups without a live node that has the role.
fn idle_groups(view: &View, service: Service, weights: &Weights) -> Vec<String> {
    let traffic = traffic(&view.records);
    let others = view.members.iter().filter(|member| member.status.is_present()).map(|member| &member.announcement);
    let offering: Vec<NodeId> =
        others.chain([&view.me]).filter(|node| node.duties.takes_on(service.role())).map(|node| node.id).collect();
    let is_idle = |group: &str| !offering.iter().any(|&node| traffic.is_of(node, group));
    weights.iter().filter(|(group, _)| is_idle(group)).map(|(group, _)| group.to_owned()).collect()
}
