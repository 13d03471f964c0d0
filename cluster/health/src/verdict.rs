//! The state of a node, its cause, and the sentence that tells an operator what to do.

use alloc::format;
use alloc::string::String;
use bifro_core::ids::NodeId;
use bifro_core::nodes::State;
use bifro_swim::{Announcement, Health, Member, Status};
use litemap::LiteMap;
use rkyv::{Archive, Deserialize, Serialize};

/// What is wrong with a node. Later variants are more serious.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub enum Cause {
    /// Its shards answer this many milliseconds late.
    SlowShards(u16),
    /// Its CPU quota pauses it again and again.
    CpuLimit,
    /// A sync takes this many milliseconds.
    SlowDisk(u16),
    /// Its disk confirms no writes.
    StalledDisk,
    /// Its disk is full.
    FullDisk,
    /// It stalls again and again, or the same process was declared dead soon after an earlier fault.
    Flapping,
    /// Its ports answer probes, but it gets no leases, or no answers to link probes.
    BrokenLinks,
    /// Its shards answer this many milliseconds late, which is too late for leases.
    LateShards(u16),
    /// Many probes are lost.
    Loss,
    /// It gets no answers from this port of a peer, although other nodes do.
    CannotReach(u16),
    /// This shard turns, but its port does not answer.
    ClosedPort(u16),
    /// This shard stands still.
    StuckShard(u16),
}

impl Cause {
    /// The state that it calls for.
    pub(crate) const fn state(self) -> State {
        match self {
            Self::SlowShards(_) | Self::CpuLimit | Self::SlowDisk(_) | Self::StalledDisk | Self::FullDisk => {
                State::Slow
            }
            _ => State::ShutOut,
        }
    }

    /// Whether the node is of no use at all while this lasts.
    pub(crate) const fn is_total(self) -> bool {
        matches!(self, Self::CannotReach(_) | Self::ClosedPort(_) | Self::StuckShard(_))
    }

    /// Whether one round is enough to be sure of it.
    pub(crate) const fn is_certain(self) -> bool {
        self.is_total() || matches!(self, Self::FullDisk)
    }

    /// Its name in metrics and in the API.
    pub const fn name(self) -> &'static str {
        match self {
            Self::SlowShards(_) | Self::LateShards(_) => "slow_shards",
            Self::CpuLimit => "cpu_limit",
            Self::SlowDisk(_) => "slow_disk",
            Self::StalledDisk => "stalled_disk",
            Self::FullDisk => "full_disk",
            Self::Flapping => "flapping",
            Self::BrokenLinks => "broken_links",
            Self::Loss => "packet_loss",
            Self::CannotReach(_) => "cannot_reach",
            Self::ClosedPort(_) => "closed_port",
            Self::StuckShard(_) => "stuck_shard",
        }
    }

    fn symptom(self, node: &Announcement) -> String {
        match self {
            Self::SlowShards(ms) | Self::LateShards(ms) => format!("it answers {ms} ms later than usual"),
            Self::CpuLimit => "it keeps reaching its CPU limit".into(),
            Self::SlowDisk(ms) => format!("its disk needs {ms} ms for a sync"),
            Self::StalledDisk => "its disk confirms no writes".into(),
            Self::FullDisk => "its disk is full".into(),
            Self::Flapping => "it stops answering again and again".into(),
            Self::BrokenLinks => "its ports answer, but its links to most nodes fail".into(),
            Self::Loss => "many of its UDP packets are lost".into(),
            Self::CannotReach(port) => format!("it cannot reach other nodes, for example on UDP port {port}"),
            Self::ClosedPort(shard) => format!("it cannot be reached on UDP port {}", port_after(node, shard) + 1),
            Self::StuckShard(shard) => format!("its shard {shard} stands still"),
        }
    }

    /// What an operator should do about the node.
    pub fn remedy(self, node: &Announcement) -> String {
        match self {
            Self::SlowShards(_) | Self::LateShards(_) => "give it more CPU time, or check its network".into(),
            Self::CpuLimit => "give it more CPU time".into(),
            Self::SlowDisk(_) | Self::StalledDisk => "check or replace its disk".into(),
            Self::FullDisk => "free some space on its disk".into(),
            Self::Flapping => "check its machine and its network".into(),
            Self::BrokenLinks => "check the firewall, the MTU and the bandwidth of its network".into(),
            Self::Loss => "check its network".into(),
            Self::CannotReach(_) => "let it send to all cluster ports of the other nodes".into(),
            Self::ClosedPort(_) => {
                format!("open UDP ports {} to {}", node.address.port(), port_after(node, node.shards))
            }
            Self::StuckShard(_) => "read its log, and restart it".into(),
        }
    }
}

fn port_after(node: &Announcement, ports: u16) -> u32 {
    u32::from(node.address.port()) + u32::from(ports)
}

/// What the cluster has decided about a node that runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// Its state.
    pub state: State,
    /// `None` if it is well, or has only just begun to join.
    pub cause: Option<Cause>,
    /// The fault does not show any more, and the node returns if that lasts.
    pub(crate) is_on_probation: bool,
    /// It has not worked since this process started.
    pub(crate) is_new: bool,
    /// It has not worked for the eviction grace.
    pub(crate) is_evicted: bool,
}

impl Verdict {
    /// One sentence with the node, the cause and the remedy. `None` if the node is well.
    pub fn explain(&self, node: &Announcement) -> Option<String> {
        let Announcement { id, address, .. } = node;
        let state = match self.state {
            State::Well => return None,
            State::Joining if self.cause.is_none() => "is joining",
            State::Joining => "cannot join",
            State::Slow => "is slow",
            State::ShutOut => "is shut out",
        };
        let why = match self.cause {
            None => "the other nodes are testing its ports".into(),
            Some(cause) if self.has_recovered() => {
                format!("its fault ({}) has ended; it returns by itself if it stays healthy", cause.name())
            }
            Some(cause) => format!("{}; {}", cause.symptom(node), cause.remedy(node)),
        };
        Some(format!("{id} at {address} {state}: {why}"))
    }

    /// Whether the fault is known to have ended. Some faults show only when the node returns.
    pub const fn has_recovered(&self) -> bool {
        self.is_on_probation && !matches!(self.cause, Some(Cause::Flapping | Cause::BrokenLinks))
    }

    /// Whether the node can serve no clients, even if the cluster cannot do without it.
    pub fn is_total(&self) -> bool {
        !self.is_on_probation && self.cause.is_some_and(Cause::is_total)
    }
}

/// The verdicts on all nodes that run and are not well, this node included.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdicts(pub(crate) LiteMap<NodeId, Verdict>);

impl Verdicts {
    /// The verdict on a node that runs.
    pub fn of(&self, id: NodeId) -> Verdict {
        self.0.get(&id).copied().unwrap_or_default()
    }

    /// A member as the services see it. One that does not work is dead to them, and a newcomer does not exist yet.
    pub fn apply(&self, member: &Member) -> Option<Member> {
        let verdict = self.of(member.announcement.id);
        match verdict.state {
            State::Well => Some(member.clone()),
            State::Slow => {
                let announcement = Announcement { health: Health::Impaired, ..member.announcement.clone() };
                Some(Member { announcement, ..member.clone() })
            }
            State::Joining | State::ShutOut if verdict.is_new => None,
            State::Joining | State::ShutOut => {
                Some(Member { status: Status::Dead, evicted: verdict.is_evicted, ..member.clone() })
            }
        }
    }
}
