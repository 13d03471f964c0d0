//! The effect of one slow subscriber on a thousand others.

use crate::cpus::{pinned, unpin};
use crate::flow::Flow;
use crate::{Row, choose};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_tests::{Broker, Client};
use std::time::{Duration, Instant};

/// The slow subscriber's time per message.
const READING: Duration = Duration::from_millis(50);
/// Long enough for it to fall far behind.
const SPAN: Duration = Duration::from_secs(4);

pub(crate) fn measure() -> Vec<Row> {
    let broker = pinned(|| Broker::start(1, ""));
    let mut flow = Flow::new(broker.tcp(), 1, 1_000, QoS::AtLeastOnce, 20, 64);
    let mut rate = || {
        let (delivered, elapsed) = flow.run(SPAN);
        delivered as f64 / elapsed.as_secs_f64()
    };
    let round = |_| {
        let alone = rate();
        let mut slow = Client::connect(broker.tcp(), Version::V311, "slow");
        slow.subscribe("#", QoS::AtLeastOnce);
        let began = Instant::now();
        std::thread::scope(|scope| {
            scope.spawn(move || {
                while began.elapsed() < SPAN {
                    slow.recv_publish();
                    std::thread::sleep(READING);
                }
            });
            (100.0 * rate() / alone, alone)
        })
    };
    let mut rounds: Vec<(f64, f64)> = (0..choose(9, 3)).map(round).collect();
    rounds.sort_by(|one, other| one.0.total_cmp(&other.0));
    unpin();
    let ((least, _), (median, alone), (most, _)) = (rounds[0], rounds[rounds.len() / 2], rounds[rounds.len() - 1]);
    vec![Row::new(
        "fan-out 1 → 1000, QoS 1, beside a subscriber that reads 20 messages/s: rate of the others",
        format!("{median:.0} % [{least:.0} to {most:.0}] of {alone:.0}/s"),
    )]
}
