//! Whether the answers of each entity fit a sequential run of its code.
//!
//! Porcupine searches for the order. Source: Horn and Kroening, "Faster Linearizability Checking
//! via P-Compositionality", FORTE 2015.

use std::collections::BTreeMap;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::iter::successors;
use std::marker::PhantomData;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ordu::simulation::{SandboxRows, Work, digest};
use ordu_core::Blob;
use porcupine_rs::{Model, Operation, check_operations};

use crate::base::locks::locked;
use crate::base::verdict::Class;
use crate::kit::history::{
    EntityId, Tick, TurnRecord, digest_of_state, is_same_state, show, show_state,
};
use crate::kit::oracle::replica::Replica;
use crate::kit::oracle::{Case, Finding};

/// How often the search may go back. The true order needs no step back, and comes first.
const RETREATS_MAX: usize = 100;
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

pub(in crate::kit) fn check(case: Case<'_>) -> Result<(), Finding> {
    for (entity, turns) in case.history.entities() {
        let effects = effects(case, entity, &turns)?;
        let sequence = Sequence::new(case, entity, &effects);
        let search = Arc::new(Mutex::new(Search {
            sequence,
            writes: Vec::new(),
            position: Some(None),
            retreats: 0,
        }));
        let operation = |(number, effect): (usize, &Effect<'_>)| Operation::<Sequential<'_>> {
            client_id: None,
            call_time: effect.span.0,
            return_time: effect.span.1,
            op: Attempt(Arc::clone(&search), number),
            metadata: None,
        };
        if !check_operations(&Vec::from_iter(effects.iter().enumerate().map(operation))) {
            return Err(explain(case, entity, &effects));
        }
    }
    Ok(())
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
                result.as_ref().is_err_and(|error| error.is_safe_to_retry())
            })
        {
            let claim = "a call has failed as safe to retry, but has taken effect:";
            let lines = [call.describe(), turn.describe()];
            return Err(Finding::new(turn.began, claim, lines, "This is a bug of Ordu."));
        }
    }
    Ok(effects)
}

/// Describes the first contradiction in the order in which the turns have really run.
fn explain(case: Case<'_>, entity: &EntityId, effects: &[Effect<'_>]) -> Finding {
    let first_contradiction = || {
        madsim::time::advance(Duration::from_secs(3));
        let mut sequence = Sequence::new(case, entity, effects);
        (0..effects.len()).find_map(|number| Some((number, sequence.apply(number).err()?)))
    };
    let first = first_contradiction();
    let (kind, key) = entity;
    let other = (0..3).map(|_| first_contradiction()).find(|other| *other != first);
    let found = [&first, other.as_ref().unwrap_or(&None)];
    let earliest = found.into_iter().flatten().map(|(number, _)| *number).min();
    let last = earliest.unwrap_or(effects.len() - 1);
    let shown = &effects[last.saturating_sub(TURNS_SHOWN - 1)..=last];
    let at = effects[last].turn.began;
    let lines = shown.iter().map(|effect| effect.turn.describe());
    let says = |found: &Option<(usize, String)>| match found {
        Some((number, text)) if *number == last => text.clone(),
        Some(_) | None => "it does the same".to_owned(),
    };
    if let Some(other) = &other {
        let claim = format!("{kind} {key} is not deterministic. It has run:");
        let advice = format!(
            "In one repetition of these turns, {}. In another one, {}.\nUse the clock of the \
             context, and pass random values as arguments.",
            says(&first),
            says(other)
        );
        return Finding {
            class: Class::NonDeterminism,
            ..Finding::new(at, &claim, lines, &advice)
        };
    }
    let advice = match first {
        Some((_, text)) => format!(
            "If one value runs all turns in this order, {text}.\nAll that an entity must remember \
             belongs in the serialized fields of its struct."
        ),
        None => "Their order contradicts the times of their calls. This is a bug of Ordu.".into(),
    };
    Finding::new(
        at,
        &format!("no sequential run of {kind} {key} fits these turns:"),
        lines,
        &advice,
    )
}

/// An entity that never sleeps, and never meets a fault.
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

    /// Repeats an effect. Returns a clause about the difference, if there is one.
    fn apply(&mut self, number: usize) -> Result<(), String> {
        let Effect { turn, wake, reply, .. } = self.effects[number];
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
                    return Err(format!("the last reply is {}, not {}", show(&own), show(real)));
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
                let own = show_state(own.as_ref());
                let real = show_state(turn.state());
                return Err(format!("the last turn leaves {own}, not {real}"));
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

/// A value of a process cannot be copied, so each step back repeats the path to that point.
struct Search<'a> {
    sequence: Sequence<'a>,
    /// The tree of all paths so far: each write, with the one before it.
    writes: Vec<(usize, Option<usize>)>,
    /// The last write that the sequence has applied; `None` after a write has failed.
    position: Option<Option<usize>>,
    retreats: usize,
}

impl Search<'_> {
    fn step(&mut self, from: Point, number: usize) -> Option<Point> {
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
            return self.sequence.apply(number).ok().map(|()| from);
        }
        self.position = None;
        self.sequence.apply(number).ok()?;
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
struct Attempt<'a>(Arc<Mutex<Search<'a>>>, usize);

impl fmt::Debug for Attempt<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.1.fmt(f)
    }
}

#[derive(Clone)]
struct Sequential<'a>(PhantomData<&'a ()>);

impl<'a> Model for Sequential<'a> {
    type State = Point;
    type Op = Attempt<'a>;
    type Metadata = ();

    fn init() -> Point {
        Point::default()
    }

    fn step(from: &Point, Attempt(search, number): &Attempt<'a>) -> (bool, Point) {
        let next = locked(search).step(*from, *number);
        (next.is_some(), next.unwrap_or_default())
    }
}
