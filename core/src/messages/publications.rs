//! Numbers the messages that a node publishes to groups, so that subscribers can detect lost ones.

#![allow(missing_docs, reason = "exported only through `internal`")]

use core::time::Duration;

use crate::api::Start;
use crate::types::{Map, Name, Scope, Time};

/// The bytes of a publication before its value: an empty kind and method, and six numbers.
pub const PUBLICATION_HEADER_BYTES: usize = 2 + 6 * 8;

/// The node tracks at least this many groups before it prunes those without members.
const GROUPS_MIN: usize = 16_384;

pub struct PublicationStamp {
    /// The key of the publishing node's incarnation.
    pub publisher: u64,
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
        let [publisher, number, previous, pause, generation, claimed] =
            numbers.map(u64::from_le_bytes);
        let author = Author { generation, claimed };
        Some(Self { publisher, number, previous, pause: Duration::from_micros(pause), author })
    }

    pub fn write(&self, message: &mut [u8]) {
        let pause = u64::try_from(self.pause.as_micros()).unwrap_or(u64::MAX);
        let Self { publisher, number, previous, author: Author { generation, claimed }, .. } =
            *self;
        let numbers =
            [publisher, number, previous, pause, generation, claimed].map(u64::to_le_bytes);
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
        PublicationStamp { publisher, number: self.count, previous, pause, author }
    }
}
