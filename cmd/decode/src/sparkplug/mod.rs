//! Sparkplug B.
//!
//! An *edge node* announces its metrics, and those of its devices, in *births*. Later data may have only an *alias* in
//! place of a metric's name, and usually lacks its type. So a [`Payload`] is resolved with the [`Table`] of its birth,
//! which [`Births`] finds.

mod births;
mod journal;
mod payload;
mod reorder;
mod table;
#[cfg(test)]
mod tests;
mod value;
mod wire;

pub use births::{Births, Doubt, Source, TABLE_BYTES_MAX};
pub use payload::{METRICS_MAX, Payload, rebirth_request};
pub use reorder::{Ahead, Missing};
pub use table::Table;

/// The first level of all topics.
pub const NAMESPACE: &str = "spBv1.0";

/// What a message is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `NBIRTH` or `DBIRTH`.
    Birth,
    /// `NDATA` or `DDATA`.
    Data,
    /// `NDEATH` or `DDEATH`.
    Death,
    /// `NCMD` or `DCMD`, which a host sends.
    Command,
}

/// `spBv1.0/GROUP/MESSAGE/NODE`, with one more level for a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Topic<'a> {
    /// The group of edge nodes.
    pub group: &'a str,
    /// Such as `NBIRTH`.
    pub message: &'a str,
    /// What that name means.
    pub kind: Kind,
    /// The edge node.
    pub node: &'a str,
    /// Empty for the edge node itself.
    pub device: &'a str,
}

impl<'a> Topic<'a> {
    /// `None` for any other topic, such as the `STATE` of a host.
    pub fn parse(topic: &'a str) -> Option<Self> {
        let mut levels = topic.strip_prefix(NAMESPACE)?.strip_prefix('/')?.splitn(4, '/');
        let (group, message, node) = (levels.next()?, levels.next()?, levels.next()?);
        let device = levels.next().unwrap_or_default();
        let kind = match message.strip_prefix(if device.is_empty() { 'N' } else { 'D' })? {
            "BIRTH" => Kind::Birth,
            "DATA" => Kind::Data,
            "DEATH" => Kind::Death,
            "CMD" => Kind::Command,
            _ => return None,
        };
        Some(Self { group, message, kind, node, device })
    }

    /// Whether it is `NDEATH`.
    pub fn is_death_of_node(&self) -> bool {
        self.kind == Kind::Death && self.device.is_empty()
    }

    /// The topic on which its edge node takes commands.
    pub fn of_commands(&self) -> String {
        format!("{NAMESPACE}/{}/NCMD/{}", self.group, self.node)
    }
}

/// Shows the messages of one stream to people, with names for the aliases whose births it has seen.
#[derive(Debug, Default)]
pub struct Viewer(Births);

impl Viewer {
    /// The message as JSON, if it is Sparkplug. It may have `bytes_max` when it is unpacked.
    pub fn show(&mut self, topic: &str, payload: &[u8], bytes_max: usize) -> Option<String> {
        let topic = Topic::parse(topic.strip_prefix("$sparkplug/certificates/").unwrap_or(topic))?;
        let (payload, place) = (Payload::parse(payload, bytes_max).map(|it| it.sent_on(&topic)), self.0.next());
        self.0.scan(place, Source::default(), Some((&topic, payload.as_ref().ok())), place);
        self.0.take_changes();
        payload.ok()?.resolve(self.0.table(place, false, &topic).ok()).ok()?.to_json(&topic, None, None).ok()
    }
}
