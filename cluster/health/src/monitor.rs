//! The state machine: its inputs, its rounds, and the exchange of reports.

use crate::case::Case;
use crate::diagnosis::{self, Baseline};
use crate::limits::{ALONE_AFTER, FRESH_ROUNDS, OPINIONS, PAUSES_MAX, ROUND_MIN, SILENT_ROUNDS, UNLED_ROUNDS};
use crate::message::{Complaint, Message, Opinion, Process, Pulse, Report};
use crate::probes::{Evidence, Probes};
use crate::roster::Roster;
use crate::spare::is_spare;
use crate::stalls::Stalls;
use crate::verdict::{Cause, Verdict, Verdicts};
use crate::vitals::{History, Vitals};
use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;
use bifro_core::ids::NodeId;
use bifro_core::nodes::State;
use bifro_core::pause::Pause;
use bifro_core::rng::Prng;
use bifro_core::roles::Roles;
use bifro_core::time::Instant;
use bifro_core::timing::PAUSE_MIN;
use bifro_swim::{Announcement, Member, Status};
use core::net::SocketAddr;
use core::time::Duration;
use litemap::LiteMap;

/// The settings of a [`Monitor`].
#[derive(Clone, Copy, Debug)]
pub struct Config {
    round: Duration,
    eviction_grace: Duration,
    is_first: bool,
}

impl Config {
    /// Follows the timings of SWIM. A node that `is_first` expects no other nodes, and works from its start.
    pub fn new(swim: &bifro_swim::Config, is_first: bool) -> Self {
        Self { round: swim.probe_interval.max(ROUND_MIN), eviction_grace: swim.eviction_grace, is_first }
    }
}

/// An action for the driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Send a probe with this time to the port of each shard of the node. See [`Monitor::handle_answer`].
    Probe(Announcement, Instant),
    /// Send a link probe with this time for each `n` below the count: from shard `n` of this node to shard `n` of the
    /// other, each modulo its number of shards. See [`Monitor::handle_link_answer`].
    ProbeLinks(Announcement, u16, Instant),
    /// Send a message to the monitor at this address.
    Send(SocketAddr, Message),
    /// Tell this node that the network of the sender is full. See [`Monitor::handle_full_network`].
    ReportFullNetwork(Announcement),
}

/// A running node that this one probes.
#[derive(Debug)]
struct Neighbour {
    probes: Probes,
    /// Only while the links of this node are in doubt.
    link_probes: Option<Probes>,
    pulse: Pulse,
    /// Rounds since its last message.
    unheard_rounds: u32,
    /// Until then, its full network explains a delay.
    full_until: Instant,
}

impl Neighbour {
    /// Begins a round. `own_shards` is given if link probes are needed.
    fn probe(&mut self, now: Instant, node: &Announcement, own_shards: Option<u16>, effects: &mut VecDeque<Effect>) {
        self.probes.begin_round(now);
        effects.push_back(Effect::Probe(node.clone(), now));
        let Some(links) = own_shards.map(|own| own.max(node.shards)) else { return self.link_probes = None };
        self.link_probes.get_or_insert_with(|| Probes::new(links)).begin_round(now);
        effects.push_back(Effect::ProbeLinks(node.clone(), links, now));
    }

    fn fails_link_probes(&self) -> bool {
        self.link_probes.as_ref().is_some_and(|probes| probes.silence().1 >= SILENT_ROUNDS)
    }

    fn passes_link_probes(&self) -> bool {
        self.link_probes.as_ref().is_some_and(Probes::are_answered)
    }
}

/// One node's part in judging the health of all. After each input, execute the effects from [`Self::poll_effect`], and
/// read [`Self::verdicts`]. Pass received answers before a timeout. `now` must be monotonic.
#[derive(Debug)]
pub struct Monitor {
    config: Config,
    me: Member,
    rng: Prng,
    round_at: Instant,
    roster: Roster,
    neighbours: LiteMap<Process, Neighbour>,
    /// For this node, and for those that it probes or has probed until their death.
    cases: LiteMap<Process, Case>,
    history: History,
    /// The recent pauses of this process.
    pauses: Stalls,
    /// Rounds for which some range has had no leader, since a node last stopped or began to work.
    unled_rounds: u32,
    /// When each node was last seen working.
    worked_at: LiteMap<NodeId, Instant>,
    verdicts: Verdicts,
    effects: VecDeque<Effect>,
}

impl Monitor {
    /// The monitor of a process that knows no other node yet.
    pub fn new(config: Config, me: Announcement, rng: Prng, now: Instant) -> Self {
        let mut roster = Roster::default();
        let report = Report { author: me.nonce, version: 1, has_joined: config.is_first, ..Report::default() };
        roster.reports.insert(me.nonce, report);
        let mut monitor = Self {
            config,
            me: Member { announcement: me, status: Status::Alive, since: now, evicted: false },
            rng,
            round_at: now + config.round,
            roster,
            neighbours: LiteMap::new(),
            cases: LiteMap::new(),
            history: History::default(),
            pauses: Stalls::default(),
            unled_rounds: 0,
            worked_at: LiteMap::new(),
            verdicts: Verdicts::default(),
            effects: VecDeque::new(),
        };
        monitor.set_members(now, []);
        monitor
    }

    /// The current verdicts.
    pub const fn verdicts(&self) -> &Verdicts {
        &self.verdicts
    }

    /// Whether this node finds a fault of its own at the moment.
    pub fn has_own_fault(&self) -> bool {
        self.history.last.is_shard_stalled
            || self.roster.reports[&self.process()].own.is_some_and(|complaint| complaint.is_current)
    }

    /// The next effect, in order.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// When [`Self::handle_timeout`] is due.
    pub const fn next_timeout(&self) -> Instant {
        self.round_at
    }

    /// Takes SWIM's table of the other members, after each change.
    pub fn set_members<'a>(&mut self, now: Instant, members: impl IntoIterator<Item = &'a Member>) {
        let members = members.into_iter().filter(|member| member.status != Status::Removed).cloned();
        let members = members.chain([self.me.clone()]).map(|member| (member.announcement.nonce, member));
        let members: LiteMap<Process, Member> = members.collect();
        let has_died = |node: &Process| members.get(node).is_some_and(|member| member.status == Status::Dead);
        for node in self.neighbours.keys().copied().filter(has_died).collect::<Vec<_>>() {
            // If the others do not answer well either, the fault is probably here.
            if self.baseline(&self.evidence(), node).is_some_and(Baseline::is_calm) {
                self.cases.entry(node).or_default().note_death(now);
            }
        }
        let before = core::mem::replace(&mut self.roster.members, members);
        let is_new = |node: &Process| before.get(node).is_none_or(|member| !member.status.is_present());
        for node in self.peers().filter(is_new).collect::<Vec<_>>() {
            // A newcomer must not overlook a member, and a member must not wait for a newcomer.
            let has_joined = !self.roster.has_joined(self.process());
            self.roster.reports.entry(node).or_insert(Report { author: node, has_joined, ..Report::default() });
            self.cases.entry(node).and_modify(|case| case.note_return(now));
            if before.contains_key(&node) {
                // Until the review, it must not count as working: its absence is what has made the ranges fragile.
                let verdict = Verdict { state: State::ShutOut, ..Verdict::default() };
                self.verdicts.0.insert(self.roster.members[&node].announcement.id, verdict);
            }
            self.send(node, self.process());
        }
        let ids: BTreeSet<NodeId> = self.roster.members.values().map(|member| member.announcement.id).collect();
        self.worked_at.retain(|id, _| ids.contains(id));
        self.review(now);
    }

    /// A shard of the process with this nonce has answered the probe that was sent at `sent_at`.
    pub fn handle_answer(&mut self, now: Instant, nonce: u64, shard: u16, sent_at: Instant) {
        if self.neighbours.get_mut(&nonce).is_some_and(|node| node.probes.handle_answer(now, shard, sent_at)) {
            self.review(now);
        }
    }

    /// The same for link probe number `link`.
    pub fn handle_link_answer(&mut self, now: Instant, nonce: u64, link: u16, sent_at: Instant) {
        let probes = self.neighbours.get_mut(&nonce).and_then(|node| node.link_probes.as_mut());
        if probes.is_some_and(|probes| probes.handle_answer(now, link, sent_at)) {
            self.review(now);
        }
    }

    /// Handles a message from another monitor.
    pub fn handle_message(&mut self, now: Instant, message: Message) {
        let Message { from, pulse, report, wants_report } = message;
        if let Some(neighbour) = self.neighbours.get_mut(&from) {
            (neighbour.pulse, neighbour.unheard_rounds) = (pulse, 0);
        }
        let author = report.author;
        if self.roster.reports.get(&author).is_none_or(|known| known.version < report.version) {
            self.roster.reports.insert(author, report);
            // The author may be unable to reach some nodes.
            for to in self.neighbours.keys().copied().filter(|&to| to != from && to != author).collect::<Vec<_>>() {
                self.send(to, author);
            }
            self.review(now);
        }
        if wants_report {
            self.send(from, self.process());
        }
    }

    /// The process with this nonce has reported that its traffic fills its network.
    pub fn handle_full_network(&mut self, now: Instant, nonce: u64) {
        if let Some(neighbour) = self.neighbours.get_mut(&nonce) {
            neighbour.full_until = now + self.config.round * SILENT_ROUNDS;
        }
    }

    /// This process has stood still.
    pub fn handle_pause(&mut self, now: Instant, pause: Pause) {
        if pause.at_most >= PAUSE_MIN {
            self.pauses.add_round(true);
            self.review(now);
        }
    }

    /// Ends a round, and begins the next.
    pub fn handle_timeout(&mut self, now: Instant, vitals: Vitals) {
        // A CPU quota pauses a node at a fixed period. Probes with a fixed period could always miss the pauses.
        self.round_at = now + self.config.round * (90 + self.rng.below(21) as u32) / 100;
        self.unled_rounds = if vitals.has_unled_ranges { self.unled_rounds.saturating_add(1) } else { 0 };
        let working_peers = self.peers().filter(|&node| self.state(node).works()).count();
        self.history.add(vitals, working_peers as u64, self.config.round);
        self.pauses.add_round(false);
        self.diagnose(now);
        let own_shards = self.shards_in_doubt();
        for (node, neighbour) in &mut self.neighbours {
            neighbour.unheard_rounds = neighbour.unheard_rounds.saturating_add(1);
            neighbour.probe(now, &self.roster.members[node].announcement, own_shards, &mut self.effects);
        }
        self.roster.reports.retain(|node, _| self.roster.members.contains_key(node));
        self.review(now);
        self.repeat_reports();
    }

    const fn process(&self) -> Process {
        self.me.announcement.nonce
    }

    /// The other running nodes.
    fn peers(&self) -> impl Iterator<Item = Process> {
        self.roster.running().map(|node| node.nonce).filter(|&node| node != self.process())
    }

    fn state(&self, node: Process) -> State {
        self.verdicts.of(self.roster.members[&node].announcement.id).state
    }

    /// The number of this node's shards, if their links must pass link probes.
    fn shards_in_doubt(&self) -> Option<u16> {
        let me = self.process();
        let is_in_doubt = !self.roster.has_joined(me) || self.roster.own_cause(me) == Some(Cause::BrokenLinks);
        is_in_doubt.then_some(self.me.announcement.shards)
    }

    fn evidence(&self) -> LiteMap<Process, Evidence> {
        self.neighbours.iter().map(|(&node, neighbour)| (node, neighbour.probes.evidence(self.config.round))).collect()
    }

    fn baseline(&self, evidence: &LiteMap<Process, Evidence>, without: Process) -> Option<Baseline> {
        let others = evidence.iter().filter(|&(&node, _)| node != without && self.state(node).works());
        Baseline::of(others.map(|(_, evidence)| *evidence), self.config.round)
    }

    /// Adds the findings of this round to the cases.
    fn diagnose(&mut self, now: Instant) {
        let evidence = self.evidence();
        if diagnosis::is_own_network_full(&self.history, evidence.values().copied()) {
            let neighbours = self.neighbours.keys().map(|node| self.roster.members[node].announcement.clone());
            self.effects.extend(neighbours.map(Effect::ReportFullNetwork));
        }
        let of_neighbour = |(&node, neighbour): (&Process, &Neighbour)| {
            if !self.roster.has_joined(node) {
                return (node, diagnosis::of_newcomer(evidence[&node], neighbour.pulse));
            }
            if self.judges_alone(node) && neighbour.unheard_rounds <= FRESH_ROUNDS {
                return (node, diagnosis::of_only_peer(evidence[&node], neighbour.pulse));
            }
            let is_suspected = self.roster.members[&node].status == Status::Suspect;
            let compare = |others| diagnosis::of_member(evidence[&node], neighbour.pulse, is_suspected, others);
            let is_excused = |cause: &Cause| now < neighbour.full_until && matches!(cause, Cause::SlowShards(_));
            (node, self.baseline(&evidence, node).and_then(compare).filter(|cause| !is_excused(cause)))
        };
        let pulses = || self.neighbours.values().map(|other| other.pulse);
        let others = self.baseline(&evidence, self.process());
        let may_be_overload = !others.is_some_and(Baseline::has_time_to_spare);
        let failed_links = self.neighbours.values().filter(|other| other.fails_link_probes()).count();
        let own = others
            .and_then(|others| diagnosis::of_own_shards(&self.history, others))
            .or_else(|| self.unreachable_port(&evidence).map(Cause::CannotReach))
            .or_else(|| (failed_links > self.neighbours.len() / 2).then_some(Cause::BrokenLinks))
            .or_else(|| diagnosis::of_own_links(&self.history, pulses()).filter(|_| !may_be_overload))
            .or_else(|| diagnosis::of_own_disk(&self.history, pulses()))
            .or_else(|| diagnosis::of_own_quota(&self.history, pulses()));
        let findings: Vec<_> = self.neighbours.iter().map(of_neighbour).chain([(self.process(), own)]).collect();
        for (node, finding) in findings {
            let state = self.state(node);
            self.cases.entry(node).or_default().update(now, finding, state);
        }
    }

    /// The only witness may be the sick one. That does no harm if one of the two has the replicas: that node is never
    /// shut out, and the other can serve nobody without it.
    fn judges_alone(&self, node: Process) -> bool {
        let has_replicas = |node| self.roster.members[&node].announcement.duties.roles.has(Roles::INBOX);
        self.roster.witnesses(node).eq([self.process()]) && (has_replicas(node) || has_replicas(self.process()))
    }

    /// One of the ports, if this node cannot reach most of its neighbours. A member blames itself only if other nodes
    /// reach them.
    fn unreachable_port(&self, evidence: &LiteMap<Process, Evidence>) -> Option<u16> {
        let is_blamed =
            |node| !self.roster.has_joined(self.process()) || evidence.len() > 1 && self.answers_others(node);
        let unreachable = evidence.iter().filter(|&(node, evidence)| {
            let is_heard = self.neighbours[node].unheard_rounds <= FRESH_ROUNDS;
            // On a network that loses packets, a long silence can be chance.
            evidence.silent_rounds >= SILENT_ROUNDS && evidence.gaps <= 1 && is_heard && is_blamed(*node)
        });
        let (node, first) = unreachable.clone().next()?;
        let port = self.roster.members[node].announcement.address.port().saturating_add(1 + first.silent_shard);
        (unreachable.count() > evidence.len() / 2).then_some(port)
    }

    fn answers_others(&self, node: Process) -> bool {
        self.roster.opinions(node).any(|opinion| opinion.answers)
    }

    /// Brings all that follows from the members, the reports and the cases up to date.
    fn review(&mut self, now: Instant) {
        self.choose_neighbours(now);
        let joins = !self.roster.has_joined(self.process()) && self.may_join(now);
        if joins {
            self.cases.remove(&self.process());
        }
        let report = self.report(joins);
        if report != self.roster.reports[&report.author] {
            self.roster.reports.insert(report.author, Report { version: report.version + 1, ..report });
            self.peers().collect::<Vec<_>>().into_iter().for_each(|to| self.send(to, self.process()));
            // If this node has just joined, it is a witness now.
            self.choose_neighbours(now);
        }
        self.decide(now);
    }

    /// The neighbours are this node's witnesses, and the nodes of which it is a witness.
    fn choose_neighbours(&mut self, now: Instant) {
        self.roster.choose_witnesses();
        let (me, roster, own_shards) = (self.process(), &self.roster, self.shards_in_doubt());
        let is_witness = |witness, of| roster.witnesses(of).any(|node| node == witness);
        let wanted: Vec<_> = self.peers().filter(|&node| is_witness(me, node) || is_witness(node, me)).collect();
        self.neighbours.retain(|node, _| wanted.contains(node));
        let may_return = |member: &Member| member.status == Status::Dead && !member.evicted;
        self.cases
            .retain(|node, _| *node == me || wanted.contains(node) || roster.members.get(node).is_some_and(may_return));
        for node in wanted {
            self.neighbours.entry(node).or_insert_with(|| {
                let node = &roster.members[&node].announcement;
                let probes = Probes::new(node.shards);
                let mut neighbour = Neighbour {
                    probes,
                    link_probes: None,
                    pulse: Pulse::default(),
                    unheard_rounds: 0,
                    full_until: now,
                };
                neighbour.probe(now, node, own_shards, &mut self.effects);
                neighbour
            });
        }
    }

    /// What this node has to say now, with the version of its last report.
    fn report(&self, joins: bool) -> Report {
        let me = self.process();
        let known: BTreeSet<_> = self.neighbours.keys().chain(self.cases.keys()).filter(|&&node| node != me).collect();
        let opinion = |&of: &Process| Opinion { of, answers: self.reaches(of), complaint: self.complaint(of) };
        let mut opinions: Vec<_> = known.into_iter().map(opinion).collect();
        bifro_core::sort::by_key(&mut opinions, |opinion| (!self.roster.has_joined(opinion.of), !opinion.answers));
        if self.admits_pauses() {
            opinions.insert(0, Opinion { of: me, answers: false, complaint: None });
        }
        opinions.truncate(OPINIONS);
        Report {
            author: me,
            version: self.roster.reports[&me].version,
            has_joined: self.roster.has_joined(me) || joins,
            has_fragile_ranges: self.history.last.has_fragile_ranges,
            lacks_leaders: self.unled_rounds >= UNLED_ROUNDS,
            own: self.complaint(me),
            opinions,
        }
    }

    /// An admission lasts as long as the complaints that it explains.
    fn admits_pauses(&self) -> bool {
        let me = self.process();
        let is_blamed = self.roster.opinions(me).any(|opinion| opinion.complaint.is_some_and(Complaint::fits_pauses));
        (self.pauses.any() || is_blamed && self.roster.admits_pauses(me)) && self.pauses.count() <= PAUSES_MAX
    }

    fn reaches(&self, node: Process) -> bool {
        self.neighbours.get(&node).is_some_and(|neighbour| neighbour.probes.are_answered())
    }

    fn complaint(&self, node: Process) -> Option<Complaint> {
        let (cause, is_current) = self.cases.get(&node)?.cause()?;
        let (member, is_total) = (&self.roster.members[&node], is_current && cause.is_total());
        let shuts_out = cause.state() == State::ShutOut && is_spare(&self.roster, &self.verdicts, member, is_total);
        Some(Complaint { shuts_out, is_current, cause })
    }

    /// Whether the ports work in both directions with half of the witnesses. Relays can reach the others.
    fn may_join(&self, now: Instant) -> bool {
        let (me, roster) = (self.process(), &self.roster);
        let (witnesses, has_waited) = (roster.witnesses(me), now.since(self.me.since) >= ALONE_AFTER);
        let works = |&witness: &Process| {
            let opinion = roster.reports.get(&witness).and_then(|report| report.opinion(me));
            let is_welcome = opinion.is_some_and(|opinion| opinion.answers && opinion.complaint.is_none());
            // A witness that nobody reaches must not keep a majority from joining.
            let is_sick = || has_waited && roster.running().count() > 2 && !self.answers_others(witness);
            let has_links = self.reaches(witness) && self.neighbours[&witness].passes_link_probes();
            is_welcome && (has_links || is_sick())
        };
        let has_broken_links =
            |node| !roster.has_joined(node) && roster.verdict(node).cause == Some(Cause::BrokenLinks);
        match witnesses.clone().count() {
            0 => has_waited,
            // If the links of another newcomer fail too, the fault is probably that of the only member.
            1 if roster.running().count() > 2 && has_broken_links(me) && self.peers().any(has_broken_links) => true,
            count => 2 * witnesses.filter(works).count() >= count,
        }
    }

    fn decide(&mut self, now: Instant) {
        let before = core::mem::take(&mut self.verdicts);
        for node in self.roster.running() {
            let mut verdict = self.roster.verdict(node.nonce);
            if verdict.state.works() {
                self.worked_at.insert(node.id, now);
            }
            if verdict.state.works() != before.of(node.id).state.works() {
                self.unled_rounds = 0;
            }
            let worked_at = self.worked_at.get(&node.id);
            verdict.is_new = worked_at.is_none();
            verdict.is_evicted = worked_at.is_some_and(|&at| now.since(at) > self.config.eviction_grace);
            if verdict.state != State::Well {
                self.verdicts.0.insert(node.id, verdict);
            }
        }
    }

    /// Makes up for lost messages. A node that learns something new passes it on, so a few repetitions reach all.
    fn repeat_reports(&mut self) {
        let peers: Vec<_> = self.peers().collect();
        for &to in &peers {
            if self.neighbours.contains_key(&to) || !self.roster.has_report(to) {
                self.send(to, self.process());
            }
        }
        if peers.len() > 1 {
            let [to, author] = [(); 2].map(|()| peers[self.rng.below(peers.len() as u64) as usize]);
            self.send(to, if to == author { self.process() } else { author });
        }
    }

    /// Sends the report of `author`, if it is known.
    fn send(&mut self, to: Process, author: Process) {
        let Some(member) = self.roster.members.get(&to).filter(|_| self.roster.has_report(author)) else { return };
        let (report, wants_report) = (self.roster.reports[&author].clone(), !self.roster.has_report(to));
        let message = Message { from: self.process(), pulse: self.history.pulse, report, wants_report };
        self.effects.push_back(Effect::Send(member.announcement.address, message));
    }
}
