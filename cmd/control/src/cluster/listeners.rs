//! Lists the listeners of a node.

use crate::Answer;
use crate::calls::{Call, Peers};
use crate::local::Local;
use bifro_api_types::Page;
use bifro_api_types::cluster::Listener;
use bifro_api_types::keys::Principal;
use bifro_api_types::request::Nothing;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

calls! { Local: ListListeners = "list_listeners" }

pub async fn list_listeners(peers: Arc<Peers>, _: Principal, _: Nothing) -> Answer<Page<Listener>> {
    let (nodes, unanswered) = peers.call_all(ListListeners {}).await.split();
    Ok(Page { items: nodes.flatten().collect(), next_cursor: None, unanswered })
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct ListListeners {}

impl Call for ListListeners {
    type Answer = Vec<Listener>;

    async fn run(self, local: &Arc<Local>) -> Answer<Vec<Listener>> {
        let node = local.node().to_string();
        let shown =
            |(protocol, address): (&str, _)| Listener { node: node.clone(), protocol: protocol.to_owned(), address };
        Ok(local.listeners().iter().cloned().map(shown).collect())
    }
}
