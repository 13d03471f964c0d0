//! Asks a node when API keys were last used there.

use crate::Control;
use crate::calls::Call;
use bifro_api_types::{Problem, Timestamp};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

calls! { LastUses = "last_uses" }

/// Asks a node when these keys were last used there.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LastUses(pub Vec<String>);

impl Call for LastUses {
    const TIMEOUT: Duration = Duration::from_secs(1);
    type Answer = Vec<Option<Timestamp>>;

    async fn run(self, control: &Arc<Control>) -> Result<Self::Answer, Problem> {
        Ok(self.0.iter().map(|id| control.api_keys.used_at(id)).collect())
    }
}
