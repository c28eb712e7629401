//! What each run of a simulation must meet.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::kit::history::seconds;
use crate::kit::moment::Moment;
use crate::kit::oracle::{self, Case, Finding};
use crate::kit::views;

const EVENTUALLY_WITHIN: Duration = Duration::from_secs(120);
const ONE_PER_SIDE_WITHIN: Duration = Duration::from_secs(20);

pub(super) type MomentCheck = Box<dyn FnMut(&Moment<'_>) -> Result<(), String>>;

type Condition = Arc<dyn Fn(&Moment<'_>) -> Result<(), String> + Send + Sync>;

/// A condition that every run of a simulation must meet.
#[derive(Clone)]
pub struct Expectation {
    label: String,
    sort: Sort,
}

#[derive(Clone)]
enum Sort {
    Always(Condition),
    Eventually(Condition, Duration),
    OnePerSide(Duration),
    History(fn(Case<'_>) -> Result<(), Finding>),
}

impl Expectation {
    /// Sets the time limit of [`eventually`] or of [`at_most_one_per_side`].
    ///
    /// # Panics
    ///
    /// Panics for the other expectations, which have no time limit.
    #[must_use]
    pub fn within(mut self, limit: Duration) -> Self {
        match &mut self.sort {
            Sort::Eventually(_, within) | Sort::OnePerSide(within) => *within = limit,
            Sort::Always(_) | Sort::History(_) => panic!("{self} has no time limit"),
        }
        self
    }

    fn new(label: &str, sort: Sort) -> Self {
        Self { label: label.to_owned(), sort }
    }

    pub(super) fn label(&self) -> &str {
        &self.label
    }

    /// Returns the check that must pass at all times.
    pub(super) fn invariant(&self) -> Option<MomentCheck> {
        match self.sort.clone() {
            Sort::Always(holds) => Some(Box::new(move |moment| holds(moment))),
            Sort::OnePerSide(limit) => Some(one_per_side(limit)),
            Sort::Eventually(..) | Sort::History(_) => None,
        }
    }

    /// Returns the check that must come to pass after the repair, with its time limit.
    pub(super) fn goal(&self) -> Option<(MomentCheck, Duration)> {
        let Sort::Eventually(holds, limit) = self.sort.clone() else { return None };
        Some((Box::new(move |moment| holds(moment)), limit))
    }

    pub(super) fn judge(&self, case: Case<'_>) -> Result<(), Finding> {
        if let Sort::History(check) = self.sort { check(case) } else { Ok(()) }
    }
}

impl fmt::Display for Expectation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.label)
    }
}

impl fmt::Debug for Expectation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.label)
    }
}

/// Expects that the replies and the states of each entity fit a sequential run of its own code.
///
/// One value that never sleeps repeats the turns, with a new environment. It reads the same clocks
/// and receives the same replies as the real turns. So an entity fails this check if its answers
/// depend on anything else, such as a skipped field, a static, or its own I/O.
pub fn linearizable() -> Expectation {
    Expectation::new("linearizable()", Sort::History(oracle::linearizable::check))
}

/// Expects that a call or a send that its client repeats after an error does not change the entity
/// again.
pub fn exactly_once() -> Expectation {
    Expectation::new("exactly_once()", Sort::History(oracle::once::check))
}

/// Expects that [`eventually`] no message between entities fails. Ordu never drops such a message,
/// so it would wait for ever, and hold back the later ones of its sender.
pub fn messages_arrive() -> Expectation {
    eventually("messages_arrive()", |moment| {
        let nodes = moment.nodes();
        let mut failed = nodes.values().flat_map(|node| node.admin().failed_messages());
        failed.next().map_or(Ok(()), |message| Err(message.to_string()))
    })
}

/// Expects that each merge of a child keeps each message of both sides, and keeps it once.
///
/// A message is lost if it would change the merged state, but leaves no trace in it. That is
/// allowed if one process reaches the merged state by handling all messages: those of one side
/// first, or all in the order of time. To merge the loser again must change nothing. A crash loses
/// the state of a child without a merge, so it does not fail this check.
///
/// A turn of a child may depend on its own I/O or tasks, and then cannot be repeated. The
/// [summary](crate::kit::Summary::unjudged_merges) counts the merges with such a turn.
pub fn lossless_merges() -> Expectation {
    Expectation::new("lossless_merges()", Sort::History(oracle::merges::check))
}

/// Expects that two machines do not both run one child once they have reached each other for 20 s,
/// without a freeze and without loss.
pub fn at_most_one_per_side() -> Expectation {
    Expectation::new("at_most_one_per_side()", Sort::OnePerSide(ONE_PER_SIDE_WITHIN))
}

fn one_per_side(limit: Duration) -> MomentCheck {
    let mut since = BTreeMap::new();
    Box::new(move |moment| {
        let now = moment.now();
        let pairs = moment.duplicates().into_iter();
        let pairs = pairs.filter(|(a, b, _)| moment.cluster.is_linked(*a, *b));
        since =
            pairs.map(|pair| (pair.clone(), since.get(&pair).copied().unwrap_or(now))).collect();
        since.iter().find(|(_, since)| **since + limit < now).map_or(
            Ok(()),
            |((a, b, child), since)| {
                Err(format!(
                    "{a} and {b} reach each other, but both run {child} since {}",
                    seconds(*since)
                ))
            },
        )
    })
}

/// Expects that no two machines run one child, unless one of them is frozen. It is checked every
/// 50 ms. Under partitions, it holds only in the [exclusive mode](ordu::Mode::Exclusive).
pub fn at_most_one() -> Expectation {
    always("at_most_one()", |moment| match moment.duplicates().first() {
        Some((a, b, child)) => Err(format!("{a} and {b} both run {child}")),
        None => Ok(()),
    })
}

/// Expects that the nodes [`eventually`] agree, and show what really runs.
///
/// * Each node sees exactly the running nodes as alive.
/// * All nodes show the same names and children, in the registry and the supervisor `default`.
///   Lookups, counts and subscriptions agree.
/// * Each process that they show runs, and they show each running process of a child. Of a function
///   or an unsupervised process, the check knows only whether its node runs.
///
/// A child that keeps failing or ending can fail this check.
pub fn consistent_views() -> Expectation {
    eventually("consistent_views()", views::check)
}

/// Expects `holds` to return `Ok` every 50 ms. A failure is reported under `label`. A panic counts
/// as an error.
pub fn always(
    label: &str,
    holds: impl Fn(&Moment<'_>) -> Result<(), String> + Send + Sync + 'static,
) -> Expectation {
    Expectation::new(label, Sort::Always(Arc::new(holds)))
}

/// Expects that within two minutes after the repair of all faults, `holds` begins to return `Ok`
/// and does so for 10 s. A failure is reported under `label`. A panic counts as an error.
pub fn eventually(
    label: &str,
    holds: impl Fn(&Moment<'_>) -> Result<(), String> + Send + Sync + 'static,
) -> Expectation {
    Expectation::new(label, Sort::Eventually(Arc::new(holds), EVENTUALLY_WITHIN))
}
