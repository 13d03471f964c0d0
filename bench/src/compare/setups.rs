//! Brokers that a name describes in full: `NODESxSHARDS`, `old:NODESxSHARDS`, `NODESxSHARDS:retain=NODES`,
//! `nats:NODES`, `nats-sync:NODES`, `limit:3`, `flashmq` and `mosquitto`.

use super::{Broker, Config};
use std::net::TcpListener;
use std::num::NonZeroU8;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

/// Below the ports that the kernel gives to outgoing connections.
const PORTS: Range<u16> = 20_000..32_000;

/// Ports of one comparison.
const BLOCK_PORTS: u16 = 1000;

const NODE: &str = r#"
[node]
data_dir = "{dir}/data"
pin = {pin}
[log]
level = "warn"
[admin]
bind = "127.0.0.1:{admin_port}"
[[listener]]
protocol = "tcp"
bind = "127.0.0.1:{port}"
auth = ["anonymous"]
"#;

const NODE_TLS: &str = r#"
[[listener]]
protocol = "tls"
bind = "127.0.0.1:{tls_port}"
auth = ["anonymous"]
tls = { certificate = "cert.pem", key = "key.pem" }
"#;

/// With its default limits, FlashMQ drops messages for a busy member of a group.
const FLASHMQ_LIMITS: &str = "max_qos_msg_pending_per_client 65535\nmax_qos_bytes_pending_per_client 100000000\n";

/// By default, NATS syncs every two minutes. Each QoS 1 subscription is a consumer, of which it allows 1,000.
const NATS: &str = r#"
server_name: n{node}
listen: 127.0.0.1:-1
http: 127.0.0.1:{health_port}
mqtt { listen: 127.0.0.1:{port}, js_api_timeout: "30s" }
jetstream { store_dir: "{dir}/data", sync_interval: {sync}, limits { default_max_consumers: -1 } }
"#;

/// A setup of bifro-uring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Shape {
    pub(super) is_old: bool,
    pub(super) nodes: u8,
    pub(super) shards: u8,
    /// Only so many nodes have the role `retain`.
    pub(super) retaining: Option<u8>,
}

impl Shape {
    pub(super) fn parse(name: &str) -> Option<Self> {
        let old = name.strip_prefix("old:");
        let (nodes, rest) = old.unwrap_or(name).split_once('x')?;
        let count = |text: &str| text.parse().ok().filter(|&count: &u8| count > 0);
        let (shards, retaining) = match rest.split_once(":retain=") {
            Some((shards, retaining)) => (shards, Some(count(retaining)?)),
            None => (rest, None),
        };
        Some(Self { is_old: old.is_some(), nodes: count(nodes)?, shards: count(shards)?, retaining })
    }
}

impl Config {
    /// Adds a broker for each setup.
    pub(super) fn add_setups(&mut self, old: Option<&Path>) -> Result<(), String> {
        let claim = |port| Some((port, TcpListener::bind(("127.0.0.1", port)).ok()?));
        let (first, claim) = PORTS.step_by(BLOCK_PORTS.into()).find_map(claim).ok_or("no block of ports is free")?;
        self.port_claim = Some(Arc::new(claim));
        let mut free = first + 1..first + BLOCK_PORTS;
        let mut take = |count: u16| {
            let first = free.start;
            free.nth(usize::from(count) - 1).map(|_| first).ok_or(format!("the setups need over {BLOCK_PORTS} ports"))
        };
        for name in &self.setups {
            let nodes = name.split_once(':').and_then(|(kind, nodes)| Some((kind, nodes.parse::<NonZeroU8>().ok()?)));
            let mut broker = match (Shape::parse(name), nodes) {
                (Some(shape), _) => self.nodes_of(shape, old, &mut take)?,
                (None, Some(("nats", nodes))) => nats(nodes, "\"2m\"", &mut take)?,
                (None, Some(("nats-sync", nodes))) => nats(nodes, "always", &mut take)?,
                (None, Some(("limit", nodes))) if nodes.get() == 3 => replicated_limit(nodes, &mut take)?,
                (None, _) => other_broker(name)?,
            };
            broker.name.clone_from(name);
            broker.port = take(broker.nodes().end)?;
            broker.tls_port = Some(take(broker.nodes().end)?);
            self.brokers.push(broker);
        }
        Ok(())
    }

    fn nodes_of(
        &self,
        shape: Shape,
        old: Option<&Path>,
        take: &mut impl FnMut(u16) -> Result<u16, String>,
    ) -> Result<Broker, String> {
        let program = match old {
            _ if !shape.is_old => "{bin}/bifro-uring".into(),
            Some(path) if path.is_file() => path.to_string_lossy(),
            _ => return Err("a setup with `old:` needs --old with the path of a program".into()),
        };
        let mut config = NODE.replace("{pin}", &self.own_cpus.to_string()) + if self.tls { NODE_TLS } else { "" };
        let mut cluster_ports = Vec::new();
        if shape.nodes > 1 {
            // The ports of a node's shards follow its own.
            cluster_ports = (0..shape.nodes).map(|_| take(u16::from(shape.shards) + 1)).collect::<Result<_, _>>()?;
            let seeds: Vec<_> = cluster_ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
            config += "[cluster]\nbind = \"127.0.0.1:{cluster_port}\"\nsecret_file = \"{dir}/secret\"\n";
            config += &format!("seeds = {seeds:?}\n");
        }
        if shape.retaining.is_some() {
            config += "[roles]\nretain = {retain}\n";
        }
        Ok(Broker {
            command: [&*program, "--cores", &shape.shards.to_string(), "--config", "{config}"].map(Into::into).into(),
            admin_port: Some(take(shape.nodes.into())?),
            nodes: NonZeroU8::new(shape.nodes),
            config: config + &self.settings,
            cluster_ports,
            ..Broker::default()
        })
    }

    /// Fills the lists of CPUs that are empty. `cpus` has the threads of each physical core side by side.
    pub(super) fn divide_cpus(&mut self, cpus: &[usize]) {
        let (brokers, generator) = if self.own_cpus { cpus.split_at(cpus.len() / 2) } else { (cpus, cpus) };
        for (list, part) in [(&mut self.broker_cpus, brokers), (&mut self.generator_cpus, generator)] {
            if list.is_empty() {
                list.extend(part);
                list.sort_unstable();
            }
        }
    }

    /// The CPUs of a node. `None` if there are too few.
    pub(super) fn cpus_of(&self, broker: &Broker, node: u16) -> Option<&[usize]> {
        if !self.own_cpus {
            return Some(&self.broker_cpus);
        }
        let shards = Shape::parse(&broker.name).map_or(1, |shape| shape.shards);
        self.broker_cpus.chunks_exact(shards.into()).nth(node.into())
    }
}

impl Broker {
    /// Whether a node has the role `retain`.
    pub(super) fn retains(&self, node: u16) -> bool {
        Shape::parse(&self.name).and_then(|shape| shape.retaining).is_none_or(|first| node < first.into())
    }
}

fn nats(nodes: NonZeroU8, sync: &str, take: &mut impl FnMut(u16) -> Result<u16, String>) -> Result<Broker, String> {
    let mut config = NATS.replace("{sync}", sync);
    let cluster_ports: Vec<_> = (0..nodes.get()).map(|_| take(1)).collect::<Result<_, _>>()?;
    if nodes.get() > 1 {
        let routes: Vec<_> = cluster_ports.iter().map(|port| format!("nats://127.0.0.1:{port}")).collect();
        config += &format!("cluster {{ name: bench, listen: 127.0.0.1:{{cluster_port}}, routes: {routes:?} }}\n");
    }
    let command = ["nats-server", "--config", "{config}"].map(Into::into).into();
    let health_ports = (0..nodes.get()).map(|_| take(1)).collect::<Result<_, _>>()?;
    Ok(Broker { command, nodes: Some(nodes), optional: true, config, cluster_ports, health_ports, ..Broker::default() })
}

/// The least that three nodes must do for `devices commands`.
fn replicated_limit(nodes: NonZeroU8, take: &mut impl FnMut(u16) -> Result<u16, String>) -> Result<Broker, String> {
    let first = take(nodes.get().into())?;
    let links = (first..).take(nodes.get().into()).map(|port| format!("127.0.0.1:{port}"));
    let command = ["{bin}/bifro-limit", "127.0.0.1:{port}", "{dir}/messages", "{node}"].map(String::from);
    Ok(Broker { command: command.into_iter().chain(links).collect(), nodes: Some(nodes), ..Broker::default() })
}

/// FlashMQ or mosquitto, as in the main comparison.
fn other_broker(name: &str) -> Result<Broker, String> {
    let limits = match name {
        "flashmq" => FLASHMQ_LIMITS,
        "mosquitto" => "",
        _ => {
            return Err(format!(
                "{name} is no setup: use NODESxSHARDS, old:NODESxSHARDS, NODESxSHARDS:retain=NODES, nats:NODES, \
                 nats-sync:NODES, limit:3, flashmq or mosquitto"
            ));
        }
    };
    let main: Config = toml::from_str(include_str!("../../compare.toml")).expect("a test reads it");
    let broker = main.brokers.into_iter().find(|broker| broker.name == name).expect("a test finds both");
    Ok(Broker { optional: true, config: broker.config + limits, ..broker })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scaling(setups: &[&str]) -> Result<Config, String> {
        let mut config: Config = toml::from_str(include_str!("../../scaling.toml")).expect("valid");
        config.setups = setups.iter().map(ToString::to_string).collect();
        config.add_setups(None).map(|()| config)
    }

    #[test]
    fn each_shard_gets_a_cpu_and_the_generator_gets_other_cores() {
        let mut config = scaling(&["3x2", "flashmq", "mosquitto"]).expect("valid");
        config.divide_cpus(&[0, 4, 1, 5, 2, 6, 3, 7]);
        assert_eq!(config.generator_cpus, [2, 3, 6, 7]);
        let of_nodes = [0, 1, 2].map(|node| config.cpus_of(&config.brokers[0], node));
        assert_eq!(of_nodes, [Some(&[0, 1][..]), Some(&[4, 5]), None]);
    }

    #[test]
    fn only_the_first_nodes_retain_if_the_setup_says_so() {
        let config = scaling(&["4x1:retain=3", "4x1"]).expect("valid");
        let roles = |broker: &Broker| [0, 1, 2, 3].map(|node| broker.retains(node));
        assert_eq!(roles(&config.brokers[0]), [true, true, true, false]);
        assert_eq!(roles(&config.brokers[1]), [true; 4]);
        assert!(config.brokers[0].config.contains("retain = {retain}"));
        assert!(scaling(&["4x1:retain=0"]).is_err());
    }

    #[test]
    fn a_setup_that_cannot_run_is_refused() {
        for (setup, reason) in [("0x1", "no setup"), ("3x", "no setup"), ("old:1x1", "--old"), ("9x200", "ports")] {
            assert!(scaling(&[setup]).is_err_and(|text| text.contains(reason)), "{setup}");
        }
    }
}
