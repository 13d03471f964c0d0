//! Who leads which range of persistent sessions, as one shard knows it, and what waits until somebody does.
//!
//! # How nothing is published past a range that changes its leader
//! A shard relies on *announcements*. Each shard of a node that leads a range tells every shard of another node whose link arrives there, back
//! over that link: "this node leads range r in term t". The announcement is made only when all live nodes have the routes of the range's sessions
//! (they have acknowledged each, see [`super::cluster`]), and it is worth as long as that link and that node. On the node itself announcements go
//! over the mesh. A shard routes a publish only while it has an announcement for every range ([`Leaderships::is_complete`]); others wait.
//!
//! A leadership that ends is told in this order. The range's shard tells all shards of its node, and waits for them; each passes it on over the
//! links that arrive there. Only then the routes leave the node's own partitions. Thus
//! - a publish that arrived here before is stored by a leader, or refused by the range's shard, which has no machine any more; the publisher
//!   hears that it failed;
//! - of a publish that arrives later the publisher's shard hears the end before the answer, since both use the same link, and takes the
//!   publish for failed: whatever is on its way to a node when an announcement of that node ends has failed ([`Completion::LeaderLost`]).
//!
//! What the node has told others of its routes it withdraws only when every shard that was told of the end has confirmed it and
//! [`LINK_LEASE`](bifro_core::timing::LINK_LEASE) has passed, by when those whose links have ended know it by themselves. Routes of a node that has died are removed when
//! all shards have dropped its announcements. So a route never goes before the announcement it belongs to.
//!
//! # How messages keep their order past it
//! A message that has failed is tried again, and what its publisher sends behind it waits for that (bifro-net's `broker/retry.rs`). That is order enough if nothing which
//! was sent *before* a failure is known is stored *after* it by another leader, or by the same in another leadership. So
//! - messages are handed to a range's shard only while its announcement counts on the shard where they are routed, and stored only while it leads: not
//!   while its routes become known. Shards here have confirmed the end of one leadership before the next begins, behind whatever they had handed over;
//! - a peer answers each announcement that it hears ([`Remote::Follows`]), and each end. What it sent before that came without knowing of it, and is refused
//!   ([`Services::is_followed_by`]), also if it has waited here for its receivers meanwhile
//!   ([`Services::leaderships_seen`]);
//! - when a shard hears that an announcement has come, has ended or counts no more since there is a newer one, all that is on its way to that node has failed, at once: also what
//!   that node will refuse for the reason above. What the shard routes from then on goes to who leads now, behind it.
//!
//! # What is asked
//! A request goes to the leader over the asker's own link and is answered over it, so both fare alike. If the announcement ends first, it is asked
//! again of the next leader: all requests may be repeated. It carries the announcement's term, and is dropped by whoever does not lead in that
//! term: so it is carried out at most once by each leader, and by the last for good. Answers and pushes carry how the asker
//! counts the announcement, and are worth something only while that announcement counts: one that was made again after a link had ended is another.
//!
//! # Connections whose range changes its leader
//! They go on: each tells the next leader which messages it has in hand ([`bifro_core::ports::Inbox::reattach`]), and is pushed the others. The
//! leader knows from its records who had an owner, and expects it for a while ([`bifro_range::limits::REATTACH_WITHIN`]); so does one that has lost
//! sight of a node which lives. A connection that has no leader for [`INBOX_ORPHANED_MAX`], or is refused, has to go; one
//! that would attach hears that the service is unavailable.

mod announcing;
mod newest;
mod ties;

use super::cluster::Announced;
use super::leading::FindTenant;
use super::message::{Asked, AskedAs, Inbox as Request, Message};
use super::ranges::Service;
use super::wire::{Remote, RemoteInbox};
use super::{RangeServices, repeat_order};
use crate::fatal::Fatal;
use crate::host::StorageCells;
use bifro_core::ids::{ConnRef, NodeIdx, RangeId, RangeIdx, ReqId, ShardId, Slot, TenantIdx};
use bifro_core::ports::{Completion, PortError, Receiver, Services, Via};
use bifro_core::time::Instant;
use bifro_core::timing::INBOX_ORPHANED_MAX;
use newest::Newest;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use ties::{Attachment, Orphaned};

/// That a node leads a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Announcement {
    term: u64,
    node: NodeIdx,
    /// By this shard's own count: a node that announces a range again in the same term, over another link, is another leader. What is asked of
    /// a leader, and what it says, carries this.
    nth: u32,
}

/// A shard of another node whose link arrives here.
type Peer = (NodeIdx, ShardId);

/// A request that is not answered. A settlement is asked of each range under the same number.
type Key = (AskedAs, RangeIdx);

/// Routes of a leadership that has ended, as the other nodes know them.
#[derive(Debug)]
struct Withdrawal {
    range: RangeIdx,
    term: u64,
    not_before: Instant,
    /// Shards of this node that have not said yet that all their peers know.
    unconfirmed: usize,
    routes: Vec<(Announced, Receiver)>,
}

/// A node that has died, if not for good.
#[derive(Debug, Default)]
struct Forgetting {
    /// Answers to come from shards that may still count on its announcements.
    unanswered: usize,
    /// The links over which it has told its routes until then.
    sessions: BTreeMap<ShardId, u32>,
}

/// Those of the announcements that are not among the others.
fn without(announcements: &[Announcement], others: &[Announcement]) -> SmallVec<[Announcement; 2]> {
    announcements.iter().filter(|announcement| !others.contains(announcement)).copied().collect()
}

/// See the module's page.
pub(super) struct Leaderships {
    /// By range.
    announcements: Vec<SmallVec<[Announcement; 2]>>,
    pub(super) newest: Newest,
    /// Announcements taken so far.
    announcements_taken: u32,
    /// Ranges that have no announced leader.
    unled: usize,
    asked: BTreeMap<Key, Request>,
    /// Connections here that have inboxes.
    attached: HashMap<Slot, Attachment>,
    /// Ranges that have no announced leader and somebody waits for, or has.
    orphaned: BTreeMap<RangeIdx, Orphaned>,
    /// Topics whose receivers are asked for once there is an announcement for every range.
    topics: Vec<(ReqId, TenantIdx, Box<str>)>,
    peers: BTreeSet<Peer>,
    /// Announcements that peers have been told and have not heard yet.
    unfollowed: BTreeMap<Peer, usize>,
    /// Counts the changes of what this node leads.
    seen: u64,
    /// Ends that peers have been told and have not confirmed.
    unconfirmed: BTreeMap<(RangeIdx, u64), BTreeSet<Peer>>,
    /// Leaderships of this shard's ranges that end, and how many shards do not know yet.
    ending: BTreeMap<RangeIdx, (u64, usize)>,
    withdrawals: Vec<Withdrawal>,
    /// When it is looked again whether replicas are where they belong.
    pub(super) place_at: Instant,
    /// Nodes that have died.
    forgetting: BTreeMap<NodeIdx, Forgetting>,
    /// For what is loaded when a leadership begins.
    pub(super) find_tenant: FindTenant,
    pub(super) fatal: Fatal,
    /// Where the node is told which ranges nobody leads; none if that is another shard's business.
    cells: Option<Arc<StorageCells>>,
}

impl Leaderships {
    /// Of so many ranges, which nobody leads yet.
    pub(super) fn new(ranges: u16, find_tenant: FindTenant, fatal: Fatal, cells: Option<Arc<StorageCells>>) -> Self {
        let leaderships = Self {
            announcements: vec![SmallVec::new(); ranges.into()],
            newest: Newest::new(ranges),
            announcements_taken: 0,
            unled: ranges.into(),
            asked: BTreeMap::new(),
            attached: HashMap::new(),
            orphaned: BTreeMap::new(),
            topics: Vec::new(),
            peers: BTreeSet::new(),
            unfollowed: BTreeMap::new(),
            seen: 0,
            unconfirmed: BTreeMap::new(),
            ending: BTreeMap::new(),
            withdrawals: Vec::new(),
            place_at: Instant::default(),
            forgetting: BTreeMap::new(),
            find_tenant,
            fatal,
            cells,
        };
        (0..ranges).for_each(|range| leaderships.tell_unled(RangeIdx(range), true));
        leaderships
    }

    fn tell_unled(&self, range: RangeIdx, is_unled: bool) {
        if let Some(cells) = &self.cells {
            cells.set_unled(RangeId::of(Service::Inbox, range), is_unled);
        }
    }

    /// Whether every range has a leader whose routes are all known here.
    pub(super) const fn is_complete(&self) -> bool {
        self.unled == 0
    }

    /// Ranges that nobody leads, as far as this shard knows.
    pub(super) const fn unled(&self) -> usize {
        self.unled
    }

    /// Whether the announcement that counts is this one.
    fn is_counted(&self, range: RangeIdx, nth: u32) -> bool {
        self.leader(range).is_some_and(|announcement| announcement.nth == nth)
    }

    /// The newest announcement counts, if it is of the newest term.
    fn leader(&self, range: RangeIdx) -> Option<Announcement> {
        let announcements = self.announcements.get(range.index())?.iter();
        announcements.filter(|announcement| !self.newest.is_past(range, announcement)).max().copied()
    }

    /// Whether a peer has heard all that it was told this node leads, and leads no more.
    pub(super) fn is_followed_by(&self, node: NodeIdx, shard: ShardId) -> bool {
        let peer = (node, shard);
        !self.unfollowed.contains_key(&peer) && !self.unconfirmed.values().any(|peers| peers.contains(&peer))
    }

    /// How often what this node leads has changed.
    pub(super) const fn seen(&self) -> u64 {
        self.seen
    }

    /// Ranges that nobody leads.
    #[cfg(feature = "simulation")]
    pub(super) fn unannounced(&self) -> impl Iterator<Item = RangeIdx> {
        (0..self.announcements.len() as u16).map(RangeIdx).filter(|range| self.leader(*range).is_none())
    }

    /// Ranges this node leads.
    fn led_here(&self) -> Vec<(RangeIdx, u64)> {
        let here = |announcements: &SmallVec<[Announcement; 2]>| {
            announcements.iter().find(|announcement| announcement.node == NodeIdx::HERE).copied()
        };
        (0..)
            .map(RangeIdx)
            .zip(&self.announcements)
            .filter_map(|(range, announcements)| Some((range, here(announcements)?.term)))
            .collect()
    }

    pub(super) fn next_timeout(&self) -> Option<Instant> {
        let ready = self.withdrawals.iter().filter(|withdrawal| withdrawal.unconfirmed == 0);
        let orphaned = self.orphaned.values().filter_map(|orphaned| orphaned.is_long_at());
        ready.map(|withdrawal| withdrawal.not_before).chain([self.place_at]).chain(orphaned).min()
    }
}

impl RangeServices {
    /// Asks a range's leader, now or as soon as there is one.
    pub(super) fn ask_leader(&mut self, now: Instant, range: RangeIdx, request: Request) {
        let Some(leaderships) = &self.leaderships else {
            return self.send_to_range(range, request);
        };
        let announcement = leaderships.leader(range);
        if announcement.is_none() && self.refuses(now, range, &request) {
            return;
        }
        // What nobody waits for is not worth keeping: a message that was not committed is pushed again.
        if let (Some(asked), Some(leaderships)) = (request.asked_as(), &mut self.leaderships) {
            leaderships.asked.insert((asked, range), request.clone());
        }
        if let Some(announcement) = announcement {
            self.send_to_leader(now, range, announcement, request);
        }
    }

    fn send_to_leader(&mut self, now: Instant, range: RangeIdx, announcement: Announcement, request: Request) {
        let Announcement { term, node, nth } = announcement;
        if node == NodeIdx::HERE {
            let asked = Asked { node, shard: self.shard, term, announcement: nth, request };
            return self.send(self.home(range), Message::Asked(Box::new(asked)));
        }
        let tenant = request.tenant();
        if let Some(message) = RemoteInbox::of(&request, self.shard, term, nth, now) {
            self.send_remote(Via::To(node), tenant, &Remote::Inbox(message));
        }
    }

    /// The request was answered, by a leader counted so. None if it is not waited for: it was answered before, it never was asked, or another leads now.
    pub(super) fn take_asked(&mut self, asked: AskedAs, range: Option<RangeIdx>, announcement: u32) -> Option<Request> {
        let leaderships = self.leaderships.as_mut()?;
        let first = (asked, range.unwrap_or(RangeIdx(0)));
        let last = (asked, range.unwrap_or(RangeIdx(u16::MAX)));
        let key = *leaderships.asked.range(first..=last).next()?.0;
        if !leaderships.is_counted(key.1, announcement) {
            return None;
        }
        leaderships.asked.remove(&key)
    }

    /// True if the topic is asked for later.
    pub(super) fn puts_off(&mut self, req: ReqId, tenant: TenantIdx, topic: &str) -> bool {
        if self.cluster().are_receivers_known() {
            return false;
        }
        let Some(leaderships) = self.leaderships.as_mut() else { return false };
        leaderships.topics.push((req, tenant, topic.into()));
        true
    }

    /// A node leads a range, in a newer term if it did before.
    fn take_announcement(&mut self, now: Instant, range: RangeIdx, node: NodeIdx, term: u64) {
        let Some(leaderships) = &mut self.leaderships else { return };
        leaderships.announcements_taken = leaderships.announcements_taken.wrapping_add(1);
        let announcement = Announcement { term, node, nth: leaderships.announcements_taken };
        self.change_announcements(now, range, |announcements| {
            announcements.retain(|earlier| earlier.node != announcement.node);
            announcements.push(announcement);
        });
    }

    /// It does not any more.
    fn end_announcement(&mut self, now: Instant, range: RangeIdx, node: NodeIdx, term: u64) {
        self.change_announcements(now, range, |announcements| {
            announcements.retain(|announcement| (announcement.node, announcement.term) != (node, term))
        });
    }

    /// Changes the announcements of a range; whoever counted on a leader that is none any more hears it.
    fn change_announcements(
        &mut self,
        now: Instant,
        range: RangeIdx,
        change: impl FnOnce(&mut SmallVec<[Announcement; 2]>),
    ) {
        let Some(leaderships) = &mut self.leaderships else { return };
        let before = leaderships.leader(range);
        let Some(announcements) = leaderships.announcements.get_mut(range.0 as usize) else { return };
        let earlier = announcements.clone();
        change(announcements);
        let (gone, come) = (without(&earlier, announcements), without(announcements, &earlier));
        leaderships.newest.hear(range, &come);
        let after = leaderships.leader(range);
        leaderships.unled = leaderships.unled + usize::from(before.is_some() && after.is_none())
            - usize::from(before.is_none() && after.is_some());
        if before.is_some() != after.is_some() {
            leaderships.tell_unled(range, after.is_none());
        }
        leaderships.seen += u64::from(gone.iter().chain(&come).any(|announcement| announcement.node == NodeIdx::HERE));
        let overtaken = before.filter(|before| after != Some(*before));
        // What is for inboxes here is handed to them only while they are led here: of what was sent before they were nothing is on its way.
        let come = come.into_iter().filter(|announcement| announcement.node != NodeIdx::HERE);
        let lost: BTreeSet<_> =
            gone.into_iter().chain(come).chain(overtaken).map(|announcement| announcement.node).collect();
        for node in lost {
            self.complete(Completion::LeaderLost { node });
        }
        if before == after {
            return;
        }
        if let Some(leaderships) = &mut self.leaderships {
            match after {
                Some(_) => leaderships.orphaned.remove(&range),
                None => leaderships.orphaned.insert(range, Orphaned::Since(now)),
            };
        }
        if let Some(announcement) = after {
            self.ask_again_of(now, range, announcement);
        }
        self.move_inboxes(range, after.is_some());
    }

    fn ask_again_of(&mut self, now: Instant, range: RangeIdx, announcement: Announcement) {
        let Some(leaderships) = &self.leaderships else { return };
        let open = leaderships.asked.iter().filter(|((_, of), _)| *of == range);
        for request in open.map(|(_, request)| request.clone()).collect::<Vec<_>>() {
            self.send_to_leader(now, range, announcement, request);
        }
    }

    /// Asks for topics that were put off, if they need not be any more. False: there are none.
    pub(super) fn go_on_matching(&mut self) -> bool {
        let has_topics = self.leaderships.as_ref().is_some_and(|leaderships| !leaderships.topics.is_empty());
        if !has_topics || !self.cluster().are_receivers_known() {
            return false;
        }
        let topics = self.leaderships.as_mut().map(|leaderships| std::mem::take(&mut leaderships.topics));
        for (req, tenant, topic) in topics.into_iter().flatten() {
            self.ask_partition(req, tenant, &topic);
        }
        true
    }
}
