//! The queues of the processes and entities on a node.

use std::cmp::Reverse;
use std::fmt;
use std::time::Duration;

use ordu_core::internal::Map;
use serde::Serialize;

/// How many queues a node lists with their keys.
const LISTED_MAX: usize = 8;

/// The wait from which a queue appears in the health report and in the metrics.
const SLOW_WAIT: Duration = Duration::from_secs(1);

/// The messages that wait for one process or entity.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct QueueView {
    /// The kind of the process or entity.
    pub kind: String,
    /// The key of the entity or the name of the child, or else the id of the child or process.
    pub key: String,
    /// The number of messages, without the one whose method runs.
    pub length: usize,
    /// How long the oldest message has waited.
    pub waited: Duration,
}

impl QueueView {
    pub(crate) fn is_slow(&self) -> bool {
        SLOW_WAIT <= self.waited
    }

    /// Slow queues come first, so that short bursts elsewhere do not hide a stuck process.
    fn rank(&self) -> impl Ord {
        (Reverse((self.is_slow(), self.length, self.waited)), &self.kind, &self.key)
    }
}

impl fmt::Display for QueueView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, key, length, waited } = self;
        write!(f, "{length} for {key} of kind {kind:?}, the oldest for {} s", waited.as_secs())
    }
}

/// The queues of one kind.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct KindQueues {
    /// The sum of their lengths.
    pub(crate) messages: usize,
    /// The length of the longest one.
    pub(crate) length_max: usize,
    /// The wait of the oldest message.
    pub(crate) waited_max: Duration,
}

/// A summary of any number of queues. Its size depends only on the number of kinds.
#[derive(Debug, Default)]
pub(crate) struct Queues {
    by_kind: Map<String, KindQueues>,
    /// Sorted by [`QueueView::rank`].
    longest: Vec<QueueView>,
}

impl Queues {
    /// Adds `messages` to the total of `kind`.
    pub(crate) fn add_to_total(&mut self, kind: &str, messages: usize) {
        self.by_kind.get_or_default(kind.to_owned()).messages += messages;
    }

    /// Lists `queue` if it is among the longest. This does not change the total of its kind.
    pub(crate) fn offer(&mut self, queue: QueueView) {
        let kind = self.by_kind.get_or_default(queue.kind.clone());
        kind.length_max = kind.length_max.max(queue.length);
        kind.waited_max = kind.waited_max.max(queue.waited);
        let position = self.longest.partition_point(|listed| listed.rank() < queue.rank());
        self.longest.insert(position, queue);
        self.longest.truncate(LISTED_MAX);
    }

    pub(crate) fn by_kind(&self) -> impl Iterator<Item = (&String, &KindQueues)> {
        self.by_kind.iter()
    }

    pub(crate) fn into_longest(self) -> Vec<QueueView> {
        self.longest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_is_bounded_and_begins_with_the_slow_queues() {
        let mut queues = Queues::default();
        for length in 1..=20 {
            let waited = if length == 2 { SLOW_WAIT } else { SLOW_WAIT / 2 };
            queues.offer(QueueView { kind: "cart".into(), key: "7".into(), length, waited });
        }
        let lengths = Vec::from_iter(queues.into_longest().iter().map(|queue| queue.length));
        assert_eq!(lengths, [2, 20, 19, 18, 17, 16, 15, 14]);
    }
}
