//! Reads a node's share of the [history](crate::history).

use crate::Control;
use crate::calls::Call;
use bifro_access::lock;
use bifro_api_types::Problem;
use bifro_api_types::status::{Change, Sample};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

calls! { ListSamples = "list_samples", ListChanges = "list_changes" }

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListSamples {}

impl Call for ListSamples {
    type Answer = Vec<Sample>;

    async fn run(self, control: &Arc<Control>) -> Result<Vec<Sample>, Problem> {
        Ok(lock(&control.history.recording).samples())
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListChanges {
    pub tenant: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Witnessed {
    pub uptime: Duration,
    pub seen: Vec<Change>,
    pub own: Vec<Change>,
}

impl Call for ListChanges {
    type Answer = Witnessed;

    async fn run(self, control: &Arc<Control>) -> Result<Witnessed, Problem> {
        let (changes, tenant) = (lock(&control.history.changes), self.tenant.as_deref());
        let (seen, own) = (changes.seen(tenant).cloned().collect(), changes.own(tenant).cloned().collect());
        Ok(Witnessed { uptime: control.local.uptime(), seen, own })
    }
}
