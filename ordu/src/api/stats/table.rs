//! The table of all metrics.

use ordu_core::MemberStatus;

use crate::api::stats::{ProcessStats, Stats};
use crate::telemetry::counters::{CALL_ERRORS, Histogram, Traffic};
use crate::telemetry::queues::QueueView;

/// One metric with its current values, from [`Stats::metrics`].
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Metric {
    /// The name, by the conventions of Prometheus.
    pub name: &'static str,
    /// The meaning, in one line without backslashes.
    pub help: &'static str,
    /// How the values behave over time.
    pub kind: MetricKind,
    /// The unit of the values, or of the bounds of a histogram.
    pub unit: MetricUnit,
    /// The names of the labels, apart from `node` and `le`.
    pub labels: &'static [&'static str],
    /// One value for each combination of labels.
    pub samples: Vec<Sample>,
}

/// One value of a [`Metric`]: one line in the text format of Prometheus.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Sample {
    /// The name of the metric. In a histogram, `_bucket`, `_sum` or `_count` follows.
    pub name: String,
    /// The labels with their unescaped values. The first one is `node`.
    pub labels: Vec<(&'static str, String)>,
    /// The value, which is finite and not negative.
    pub value: f64,
}

/// How the values of a [`Metric`] behave over time.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum MetricKind {
    /// The values only rise.
    Counter,
    /// The values rise and fall.
    Gauge,
    /// The values are cumulative buckets with the label `le`, their sum and their count.
    Histogram,
}

impl MetricKind {
    /// Returns the name of the type in Prometheus, such as `counter`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram => "histogram",
        }
    }
}

/// The unit of a [`Metric`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum MetricUnit {
    /// A number of things or events.
    Count,
    /// A size.
    Bytes,
    /// A duration.
    Seconds,
}

impl Stats {
    /// Returns all numbers as metrics, always in the same order.
    ///
    /// The labels take these values:
    ///
    /// | label | values |
    /// |---|---|
    /// | `status` | `joining`, `alive`, `suspect`, `leaving`, `down` |
    /// | `kind` | The first 64 kinds, then `(other)`. Shards appear as `cart/shard`. |
    /// | `key` | The key of an entity, the name of a child, or else an id. |
    /// | `state` of children | `running`, `waiting` |
    /// | `state` of leases | `held`, `requested` |
    /// | `reason` of starts | `first`, `restart`, `failover`, `move` |
    /// | `peer` | Each member, until the cluster forgets it. |
    /// | `direction` | `sent`, `received` |
    /// | `writer` | `self`, `others` |
    ///
    /// The `reason` of a call error is `not_found`, `unreachable`, `timed_out`, `overloaded`,
    /// `ended`, `wrong_type`, `deadlock`, `rolled_back`, `store_unavailable` or `other`.
    ///
    /// The slow queues are the 8 longest ones in which a message has waited for 1 s.
    /// `ordu_entity_message_delay_seconds` considers only the next message in each inbox, and
    /// ignores failed ones.
    pub fn metrics(&self) -> Vec<Metric> {
        TABLE.iter().map(|row| row.metric(self)).collect()
    }
}

/// The values of a metric, each with the values of its labels.
type Values = Vec<(Vec<String>, f64)>;

/// A row of the table. The name determines the unit, and whether the metric is a counter.
struct Definition {
    name: &'static str,
    labels: &'static [&'static str],
    help: &'static str,
    read: Reader,
}

enum Reader {
    One(fn(&Stats) -> f64),
    Many(fn(&Stats) -> Values),
    Histogram(fn(&Stats) -> &Histogram),
}

const fn one(name: &'static str, help: &'static str, read: fn(&Stats) -> f64) -> Definition {
    Definition { name, labels: &[], help, read: Reader::One(read) }
}

const fn many(
    name: &'static str,
    labels: &'static [&'static str],
    help: &'static str,
    read: fn(&Stats) -> Values,
) -> Definition {
    Definition { name, labels, help, read: Reader::Many(read) }
}

const fn histogram(
    name: &'static str,
    help: &'static str,
    read: fn(&Stats) -> &Histogram,
) -> Definition {
    Definition { name, labels: &[], help, read: Reader::Histogram(read) }
}

impl Definition {
    fn metric(&self, stats: &Stats) -> Metric {
        let Self { name, labels, help, .. } = *self;
        let sample = |suffix: &str, keys: &[&'static str], values: Vec<String>, value| {
            let node = ("node", stats.node.to_string());
            let labels = [node].into_iter().chain(keys.iter().copied().zip(values)).collect();
            Sample { name: format!("{name}{suffix}"), labels, value }
        };
        let kind = if name.ends_with("_total") { MetricKind::Counter } else { MetricKind::Gauge };
        let (kind, samples) = match self.read {
            Reader::One(read) => (kind, vec![sample("", &[], Vec::new(), read(stats))]),
            Reader::Many(read) => {
                let values = read(stats).into_iter();
                (
                    kind,
                    values
                        .map(|(label_values, value)| sample("", labels, label_values, value))
                        .collect(),
                )
            }
            Reader::Histogram(read) => {
                let histogram = read(stats);
                let mut samples = Vec::new();
                let buckets = histogram.buckets();
                let buckets = buckets.map(|(le, count)| (le.as_secs_f64().to_string(), count));
                for (le, count) in buckets.chain([("+Inf".to_owned(), histogram.count())]) {
                    samples.push(sample("_bucket", &["le"], vec![le], count as f64));
                }
                samples.push(sample("_sum", &[], Vec::new(), histogram.sum().as_secs_f64()));
                samples.push(sample("_count", &[], Vec::new(), histogram.count() as f64));
                (MetricKind::Histogram, samples)
            }
        };
        let unit = match name.trim_end_matches("_total").rsplit('_').next() {
            Some("bytes") => MetricUnit::Bytes,
            Some("seconds") => MetricUnit::Seconds,
            Some(_) | None => MetricUnit::Count,
        };
        Metric { name, help, kind, unit, labels, samples }
    }
}

const TABLE: &[Definition] = &[
    one("ordu_ready", "1 if the node is ready and not leaving.", |stats| f64::from(stats.is_ready)),
    many("ordu_members", &["status"], "Members that the node knows.", members),
    one("ordu_names", "Names in all registries of the cluster.", |stats| stats.names as f64),
    many("ordu_children", &["kind", "state"], "Children of the cluster.", children),
    one("ordu_children_stranded", "Children of the cluster that no member can run.", |stats| {
        stats.machine.stranded as f64
    }),
    one("ordu_children_quarantined", "Children of the cluster in quarantine.", |stats| {
        stats.machine.quarantined as f64
    }),
    many("ordu_processes", &["kind"], "Processes on the node.", |stats| {
        by_kind(stats, |kind| kind.count as f64)
    }),
    many("ordu_starts_total", &["reason"], "Attempts to start a child on the node.", starts),
    one("ordu_failures_total", "Failures of children on the node.", |stats| {
        stats.totals.failures as f64
    }),
    one("ordu_quarantines_total", "Children that the node has put into quarantine.", |stats| {
        stats.totals.quarantines as f64
    }),
    one("ordu_conflicts_total", "Conflicts that a process of the node won or lost.", |stats| {
        stats.totals.conflicts as f64
    }),
    one("ordu_merges_total", "Processes of the node that were merged into a winner.", |stats| {
        stats.totals.merges as f64
    }),
    one("ordu_moved_state_bytes_total", "States that the node has handed over.", |stats| {
        stats.totals.moved_bytes as f64
    }),
    one("ordu_lost_states_total", "Final states that the node has discarded.", |stats| {
        stats.totals.lost_states as f64
    }),
    many("ordu_leases", &["state"], "Leases that the node holds or has requested.", |stats| {
        let held = stats.machine.leases_held;
        let requested = stats.machine.leases_requested;
        labelled([("held", held as f64), ("requested", requested as f64)])
    }),
    one("ordu_expired_leases_total", "Leases of the node that have expired.", |stats| {
        stats.totals.expired_leases as f64
    }),
    one("ordu_shards", "Shards on the node.", |stats| stats.entities.shards as f64),
    one("ordu_shard_fences_total", "Shards that another node took while they ran here.", |stats| {
        stats.entities.fences as f64
    }),
    one("ordu_entities_awake", "Entities in the memory of the node.", |stats| {
        stats.entities.awake as f64
    }),
    one("ordu_entities_awake_bytes", "Estimated memory of idle entities.", |stats| {
        stats.entities.awake_bytes as f64
    }),
    one("ordu_entity_messages_sent_total", "Messages that the node has stored.", |stats| {
        stats.entities.sent_messages as f64
    }),
    one(
        "ordu_entity_messages_handled_total",
        "Stored messages that the node has handled.",
        |stats| stats.entities.handled_messages as f64,
    ),
    one("ordu_entity_message_delay_seconds", "Longest wait at the head of an inbox.", |stats| {
        stats.entities.message_delay.as_secs_f64()
    }),
    one("ordu_entity_calls_stuck", "Stored calls that fail, are paused, or are late.", |stats| {
        stats.entities.stuck_calls as f64
    }),
    one("ordu_jobs_running", "Attempts of jobs on the node.", |stats| {
        stats.entities.running_jobs as f64
    }),
    histogram(
        "ordu_commit_duration_seconds",
        "Latency of each batch of writes to the store.",
        |stats| &stats.entities.commit_latency,
    ),
    one("ordu_committed_records_total", "Records written to the store.", |stats| {
        stats.entities.committed_records as f64
    }),
    one("ordu_calls_total", "Completed calls that the node has made.", |stats| stats.calls as f64),
    many("ordu_call_errors_total", &["reason"], "Calls of the node that failed.", |stats| {
        let count = |reason| stats.totals.call_errors.get(reason).copied().unwrap_or(0);
        labelled(CALL_ERRORS.map(|reason| (reason, count(reason) as f64)))
    }),
    histogram("ordu_call_duration_seconds", "Latency of one in 16 calls of the node.", |stats| {
        &stats.call_latency
    }),
    one(
        "ordu_dropped_messages_total",
        "Messages dropped without an error for the sender.",
        |stats| stats.dropped_messages as f64,
    ),
    one("ordu_dropped_tasks_total", "Tasks that have not run to their end.", |stats| {
        stats.totals.dropped_tasks as f64
    }),
    one(
        "ordu_dropped_turns_total",
        "Methods and hooks that were cut off or have failed.",
        |stats| stats.totals.dropped_turns as f64,
    ),
    one("ordu_skipped_ticks_total", "Periods that periodic timers have skipped.", |stats| {
        stats.totals.skipped_ticks as f64
    }),
    one("ordu_overloaded_calls_total", "Calls that the node has refused as overloaded.", |stats| {
        stats.totals.overloaded_calls as f64
    }),
    many("ordu_mailbox_messages", &["kind"], "Unread messages on the node.", |stats| {
        by_kind(stats, |kind| kind.messages as f64)
    }),
    many(
        "ordu_mailbox_max_messages",
        &["kind"],
        "Unread messages in the fullest mailbox.",
        |stats| by_kind(stats, |kind| kind.mailbox_len_max as f64),
    ),
    many("ordu_mailbox_max_age_seconds", &["kind"], "Age of the oldest unread message.", |stats| {
        by_kind(stats, |kind| kind.mailbox_age_max.as_secs_f64())
    }),
    many("ordu_slow_queue_messages", &["kind", "key"], "Length of a slow queue.", |stats| {
        by_slow_queue(stats, |queue| queue.length as f64)
    }),
    many(
        "ordu_slow_queue_age_seconds",
        &["kind", "key"],
        "Longest wait in a slow queue.",
        |stats| by_slow_queue(stats, |queue| queue.waited.as_secs_f64()),
    ),
    many(
        "ordu_peer_frames_total",
        &["peer", "direction"],
        "Frames to and from a member.",
        |stats| by_peer(stats, |peer| [peer.sent_frames, peer.received_frames]),
    ),
    many("ordu_peer_bytes_total", &["peer", "direction"], "Bytes to and from a member.", |stats| {
        by_peer(stats, |peer| [peer.sent_bytes, peer.received_bytes])
    }),
    one("ordu_journals", "Journals on the node.", |stats| stats.machine.journals as f64),
    many("ordu_journal_entries", &["writer"], "Entries of journals, with tombstones.", |stats| {
        let all = stats.machine.journal_entries;
        let own = stats.machine.own_journal_entries;
        labelled([("self", own as f64), ("others", all.saturating_sub(own) as f64)])
    }),
    one("ordu_journal_tombstones", "Tombstones in all journals on the node.", |stats| {
        stats.machine.journal_tombstones as f64
    }),
    one("ordu_longest_input_seconds", "Slowest recent step of the state machine.", |stats| {
        stats.longest_input.as_secs_f64()
    }),
];

fn labelled<'a>(values: impl IntoIterator<Item = (&'a str, f64)>) -> Values {
    values.into_iter().map(|(label, value)| (vec![label.to_owned()], value)).collect()
}

fn members(stats: &Stats) -> Values {
    let statuses = [
        ("joining", MemberStatus::Joining),
        ("alive", MemberStatus::Alive),
        ("suspect", MemberStatus::Suspect),
        ("leaving", MemberStatus::Leaving),
        ("down", MemberStatus::Down),
    ];
    let count = |status| stats.members.get(&status).copied().unwrap_or(0);
    labelled(statuses.map(|(label, status)| (label, count(status) as f64)))
}

fn children(stats: &Stats) -> Values {
    let values = stats.children.iter().flat_map(|(kind, counts)| {
        let states = [("running", counts.running), ("waiting", counts.waiting)];
        states.map(|(state, count)| (vec![kind.clone(), state.to_owned()], count as f64))
    });
    values.collect()
}

fn starts(Stats { totals, .. }: &Stats) -> Values {
    labelled([
        ("first", totals.first_starts as f64),
        ("restart", totals.restarts as f64),
        ("failover", totals.failovers as f64),
        ("move", totals.moves as f64),
    ])
}

fn by_kind(stats: &Stats, read: fn(&ProcessStats) -> f64) -> Values {
    labelled(stats.processes.iter().map(|(kind, processes)| (kind.as_str(), read(processes))))
}

/// Omits the other queues, because each key becomes a series in the database of the metrics.
fn by_slow_queue(stats: &Stats, read: fn(&QueueView) -> f64) -> Values {
    let mut values = Values::new();
    for queue in stats.longest_queues.iter().filter(|queue| queue.is_slow()) {
        let labels = vec![queue.kind.clone(), queue.key.clone()];
        // Two supervisors can have children of one kind and name.
        if values.iter().all(|(earlier, _)| *earlier != labels) {
            values.push((labels, read(queue)));
        }
    }
    values
}

/// `read` returns the numbers for sent and for received frames.
fn by_peer(stats: &Stats, read: fn(&Traffic) -> [u64; 2]) -> Values {
    let values = stats.peers.iter().flat_map(|(peer, traffic)| {
        let counts = ["sent", "received"].into_iter().zip(read(traffic));
        counts.map(|(direction, count)| (vec![peer.to_string(), direction.into()], count as f64))
    });
    values.collect()
}
