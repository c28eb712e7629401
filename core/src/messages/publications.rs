//! Numbers the messages that a node publishes to groups, so that subscribers can detect lost ones.
//!
//! Each publication names the previous one of its node to the same group, and how long ago that
//! was. A subscriber has missed something if it has not seen that publication, although it had
//! subscribed by then ([`GapDetector`]). A network delay can cause a false alarm, but cannot hide a
//! gap. The last publications before a fault have no successor, so each interruption of a link
//! counts as a gap too ([`LinkWatch`]). The two ends of a link don't recover at the same moment, so
//! the publisher also reports a gap when it sees the subscribers again
//! ([`Publications::has_skipped`]).

#![allow(missing_docs, reason = "exported only through `internal`")]

use core::time::Duration;

use crate::api::{MemberStatus, MemberView, Start};
use crate::codec::encode;
use crate::messages::routing::PeerStatus;
use crate::types::{Map, Name, Scope, Time, hash64_seeded};

/// The bytes of a publication before its value: an empty kind and method, and six numbers.
pub const PUBLICATION_HEADER_BYTES: usize = 2 + 6 * 8;

/// The node tracks at least this many groups before it prunes those without members.
const GROUPS_MIN: usize = 16_384;

/// How many series, and how many children, a subscriber remembers. To forget them is a gap.
const SOURCES_MAX: usize = 1 << 16;

/// How long after the return of a member its groups may still be reappearing in the view.
const RETURN_DURATION: Duration = Duration::from_secs(3);

pub struct PublicationStamp {
    /// Identifies the publishing incarnation and the group, because one process can be a member of
    /// several groups.
    pub series: u64,
    pub number: u64,
    /// The number of the node's previous publication to the group; 0 if it is unknown.
    pub previous: u64,
    /// A lower bound on the time since the previous publication.
    pub pause: Duration,
    pub author: Author,
}

/// The child that published a message. All zeros if the publisher is not a child.
#[derive(Clone, Copy, Default)]
pub struct Author {
    /// Identifies the generation of the child. A collision can only add a gap.
    pub generation: u64,
    /// The stamp of the child's claim, which increases when the child moves.
    pub claimed: u64,
}

impl Author {
    pub fn of(Start { generation, claimed, .. }: &Start) -> Self {
        Self {
            generation: generation.creator().0 ^ generation.stamp().as_u64(),
            claimed: claimed.as_u64(),
        }
    }
}

impl PublicationStamp {
    pub fn read(message: &[u8]) -> Option<Self> {
        let numbers = message.get(2..PUBLICATION_HEADER_BYTES)?.as_chunks().0.first_chunk()?;
        let [series, number, previous, pause, generation, claimed] =
            numbers.map(u64::from_le_bytes);
        let author = Author { generation, claimed };
        Some(Self { series, number, previous, pause: Duration::from_micros(pause), author })
    }

    pub fn write(&self, message: &mut [u8]) {
        let pause = u64::try_from(self.pause.as_micros()).unwrap_or(u64::MAX);
        let Self { series, number, previous, author: Author { generation, claimed }, .. } = *self;
        let numbers = [series, number, previous, pause, generation, claimed].map(u64::to_le_bytes);
        message[2..PUBLICATION_HEADER_BYTES].copy_from_slice(numbers.as_flattened());
    }
}

#[derive(Debug, Default)]
pub struct Publications {
    count: u64,
    /// The number and the time of the last publication to each group.
    last: Map<(Scope, Name), (u64, Time)>,
    /// When the groups without members were last pruned, and how many groups remained.
    pruned: Option<(Time, usize)>,
}

impl Publications {
    pub fn stamp(
        &mut self,
        publisher: u64,
        author: Author,
        group: &(Scope, Name),
        now: Time,
        has_members: impl Fn(&(Scope, Name)) -> bool,
    ) -> PublicationStamp {
        if GROUPS_MIN + self.pruned.map_or(0, |(_, kept)| 2 * kept) < self.last.len() {
            self.last.retain(|group, _| has_members(group));
            self.pruned = Some((now, self.last.len()));
        }
        self.count = self.count.saturating_add(1);
        let last = self.last.insert(group.clone(), (self.count, now));
        let last = last.or(self.pruned.map(|(at, _)| (0, at)));
        let (previous, pause) =
            last.map_or((0, Duration::MAX), |(number, at)| (number, now.since(at)));
        let series = hash64_seeded(&encode(group), publisher);
        PublicationStamp { series, number: self.count, previous, pause, author }
    }

    /// Returns whether a member of `group` that appears in the view at `now` may have missed a
    /// publication, because its node was down. `link` follows that node.
    pub fn has_skipped(&self, group: &(Scope, Name), link: &LinkWatch, now: Time) -> bool {
        let Some((down_at, Some(up_at))) = link.outage else { return false };
        let last = self.last.get(group).map(|(_, at)| *at).or(self.pruned.map(|(at, _)| at));
        now.since(up_at) < RETURN_DURATION && last.is_some_and(|last| down_at <= last)
    }
}

/// Reads the stamps of the publications that one process receives.
#[derive(Debug, Default)]
pub struct GapDetector {
    /// When the subscription began.
    since: Time,
    /// The number of the last publication of each series.
    seen: Map<u64, u64>,
    /// The claim under which each child has published its last value.
    authors: Map<u64, u64>,
}

impl GapDetector {
    pub fn new(since: Time) -> Self {
        Self { since, ..Self::default() }
    }

    /// Returns whether no publication is missing before `message`, and none has overtaken it.
    pub fn follows(&mut self, message: &[u8], arrived: Time) -> bool {
        let Some(stamp) = PublicationStamp::read(message) else { return false };
        if SOURCES_MAX < self.seen.len() {
            self.seen.clear();
        }
        let is_complete = self.seen.insert(stamp.series, stamp.number) == Some(stamp.previous)
            || arrived.since(self.since) < stamp.pause;
        self.is_in_order(stamp.author) && is_complete
    }

    fn is_in_order(&mut self, Author { generation, claimed }: Author) -> bool {
        let is_full = SOURCES_MAX < self.authors.len();
        if is_full {
            self.authors.clear();
        }
        self.authors.insert(generation, claimed) <= Some(claimed) && !is_full
    }
}

/// Follows the link to one member. Each method returns whether the subscribers of this node must
/// learn of a gap: once when the link fails, and once when it works again.
#[derive(Clone, Copy, Debug, Default)]
pub struct LinkWatch {
    member: PeerStatus,
    is_leaving: bool,
    /// Whether a session with the current member has ended, and no other has begun.
    was_cut: bool,
    /// When the member last went down, and when it has returned since.
    outage: Option<(Time, Option<Time>)>,
}

impl LinkWatch {
    pub fn handle_connected(&mut self) -> bool {
        core::mem::take(&mut self.was_cut)
    }

    pub fn handle_disconnected(&mut self) -> bool {
        self.was_cut = self.member.incarnation().is_some();
        // The session with a leaving member ends after its last frame.
        self.was_cut && !self.is_leaving
    }

    /// `view` is `None` if the member was removed.
    pub fn handle_member(&mut self, now: Time, view: Option<&MemberView>) -> bool {
        let is_interrupted = view.is_some_and(|view| self.is_interrupted_by(view));
        let member = PeerStatus::of(view);
        if member.incarnation() != self.member.incarnation() {
            self.outage = None;
        }
        if member.up().is_some() {
            self.outage = self.outage.map(|(down_at, up_at)| (down_at, up_at.or(Some(now))));
        } else if !matches!(self.outage, Some((_, None))) {
            self.outage = Some((now, None));
        }
        self.member = member;
        self.is_leaving = view.is_some_and(|view| view.status == MemberStatus::Leaving);
        self.was_cut &= view.is_some();
        is_interrupted
    }

    fn is_interrupted_by(&self, view: &MemberView) -> bool {
        let Some(known) = self.member.incarnation() else { return false };
        let is_up = PeerStatus::of(Some(view)).up() == Some(known);
        if self.member.up().is_none() {
            return is_up;
        }
        // The end of the session may have reported the same fault.
        !is_up && (!self.was_cut || self.is_leaving)
    }
}
