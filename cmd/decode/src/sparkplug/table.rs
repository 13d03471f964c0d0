//! What one birth has announced.

use super::wire::Metric;

/// Bytes that a metric takes in a table, besides its name.
const METRIC_OVERHEAD_BYTES: usize = 64;

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Definition {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) name: Vec<u8>,
    #[prost(uint64, optional, tag = "2")]
    pub(super) alias: Option<u64>,
    #[prost(uint32, tag = "3")]
    pub(super) datatype: u32,
}

/// The names, aliases and types of the metrics of an edge node or a device.
#[derive(Clone, Debug, PartialEq)]
pub struct Table {
    /// In the order of their names.
    pub(super) definitions: Vec<Definition>,
    /// Each alias with the index of its definition, in order.
    aliases: Vec<(u64, usize)>,
}

/// The items with this key, of items that are sorted by it.
fn with_key<'a, T, K: Ord>(sorted: &'a [T], key: K, key_of: impl Fn(&'a T) -> K) -> impl Iterator<Item = &'a T> {
    let first = sorted.binary_search_by(|item| key_of(item).cmp(&key).then(std::cmp::Ordering::Greater)).unwrap_err();
    sorted[first..].iter().take_while(move |item| key_of(item) == key)
}

impl Table {
    pub(super) fn new(mut definitions: Vec<Definition>) -> Self {
        definitions.sort_unstable_by(|a, b| (&a.name, a.alias, a.datatype).cmp(&(&b.name, b.alias, b.datatype)));
        definitions.dedup();
        let mut aliases = Vec::from_iter(definitions.iter().enumerate().filter_map(|(at, it)| Some((it.alias?, at))));
        aliases.sort_unstable();
        Self { definitions, aliases }
    }

    /// Finds a metric by its name, or else by its alias. `None` if the birth has it not exactly once.
    pub(super) fn find(&self, metric: &Metric) -> Option<&Definition> {
        fn only<T>(mut items: impl Iterator<Item = T>) -> Option<T> {
            items.next().filter(|_| items.next().is_none())
        }
        if metric.name.is_empty() {
            only(with_key(&self.aliases, metric.alias?, |it| it.0)).map(|(_, at)| &self.definitions[*at])
        } else {
            only(with_key(&self.definitions, &metric.name[..], |it| &it.name[..]))
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.definitions.iter().map(|definition| definition.name.len() + METRIC_OVERHEAD_BYTES).sum()
    }
}
