//! MQTT clients that read the queue instead of the readers. All between them and the partitions is the code that ships.

use super::super::cluster::Simulation;
use super::super::connections::ClientKey;
use super::super::invariants::jobs::{DELIVERIES_MAX, Jobs, Nature};
use super::super::links::Place;
use super::super::maintenance::move_a_leader;
use super::super::messages::{ConnId, JOBS, Login, Mark, ToClient, ToServer};
use super::super::scripts::STABILISATION;
use super::{NAME, QueueEvent};
use crate::options::{around, pick, within};
use bifro_broker::AdminCommand;
use bifro_core::admin::Reply;
use bifro_core::jobs::{Consumer, JobCatalog, JobTerms};
use bifro_core::tenant::DEFAULT_TENANT;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const WORKERS: usize = 4;

const TERMS: JobTerms = JobTerms {
    ack_timeout: Duration::from_secs(1),
    deliveries_max: DELIVERIES_MAX,
    retry_delay: Duration::from_millis(10),
    window: 16,
    is_paced: true,
    keeps_order: true,
};

/// Mean interval between a worker's attempts to connect.
const PACE: Duration = Duration::from_millis(100);

/// The jobs that are published while leaders move.
const CALM_JOBS: u32 = 400;

/// The jobs of a backlog, on three topics.
const BACKLOG_JOBS: u32 = 240;
/// One of so many ends every worker that gets it.
const CRASH_ONE_IN: u32 = 9;
/// It leaves no time for a pause of seconds after each crash.
const BACKLOG_DRAINED_WITHIN: Duration = Duration::from_secs(12);

#[derive(Debug, Default)]
pub(super) struct Workers {
    conns: [Option<ConnId>; WORKERS],
    /// The processes and shards that have the catalog.
    informed: BTreeSet<(u64, u16)>,
    pub(super) jobs: Jobs,
}

impl Simulation {
    fn workers(&mut self) -> &mut Workers {
        self.queues.workers.as_mut().expect("the script has added them")
    }

    /// Call it before the first event.
    pub(crate) fn add_workers(&mut self, is_calm: bool) {
        self.queues.workers.insert(Workers::default()).jobs.is_calm = is_calm;
        (0..WORKERS).for_each(|index| self.schedule(STABILISATION, QueueEvent::Worker(index)));
    }

    pub(super) fn install_catalog(&mut self, place: Place) {
        if self.queues.workers.as_mut().is_some_and(|workers| workers.informed.insert((place.boot, place.shard))) {
            let queues = [(DEFAULT_TENANT.into(), [(NAME.into(), Consumer::Workers(TERMS, Vec::new()))].into())].into();
            let catalog = Arc::new(JobCatalog { queues, ..JobCatalog::default() });
            self.command(place, AdminCommand::JobCatalog(catalog, Reply::new(drop)));
        }
    }

    pub(super) fn worker_acts(&mut self, index: usize) {
        let pause = around(&mut self.queues.rng, PACE);
        self.schedule(pause, QueueEvent::Worker(index));
        if self.workers().conns[index].is_some() {
            return;
        }
        let key = ClientKey::Worker(index);
        let conn = if self.workers().jobs.is_calm { self.connect_to(index % 2, key) } else { self.connect(key) };
        self.workers().conns[index] = conn;
        if let Some(conn) = conn {
            let receive_max = pick(&mut self.queues.rng, &[Some(1), Some(3), None]);
            self.send_to_server(conn, ToServer::Connect(Login { receive_max, ..Login::transient(conn) }));
        }
    }

    pub(crate) fn worker_receives(&mut self, index: usize, conn: ConnId, what: &ToClient) {
        match *what {
            ToClient::Accepted { .. } => self.send_to_server(conn, ToServer::Subscribe(JOBS)),
            ToClient::Message { mark, packet_id } => {
                self.workers().jobs.received(conn, mark);
                // Only a long job outlasts a planned change of leader.
                let longest = Duration::from_millis(if self.workers().jobs.is_calm { 100 } else { 10 });
                let work = within(&mut self.queues.rng, longest);
                self.schedule(work, QueueEvent::Worked { index, conn, mark, packet_id });
            }
            ToClient::Subscribed(_, false) | ToClient::Closed => self.worker_ends(index, conn),
            _ => {}
        }
    }

    fn worker_ends(&mut self, index: usize, conn: ConnId) {
        self.workers().conns[index] = None;
        self.send_to_server(conn, ToServer::Broken);
    }

    pub(super) fn worker_finishes(&mut self, index: usize, conn: ConnId, mark: Mark, packet_id: u16) {
        let Workers { conns, jobs, .. } = self.workers();
        if conns[index] != Some(conn) {
            return;
        }
        jobs.answered(mark);
        match jobs.nature(mark) {
            Nature::Good => self.send_to_server(conn, ToServer::Acknowledge { packet_id, once: false }),
            Nature::Refused => self.send_to_server(conn, ToServer::Refuse { packet_id }),
            Nature::Crashes => self.worker_ends(index, conn),
            Nature::Unanswered => {}
        }
    }

    /// A long backlog has few keys, so a job that ends its workers holds up many others.
    pub(crate) fn crashes_do_not_stall_a_backlog(&mut self) {
        let publisher = self.log_in(0, Login::transient(ConnId(u64::MAX)));
        let jobs = &self.queues.workers.as_ref().expect("the script has added them").jobs;
        let mut candidates = (0..).map(|seq| Mark { publisher: 0, topic: seq % 3, seq, once: false });
        let marks = Vec::from_iter((1..=BACKLOG_JOBS).map(|nth| {
            let nature = if nth.is_multiple_of(CRASH_ONE_IN) { Nature::Crashes } else { Nature::Good };
            candidates.find(|mark| jobs.nature(*mark) == nature).expect("every nature comes again")
        }));
        let began = self.now();
        for &mark in &marks {
            self.send_to_server(publisher, ToServer::Publish(mark));
            self.run_for(Duration::from_micros(500));
        }
        while let Some(left) = self.workers().jobs.missing(marks.iter().copied()) {
            assert!(self.now().since(began) < BACKLOG_DRAINED_WITHIN, "{left} after {BACKLOG_DRAINED_WITHIN:?}");
            self.run_for(PACE);
        }
        self.world.report.acknowledged += u64::from(BACKLOG_JOBS);
    }

    /// Leaders move all the time, and the node without workers `restarts`.
    pub(crate) fn workers_notice_no_maintenance(&mut self, restarts: bool) {
        let publisher = self.log_in(0, Login::transient(ConnId(u64::MAX)));
        self.run_for(STABILISATION);
        let marks = (0..CALM_JOBS).map(|seq| Mark { publisher: 0, topic: seq % 4, seq, once: false });
        for mark in marks.clone() {
            if mark.seq % 5 == 0 {
                move_a_leader(self);
            }
            if restarts && mark.seq == CALM_JOBS / 4 {
                self.heals_at = self.now() + STABILISATION;
                self.stop(2);
            }
            if restarts && mark.seq == 2 * CALM_JOBS / 3 {
                self.start(2);
            }
            self.send_to_server(publisher, ToServer::Publish(mark));
            let pause = within(&mut self.queues.rng, Duration::from_millis(60));
            self.run_for(pause);
        }
        self.run_for(4 * STABILISATION);
        assert_eq!(self.left_in_queue().or(self.workers().jobs.missing(marks)), None);
        self.world.report.acknowledged += u64::from(CALM_JOBS);
    }
}
