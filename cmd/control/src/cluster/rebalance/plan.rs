//! Decides, round by round, how many clients a node may keep, and when a rebalance is over.

use std::time::Duration;

/// A rebalance is due if two nodes differ by this share of the mean, and by this many clients.
const DUE: Tolerance = Tolerance { percent: 20, clients: 10 };
/// It is done below this.
const DONE: Tolerance = Tolerance { percent: 5, clients: 2 };
/// For each node, so many clients may return in vain. A fair load balancer does that once in 500 million times.
const RETURNS_IN_VAIN_MAX: u64 = 20;
/// Clients that leave by themselves look like moved ones that are away, and make the shares too large. So it is also
/// done if it is no longer due, and has not improved for this long.
const SETTLED: Duration = Duration::from_secs(15);
/// How long clients may take to return.
const PATIENCE: Duration = Duration::from_secs(150);

struct Tolerance {
    percent: u64,
    clients: u64,
}

impl Tolerance {
    fn is_exceeded(&self, counts: &[u64]) -> bool {
        let spread = counts.iter().max().zip(counts.iter().min()).map_or(0, |(most, least)| most - least);
        spread > self.clients && 100 * spread * counts.len() as u64 > self.percent * counts.iter().sum::<u64>()
    }
}

pub(super) fn is_due(counts: &[u64]) -> bool {
    DUE.is_exceeded(counts)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Each node sends away the clients beyond this number.
    Keep(u64),
    Done,
    GiveUp(&'static str),
}

#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The most clients that were connected at once. Those that are away still count, or more and more would go.
    total: u64,
    /// The least that the nodes have lacked of their shares, with the time and the returns until then.
    best: Option<(u64, Duration, u64)>,
}

impl Plan {
    /// `moved` connections were closed before the nodes had these `counts`.
    pub(super) fn step(&mut self, elapsed: Duration, counts: &[u64], moved: u64) -> Step {
        if !DONE.is_exceeded(counts) {
            return Step::Done;
        }
        let (connected, nodes) = (counts.iter().sum::<u64>(), counts.len() as u64);
        self.total = self.total.max(connected);
        let (share, returned) = (self.total.div_ceil(nodes), moved.saturating_sub(self.total - connected));
        let lacking = counts.iter().map(|count| share.saturating_sub(*count)).sum();
        self.best.take_if(|(least, ..)| lacking < *least);
        let (_, since, returned_before) = *self.best.get_or_insert((lacking, elapsed, returned));
        if returned.saturating_sub(returned_before) >= RETURNS_IN_VAIN_MAX * nodes {
            Step::GiveUp(
                "the clients return to the same nodes. Let them connect through a load balancer that has all nodes \
                 and no affinity, or set cluster.server_reference for MQTT 5",
            )
        } else if elapsed - since >= SETTLED && !is_due(counts) {
            Step::Done
        } else if elapsed - since >= PATIENCE {
            Step::GiveUp("the clients that were moved have not reconnected. Start it again when they have")
        } else {
            Step::Keep(share)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bifro_core::rng::Prng;

    /// Returns the last step and the connections closed. `choose` says where a client of a node comes back.
    fn run(counts: &mut [u64], mut choose: impl FnMut(usize) -> Option<usize>) -> (Step, u64) {
        let (mut plan, mut moved) = (Plan::default(), 0);
        for second in 0.. {
            let step = plan.step(Duration::from_secs(second), counts, moved);
            let Step::Keep(share) = step else { return (step, moved) };
            for (from, surplus) in Vec::from_iter(counts.iter().map(|it| it.saturating_sub(share)).enumerate()) {
                (counts[from], moved) = (counts[from] - surplus, moved + surplus);
                (0..surplus).filter_map(|_| choose(from)).for_each(|to| counts[to] += 1);
            }
        }
        unreachable!("it ends")
    }

    #[test]
    fn a_random_load_balancer_evens_the_nodes_out() {
        for seed in 0..200 {
            for mut counts in [vec![0, 53, 104], vec![0, 30, 120], vec![0, 0, 900, 900, 900], vec![9_000, 0]] {
                let (mut rng, nodes) = (Prng::new(seed), counts.len() as u64);
                assert!(is_due(&counts));
                assert_eq!(run(&mut counts, |_| Some(rng.below(nodes) as usize)).0, Step::Done, "{seed}");
                assert!(!is_due(&counts), "{counts:?}");
            }
        }
    }

    #[test]
    fn no_more_clients_move_than_must() {
        assert_eq!(run(&mut [0, 53, 104], |_| Some(0)), (Step::Done, 51));
        assert_eq!(run(&mut [1_000, 1_020, 990], |_| Some(0)), (Step::Done, 0));
    }

    #[test]
    fn it_ends_well_although_a_few_clients_have_left_for_good() {
        let (mut counts, mut targets) = ([64, 0, 0], [Some(1); 19].into_iter().chain([Some(2); 20]).chain([None; 3]));
        assert_eq!(run(&mut counts, |_| targets.next().flatten()), (Step::Done, 42));
        assert_eq!(counts, [22, 19, 20]);
    }

    #[test]
    fn it_gives_up_soon_if_clients_return_to_their_node_or_not_at_all() {
        assert!(matches!(run(&mut [0, 53, 104], Some), (Step::GiveUp(why), 102) if why.contains("same nodes")));
        assert!(matches!(run(&mut [0, 53, 104], |_| None), (Step::GiveUp(why), 51) if why.contains("not reconnected")));
    }
}
