//! Asks Kubernetes how many pods are to remain. A pod that terminates cannot tell that by itself.

use super::{Pod, variable};
use crate::endpoint::Endpoint;
use crate::error::CtlError;
use bifro_access::auth::http_client::Caller;
use reqwest::Method;
use serde_json::Value;
use std::path::Path;
use std::time::Duration;

/// The token of the pod's service account, with the cluster's CA and the namespace.
const ACCOUNT: &str = "/var/run/secrets/bifro-uring";
const TIMEOUT: Duration = Duration::from_secs(3);

/// Zero if the StatefulSet or its namespace is being deleted.
pub(super) fn replicas(pod: &Pod) -> Result<u32, CtlError> {
    let read = |name: &str| {
        let file = Path::new(ACCOUNT).join(name);
        std::fs::read_to_string(&file).map_err(CtlError::file(&file, "read it"))
    };
    let (host, port) = (variable("KUBERNETES_SERVICE_HOST")?, variable("KUBERNETES_SERVICE_PORT")?);
    let host = if host.contains(':') { format!("[{host}]") } else { host };
    let caller = Caller::new(None, "ca.crt", Some(&Path::new(ACCOUNT).join("ca.crt")), TIMEOUT)?;
    let api = Endpoint::new(format!("https://{host}:{port}"), Some(read("token")?), caller)?;
    let namespace = read("namespace")?;
    let get = |path: String| match api.fetch(Method::GET, &path, "") {
        Ok(body) => serde_json::from_str(&body).map_err(|error| api.fault(error.to_string())),
        Err(CtlError::NotFound(_)) => Ok(Value::Null),
        Err(error) => Err(error),
    };
    let is_going = |object: &Value| object.is_null() || !object["metadata"]["deletionTimestamp"].is_null();
    let set = get(format!("/apis/apps/v1/namespaces/{namespace}/statefulsets/{}", pod.set))?;
    // Kubernetes deletes the pods of a namespace first, and all else when they have ended.
    if is_going(&set) || get(format!("/api/v1/namespaces/{namespace}")).is_ok_and(|it| is_going(&it)) {
        return Ok(0);
    }
    serde_json::from_value(set["spec"]["replicas"].clone()).map_err(|error| api.fault(error.to_string()))
}
