//! Lists the listeners of a node.

use crate::Control;
use crate::calls::Call;
use bifro_api_types::Problem;
use bifro_api_types::cluster::Listener;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

calls! { ListListeners = "list_listeners" }

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListListeners {}

impl Call for ListListeners {
    type Answer = Vec<Listener>;

    async fn run(self, control: &Arc<Control>) -> Result<Vec<Listener>, Problem> {
        let listeners = control.local.listeners().iter().cloned();
        Ok(listeners
            .map(|(protocol, address)| Listener {
                node: control.local.node().to_string(),
                protocol: protocol.to_owned(),
                address,
            })
            .collect())
    }
}
