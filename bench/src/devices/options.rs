//! The command line of `devices`.

use crate::options::LoadOptions;
use clap::{Args, ValueEnum, value_parser};

/// Options of the other loads that a load of devices decides for itself.
const FIXED: [&str; 5] = ["qos", "protocol", "window", "persistent", "publish_to"];

/// What a device does in one operation.
#[derive(Clone, Copy, Debug, ValueEnum, PartialEq, Eq)]
pub enum Activity {
    /// Publishes to a shared group of persistent sessions.
    Telemetry,
    /// Gets a message in its persistent session, and acknowledges it after 50 ms.
    Commands,
    /// Publishes a retained value.
    State,
    /// Subscribes to a new topic, asks, gets the reply there, and unsubscribes.
    Request,
    /// Resumes its session, subscribes again, publishes, and disconnects.
    Wake,
    /// Connects with a will, subscribes three times, publishes a retained status, and loses its connection.
    Boot,
    /// Stays connected and sends nothing. Costs are for one second.
    Idle,
    /// All devices boot at once. Then all lose their connections at once.
    Storm,
}

/// `devices`.
#[derive(Args, Clone, Debug)]
#[command(mut_args = |arg| if FIXED.contains(&arg.get_id().as_str()) { arg.hide(true) } else { arg })]
pub struct DevicesOptions {
    /// What a device does in one operation.
    #[arg(value_enum, conflicts_with_all = FIXED)]
    pub activity: Activity,
    /// Devices. Each has at most one operation under way.
    #[arg(long, default_value_t = 4000)]
    pub devices: u32,
    /// Operations under way at once.
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u32).range(1..=60_000))]
    pub busy: u32,
    /// The retained topics of each device in `state`. It sets one after the other.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u64).range(1..))]
    pub topics: u64,
    /// Measures this many operations of each device, instead of --duration. Each waits until its messages have arrived.
    #[arg(long, value_parser = value_parser!(u64).range(1..))]
    pub turns: Option<u64>,
    /// After this many seconds without progress, missing answers and messages count as lost.
    #[arg(long, default_value_t = 20)]
    pub patience: u64,
    /// Options common to all loads.
    #[command(flatten)]
    pub load: LoadOptions,
}
