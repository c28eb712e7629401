//! Checks that each entity's replies match some sequential execution of its code.
//!
//! `todc-utils` searches for the order. Source: Lowe, "Testing for Linearizability", 2017.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::iter::successors;
use std::marker::PhantomData;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;

use ordu::internal::{SandboxRows, WAITS, Work, digest};
use ordu_core::Blob;
use ordu_core::internal::{Sort as _, hash64};
use todc_utils::{Action, History, Specification, WGLChecker};

use crate::kit::history::{
    EntityId, Tick, TurnRecord, digest_of_state, is_same_state, show, show_state,
};
use crate::kit::oracle::replica::Replica;
use crate::kit::oracle::{Case, Finding};

/// Limits backtracking. The search tries the real execution order first, which needs none.
const RETREATS_MAX: usize = 100;
/// How many replays with other dates and other hash maps must confirm a contradiction.
const CONFIRMATIONS: u64 = 8;
const TURNS_SHOWN: usize = 4;
/// The encoding of `()`.
const NO_ARGS: &[u8] = &[0xc0];

/// A turn that has committed or was answered.
struct Effect<'a> {
    turn: &'a TurnRecord,
    /// The start hook that has run before it.
    wake: &'a TurnRecord,
    /// The reply as its caller has received it, or else as the turn has given it.
    reply: Option<&'a Blob>,
    /// The times between which it has taken effect.
    span: (i64, i64),
}

/// Why a replay does not match its turn.
enum Mismatch {
    /// The turn depends on the outside world.
    Unrepeatable,
    Differs {
        /// A clause about the difference.
        text: String,
        /// A hash of the replay's result, ignoring the order within collections.
        digest: u64,
    },
}

impl From<String> for Mismatch {
    fn from(text: String) -> Self {
        if text == WAITS {
            Self::Unrepeatable
        } else {
            Self::Differs { digest: hash64(text.as_bytes()), text }
        }
    }
}

/// The first mismatch when the turns are replayed in their real execution order.
struct Contradiction {
    number: usize,
    text: String,
    digest: u64,
}

impl PartialEq for Contradiction {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number && self.digest == other.digest
    }
}

/// An entity for which the search has found no order.
struct Suspect<'a> {
    entity: &'a EntityId,
    effects: Vec<Effect<'a>>,
    contradiction: Option<Contradiction>,
}

pub(in crate::kit) fn check(case: Case<'_>) -> Result<(), Finding> {
    for suspect in case.rehearse(0, || suspects(case))?? {
        if is_confirmed(case, &suspect)? {
            return Err(explain(suspect));
        }
        case.unjudged_entities.fetch_add(1, Relaxed);
    }
    Ok(())
}

fn suspects(case: Case<'_>) -> Result<Vec<Suspect<'_>>, Finding> {
    let mut suspects = Vec::new();
    for (entity, turns) in case.entities() {
        let effects = effects(case, entity, &turns)?;
        if !effects.is_empty() && !may_have_order(case, entity, &effects) {
            let contradiction = Sequence::new(case, entity, &effects).first_contradiction(|_| ());
            suspects.push(Suspect { entity, effects, contradiction });
        }
    }
    Ok(suspects)
}

fn may_have_order(case: Case<'_>, entity: &EntityId, effects: &[Effect<'_>]) -> bool {
    let search = Rc::new(RefCell::new(Search {
        sequence: Sequence::new(case, entity, effects),
        writes: Vec::new(),
        position: Some(None),
        retreats: 0,
        is_abandoned: false,
    }));
    let mut actions = Vec::new();
    for (number, effect) in effects.iter().enumerate() {
        let attempt = Attempt(Rc::clone(&search), number);
        actions.push((effect.span.0, (number, Action::Call(attempt.clone()))));
        actions.push((effect.span.1, (number, Action::Response(attempt))));
    }
    actions.order_by_key(|(time, _)| *time);
    let history = History::from_actions(actions.into_iter().map(|(_, action)| action).collect());
    let has_order = WGLChecker::<Sequential<'_>>::is_linearizable(history);
    if !search.borrow().is_abandoned {
        return has_order;
    }
    // Writes commit in one order, so no later turn can explain a write that differs.
    let contradiction = Sequence::new(case, entity, effects).first_contradiction(|_| ());
    let is_open = contradiction.is_none_or(|found| effects[found.number].turn.staged.is_none());
    case.unjudged_entities.fetch_add(usize::from(is_open), Relaxed);
    is_open
}

/// Returns whether the contradiction depends neither on chance nor on the clock of the system.
fn is_confirmed(case: Case<'_>, suspect: &Suspect<'_>) -> Result<bool, Finding> {
    // A rehearsal has a new thread, so the first use of a generator asks madsim for a seed.
    let next_draws = || [madsim::rand::random::<u64>(), fastrand::get_seed()];
    for variant in 0..CONFIRMATIONS {
        let untouched = case.rehearse(variant, next_draws)?;
        let is_same = case.rehearse(variant, || {
            let sequence = Sequence::new(case, suspect.entity, &suspect.effects);
            let found = sequence.first_contradiction(|turn| case.advance_to(turn.began.at));
            found == suspect.contradiction && next_draws() == untouched
        })?;
        if !is_same {
            return Ok(false);
        }
    }
    Ok(true)
}

fn effects<'a>(
    case: Case<'a>,
    entity: &EntityId,
    turns: &[&'a TurnRecord],
) -> Result<Vec<Effect<'a>>, Finding> {
    let calls = case.history.calls_to(entity);
    let mut wakes = BTreeMap::new();
    let mut effects = vec![];
    // A caller receives the reply of the turn that has committed, or else that of a late one.
    let mut answering = BTreeMap::<_, (_, Tick)>::new();
    for turn in turns.iter().filter(|turn| turn.message().is_some()) {
        // A call with an id can get the reply of an earlier call, after its own turn was refused.
        let has_twin =
            || turns.iter().any(|other| other.has_committed && other.message() == turn.message());
        let call = calls
            .get(&turn.cause)
            .filter(|call| call.id.is_none() || turn.has_committed || !has_twin());
        let received = call.and_then(|call| call.reply.as_ref());
        if let Some((_, reply)) = received.filter(|(at, _)| turn.began < *at) {
            let rank = ((turn.has_committed, turn.reply.as_ref() == Some(reply)), turn.began);
            answering.entry(turn.cause).and_modify(|best| *best = rank.max(*best)).or_insert(rank);
        }
    }
    for &turn in turns {
        if matches!(turn.work, Work::Start { .. }) {
            wakes.insert(&turn.process, turn);
        }
        let call = calls.get(&turn.cause).filter(|_| turn.message().is_some());
        let answers = answering.get(&turn.cause).is_some_and(|(_, began)| *began == turn.began);
        let answer = call.filter(|_| answers).and_then(|call| Some((call, call.reply.as_ref()?)));
        let wake = wakes.get(&turn.process).copied().unwrap_or(turn);
        if let Some((call, (returned, reply))) = answer {
            // A read can show the record as it was loaded before its turn.
            let began = if turn.staged.is_some() { turn.began } else { call.began };
            effects.push(Effect {
                turn,
                wake,
                reply: Some(reply),
                span: (began.order, returned.order),
            });
        } else if turn.has_committed {
            let reply = turn.reply.as_ref();
            let span = (turn.began.order, i64::MAX);
            effects.push(Effect { turn, wake, reply, span });
        }
        if let Some(call) = call.filter(|_| turn.has_committed)
            && call.outcome.as_ref().is_some_and(|(_, result)| {
                result.as_ref().is_err_and(|error| error.is_safe_to_retry)
            })
        {
            let claim = "a call took effect, although its error said that it was safe to retry:";
            let lines = [call.describe(), turn.describe()];
            return Err(Finding::new(turn.began, claim, lines, "This is a bug in Ordu."));
        }
    }
    Ok(effects)
}

fn explain(Suspect { entity: (kind, key), effects, contradiction }: Suspect<'_>) -> Finding {
    let last = contradiction.as_ref().map_or(effects.len() - 1, |found| found.number);
    let shown = &effects[last.saturating_sub(TURNS_SHOWN - 1)..=last];
    let at = effects[last].turn.began;
    let lines = shown.iter().map(|effect| effect.turn.describe());
    let advice = match contradiction {
        Some(Contradiction { text, .. }) => format!(
            "Replayed in this order without restarts, {text}.\nEverything an entity must remember \
             belongs in the serialized fields of its struct."
        ),
        None => "The turn order contradicts the call times. This is a bug in Ordu.".into(),
    };
    Finding::new(
        at,
        &format!("no sequential run of {kind} {key} fits these turns:"),
        lines,
        &advice,
    )
}

/// The reference model: an entity that stays in memory and never sees a fault.
struct Sequence<'a> {
    case: Case<'a>,
    entity: &'a EntityId,
    effects: &'a [Effect<'a>],
    /// The state after the last write.
    state: Option<&'a Blob>,
    /// The rows after the last write, which all replicas share.
    rows: SandboxRows,
    /// The replica of each release, and whether its value has that state.
    replicas: BTreeMap<usize, Option<(Replica<'a>, bool)>>,
}

impl<'a> Sequence<'a> {
    fn new(case: Case<'a>, entity: &'a EntityId, effects: &'a [Effect<'a>]) -> Self {
        let rows = SandboxRows::default();
        Self { case, entity, effects, state: None, rows, replicas: BTreeMap::new() }
    }

    /// Repeats all effects in their real order, and calls `prepare` before each.
    fn first_contradiction(mut self, prepare: impl Fn(&TurnRecord)) -> Option<Contradiction> {
        for (number, effect) in self.effects.iter().enumerate() {
            prepare(effect.turn);
            match self.apply(number) {
                Ok(()) => {}
                Err(Mismatch::Unrepeatable) => break,
                Err(Mismatch::Differs { text, digest }) => {
                    return Some(Contradiction { number, text, digest });
                }
            }
        }
        None
    }

    /// Repeats an effect.
    fn apply(&mut self, number: usize) -> Result<(), Mismatch> {
        let Effect { turn, wake, reply, .. } = self.effects[number];
        if turn.has_requests || wake.has_requests {
            return Err(Mismatch::Unrepeatable);
        }
        let name = self.entity.1.clone();
        let place = (turn.host, turn.release, &turn.process);
        let new = || {
            let replica = Replica::new(self.case, (&self.entity.0, name), place)?;
            Some((replica.with_rows(&self.rows), false))
        };
        let Some((replica, is_awake)) = self.replicas.entry(turn.release).or_insert_with(new)
        else {
            return Ok(());
        };
        let is_start = matches!(turn.work, Work::Start { .. });
        if is_start || !*is_awake && !matches!(turn.work, Work::Delete) {
            replica.stage(wake);
            replica.load(self.state, NO_ARGS)?;
            replica.run(|sandbox| sandbox.start())?;
            *is_awake = true;
        }
        match &turn.work {
            Work::Start { .. } | Work::Delete => {}
            Work::Stop => {
                replica.stage(turn);
                replica.run(|sandbox| sandbox.stop())?;
            }
            Work::Method { .. } => {
                if let Some((own, real)) = replica.repeat(turn)?.zip(reply)
                    && digest(&own) != digest(real)
                {
                    let text = format!("the last reply is {}, not {}", show(&own), show(real));
                    return Err(Mismatch::Differs { text, digest: digest(&own) });
                }
            }
        }
        if turn.staged.is_none() {
            return Ok(());
        }
        // A read does not create an entity.
        let stays_absent = turn.state().is_none() && self.state.is_none();
        if !stays_absent && !matches!(turn.work, Work::Delete) {
            let own = replica.state()?;
            if !is_same_state(own.as_ref(), turn.state()) {
                let digest = digest_of_state(own.as_ref()).unwrap_or_default();
                let own = show_state(own.as_ref());
                let real = show_state(turn.state());
                let text = format!("the last turn results in {own}, not {real}");
                return Err(Mismatch::Differs { text, digest });
            }
        }
        self.state = turn.state();
        let stays_awake = self.state.is_some() && !matches!(turn.work, Work::Stop);
        for (release, replica) in &mut self.replicas {
            if let Some((_, is_awake)) = replica {
                *is_awake = stays_awake && *release == turn.release;
            }
        }
        Ok(())
    }
}

/// The search for a valid order. An entity cannot be cloned, so backtracking replays all writes
/// from the start up to the branch point.
struct Search<'a> {
    sequence: Sequence<'a>,
    /// The tree of all paths so far: each write, with the one before it.
    writes: Vec<(usize, Option<usize>)>,
    /// The last write that the sequence has applied; `None` after a write has failed.
    position: Option<Option<usize>>,
    retreats: usize,
    /// Whether a turn could not be repeated. Each further step then succeeds.
    is_abandoned: bool,
}

impl Search<'_> {
    fn step(&mut self, from: Point, number: usize) -> Option<Point> {
        let next = if self.is_abandoned { None } else { self.try_step(from, number) };
        next.or(self.is_abandoned.then_some(from))
    }

    fn apply(&mut self, number: usize) -> Option<()> {
        let result = self.sequence.apply(number);
        self.is_abandoned |= matches!(result, Err(Mismatch::Unrepeatable));
        result.ok()
    }

    fn try_step(&mut self, from: Point, number: usize) -> Option<Point> {
        let Sequence { case, entity, effects, .. } = self.sequence;
        if self.position != Some(from.last) {
            self.retreats += 1;
            if RETREATS_MAX < self.retreats {
                return None;
            }
            self.sequence = Sequence::new(case, entity, effects);
            self.position = None;
            let path = Vec::from_iter(successors(from.last, |write| self.writes[*write].1));
            path.iter()
                .rev()
                .try_for_each(|write| self.sequence.apply(self.writes[*write].0))
                .ok()?;
            self.position = Some(from.last);
        }
        if effects[number].turn.staged.is_none() {
            return self.apply(number).map(|()| from);
        }
        self.position = None;
        self.apply(number)?;
        let last = Some(self.writes.len());
        self.writes.push((number, from.last));
        self.position = Some(last);
        let rows = self.sequence.rows.digest();
        Some(Point { state: digest_of_state(self.sequence.state), rows, last })
    }
}

/// A state with its rows, and the last write of one of the paths to it.
#[derive(Clone, Copy, Debug, Default, Eq)]
struct Point {
    state: Option<u64>,
    rows: u64,
    last: Option<usize>,
}

impl PartialEq for Point {
    fn eq(&self, other: &Self) -> bool {
        self.state == other.state && self.rows == other.rows
    }
}

impl Hash for Point {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.state.hash(hasher);
    }
}

#[derive(Clone)]
struct Attempt<'a>(Rc<RefCell<Search<'a>>>, usize);

impl fmt::Debug for Attempt<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.1.fmt(f)
    }
}

struct Sequential<'a>(PhantomData<&'a ()>);

impl<'a> Specification for Sequential<'a> {
    type State = Point;
    type Operation = Attempt<'a>;

    fn init() -> Point {
        Point::default()
    }

    fn apply(Attempt(search, number): &Attempt<'a>, from: &Point) -> (bool, Point) {
        let next = search.borrow_mut().step(*from, *number);
        (next.is_some(), next.unwrap_or_default())
    }
}
