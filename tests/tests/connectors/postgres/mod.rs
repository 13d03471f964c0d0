//! The connector to PostgreSQL, with a real server.

mod access;
mod everyday;
mod once;
pub(crate) mod pooler;
mod rows;
pub(crate) mod server;

use bifro_tests::Broker;
use bifro_tests::api::Api;
use serde_json::{Value, json};

/// The name of the connector.
const NAME: &str = "db";

/// A connector for `t/#` with further keys.
fn connector(url: &str, keys: &str) -> String {
    format!("[[connector]]\nname = \"{NAME}\"\nkind = \"postgres\"\nfilters = [\"t/#\"]\nurl = \"{url}\"\n{keys}\n")
}

/// The same for the API.
fn config(url: &str, mut keys: Value) -> Value {
    for (key, value) in [("name", json!(NAME)), ("kind", json!("postgres")), ("filters", json!(["t/#"]))] {
        keys[key] = value;
    }
    keys["url"] = url.into();
    keys
}

/// What a trial finds wrong with the target of a configuration, or the empty text.
fn problem(node: &Broker, config: &Value) -> String {
    let result = Api::of(node).ok("POST /connector/test", &json!({ "config": config }));
    result["target_problem"].as_str().unwrap_or_default().to_owned()
}
