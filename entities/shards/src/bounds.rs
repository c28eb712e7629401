//! The sizes of the machine's internal tables, pages and batches.
//!
//! The code that handles a full table or a second page rarely runs in a test, because it takes
//! hundreds of entries to get there. So simulations shrink these bounds at random, as FoundationDB
//! does with its knobs. Smaller bounds may cost speed, but must never cost safety or progress.

use ordu_core::internal::Random;

/// Once a commit, or a batch of commits, reaches this size, nothing more is added to it.
pub(crate) const BATCH_BYTES: usize = 2 << 20;

/// The default of [`Bounds::epoch_lineage`].
pub(crate) const EPOCHS_MAX: usize = 16;

/// The maximum number of shards in one store operation.
pub(crate) const SHARDS_MAX: usize = 4_096;

/// Internal bounds that only simulations change. Not a part of the stable API.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// How many calling nodes an entity remembers.
    pub(crate) dedup_origins: usize,
    /// How many unacknowledged calls of one node an entity remembers.
    pub(crate) dedup_calls: usize,
    /// The size from which a commit takes no further turn.
    pub(crate) batch_bytes: usize,
    /// How many commits a shard queues before it stops beginning turns.
    pub(crate) batches: usize,
    /// How many requests share one operation of the store.
    pub(crate) store_requests: usize,
    /// How many rows one read of the due index returns. A shard keeps two such pages in memory.
    pub(crate) due_page: usize,
    /// How many rows one step of a cleanup reads.
    pub(crate) cleanup_page: usize,
    /// How many messages one read of an inbox returns.
    pub(crate) inbox_page: usize,
    /// For how many senders an inbox remembers where their unhandled messages begin.
    pub(crate) inbox_cursors: usize,
    /// How many inboxes read or handle a page at once, not counting those behind a slow turn.
    pub(crate) active_inboxes: usize,
    /// How many inboxes hints can open. The poll has its own limit, so neither starves the other.
    pub(crate) hinted_inboxes: usize,
    /// How many timers of one entity, and how many rows for maintenance, a shard reads at once.
    pub(crate) read_ahead: usize,
    /// How many attempts of jobs check back with their entities in one period of housekeeping.
    pub(crate) job_checks: usize,
    /// How many turns may run in a closing shard before further stop hooks have to wait.
    pub(crate) stop_hooks: usize,
    /// How many idle entities of a kind go to sleep at once.
    pub(crate) sleeps: usize,
    /// How many feeds one shard has open, and how many reads of log pages. The subscribers of a log
    /// on one node share a feed.
    pub(crate) subscribers: usize,
    /// An entity with this many ranges of garbage rolls back turns that would add another.
    pub(crate) garbage_ranges: usize,
    /// For how many of its last epochs with writes a shard can tell which commits it lacks.
    pub(crate) epoch_lineage: usize,
}

impl Bounds {
    /// Returns bounds of which about half are 1, 2 or 3. The others keep their defaults, because
    /// one tiny bound can keep the load from ever reaching the next.
    ///
    /// The limits that the guide promises keep their defaults too, because a correct program may
    /// rely on them. For example, it may subscribe to four logs of one shard.
    pub fn tiny(seed: u64) -> Self {
        let Self { subscribers, garbage_ranges, epoch_lineage, .. } = Self::default();
        Self { subscribers, garbage_ranges, epoch_lineage, ..Self::tiny_with_limits(seed) }
    }

    /// Like [`Self::tiny`], but shrinks the promised limits too, for callers that expect refusals.
    pub(crate) fn tiny_with_limits(seed: u64) -> Self {
        let mut random = Random::new(seed);
        Self::from_defaults(|default| match random.below(6) {
            tiny @ 1..=3 => tiny as usize,
            _ => default,
        })
    }

    fn from_defaults(mut choose: impl FnMut(usize) -> usize) -> Self {
        Self {
            dedup_origins: choose(32),
            dedup_calls: choose(1_024),
            batch_bytes: choose(BATCH_BYTES),
            batches: choose(3),
            store_requests: choose(SHARDS_MAX),
            due_page: choose(128),
            cleanup_page: choose(1_000),
            inbox_page: choose(512),
            inbox_cursors: choose(256),
            active_inboxes: choose(32),
            hinted_inboxes: choose(768),
            read_ahead: choose(32),
            job_checks: choose(512),
            stop_hooks: choose(256),
            sleeps: choose(1_024),
            subscribers: choose(4_096),
            garbage_ranges: choose(1_024),
            epoch_lineage: choose(EPOCHS_MAX),
        }
    }
}

impl Default for Bounds {
    fn default() -> Self {
        Self::from_defaults(|default| default)
    }
}
