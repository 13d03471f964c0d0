//! Reads a list that is spread over the shards or ranges of the cluster, one [`Part`] after the other.
//!
//! An item that exists during the whole walk is listed exactly once. A session keeps its position when its range gets
//! another leader, so a cursor survives that.

use super::{Call, Member, Peers};
use crate::Answer;
use crate::inserted;
use crate::local::Local;
use bifro_api_types::request::Paging;
use bifro_api_types::{Page, Problem, Unanswered};
use bifro_broker::AdminCommand;
use bifro_core::admin::{Slice, StoreCommand};
use bifro_core::timing::FAILOVER;
use bifro_core::timing::api::SHARD_TIMEOUT;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// After this time a page ends, however few items it has.
pub(crate) const PAGE_TIME: Duration = Duration::from_secs(3);
/// After this many bytes of text a page ends.
pub(crate) const PAGE_BYTES: usize = 2 << 20;
/// The pause between attempts while a range has no leader.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(50);

calls! { Local: ListParts = "survey" }

/// A table with a part of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Part {
    /// The connections of a shard.
    Shard { node: u64, shard: usize },
    /// The sessions of a range. It has a node only if it is not replicated.
    Range { range: u16, node: Option<u64> },
}

/// A position in a part: an entry of its table, and how many items of that entry have been listed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Offset {
    pub(crate) at: u32,
    pub(crate) skip: usize,
}

/// Asks a node for at most `limit` items of a part.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct PageRequest {
    pub(crate) part: Part,
    pub(crate) from: Offset,
    pub(crate) limit: usize,
}

/// What a [`PageRequest`] has found.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Found<T> {
    items: Vec<T>,
    pub(crate) next: Option<Offset>,
}

/// An item of a list.
pub(crate) trait Item {
    /// The bytes of text in it that clients have chosen.
    fn text_bytes(&self) -> usize;
}

impl PageRequest {
    /// Turns each entry of a slice into its position and its items, until the step has enough.
    pub(crate) fn collect<E, T: Item, I: IntoIterator<Item = T>>(
        self,
        slice: Slice<E>,
        mut expand: impl FnMut(E) -> (u32, I),
    ) -> Found<T> {
        let (mut items, mut bytes) = (Vec::new(), 0);
        for (at, expanded) in slice.items.into_iter().map(&mut expand) {
            let listed = if at == self.from.at { self.from.skip } else { 0 };
            for (skip, item) in expanded.into_iter().enumerate().skip(listed) {
                if items.len() == self.limit || bytes >= PAGE_BYTES {
                    return Found { items, next: Some(Offset { at, skip }) };
                }
                bytes += item.text_bytes();
                items.push(item);
            }
        }
        Found { items, next: slice.next.map(|at| Offset { at, skip: 0 }) }
    }
}

/// Asks a node for its shards and the ranges that it serves.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ListParts {}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Parts {
    shards: usize,
    /// The number of the cluster's ranges. None if this node's ranges are its own.
    replicated: Option<u16>,
    /// Ranges with their numbers of sessions.
    pub(crate) served: Vec<(u16, u64)>,
}

impl Call for ListParts {
    const TIMEOUT: Duration = Duration::from_secs(1);
    type Answer = Parts;

    async fn run(self, local: &Arc<Local>) -> Answer<Parts> {
        let shards =
            local.shards.ask_all(SHARD_TIMEOUT, |reply| AdminCommand::Store(StoreCommand::Ranges(reply))).await?;
        let replicated = shards.first().and_then(|shard| shard.are_replicated.then_some(shard.total));
        let served = shards.iter().flat_map(|shard| &shard.served).map(|(range, sessions)| (range.0, *sessions));
        Ok(Parts { shards: shards.len(), replicated, served: served.collect() })
    }
}

pub(crate) fn no_leader() -> Problem {
    Problem::unavailable("a range of persistent sessions has no leader: try again; `bifroctl range list` says more")
}

/// Who has which part.
pub(crate) struct Layout {
    /// Ranges without sessions are usually left out. A range without a leader has no member.
    pub(crate) parts: BTreeMap<Part, Option<Member>>,
    /// The nodes that have replicated ranges.
    pub(crate) hosts: Vec<Member>,
    pub(crate) unanswered: Vec<Unanswered>,
}

/// Which parts a list has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Over {
    Shards,
    Ranges,
    Both,
}

impl Over {
    fn has(self, part: Part) -> bool {
        self != if matches!(part, Part::Shard { .. }) { Self::Ranges } else { Self::Shards }
    }
}

pub(crate) async fn read_layout(peers: &Peers) -> Layout {
    read_layout_from(peers, 1).await
}

/// The layout with the ranges that have at least `sessions_min` sessions.
pub(crate) async fn read_layout_from(peers: &Peers, sessions_min: u64) -> Layout {
    let listed = peers.call_all(ListParts {}).await;
    let ranges = listed.answers.iter().filter_map(|(_, node)| node.replicated).max().unwrap_or(0);
    let mut parts: BTreeMap<_, _> = inserted((0..ranges).map(|range| (Part::Range { range, node: None }, None)));
    let mut hosts = Vec::new();
    for (member, Parts { shards, replicated, served }) in listed.answers {
        let node = member.id.0;
        parts.extend((0..shards).map(|shard| (Part::Shard { node, shard }, Some(member.clone()))));
        for (range, sessions) in served {
            let part = Part::Range { range, node: replicated.is_none().then_some(node) };
            if sessions < sessions_min {
                parts.remove(&part)
            } else {
                parts.insert(part, Some(member.clone()))
            };
        }
        hosts.extend(replicated.map(|_| member));
    }
    Layout { parts, hosts, unanswered: listed.unanswered }
}

/// One page of the list `name`. With `node`, only of the parts that this node has.
pub(crate) async fn page<T: Item, C: Call<Answer = Found<T>>>(
    peers: &Peers,
    (name, over): (&str, Over),
    node: Option<&str>,
    paging: &Paging,
    call: impl Fn(PageRequest) -> C,
) -> Answer<Page<T>> {
    let first = (Part::Shard { node: 0, shard: 0 }, Offset::default());
    let (mut position, limit) =
        (peers.local.cursors.read(name, paging.cursor.as_deref())?.unwrap_or(first), paging.limit());
    let node = node.map(|node| find_node(peers, node)).transpose()?;
    peers.local.shards.pace().await;
    let mut layout = read_layout(peers).await;
    let (began, mut items, mut bytes, mut missing) = (Instant::now(), Vec::new(), 0, Vec::new());
    let mut passed = None;
    let next = loop {
        let is_wanted = |(part, member): &(&Part, &Option<Member>)| {
            let is_elsewhere = member.as_ref().zip(node).is_some_and(|(member, node)| member.id != node);
            over.has(**part) && Some(**part) != passed && !is_elsewhere
        };
        let Some((&part, member)) = layout.parts.range(position.0..).find(is_wanted) else { break None };
        position = (part, if part == position.0 { position.1 } else { Offset::default() });
        if items.len() == limit || bytes >= PAGE_BYTES || began.elapsed() >= PAGE_TIME {
            break Some(position);
        }
        let step = PageRequest { part, from: position.1, limit: limit - items.len() };
        let found = match member {
            Some(member) => peers.call(member, call(step)).await.map_err(|why| Unanswered::new(Some(member.id), why)),
            None => Err(Unanswered::new(None, no_leader())),
        };
        match found {
            Ok(Found { items: mut found, next }) => {
                bytes += found.iter().map(Item::text_bytes).sum::<usize>();
                items.append(&mut found);
                match next {
                    Some(offset) => position.1 = offset,
                    None => passed = Some(part),
                }
            }
            Err(_) if matches!(part, Part::Range { .. }) && began.elapsed() < FAILOVER => {
                tokio::time::sleep(RETRY_PAUSE).await;
                layout = read_layout(peers).await;
            }
            Err(unanswered) => {
                passed = Some(part);
                missing.push(unanswered);
            }
        }
    };
    // A node that is away hides no replicated session; a range that it still led shows up by itself.
    let hides_items = |of: &Unanswered| {
        (over != Over::Ranges || layout.hosts.is_empty()) && node.is_none_or(|node| of.node == Some(node.to_string()))
    };
    missing.extend(layout.unanswered.iter().filter(|of| hides_items(of)).cloned());
    bifro_core::sort::by(&mut missing, |one, other| one.node.cmp(&other.node));
    missing.dedup_by(|one, other| one.node == other.node);
    Ok(Page { unanswered: missing, ..peers.local.cursors.page(name, items, next) })
}

fn find_node(peers: &Peers, name: &str) -> Answer<bifro_core::ids::NodeId> {
    let id =
        name.parse().map_err(|_| Problem::invalid("node", "this is not a node id: `bifroctl cluster` shows them"))?;
    let unknown = || Problem::not_found(format!("the cluster has no node {id}")).at("node");
    peers.knows(id).then_some(id).ok_or_else(unknown)
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Item for char {
        fn text_bytes(&self) -> usize {
            1
        }
    }

    #[test]
    fn a_step_may_end_and_begin_within_an_entry() {
        let step = |at, skip, limit| {
            let items = [(2, "abc"), (5, "de")].into_iter().filter(|entry| entry.0 >= at).collect();
            let step = PageRequest { part: Part::Shard { node: 0, shard: 0 }, from: Offset { at, skip }, limit };
            let found = step.collect(Slice { items, next: Some(9) }, |(at, text)| (at, text.chars()));
            (String::from_iter(found.items), found.next.map(|offset| (offset.at, offset.skip)))
        };
        assert_eq!(step(0, 0, 2), ("ab".to_owned(), Some((2, 2))));
        assert_eq!(step(2, 2, 2), ("cd".to_owned(), Some((5, 1))));
        assert_eq!(step(5, 1, 2), ("e".to_owned(), Some((9, 0))));
        assert_eq!(step(3, 2, 9), ("de".to_owned(), Some((9, 0))), "the entry of the cursor has gone");
    }
}
