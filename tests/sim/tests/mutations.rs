//! Tests the simulator itself: it must detect every injected bug within a fixed number of seeds.
#![cfg(feature = "mutations")]

use bifro_broker::Mutation as BrokerMutation;
use bifro_protocols::mutation::Mutation as ControlMutation;
use bifro_raft::Mutation;
use bifro_services::{Mutation as ServicesMutation, QueueMutation};
use bifro_sim::services::Bound;
use bifro_sim::{Failure, Options, control, minimise, scripts, services, simulate};
use std::fmt::Debug;

/// Virtual minutes of each seed; even seeds have three nodes, odd ones five.
const MINUTES: u64 = 5;

fn options(mutation: Mutation, seed: u64) -> Options {
    Options { mutation: Some(mutation), ..Options::new(3 + 2 * (seed as usize % 2), MINUTES) }
}

/// The number of seeds within which a mutation must be detected.
const fn seeds(mutation: Mutation) -> u64 {
    match mutation {
        // Rare: a node that lacks a committed entry must campaign first, and win.
        Mutation::VoteForStaleLog | Mutation::VoteAfterLoss => 400,
        _ => 10,
    }
}

fn find(mutation: Mutation) -> Option<Box<Failure>> {
    (0..seeds(mutation)).find_map(|seed| simulate(seed, &options(mutation, seed)).err())
}

#[test]
fn every_planted_mistake_is_found() {
    let mut missed = Vec::new();
    for mutation in Mutation::ALL {
        let found = match mutation {
            // Rising terms violate no invariant, so this needs a scripted scenario.
            Mutation::SkipPreVote => scripts::a_follower_comes_back(0, &options(mutation, 0)).err(),
            // A read must reach a deposed leader in the second before it steps down, which is rare in a random run.
            Mutation::EternalLease => {
                (0..20).find_map(|seed| scripts::leaders_are_cut_off(seed, &options(mutation, 0)).err())
            }
            _ => find(mutation).map(|failure| failure.to_string()),
        };
        match found {
            Some(violation) => eprintln!("{mutation:?}: {violation}"),
            None => missed.push(mutation),
        }
    }
    assert_eq!(missed, []);
}

#[test]
fn a_violation_is_seen_again_with_the_least_command() {
    let failure = find(Mutation::VoteForStaleLog).expect("it is found");
    let least = minimise(&failure);
    assert!(least.options.without.len() >= failure.options.without.len());
    let again = simulate(least.seed, &least.options).expect_err("it is seen again");
    assert_eq!(again.violation, least.violation);
    assert!(least.command().starts_with(&format!("bifro-sim --seed {} --nodes ", failure.seed)));
}

/// The number of seeds within which a mutation of the services or the broker must be detected.
const SERVICES_SEEDS: u64 = 120;

/// In a random run, a publish seldom matches one route alone. So mistakes in the routes need a script, and so do all
/// others that few seeds would show.
fn script(name: &str) -> Option<services::Script> {
    match name {
        "RouteWithoutLease"
        | "AttestWithoutCoalition"
        | "GrantWithoutVoters"
        | "ForgetRenewedHolder"
        | "ConfirmOnLeader" => Some(services::Script::BeyondACut),
        "ConfirmWithoutCoalition" => Some(services::Script::BeyondACoalition),
        "OvertakeRetries" | "ConfirmLostInsertions" => Some(services::Script::Retries),
        "HideGaps" | "RouteWhileCutOff" => Some(services::Script::TakenForDead),
        "TrustStoppedClock" => Some(services::Script::BeyondAPause),
        "RefuseInSilence" | "AcknowledgeAtDeadline" => Some(services::Script::LongSplit),
        "SubscribeAlone" => Some(services::Script::BeyondAHiccup),
        "PassFifo" | "PassSubscribe" | "RouteBeforeRetaining" => Some(services::Script::InOrder),
        "OweOneRange" | "AcknowledgeForDeadNodes" => Some(services::Script::OneOfThree),
        "GoAheadWithoutLease"
        | "AnswerUnwritten"
        | "AnswerBeforeDeletions"
        | "SendQos2Ahead"
        | "PostponeQos2Wills"
        | "OvertakeHeldPushes" => Some(services::Script::AheadOfTheDisk),
        "ConfirmStepsOfOthers" => Some(services::Script::LateSteps),
        "GiveWithoutNote" => Some(services::Script::DyingMember),
        "ConvertWithoutBody" => Some(services::Script::Upgrade),
        "AcknowledgeLostForwards" => Some(services::Script::BrokenLink),
        "TransferUnprepared" => Some(services::Script::Maintenance),
        "SkipUnledRanges" => Some(services::Script::TwoOfFive),
        "IgnoreHeldJobs" | "LeaveKeysFree" | "OvertakeFailedJobs" => Some(services::Script::WorkersInMaintenance),
        "SettleSuspects" => Some(services::Script::Workers),
        "SendWhenRead" | "DelayWithoutNote" | "SkipBegun" => Some(services::Script::Delays),
        "DropWhenFull" | "NoteRefusedMessage" => Some(services::Script::FullSessions),
        _ => None,
    }
}

/// The mutations that no seed detects.
fn missed<M: Copy + Debug>(mutations: &[M], plant: impl Fn(&mut services::Options, M)) -> Vec<M> {
    let is_found = |mutation: M| {
        let name = format!("{mutation:?}");
        let mut options = services::Options { script: script(&name), ..services::Options::new(3, 1) };
        if !matches!(&*name, "AttachBeforeWill" | "NumberInternalsAnew") {
            options.without.push(services::Kind::Endings);
        }
        plant(&mut options, mutation);
        let failure = (0..SERVICES_SEEDS).find_map(|seed| services::simulate(seed, &options).err());
        failure.inspect(|failure| eprintln!("{mutation:?}: {failure}")).is_some()
    };
    mutations.iter().copied().filter(|mutation| !is_found(*mutation)).collect()
}

#[test]
fn every_mistake_planted_in_the_services_is_found() {
    assert_eq!(missed(&ServicesMutation::ALL, |options, mutation| options.mutation = Some(mutation)), []);
}

/// Words of the check that must find a mistake, and the bound that the queue needs for that.
const fn finder(mutation: QueueMutation) -> (&'static str, Bound) {
    match mutation {
        QueueMutation::SkipFence => ("a fenced reader commits", Bound::Roomy),
        QueueMutation::CommitAtOnce => ("a commit is undone", Bound::Refuses),
        QueueMutation::CommitToTail => ("was acknowledged, and is lost", Bound::Refuses),
        QueueMutation::DropDeadLetters => ("was acknowledged, and is lost", Bound::Refuses),
        QueueMutation::LeaveChunkOpen => ("entry of a queue", Bound::Roomy),
        QueueMutation::AcknowledgeWhenFull => ("drops instead of refusing", Bound::Refuses),
        QueueMutation::IgnoreBound => ("a full partition has taken more", Bound::Refuses),
        QueueMutation::NumberByClock => ("names two entries", Bound::Roomy),
        QueueMutation::QueueWithoutNote => ("is queued a second time", Bound::Refuses),
        QueueMutation::IgnoreHeldJobs => ("a job is repeated", Bound::Roomy),
        QueueMutation::SettleSuspects => ("no worker has finished it", Bound::Roomy),
        QueueMutation::LeaveKeysFree => ("a key is with two workers", Bound::Roomy),
        QueueMutation::OvertakeFailedJobs => ("overtakes a job of its key", Bound::Roomy),
        QueueMutation::RepeatDeadLetters => ("is a dead letter a second time", Bound::Roomy),
        QueueMutation::SendWhenRead => ("comes early", Bound::Roomy),
        QueueMutation::DelayWithoutNote => ("a second time", Bound::Roomy),
        QueueMutation::SkipBegun => ("was acknowledged, and never came", Bound::Roomy),
        QueueMutation::DropWhenFull | QueueMutation::NoteRefusedMessage => ("a session lacks a message", Bound::Roomy),
    }
}

#[test]
fn every_mistake_planted_in_inboxes_queues_and_schedules_is_found_by_its_invariant() {
    let is_missed = |&mutation: &QueueMutation| {
        let ((words, bound), queue_mutation) = (finder(mutation), Some(mutation));
        let script = script(&format!("{mutation:?}"));
        let has_queue = !matches!(script, Some(services::Script::Delays | services::Script::FullSessions));
        let options = services::Options { has_queue, queue_mutation, script, ..services::Options::new(3, 1) };
        let seeds = (0..SERVICES_SEEDS).filter(|&seed| Bound::of(seed) == bound);
        let mut failures = seeds.filter_map(|seed| services::simulate(seed, &options).err());
        let found = failures.find(|failure| failure.violation.contains(words));
        found.inspect(|failure| eprintln!("{mutation:?}: {failure}")).is_none()
    };
    assert_eq!(Vec::from_iter(QueueMutation::ALL.into_iter().filter(is_missed)), []);
}

#[test]
fn every_mistake_planted_in_the_broker_is_found() {
    assert_eq!(missed(BrokerMutation::ALL, |options, mutation| options.broker_mutation = Some(mutation)), []);
}

#[test]
fn every_mistake_planted_in_the_control_plane_is_found_by_its_invariant() {
    let is_missed = |&mutation: &ControlMutation| {
        // The smaller side of a split needs two nodes to delete accounts.
        let nodes = if mutation == ControlMutation::DeleteWithoutMajority { 5 } else { 3 };
        let words = match mutation {
            ControlMutation::StampByClock => "is undone by the older",
            ControlMutation::ForgetDeletionFirst | ControlMutation::CompareKeysOnly => "the deleted record",
            ControlMutation::TakeVoidAccounts => "of a deleted tenant has come back",
            ControlMutation::AcknowledgeOneDisk => "is acknowledged on 1 disks",
            ControlMutation::TrustAfterPause => "admits clients without",
            ControlMutation::GrowAtOnce | ControlMutation::TakeLateRounds => "above the limit",
            ControlMutation::DeleteWithoutMajority | ControlMutation::ReopenWithoutMajority => "a new owner has lost",
            ControlMutation::EraseOnlyOnce => "leaves data behind",
            ControlMutation::ReadUnchosen => "has readers with the epochs",
        };
        let options = control::Options { mutation: Some(mutation), ..control::Options::new(nodes, MINUTES) };
        let mut failures = (0..50).filter_map(|seed| control::simulate(seed, &options).err());
        let found = failures.find(|failure| failure.violation.contains(words));
        found.inspect(|failure| eprintln!("{mutation:?}: {failure}")).is_none()
    };
    assert_eq!(Vec::from_iter(ControlMutation::ALL.into_iter().filter(is_missed)), []);
}
