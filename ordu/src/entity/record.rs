//! The content of an entity's record, and the calls that it remembers.

use ordu_core::limits::PAYLOAD_BYTES_MAX;
use ordu_core::{Blob, Name, WallTime, wire};
use serde::{Deserialize, Serialize};

use crate::node::call_ids::CallId;
use crate::process::durable::DurableTimer;
use crate::store::Record;

/// The first byte of each record.
const FORMAT: u8 = 1;

/// The limit for the state and the timers together.
pub(super) const ENTITY_BYTES_MAX: usize = 2 << 20;

/// How many calling nodes an entity remembers, and for how long after their last call.
const CALLERS_MAX: usize = 32;
const CALLER_WINDOW_MS: u64 = 10 * 60_000;

/// How many unacknowledged calls of one node an entity remembers.
const CALLS_MAX: usize = 1_024;

/// How many idempotency keys an entity remembers, and for how long.
const IDS_MAX: usize = 128;
const ID_WINDOW_MS: u64 = 24 * 3_600_000;

#[derive(Default, Deserialize)]
pub(super) struct Stored {
    /// `None` if the entity is deleted, or has never existed.
    pub(super) state: Option<Blob>,
    pub(super) timers: Vec<DurableTimer>,
    pub(super) calls: RecentCalls,
}

impl Stored {
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, String> {
        let rest = bytes.strip_prefix(&[FORMAT]).ok_or("it has an unknown format; upgrade Ordu")?;
        wire::decode_state(rest).map_err(|error| error.to_string())
    }

    pub(super) fn encode(
        state: Option<&Blob>,
        timers: &[DurableTimer],
        calls: &RecentCalls,
    ) -> Record {
        let timer = timers.iter().map(|timer| timer.due).min();
        Record {
            bytes: wire::encode(&(FORMAT, state, timers, calls)).into(),
            due: if state.is_some() { timer } else { calls.expiry() },
            is_listed: state.is_some(),
        }
    }
}

/// Returns the record that a shard keeps for itself.
pub(crate) fn encode_floor(floor: u64) -> Record {
    Stored::encode(None, &[], &RecentCalls::with_floor(floor))
}

pub(crate) fn decode_floor(bytes: &[u8]) -> Result<u64, String> {
    Ok(Stored::decode(bytes)?.calls.ceiling())
}

/// The calls that have taken effect. To forget a call raises a floor, below which the entity
/// refuses all calls. So the clock decides only how long a call can be repeated.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct RecentCalls {
    /// Applies to the nodes that `callers` lacks.
    floor: u64,
    /// The latest one is last, as in `ids`.
    callers: Vec<CallsOfNode>,
    /// Each id with its expiry and its reply.
    ids: Vec<(GivenId, WallTime, Option<Blob>)>,
}

/// The id of a user, and the hash of its message.
pub(super) type GivenId = (Name, u64);

#[derive(Serialize, Deserialize)]
struct CallsOfNode {
    origin: u64,
    expiry: WallTime,
    floor: u64,
    /// Sorted by the number of the call.
    replies: Vec<(u64, Option<Blob>)>,
}

#[derive(Debug, Eq, PartialEq)]
pub(super) enum Recall {
    New,
    /// Contains the reply, if the entity has kept it.
    Handled(Option<Blob>),
    BelowFloor(u64),
}

impl RecentCalls {
    pub(super) fn with_floor(floor: u64) -> Self {
        Self { floor, ..Self::default() }
    }

    pub(super) fn recall(&self, id: CallId) -> Recall {
        let caller = self.callers.iter().find(|caller| caller.origin == id.origin);
        let (floor, replies) = caller.map_or((self.floor, &[][..]), |of| (of.floor, &of.replies));
        match replies.binary_search_by_key(&id.number, |(number, _)| *number) {
            Ok(index) => Recall::Handled(replies[index].1.clone()),
            Err(_) if id.number < floor => Recall::BelowFloor(floor),
            Err(_) => Recall::New,
        }
    }

    /// Returns the hash of the message that had this id, and its reply.
    pub(super) fn reply_to(&self, now: WallTime, given: &Name) -> Option<(u64, Option<Blob>)> {
        let found = self.ids.iter().find(|(id, expiry, _)| id.0 == *given && now < *expiry);
        found.map(|(id, _, reply)| (id.1, reply.clone()))
    }

    pub(super) fn insert(
        &mut self,
        now: WallTime,
        id: CallId,
        given: Option<GivenId>,
        reply: Option<Blob>,
    ) {
        let after = |window| WallTime::from_millis(now.as_millis() + window);
        self.ids.extend(given.map(|given| (given, after(ID_WINDOW_MS), reply.clone())));
        let known = self.callers.extract_if(.., |caller| caller.origin == id.origin).next();
        let (floor, mut replies) =
            known.map_or((self.floor, Vec::new()), |of| (of.floor, of.replies));
        replies.reserve_exact(1);
        replies.insert(replies.partition_point(|of| of.0 < id.number), (id.number, reply));
        let excess = replies.iter().rev().nth(CALLS_MAX).map_or(0, |of| of.0.saturating_add(1));
        let floor = floor.max(id.oldest).max(excess);
        replies.retain(|(number, _)| floor <= *number);
        let expiry = after(CALLER_WINDOW_MS);
        self.callers.reserve_exact(1);
        self.callers.push(CallsOfNode { origin: id.origin, expiry, floor, replies });
        self.forget(now);
    }

    fn forget(&mut self, now: WallTime) {
        while self.callers.first().is_some_and(|of| of.expiry <= now)
            || CALLERS_MAX < self.callers.len()
        {
            self.floor = self.floor.max(self.callers.remove(0).ceiling());
        }
        self.ids.retain(|(_, expiry, _)| now < *expiry);
        self.ids.drain(..self.ids.len().saturating_sub(IDS_MAX));
        drop_old(self.callers.iter_mut().flat_map(|of| &mut of.replies).map(|of| &mut of.1));
        drop_old(self.ids.iter_mut().map(|of| &mut of.2));
    }

    /// Returns when the last call can be forgotten.
    pub(super) fn expiry(&self) -> Option<WallTime> {
        self.callers.iter().map(|of| of.expiry).chain(self.ids.iter().map(|of| of.1)).max()
    }

    /// Returns the floor that can replace all of these calls.
    pub(super) fn ceiling(&self) -> u64 {
        self.callers.iter().map(CallsOfNode::ceiling).fold(self.floor, u64::max)
    }
}

impl CallsOfNode {
    fn ceiling(&self) -> u64 {
        self.replies.last().map_or(self.floor, |(number, _)| number.saturating_add(1))
    }
}

fn drop_old<'a>(replies: impl DoubleEndedIterator<Item = &'a mut Option<Blob>>) {
    let mut bytes = 0;
    for reply in replies.rev() {
        bytes += reply.as_ref().map_or(0, |reply| reply.len());
        reply.take_if(|_| PAYLOAD_BYTES_MAX < bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::golden::assert_golden;

    #[test]
    fn records_match_their_golden_file() {
        let (mut calls, at) = (RecentCalls::with_floor(2), WallTime::from_millis);
        let (id, given) = (CallId { origin: 9, number: 4, oldest: 3 }, Name::new("id").unwrap());
        calls.insert(at(1_000), id, Some((given, 5)), Some("reply".into()));
        let (name, message) = ("gift".into(), "call".into());
        let timer = DurableTimer { name, due: at(6), period_ms: Some(7), message };
        let records = [Stored::encode(Some(&"state".into()), &[timer], &calls), encode_floor(8)];
        for record in &records {
            let Stored { state, timers, calls } = Stored::decode(&record.bytes).unwrap();
            assert_eq!(Stored::encode(state.as_ref(), &timers, &calls), *record);
            assert!(Stored::decode(&[&[FORMAT + 1], &record.bytes[1..]].concat()).is_err());
        }
        assert_golden("record-1.txt", &records.map(|record| record.bytes.to_vec()));
    }

    #[test]
    fn given_id_keeps_a_large_reply_until_its_window_ends() {
        let (mut calls, given) = (RecentCalls::default(), Name::new("report").unwrap());
        let id = CallId { origin: 1, number: 1, oldest: 1 };
        let reply = Some(Blob::from(vec![7; 900_000]));
        calls.insert(WallTime::default(), id, Some((given.clone(), 5)), reply.clone());
        let last_moment = WallTime::from_millis(ID_WINDOW_MS - 1);
        assert!(calls.reply_to(last_moment, &given) == Some((5, reply)));
        assert!(calls.reply_to(WallTime::from_millis(ID_WINDOW_MS), &given).is_none());
    }

    /// Each limit in turn makes the entity forget: callers, calls, time, bytes, acknowledgements.
    #[test]
    fn handled_call_is_never_new_again_and_the_record_stays_small() {
        for (origins, pause_ms, bytes, lag) in [
            (50, 0, 1, 9_999),
            (1, 0, 1, 9_999),
            (3, 400_000, 1, 9_999),
            (1, 0, 9_000, 9_999),
            (1, 0, 1, 3),
        ] {
            let id = |number: u64| CallId {
                origin: number % origins,
                number,
                oldest: number.saturating_sub(lag),
            };
            let (mut calls, reply) = (RecentCalls::default(), Some(Blob::from(vec![7; bytes])));
            for number in 1..1_200 {
                assert_eq!(calls.recall(id(number)), Recall::New);
                let now = WallTime::from_millis(number * pause_ms);
                calls.insert(now, id(number), None, reply.clone());
                assert_eq!(calls.recall(id(number)), Recall::Handled(reply.clone()));
            }
            let record = Stored::encode(None, &[], &calls);
            assert!(record.bytes.len() < ENTITY_BYTES_MAX);
            let calls = Stored::decode(&record.bytes).unwrap().calls;
            assert!(matches!(calls.recall(id(1)), Recall::BelowFloor(_)));
            for calls in [RecentCalls::with_floor(calls.ceiling()), calls] {
                assert!((1..1_200).all(|number| calls.recall(id(number)) != Recall::New));
            }
        }
    }
}
