//! The checks that every run of a simulation must pass.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use ordu::Actor;
use ordu_core::Time;

use crate::kit::history::{History, seconds};
use crate::kit::moment::{Moment, MomentCheck};
use crate::kit::oracle::{self, Case, Exceptions, Finding};
use crate::kit::rhythm::{self, Rhythm};
use crate::kit::silence::{self, Look};
use crate::kit::{recovery, views};

const EVENTUALLY_WITHIN: Duration = Duration::from_secs(120);
const ONE_PER_SIDE_WITHIN: Duration = Duration::from_secs(20);
const JOBS_END_WITHIN: Duration = Duration::from_secs(300);

type Condition = Arc<dyn Fn(&Moment<'_>) -> Result<(), String> + Send + Sync>;

/// A condition that every run of a simulation must meet.
#[derive(Clone)]
#[must_use = "it checks nothing until `Simulation::expect` gets it"]
pub struct Expectation {
    label: String,
    sort: Sort,
    exceptions: Exceptions,
}

#[derive(Clone)]
enum Sort {
    Always(Condition),
    Eventually(Condition, Duration),
    AtMostOne,
    OnePerSide(Duration),
    MessagesArrive(Duration),
    JobsEnd(Duration),
    ChildrenRecover(Duration),
    /// The run checks it by running its clients again.
    CallsRecover(Duration),
    /// The run checks it by waiting for its listeners.
    StreamsRecover(Duration),
    EffectsOnce,
    History(fn(Case<'_>) -> Result<(), Finding>),
    /// The simulation checks it by a second run.
    Deterministic,
}

impl Expectation {
    /// Sets the time limit of [`eventually`], [`children_recover`], [`calls_recover`],
    /// [`streams_recover`], [`messages_arrive`], [`jobs_end`], [`consistent_views`] or
    /// [`at_most_one_per_side`].
    ///
    /// # Panics
    ///
    /// Panics for the other expectations, which have no time limit.
    pub fn within(mut self, limit: Duration) -> Self {
        match &mut self.sort {
            Sort::Eventually(_, within)
            | Sort::OnePerSide(within)
            | Sort::MessagesArrive(within)
            | Sort::ChildrenRecover(within)
            | Sort::CallsRecover(within)
            | Sort::StreamsRecover(within)
            | Sort::JobsEnd(within) => *within = limit,
            Sort::Always(_)
            | Sort::AtMostOne
            | Sort::EffectsOnce
            | Sort::History(_)
            | Sort::Deterministic => {
                panic!("{self} has no time limit")
            }
        }
        self
    }

    /// Turns the check off for the kind of `P`, as in `.expect(linearizable().except::<Cache>())`.
    /// Chain it for several kinds. A message counts for the kind that receives it.
    ///
    /// # Panics
    ///
    /// Panics for [`always`], [`eventually`], [`calls_recover`], [`streams_recover`],
    /// [`consistent_views`] and [`deterministic`], which know no kinds.
    pub fn except<P: Actor>(mut self) -> Self {
        let is_general = matches!(
            self.sort,
            Sort::Always(_)
                | Sort::Eventually(..)
                | Sort::CallsRecover(_)
                | Sort::StreamsRecover(_)
                | Sort::Deterministic
        );
        assert!(!is_general, "{self} does not support `except`");
        self.exceptions.kinds.push(P::KIND);
        self
    }

    /// Accepts that the effects whose descriptions begin with `what` can repeat, as in
    /// `.expect(effects_once().allow("remind"))`. Chain it for several effects.
    ///
    /// # Panics
    ///
    /// Panics for any expectation but [`effects_once`].
    pub fn allow(mut self, what: impl Into<String>) -> Self {
        assert!(matches!(self.sort, Sort::EffectsOnce), "{self} does not support `allow`");
        self.exceptions.effects.push(what.into());
        self
    }

    fn new(label: &str, sort: Sort) -> Self {
        Self { label: label.to_owned(), sort, exceptions: Exceptions::default() }
    }

    pub(super) fn label(&self) -> &str {
        &self.label
    }

    /// Returns the check that must pass at all times.
    pub(super) fn invariant(&self) -> Option<MomentCheck> {
        match self.sort.clone() {
            Sort::Always(holds) => Some(Box::new(move |moment| holds(moment))),
            Sort::OnePerSide(limit) => Some(one_per_side(limit, self.exceptions.kinds.clone())),
            Sort::AtMostOne => Some(no_duplicate(self.exceptions.kinds.clone())),
            Sort::Eventually(..)
            | Sort::MessagesArrive(_)
            | Sort::JobsEnd(_)
            | Sort::ChildrenRecover(_)
            | Sort::CallsRecover(_)
            | Sort::StreamsRecover(_)
            | Sort::EffectsOnce
            | Sort::History(_)
            | Sort::Deterministic => None,
        }
    }

    /// Returns the check that must eventually pass once faults are repaired, with its time limit.
    pub(super) fn goal(&self) -> Option<(MomentCheck, Duration)> {
        match self.sort.clone() {
            Sort::Eventually(holds, limit) => Some((Box::new(move |moment| holds(moment)), limit)),
            Sort::ChildrenRecover(limit) => {
                Some((recovery::children(self.exceptions.kinds.clone()), limit))
            }
            #[cfg(feature = "entities")]
            Sort::MessagesArrive(limit) => {
                Some((no_failed_message(self.exceptions.kinds.clone()), limit))
            }
            #[cfg(feature = "entities")]
            Sort::JobsEnd(limit) => Some((no_old_job(limit, self.exceptions.kinds.clone()), limit)),
            #[cfg(not(feature = "entities"))]
            Sort::MessagesArrive(_) | Sort::JobsEnd(_) => None,
            Sort::Always(_)
            | Sort::AtMostOne
            | Sort::OnePerSide(_)
            | Sort::CallsRecover(_)
            | Sort::StreamsRecover(_)
            | Sort::EffectsOnce
            | Sort::History(_)
            | Sort::Deterministic => None,
        }
    }

    pub(super) fn needs_second_run(&self) -> bool {
        matches!(self.sort, Sort::Deterministic)
    }

    /// Returns how long a client may keep failing, if this is [`calls_recover`].
    pub(super) fn client_limit(&self) -> Option<Duration> {
        if let Sort::CallsRecover(limit) = self.sort { Some(limit) } else { None }
    }

    /// Returns how to look at the listeners that this expectation covers, and for how long they may
    /// be neglected.
    #[allow(clippy::wildcard_enum_match_arm, reason = "the others concern no listeners")]
    pub(super) fn listeners(&self) -> Option<(Look, Duration)> {
        match self.sort {
            Sort::CallsRecover(limit) => Some((silence::sessions, limit)),
            Sort::StreamsRecover(limit) => Some((silence::streams, limit)),
            _ => None,
        }
    }

    /// Returns the periodic work that has stopped, if this is [`children_recover`].
    pub(super) fn stopped_rhythms(&self, history: &History, now: Time) -> Vec<(Rhythm, String)> {
        let applies = matches!(self.sort, Sort::ChildrenRecover(_));
        if applies { rhythm::stopped(history, &self.exceptions.kinds, now) } else { Vec::new() }
    }

    /// Returns the excepted kinds and the time limit, if this is [`children_recover`].
    pub(super) fn recovery_terms(&self) -> Option<(&[&'static str], Duration)> {
        let Sort::ChildrenRecover(limit) = self.sort else { return None };
        Some((&self.exceptions.kinds, limit))
    }

    /// Returns whether the run must go on before [`judge`](Self::judge) can be trusted.
    pub(super) fn is_undecided(&self, history: &History) -> bool {
        matches!(self.sort, Sort::EffectsOnce)
            && oracle::effects::is_undecided(history, &self.exceptions)
    }

    #[allow(clippy::wildcard_enum_match_arm, reason = "the run itself checks the others")]
    pub(super) fn judge(&self, case: Case<'_>) -> Result<(), Finding> {
        let case = Case { exceptions: &self.exceptions, ..case };
        match self.sort {
            Sort::History(check) => check(case),
            Sort::EffectsOnce => oracle::effects::check(case),
            _ => Ok(()),
        }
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
/// The check replays the turns on a single instance that stays in memory and has a fresh
/// environment. That instance sees the same clock readings and replies as the original turns. An
/// entity therefore fails if its replies depend on anything else, such as its environment or a
/// field that is not serialized.
///
/// A turn cannot be replayed if it depends on a [fake](crate::Fake), a tokio task or timer, a
/// random number or the system clock. Checking of that entity stops there, and the
/// [summary](crate::Summary::unjudged_entities) counts it.
///
/// The check also skips the kinds that you add through [`configure`](crate::Simulation::configure).
/// Exempt a kind whose replies depend on a cache or on a [shared](crate::Testbed::shared) value
/// with [`except`](Expectation::except).
pub fn linearizable() -> Expectation {
    Expectation::new("linearizable()", Sort::History(oracle::linearizable::check))
}

/// Expects that the first run, and any failing run, behave identically when run a second time.
///
/// A static that is set once and then stays constant is fine. Remove this check if your code
/// changes a static. All other checks still work, but a failing seed may no longer reproduce its
/// failure.
pub fn deterministic() -> Expectation {
    Expectation::new("deterministic()", Sort::Deterministic)
}

/// Expects that when a client retries a failed call or send, the entity is not changed twice.
///
/// The check misses the retries that a job or a spawned task makes. Remove it if a retry is meant
/// to change the entity again.
pub fn exactly_once() -> Expectation {
    Expectation::new("exactly_once()", Sort::History(oracle::once::check))
}

/// Expects that messages between entities [`eventually`] stop failing. Ordu never drops a message,
/// so one that keeps failing would block its sender's later messages forever.
pub fn messages_arrive() -> Expectation {
    Expectation::new("messages_arrive()", Sort::MessagesArrive(EVENTUALLY_WITHIN))
}

#[cfg(feature = "entities")]
fn no_failed_message(excepted: Vec<&'static str>) -> MomentCheck {
    Box::new(move |moment| {
        let nodes = moment.nodes();
        let stuck = nodes.values().flat_map(|node| node.admin().stuck_calls());
        let mut failed = stuck.filter(|call| call.role == "message" && call.has_failed);
        let found = failed.find(|message| !excepted.contains(&message.kind.as_str()));
        found.map_or(Ok(()), |message| Err(message.to_string()))
    })
}

/// Expects that every job finishes within five minutes after all faults are repaired.
///
/// Jobs that start in the second half of that period are ignored, because a correct application may
/// keep starting new ones. For longer jobs, use [`within`](Expectation::within) or
/// [`except`](Expectation::except), and also extend each [`eventually`] that waits for such a job.
pub fn jobs_end() -> Expectation {
    Expectation::new("jobs_end()", Sort::JobsEnd(JOBS_END_WITHIN))
}

#[cfg(feature = "entities")]
fn no_old_job(limit: Duration, excepted: Vec<&'static str>) -> MomentCheck {
    let mut half_time = None;
    let mut old = std::collections::BTreeSet::new();
    Box::new(move |moment| {
        let mut jobs = moment.store.jobs();
        jobs.retain(|job| !excepted.contains(&&*job.entity.kind));
        if moment.now() <= *half_time.get_or_insert(moment.now() + limit / 2) {
            old.extend(jobs.iter().map(|job| job.job_id));
        }
        let Some(job) = jobs.iter().find(|job| old.contains(&job.job_id)) else {
            return Ok(());
        };
        let trouble = match &job.last_error {
            None => "no error; a long job needs `jobs_end().within(..)`".to_owned(),
            Some(error) => format!("last error: {error}"),
        };
        let entity = &job.entity;
        let name = &job.name;
        let attempts = job.attempts;
        Err(format!(
            "the job {name:?} of {entity} has not finished (attempts: {attempts}, {trouble})"
        ))
    })
}

/// Expects that no piece of work changes a [fake](crate::Fake) twice. Two requests have the same
/// effect if they have the same description.
///
/// * A **child** must not repeat an effect: not in a retry, not after a failover, and not from a
///   second process on the other side of a partition. This covers its methods, its timers, and the
///   tasks of [`Context::spawn`](ordu::Context::spawn).
/// * A **client** must not repeat an effect by retrying a request or a call that has failed.
///   Otherwise two calls are two pieces of work, and may have the same effect.
/// * A **job**, a message or a timer of an entity must not repeat an effect in a later attempt.
/// * A **mock** must not [apply](crate::Fake::apply) an effect twice, whoever has sent the
///   requests. Put the round into the description of a periodic one.
///
/// A request that changes nothing, such as a poll, is no effect. One that only overwrites the
/// earlier one, such as raising a fencing token, is no repetition. But writing the same value
/// again over the write of another request is one, because that write is lost.
///
/// An effect is periodic, and may repeat, if a process repeats it after it has seen it succeed. To
/// find that out, a run goes on for up to three minutes. If the period is above 90 s, put the round
/// into the description. Use [`allow`](Expectation::allow) for an effect that you accept twice.
///
/// For requests made with [`Fake::call`](crate::Fake::call), the check misses:
///
/// * those of the start and stop hooks of a child, which run once in each process by design;
/// * those from `tokio::spawn`;
/// * the same effect from two jobs or two clients;
/// * the retry of a request that has had its effect and got a reply, even if that reply meant
///   "busy".
pub fn effects_once() -> Expectation {
    Expectation::new("effects_once()", Sort::EffectsOnce)
}

/// Expects that within two minutes after all faults are repaired, each child runs again and has
/// finished the method that it was in.
///
/// A method may run forever if nothing waits for it, as with a loop that one message starts. It is
/// stuck if a caller has awaited its reply, if other messages wait behind it, or if it is the tick
/// of a timer. A child that is an `async fn` only has to run. A child that has not failed may wait
/// while all members with the same labels have reached their `max_children`.
///
/// No request of a child to a [fake](crate::Fake) may still hang. And periodic work must go on
/// after a failure: if a timer or a loop stops for three minutes after a failed request or call, a
/// second run without faults shows whether it was meant to.
///
/// A child that ends with its [users](crate::Simulation::users) must do so after a failed request
/// too. With [`ServiceFaults`](crate::RandomFault::ServiceFaults) and no script, all users leave at
/// the end of a run, while outside services are down for 5 s. A child that still runs two minutes
/// later fails the check if it ends within half that time in a second run without that outage.
///
/// The check misses:
///
/// * a loop that stops without a failed request or call, and with a script any loop that stops,
///   because no run without the script's faults exists to compare with;
/// * a child that outlives its users because of an earlier fault, or although no child of its kind
///   has ended earlier in the run.
pub fn children_recover() -> Expectation {
    Expectation::new("children_recover()", Sort::ChildrenRecover(EVENTUALLY_WITHIN))
}

/// Expects that no child, job or client retries a failing request to a [fake](crate::Fake) 30 times
/// within 10 s, without a pause. Such a retry storm keeps an overloaded service from recovering.
pub fn retries_back_off() -> Expectation {
    Expectation::new("retries_back_off()", Sort::History(oracle::backoff::check))
}

/// Expects that no [client](crate::Simulation::client) keeps failing in a healthy cluster.
///
/// If a client's last run on a machine has failed, the simulation runs it there again after the
/// repair, every five seconds, until it succeeds or two minutes have passed. A run fails if it
/// returns an error, or if its last call fails.
///
/// An error of your own, such as "sold out", can be the right answer forever. It counts only if the
/// same clients end without errors in a second run that has no faults. The same goes for a
/// [user](crate::Simulation::users) whose sessions keep returning errors.
///
/// With a script, only the errors of Ordu itself count for a client, because no run without the
/// script's faults exists to compare with.
pub fn calls_recover() -> Expectation {
    Expectation::new("calls_recover()", Sort::CallsRecover(EVENTUALLY_WITHIN))
}

/// Expects that no connection and no subscriber stays silent in a healthy cluster.
///
/// Within two minutes after the repair, while the clients and users go on:
///
/// * Each [user](crate::Simulation::users) with an open connection gets bytes. If its code gets
///   pushes, which answer no request, it gets one of those too.
/// * Each subscription reads something, if its group has publications.
/// * A child whose subscription has ended at a gap or in a move has subscribed again.
///
/// Silence can be correct, as in an empty chat room. So it counts only if all such users or
/// subscribers are served in a second run that has no faults. There, each user repeats the session
/// that it was in at the end, with the same numbers from [`below`](crate::Outsider::below).
///
/// So let users choose their rooms with `below` or [`id`](crate::Outsider::id). Other choices don't
/// repeat in the second run, and the check can then wrongly report a user who ends up alone.
///
/// Any push counts as service, so heartbeats hide a stream that has stopped. The check ignores the
/// members that `join` adds to a group.
pub fn streams_recover() -> Expectation {
    Expectation::new("streams_recover()", Sort::StreamsRecover(EVENTUALLY_WITHIN))
}

/// Expects that merging two copies of a child keeps the effect of each message exactly once.
///
/// A message counts as lost if the merge gives the same result with and without it, although
/// handling it after the merge would change the state. This is allowed if a message of the other
/// copy overwrites it, or if a single process could reach the merged state by handling all
/// messages. The property tests in `ordu::test` use the same definition.
///
/// The merge must also be idempotent: merging the loser's state again must change nothing. State
/// lost in a crash does not fail this check, because no merge is involved.
///
/// A turn of a child may depend on its own I/O or tasks, and then cannot be replayed. The
/// [summary](crate::Summary::unjudged_merges) counts the merges with such a turn.
///
/// The check also skips the kinds that you add through [`configure`](crate::Simulation::configure).
/// It tells a hand-written version number from a count by the replies of the methods that only
/// read. So let your clients call those methods, or a wrong count beside a last-writer-wins value
/// passes. Also let them write different values, or a correct version number fails.
pub fn lossless_merges() -> Expectation {
    Expectation::new("lossless_merges()", Sort::History(oracle::merges::check))
}

/// Expects that a duplicate child is resolved once its two machines have been connected for 20 s,
/// without freezes or packet loss.
pub fn at_most_one_per_side() -> Expectation {
    Expectation::new("at_most_one_per_side()", Sort::OnePerSide(ONE_PER_SIDE_WITHIN))
}

fn one_per_side(limit: Duration, excepted: Vec<&'static str>) -> MomentCheck {
    let mut since = BTreeMap::new();
    Box::new(move |moment| {
        let now = moment.now();
        let pairs = moment.duplicates(&excepted).into_iter();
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
/// 50 ms. Under partitions, it holds only in the [exclusive mode](ordu::config::Mode::Exclusive).
pub fn at_most_one() -> Expectation {
    Expectation::new("at_most_one()", Sort::AtMostOne)
}

fn no_duplicate(excepted: Vec<&'static str>) -> MomentCheck {
    Box::new(move |moment| match moment.duplicates(&excepted).first() {
        Some((a, b, child)) => Err(format!(
            "{a} and {b} both run {child}; if its kind may do that, add `.except::<Kind>()`"
        )),
        None => Ok(()),
    })
}

/// Expects that the nodes [`eventually`] agree, and show what really runs.
///
/// * Each node sees exactly the running nodes as alive.
/// * All nodes show the same names and children, in the registry and the supervisor `default`.
///   Lookups, counts and subscriptions agree.
/// * Each process that they show runs, and they show each running process of a child. Of an
///   unsupervised process, the check knows only whether its node runs.
///
/// A child that keeps failing or ending can fail this check.
pub fn consistent_views() -> Expectation {
    eventually("consistent_views()", views::check)
}

/// Expects `holds` to return `Ok` every 50 ms. A failure is reported under `label`. A panic counts
/// as an error. If the error names a child in quotes, the report concentrates on that child.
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

/// Compares two values, for [`always`] and [`eventually`].
///
/// # Errors
///
/// Fails with both values if they differ.
pub fn equal<T: PartialEq + fmt::Debug>(left: T, right: T) -> Result<(), String> {
    if left == right { Ok(()) } else { Err(format!("{left:?} is not {right:?}")) }
}
