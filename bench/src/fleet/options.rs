//! The command line of `fleet`, and its events.

use super::figures::Expectation;
use clap::{Args, value_parser};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;

/// The largest broadcast. It fits the default of `payload_bytes_max`.
pub(super) const BROADCAST_MB_MAX: usize = 15;

/// `fleet`.
#[derive(Args, Clone, Debug)]
pub struct FleetOptions {
    /// The nodes 1, 2 and so on. Bystanders and the fleet's backend use node 1.
    #[arg(long = "target", default_value = "127.0.0.1:1883", value_parser = crate::options::resolve)]
    pub targets: Vec<SocketAddr>,
    /// The nodes' processes, for CPU time and memory.
    #[arg(long = "target-pid")]
    pub target_pids: Vec<u32>,
    /// Devices, each with a persistent session and three subscriptions.
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u32).range(1..))]
    pub devices: u32,
    /// Devices that stay connected, at most.
    #[arg(long, default_value_t = 5000, value_parser = value_parser!(u32).range(1..))]
    pub connected: u32,
    /// Messages a second of each group: commands, telemetry, and the bystanders of either QoS.
    #[arg(long, default_value_t = 200, value_parser = value_parser!(u32).range(1..=100_000))]
    pub rate: u32,
    /// Seconds to watch before the first event, and after each.
    #[arg(long, default_value_t = 10)]
    pub watch: u32,
    /// Seconds that a fault lasts: the time to watch after `sick`, `flap` and `overload`.
    #[arg(long, default_value_t = 120)]
    pub fault: u32,
    /// Seconds from the start of a fault until messages count for its p99.
    #[arg(long, default_value_t = 15)]
    pub settle: u32,
    /// Further seconds to wait while messages are overdue, and for a session or connection at the start.
    #[arg(long, default_value_t = 120)]
    pub patience: u32,
    /// Adds all QoS levels, MQTT 3.1.1, retained messages, wills and new subscriptions. The run fails if a client of a
    /// node in service sees a loss, a duplicate, an inversion, a refusal, a disconnect or a long wait.
    #[arg(long)]
    pub maintenance: bool,
    /// The longest wait that --maintenance allows, in milliseconds.
    #[arg(long, default_value_t = 500, requires = "maintenance")]
    pub wait_max: u32,
    /// Adds the traffic of --maintenance without its verdict, and gives the devices wills.
    #[arg(long)]
    pub all_kinds: bool,
    /// Further persistent sessions that stay connected, and get the event `broadcast`.
    #[arg(long, default_value_t = 0)]
    pub receivers: u32,
    /// The same, but they connect only for the event `collect`.
    #[arg(long, default_value_t = 0)]
    pub absent: u32,
    /// Further subscriptions, of clean sessions on the last node.
    #[arg(long, default_value_t = 0)]
    pub subscriptions: u32,
    /// The run fails unless all events of a kind keep this bound, as in `kill:wait_s<=2`.
    #[arg(long = "expect")]
    pub expectations: Vec<Expectation>,
    /// Program that makes an event happen. For `kill:2,3` it is run with `kill 2 3`.
    #[arg(long)]
    pub driver: Option<PathBuf>,
    /// Runs the driver with `elections` before the first event and after each. It prints the most elections that a
    /// range has had since it was last asked.
    #[arg(long, requires = "driver")]
    pub elections: bool,
    /// Runs the driver with `counters` around each event. It prints the bandwidth and the bytes so far, as in
    /// `{"mbit_per_s": 100, "nodes": [{"sent": 0, "received": 0, "written": 0}]}`.
    #[arg(long, requires = "driver")]
    pub counters: bool,
    /// Writes the result as JSON.
    #[arg(long)]
    pub json: Option<PathBuf>,
    /// Writes the result as a self-contained page with plots.
    #[arg(long)]
    pub html: Option<PathBuf>,
    /// kill, freeze, cut, stop, drain, start, thaw, heal, join, front, catch-up or fill, with nodes (`kill:2,3`);
    /// `balance`; `wait:SECONDS`; sick, flap or cure, with a fault that the driver knows and a node (`sick:loss=40:3`);
    /// `overload` and `cure:overload`; pause or suspend, with seconds and a node (`pause:5:3`); `bandwidth:MBIT`;
    /// `broadcast:MB`; `collect:SESSIONS`; `load:MB`; `checkpoints`.
    pub events: Vec<Event>,
}

impl FleetOptions {
    /// Whether there are residents and visitors.
    pub(super) const fn has_all_kinds(&self) -> bool {
        self.maintenance || self.all_kinds
    }
}

/// What an event means for the clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// These nodes, counted from 1, go out of service.
    Down(Vec<usize>),
    /// These nodes go into service.
    Up(Vec<usize>),
    /// A fault begins on these nodes. Devices avoid them during the whole run.
    Fault(Vec<usize>),
    /// Nothing happens for so many seconds.
    Wait(u32),
    /// These nodes stand still for a while. Their clients wait for them.
    Pause(Vec<usize>),
    /// Other clients move many bytes.
    Bulk(Bulk),
}

/// An event that the generator makes itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bulk {
    /// One message of so many MB goes to all receivers.
    Broadcast(usize),
    /// So many absent receivers connect, and must get the last broadcast.
    Collect(u32),
    /// So many MB are stored for sessions that never connect.
    Load(usize),
}

/// Something that happens to the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// As it was written.
    pub name: String,
    /// What it means for the clients.
    pub effect: Effect,
}

/// Why a word is no event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EventError {
    /// No such event, or wrong numbers.
    #[error("events look like kill:3, start:2,3, sick:spin:3, balance or wait:30")]
    Malformed,
    /// It harms node 1.
    #[error("node 1 has the bystanders, and must stay in service")]
    FirstNode,
    /// The broadcast is empty or too large.
    #[error("a broadcast has 1 to {BROADCAST_MB_MAX} MB")]
    BroadcastSize,
}

impl FromStr for Event {
    type Err = EventError;

    fn from_str(name: &str) -> Result<Self, EventError> {
        let (verb, numbers) = name.split_once(':').unwrap_or((name, ""));
        let has_argument = matches!(verb, "sick" | "flap" | "cure" | "pause" | "suspend");
        let numbers = if has_argument { numbers.split_once(':').map_or("", |(_, nodes)| nodes) } else { numbers };
        let nodes = || -> Result<Vec<usize>, EventError> {
            let node = |text: &str| text.parse().ok().filter(|node| *node > 0).ok_or(EventError::Malformed);
            numbers.split(',').map(node).collect()
        };
        let number = numbers.parse::<u32>().map_err(|_| EventError::Malformed);
        let effect = match verb {
            "kill" | "freeze" | "cut" | "stop" | "drain" => Effect::Down(nodes()?),
            "start" | "thaw" | "heal" | "join" | "front" | "catch-up" | "fill" => Effect::Up(nodes()?),
            "balance" | "checkpoints" if verb == name => Effect::Up(Vec::new()),
            "sick" | "flap" => Effect::Fault(nodes()?),
            "overload" if verb == name => Effect::Fault(Vec::new()),
            "cure" if name == "cure:overload" => Effect::Up(Vec::new()),
            "cure" => Effect::Up(nodes()?),
            "wait" => Effect::Wait(number?),
            "pause" | "suspend" => Effect::Pause(nodes()?),
            "bandwidth" if number.is_ok() => Effect::Up(Vec::new()),
            "broadcast" => match number? as usize {
                mb @ 1..=BROADCAST_MB_MAX => Effect::Bulk(Bulk::Broadcast(mb)),
                _ => return Err(EventError::BroadcastSize),
            },
            "collect" => Effect::Bulk(Bulk::Collect(number?)),
            "load" => Effect::Bulk(Bulk::Load(number? as usize)),
            _ => return Err(EventError::Malformed),
        };
        if matches!(&effect, Effect::Down(nodes) | Effect::Fault(nodes) if nodes.contains(&1)) {
            return Err(EventError::FirstNode);
        }
        Ok(Self { name: name.to_owned(), effect })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_name_their_nodes_and_spare_the_first() {
        let effect = |name: &str| name.parse::<Event>().map(|event| event.effect);
        assert_eq!(effect("kill:4,5"), Ok(Effect::Down(vec![4, 5])));
        assert_eq!(effect("thaw:2"), Ok(Effect::Up(vec![2])));
        assert_eq!(effect("wait:1"), Ok(Effect::Wait(1)));
        assert_eq!(effect("cut:2,1"), Err(EventError::FirstNode));
        assert_eq!(effect("flap:loss=40:3"), Ok(Effect::Fault(vec![3])));
        assert_eq!(effect("sick:spin:1"), Err(EventError::FirstNode));
        assert_eq!(effect("suspend:5:1"), Ok(Effect::Pause(vec![1])));
        assert_eq!(effect("broadcast:16"), Err(EventError::BroadcastSize));
        for name in ["pause:3", "sick:3", "cure:spin", "kill", "kill:0", "kill:2,", "balance:2", "wait", "melt:2"] {
            assert_eq!(effect(name), Err(EventError::Malformed), "{name}");
        }
    }
}
