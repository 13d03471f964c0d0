//! Simulates the services with a few seeds, as part of every test run. `scripts/ci.sh` runs more.

use bifro_sim::services::{Kind, Options, QueueReport, Report, Script, costs, simulate};

/// Runs these seeds; all must pass.
fn run(seeds: std::ops::Range<u64>, options: &Options) -> Report {
    let mut total = Report::default();
    for seed in seeds {
        match simulate(seed, options) {
            Ok(passed) => total.add(&passed.report),
            Err(failure) => panic!("{failure}"),
        }
    }
    total
}

#[test]
fn three_nodes_keep_their_promises_and_everything_that_can_happen_does() {
    let mut report = run(10..16, &Options::new(3, 1));
    assert_eq!(report.episodes, 6);
    // Three nodes have no zones. A publish is refused too seldom, so the test of long splits covers that.
    let missing = |report: &Report| {
        let never = report.counts().into_iter().filter(|(_, count)| *count == 0).map(|(what, _)| what);
        Vec::from_iter(never.filter(|what| !["lost zones", "publishes refused"].contains(what)))
    };
    // Some things need several seeds, such as an orderly stop.
    for seed in 16..60 {
        if !missing(&report).is_empty() {
            report.add(&run(seed..seed + 1, &Options::new(3, 1)));
        }
    }
    assert_eq!(missing(&report), [""; 0], "all faults and work were meant to happen");
}

#[test]
fn a_queue_keeps_its_promises_and_everything_that_can_happen_to_it_does() {
    let (options, mut total) = (Options { has_queue: true, ..Options::new(3, 1) }, QueueReport::default());
    // One seed for each kind of bound.
    for seed in 2..5 {
        total.add(&simulate(seed, &options).unwrap_or_else(|failure| panic!("{failure}")).queue);
    }
    assert!(total.counts().iter().all(|(_, count)| *count > 0), "something has never happened:\n{total}");
}

#[test]
fn a_full_queue_neither_starves_a_publisher_nor_reorders_its_messages() {
    for script in [Script::RefusingQueue, Script::DroppingQueue] {
        assert!(run(0..3, &Options { script: Some(script), ..Options::new(3, 1) }).acknowledged > 0);
    }
}

#[test]
fn workers_finish_all_good_jobs_through_failures_and_repeat_none_in_maintenance() {
    for script in [Script::Workers, Script::WorkersInMaintenance] {
        let (options, mut total) = (Options { script: Some(script), ..Options::new(3, 1) }, QueueReport::default());
        for seed in 0..4 {
            total.add(&simulate(seed, &options).unwrap_or_else(|failure| panic!("{failure}")).queue);
        }
        assert!(total.moves > 0 && total.dead_letters > 0, "{total}");
    }
}

#[test]
fn jobs_that_end_their_workers_do_not_stall_a_backlog_with_few_keys() {
    assert!(run(0..3, &Options { script: Some(Script::Backlog), ..Options::new(3, 1) }).acknowledged > 0);
}

#[test]
fn five_nodes_keep_their_promises() {
    assert_eq!(run(0..1, &Options::new(5, 1)).episodes, 1);
}

#[test]
fn a_cluster_that_grows_loses_zones() {
    // Faults are drawn at random, so not every seed has this one.
    assert!((0..20).any(|seed| run(seed..seed + 1, &Options::new(6, 1)).zones > 0));
}

#[test]
fn an_idle_link_carries_little_however_many_ranges_and_nodes_there_are() {
    for nodes in [3, 6] {
        let bytes = costs::measure(0, nodes).idle.bytes / (nodes - 1) as f64;
        assert!((100.0..1_000.0).contains(&bytes), "{bytes} bytes a second with {nodes} nodes");
    }
}

#[test]
fn one_node_keeps_its_promises() {
    assert_eq!(run(0..1, &Options::new(1, 1)).episodes, 1);
}

#[test]
fn equal_seeds_give_equal_traces_and_others_give_others() {
    let run = |seed| simulate(seed, &Options::new(3, 1)).expect("it passes");
    let (first, again, other) = (run(7), run(7), run(8));
    assert_eq!(first, again);
    assert_ne!(first.trace, other.trace);
}

#[test]
fn without_faults_everything_is_acknowledged_and_nothing_overtakes() {
    let without = Kind::ALL.map(|(kind, _)| kind).to_vec();
    let report = run(0..1, &Options { without, ..Options::new(3, 1) });
    assert_eq!((report.crashes, report.cuts, report.freezes, report.refused), (0, 0, 0, 0));
    assert!(report.acknowledged > 0 && report.received > report.acknowledged);
}

#[test]
fn publishes_go_on_wherever_their_ranges_have_leaders() {
    assert!(run(0..2, &Options { script: Some(Script::TwoOfFive), ..Options::new(5, 1) }).acknowledged > 0);
}

#[test]
fn every_range_of_a_dead_leader_gets_what_it_has_missed() {
    assert!(run(0..2, &Options { script: Some(Script::OneOfThree), ..Options::new(3, 1) }).acknowledged > 0);
}

#[test]
fn no_packet_waits_long_in_a_rolling_restart() {
    assert!(run(0..4, &Options { script: Some(Script::Restarts), ..Options::new(3, 1) }).acknowledged > 0);
}

#[test]
fn healthy_nodes_go_on_while_one_is_sick() {
    assert!(run(0..10, &Options { script: Some(Script::SickNode), ..Options::new(3, 1) }).acknowledged > 0);
}

#[test]
fn stalled_disks_full_cables_and_a_relay_cost_no_leader_and_no_lease() {
    assert!(run(0..8, &Options { script: Some(Script::Scarcity), ..Options::new(3, 1) }).relayed > 0);
}

#[test]
fn clients_do_not_notice_planned_changes_of_leader() {
    assert!(run(0..8, &Options { script: Some(Script::Maintenance), ..Options::new(3, 1) }).acknowledged > 0);
}

#[test]
fn delayed_messages_come_once_and_never_early_through_failures_and_maintenance() {
    for (script, seeds) in [(Script::Delays, 0..8), (Script::DelaysInMaintenance, 0..4)] {
        assert!(run(seeds, &Options { script: Some(script), ..Options::new(3, 1) }).acknowledged > 0);
    }
}

#[test]
fn late_steps_of_an_earlier_connection_repeat_no_message() {
    assert!(run(0..4, &Options { script: Some(Script::LateSteps), ..Options::new(3, 1) }).acknowledged > 0);
}

#[test]
fn one_member_of_a_group_gets_a_qos_2_message_although_a_node_dies() {
    assert!(run(0..4, &Options { script: Some(Script::DyingMember), ..Options::new(3, 1) }).acknowledged > 0);
}

#[test]
fn messages_under_way_on_a_link_that_breaks_are_sent_again() {
    assert!(run(0..2, &Options { script: Some(Script::BrokenLink), ..Options::new(3, 1) }).acknowledged > 0);
}

#[test]
fn messages_that_a_node_retries_are_neither_lost_nor_overtaken() {
    assert!(run(0..3, &Options { script: Some(Script::Retries), ..Options::new(3, 1) }).acknowledged > 0);
}

#[test]
fn backlogs_stay_whole_while_both_releases_lead_in_turn() {
    assert!(run(0..2, &Options { script: Some(Script::Upgrade), ..Options::new(3, 1) }).acknowledged > 0);
}

#[test]
fn only_the_side_that_has_missed_messages_disconnects_its_subscribers() {
    assert!(run(0..4, &Options { script: Some(Script::TakenForDead), ..Options::new(3, 1) }).acknowledged > 0);
}

#[test]
fn no_lease_outlasts_a_pause_whichever_clocks_count_it() {
    assert!(run(0..6, &Options { script: Some(Script::BeyondAPause), ..Options::new(3, 1) }).acknowledged > 0);
}

#[test]
fn an_old_pause_does_not_delay_wills() {
    assert!(run(0..4, &Options { script: Some(Script::AfterAPause), ..Options::new(3, 1) }).acknowledged > 0);
}

#[test]
fn messages_that_are_repeated_after_a_split_keep_their_order() {
    // Only about one seed in five has a refusal.
    let report = run(0..24, &Options { script: Some(Script::LongSplit), ..Options::new(3, 1) });
    assert!(report.acknowledged > 0 && report.refused > 0, "{report}");
}

#[test]
fn short_pauses_cost_only_the_clients_that_miss_a_message() {
    assert!(run(0..4, &Options { script: Some(Script::ShortPauses), ..Options::new(3, 1) }).freezes > 0);
}

#[test]
fn packets_take_effect_in_order_while_nothing_fails() {
    assert!(run(0..8, &Options { script: Some(Script::InOrder), ..Options::new(3, 1) }).acknowledged > 0);
}

#[test]
fn messages_that_go_ahead_of_the_disk_outlive_a_kill() {
    assert!(run(0..8, &Options { script: Some(Script::AheadOfTheDisk), ..Options::new(3, 1) }).spared > 0);
}

#[test]
fn no_side_of_a_cut_acknowledges_past_a_subscription_of_the_other() {
    for (script, seeds) in
        [(Script::BeyondACut, 0..18), (Script::BeyondAHiccup, 0..3), (Script::BeyondACoalition, 0..2)]
    {
        assert!(run(seeds, &Options { script: Some(script), ..Options::new(3, 1) }).acknowledged > 0);
    }
}

#[test]
fn what_is_acknowledged_reaches_sessions_that_were_full() {
    assert!(run(0..6, &Options { script: Some(Script::FullSessions), ..Options::new(3, 1) }).acknowledged > 0);
}
