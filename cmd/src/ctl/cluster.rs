//! `bifroctl cluster`: the nodes as one of them sees them.

use super::Console;
use super::error::CtlError;
use super::server::Server;
use crate::admin::{ClusterPage, LoadPage, NodePage};
use bifro_core::roles::Roles;
use clap::Args;
use std::io::{Read, Write};
use std::time::Duration;

/// How long a node may take to answer.
const TIMEOUT: Duration = Duration::from_secs(15);
/// Path and query of the request.
const PAGE: &str = "/cluster?loads";
/// Largest response, in bytes.
const RESPONSE_BYTES_MAX: u64 = 16 << 20;

/// Shows the nodes of the cluster.
#[derive(Debug, Args)]
pub(super) struct ClusterArgs {
    /// Admin endpoint of any node: host and port.
    #[arg(long, default_value = "127.0.0.1:9091")]
    admin: String,
    /// Print the node's response as JSON.
    #[arg(long)]
    json: bool,
}

impl ClusterArgs {
    pub(super) fn run(&self, console: &mut Console<'_>) -> Result<(), CtlError> {
        let body = ask(&self.admin, "GET", PAGE)?;
        let text = if self.json { format!("{body}\n") } else { table(&read(&self.admin, &body)?) };
        print(console, &text)
    }
}

/// Fetches the cluster's membership from an admin endpoint.
pub(super) fn page(admin: &str) -> Result<ClusterPage, CtlError> {
    read(admin, &ask(admin, "GET", PAGE)?)
}

fn read(admin: &str, body: &str) -> Result<ClusterPage, CtlError> {
    serde_json::from_str(body).map_err(|error| {
        let problem = format!("its answer is no list of nodes ({error})");
        CtlError::Admin { server: admin.to_owned(), problem }
    })
}

pub(super) fn print(console: &mut Console<'_>, text: &str) -> Result<(), CtlError> {
    console.output.write_all(text.as_bytes()).map_err(CtlError::output)
}

fn table(page: &ClusterPage) -> String {
    let Some(local) = &page.local else {
        return "this node is alone: its configuration has no [cluster]\n".to_owned();
    };
    let mut text = match &page.cluster {
        Some(cluster) => format!("cluster {cluster}\n"),
        None => String::new(),
    };
    text +=
        &line(["NODE", "ADDRESS", "STATUS", "HEALTH", "STARTS", "SHARDS", "LEADS", "REPLICAS", "CONNECTIONS", "ROLES"]);
    for node in &page.nodes {
        let is_known = node.status != "unseen";
        let count = |count: u32| if is_known { count.to_string() } else { "-".to_owned() };
        let mark = if node.id == *local { "*" } else { "" };
        let load = |count: fn(&LoadPage) -> u32| {
            node.load.as_ref().map_or_else(|| "-".to_owned(), |load| count(load).to_string())
        };
        text += &line([
            &format!("{}{mark}", node.id),
            &node.address,
            if node.draining && node.status == "alive" { "draining" } else { &node.status },
            &node.health,
            &count(node.starts),
            &count(node.shards.into()),
            &load(|load| load.led.into()),
            &load(|load| load.replicas.into()),
            &load(|load| load.connections),
            &if is_known { roles(node) } else { "-".to_owned() },
        ]);
    }
    text
}

fn line([id, address, status, health, starts, shards, led, replicas, connections, roles]: [&str; 10]) -> String {
    format!(
        "{id:<22} {address:<22} {status:<8} {health:<8} {starts:>6} {shards:>6} {led:>5} {replicas:>8} \
         {connections:>11}  {roles}\n"
    )
}

/// A node's roles, or `all` or `none`.
fn roles(node: &NodePage) -> String {
    match node.roles.len() {
        0 => "none".to_owned(),
        all if all == Roles::NAMED.len() => "all".to_owned(),
        _ => node.roles.join(","),
    }
}

/// Sends a request to an admin endpoint and returns the response body.
pub(super) fn ask(admin: &str, method: &str, path: &str) -> Result<String, CtlError> {
    let server =
        Server::parse_admin(admin).map_err(|problem| CtlError::Usage(format!("--admin {admin}: {problem}")))?;
    let refuse = |problem: String| CtlError::Admin { server: server.to_string(), problem };
    let connect = |source| CtlError::Connect { server: server.to_string(), source };
    let mut stream = server.connect(server.port.unwrap_or_default(), TIMEOUT).map_err(connect)?;
    stream.set_read_timeout(Some(TIMEOUT)).map_err(connect)?;
    // Send the IP address as Host, since the endpoint rejects unknown host names.
    let address = stream.peer_addr().map_err(connect)?;
    let request =
        format!("{method} {path} HTTP/1.0\r\nHost: {address}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
    let mut answer = String::new();
    stream
        .write_all(request.as_bytes())
        .and_then(|()| stream.take(RESPONSE_BYTES_MAX).read_to_string(&mut answer))
        .map_err(|error| match error.kind() {
            std::io::ErrorKind::WouldBlock => refuse(format!("does not answer within {TIMEOUT:?}")),
            _ => refuse(format!("does not answer ({error})")),
        })?;
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or_default();
    match head.split(' ').nth(1) {
        Some("200") => Ok(body.to_owned()),
        Some(status @ ("400" | "404" | "409" | "503")) if (method == "POST" || status == "503") && !body.is_empty() => {
            Err(CtlError::Usage(body.trim().to_owned()))
        }
        Some(status) => Err(refuse(format!("answers {path} with status {status}: is it an older version?"))),
        None => Err(refuse("does not speak HTTP: is it another port?".to_owned())),
    }
}
