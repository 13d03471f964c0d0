//! A cluster that was started from copied data directories has the ids of its original. A target would take the two
//! for one, and skip the original's messages or end its sessions. So the copy changes every id that a target sees.

use crate::{Attempt, OrderingKey, Outcome, Record, Sink};
use bifro_api_types::connectors::{ConnectorConfig, ConnectorKind};

/// A random number that all nodes of one copy share.
#[derive(Clone, Copy, Debug)]
pub struct CopyMark(pub u64);

impl CopyMark {
    /// Gives a connector its own client id. The default of a bridge follows from [`crate::Context::cluster`] instead.
    pub fn rename(self, config: &mut ConnectorConfig) {
        let is_kafka = config.kind == ConnectorKind::Kafka;
        let id = if is_kafka { Some(crate::kafka::client_id(config)) } else { config.client_id.take() };
        config.client_id = id.map(|id| format!("{id}copy{:08x}", self.0 >> 32));
    }

    /// Gives the records of a sink their own ids.
    pub fn wrap(self, sink: Box<dyn Sink>) -> Box<dyn Sink> {
        Box::new(Marked(self.0, sink))
    }
}

struct Marked(u64, Box<dyn Sink>);

impl Sink for Marked {
    fn write<'a>(&'a mut self, records: &'a [Record<'a>], outcomes: &'a mut [Outcome]) -> Attempt<'a> {
        let mut marked = records.to_vec();
        marked.iter_mut().for_each(|record| record.id.incarnation ^= self.0);
        Box::pin(async move { self.1.write(&marked, outcomes).await })
    }

    fn ordering_key(&self, message: &Record<'_>) -> OrderingKey {
        self.1.ordering_key(message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_shares_no_consumer_group_and_no_session() {
        for (kind, id, expected) in [
            (ConnectorKind::Kafka, None, Some("bifro.default.outcopy000000ab")),
            (ConnectorKind::Mqtt, Some("site"), Some("sitecopy000000ab")),
            (ConnectorKind::Http, None, None),
        ] {
            let (name, client_id) = ("out".to_owned(), id.map(str::to_owned));
            let mut config = ConnectorConfig { name, kind, client_id, ..ConnectorConfig::default() };
            CopyMark(0xab << 32).rename(&mut config);
            assert_eq!(config.client_id.as_deref(), expected);
        }
    }
}
