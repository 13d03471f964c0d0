//! Once the cluster is idle, a new subscriber gets the same retained messages on every node.

use super::super::cluster::Simulation;
use super::super::connections::ClientKey;
use super::super::messages::{ConnId, EVERYTHING, Login, Mark, ToClient, ToServer};
use std::collections::BTreeSet;

/// The client that reads the retained messages of one node.
#[derive(Debug)]
pub(crate) struct Reader {
    conn: ConnId,
    is_subscribed: bool,
    retained: BTreeSet<Mark>,
}

impl Simulation {
    /// Connects a reader to each node.
    pub(crate) fn read_retained(&mut self) {
        for node in 0..self.nodes.len() {
            let conn = self.connect_to(node, ClientKey::Reader(node)).expect("all nodes are up after healing");
            self.send_to_server(conn, ToServer::Connect(Login::transient(conn)));
            self.send_to_server(conn, ToServer::ReadRetained(EVERYTHING));
            self.checks.readers.push(Reader { conn, is_subscribed: false, retained: BTreeSet::new() });
        }
    }

    pub(crate) fn reader_receives(&mut self, node: usize, what: &ToClient) {
        let reader = &mut self.checks.readers[node];
        match *what {
            ToClient::Subscribed(_, granted) => reader.is_subscribed = granted,
            ToClient::Message { mark, .. } => {
                assert!(mark.is_retained(), "n{node} retains {mark:?}, which nobody set");
                reader.retained.insert(mark);
            }
            _ => {}
        }
    }

    /// Disconnects the readers. Says how their results differ, if they do.
    pub(crate) fn compare_retained(&mut self) -> Option<String> {
        let readers = std::mem::take(&mut self.checks.readers);
        readers.iter().for_each(|reader| self.send_to_server(reader.conn, ToServer::Disconnect));
        self.world.report.retained += readers[0].retained.len() as u64;
        let agree = readers.iter().all(|reader| reader.is_subscribed && reader.retained == readers[0].retained);
        (!agree).then(|| format!("the nodes retain different messages: {readers:?}"))
    }
}
