//! The brokers that a case runs on.

use bifro_tests::Broker;
use bifro_tests::cluster::{SECRET, free_address, table, wait_for};
use std::net::SocketAddr;

const LISTENER: &str = "[[listener]]\nprotocol = \"tcp\"\nbind = \"127.0.0.1:0\"\nauth = [\"anonymous\"]\n";

/// How many nodes and shards there are.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Shape {
    /// One node with one shard.
    Alone,
    /// Three nodes with two shards each.
    Cluster,
}

impl Shape {
    /// Starts brokers for anonymous clients, with `extra` in their configuration.
    pub(crate) fn start(self, extra: &str) -> Site {
        self.start_with(&format!("{LISTENER}{extra}"), &[])
    }

    /// Starts brokers with this configuration and these files. A cluster is returned when all its ranges are in place.
    pub(crate) fn start_with(self, config: &str, files: &[(&str, &[u8])]) -> Site {
        let Self::Cluster = self else { return Site { nodes: vec![Broker::start_with(1, config, files)] } };
        let seeds = [(); 3].map(|()| free_address());
        let files = [files, &[("cluster.secret", SECRET)]].concat();
        let begun = seeds.map(|bind| Broker::begin_with(2, &format!("{config}{}", table(bind, &seeds, "")), &files));
        let site = Site { nodes: begun.map(Broker::until_ready).into() };
        site.nodes.iter().for_each(|node| _ = wait_for(node, &["alive"; 3]));
        for metric in ["bifro_nodes_unheard", "bifro_ranges_unled", "bifro_ranges_moving"] {
            site.wait_for_metric(metric, |count| count == 0.0);
        }
        site
    }
}

/// Running brokers. Clients connect to the first.
pub(crate) struct Site {
    pub(crate) nodes: Vec<Broker>,
}

impl Site {
    pub(crate) fn tcp(&self) -> SocketAddr {
        self.nodes[0].tcp()
    }

    pub(crate) fn reload(&self) {
        self.nodes.iter().for_each(|node| drop(node.reload()));
    }

    /// Waits until the metric is as wanted on every node.
    pub(crate) fn wait_for_metric(&self, name: &str, wanted: impl Fn(f64) -> bool) {
        self.nodes.iter().for_each(|node| _ = node.wait_for_metric(name, &wanted));
    }
}
