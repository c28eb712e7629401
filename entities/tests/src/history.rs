//! What callers have observed of entities, and the judgement of it by Porcupine.
//!
//! Each write appends a unique token to a list, and each reply is the whole list, as in Elle
//! (Kingsbury and Alvaro, 2020). So a later reply reveals the result of a write without an answer,
//! and the search for an order stays short.

use std::collections::BTreeMap;
use std::time::Duration;

use porcupine_rs::{CheckResult, Model, Operation, check_operations_timeout};
use serde::{Deserialize, Serialize};

use super::Entry;

pub const KEYS: u64 = 4;

/// How often a periodic timer fires before its last time.
pub const BEATS: usize = 2;

/// A search takes milliseconds. One without a result counts as a violation.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(300);

/// Each variant has the number of the request that has caused it.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
pub enum Token {
    Plain(u64),
    Armed(u64),
    /// A firing of a periodic timer, with its index. The last one is `Fired`.
    Beat(u64, usize),
    Fired(u64),
    /// A periodic timer has counted a period twice or not at all, or a follower has met a gap. No
    /// history allows this.
    Miscounted(u64),
    /// The turn that has sent a message, whose turn appends `Sent`.
    Told(u64),
    Sent(u64),
}

impl Token {
    pub fn is_pending_in(self, list: &[Self]) -> bool {
        matches!(self, Self::Armed(number) if !list.contains(&Self::Fired(number)))
    }
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum Action {
    Read,
    Delete,
    Append,
    /// Several calls make this request.
    AppendWithId,
    /// Appends, and sets a timer that appends again. An odd number makes it periodic.
    Arm,
    /// Appends, publishes the list, and sends it to an entity that also appends.
    Tell,
    /// Panics after the work of `Arm` and `Tell`.
    Panic,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub struct Request {
    pub key: u64,
    pub number: u64,
    pub action: Action,
}

impl Request {
    pub fn token(self) -> Token {
        match self.action {
            Action::Arm => Token::Armed(self.number),
            Action::Tell => Token::Told(self.number),
            Action::Read
            | Action::Delete
            | Action::Append
            | Action::AppendWithId
            | Action::Panic => Token::Plain(self.number),
        }
    }

    pub fn receiver(self) -> u64 {
        self.number % KEYS
    }

    /// Returns the tokens that the request may append, each with its entity.
    fn writes(self) -> Vec<(u64, Token)> {
        let own = (self.key, self.token());
        match self.action {
            Action::Read | Action::Delete | Action::Panic => Vec::new(),
            Action::Append | Action::AppendWithId => vec![own],
            Action::Arm => {
                let beats = (0..BEATS).map(|index| (self.key, Token::Beat(self.number, index)));
                beats.chain([own, (self.key, Token::Fired(self.number))]).collect()
            }
            Action::Tell => vec![own, (self.receiver(), Token::Sent(self.number))],
        }
    }
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub enum Outcome {
    List(Vec<Token>),
    /// Whether the entity had a state.
    Deleted(bool),
    /// An error that is safe to retry.
    Refused(String),
    Unknown(String),
}

#[derive(Debug, Deserialize, Serialize)]
pub enum Event {
    /// The number pairs it with its `End`.
    Begin(u64, Request),
    End(u64, Outcome),
    /// A send, a publication, a call or the log of this entity has arrived with its list.
    Output(u64, Vec<Token>),
}

#[derive(Clone, Debug)]
pub struct Call {
    #[allow(dead_code, reason = "only the runs with real processes compare hosts")]
    pub host: usize,
    pub request: Request,
    pub began: Duration,
    /// `None` if the caller has died.
    pub end: Option<(Duration, Outcome)>,
}

impl Call {
    pub fn is_answered(&self) -> bool {
        matches!(self.end, Some((_, Outcome::List(_) | Outcome::Deleted(_))))
    }
}

pub struct History {
    /// In the order of their beginnings.
    calls: Vec<Call>,
    /// The time, the entity and the list of each reply and output, in the order of time.
    lists: Vec<(Duration, u64, Vec<Token>)>,
}

/// When each token was first observed, and the tokens before it.
type Sightings<'a> = BTreeMap<Token, (Duration, &'a [Token])>;

impl History {
    pub fn new(mut entries: Vec<Entry<Event>>) -> Self {
        entries.sort_by_key(|(at, ..)| *at);
        let mut calls = Vec::new();
        let mut lists = Vec::new();
        let mut indices = BTreeMap::new();
        for (at, host, event) in entries {
            match event {
                Event::Begin(call, request) => {
                    indices.insert(call, calls.len());
                    calls.push(Call { host, request, began: at, end: None });
                }
                Event::End(call, outcome) => {
                    let call = &mut calls[indices[&call]];
                    if let Outcome::List(list) = &outcome {
                        lists.push((at, call.request.key, list.clone()));
                    }
                    call.end = Some((at, outcome));
                }
                Event::Output(key, list) => lists.push((at, key, list)),
            }
        }
        Self { calls, lists }
    }

    pub fn calls(&self) -> &[Call] {
        &self.calls
    }

    /// Returns the broken promises.
    pub fn violations(&self) -> Vec<String> {
        let mut violations = Vec::new();
        let mut sightings = Vec::new();
        for key in 0..KEYS {
            let mut seen = Sightings::new();
            let mut fork = None;
            for (at, _, list) in self.lists.iter().filter(|of| of.1 == key) {
                for (index, token) in list.iter().enumerate() {
                    // By induction, equal predecessors mean equal lists.
                    let before = &list[..index];
                    if seen.entry(*token).or_insert((*at, before)).1.last() != before.last() {
                        fork.get_or_insert_with(|| format!("{token:?} is in two places at {at:?}"));
                    }
                }
            }
            sightings.push(seen.clone());
            let verdict = check_operations_timeout(&self.operations(key, seen), SEARCH_TIMEOUT);
            let order = (verdict != CheckResult::Ok).then(|| format!("Porcupine says {verdict:?}"));
            violations.extend(order.iter().chain(&fork).map(|of| format!("entity {key}: {of}")));
        }
        violations.extend(self.misplaced_message(&sightings));
        violations
    }

    /// Finds a message that has not arrived before a later one of its sender.
    fn misplaced_message(&self, sightings: &[Sightings<'_>]) -> Option<String> {
        let tells = self.calls.iter().filter(|call| call.request.action == Action::Tell);
        for later in tells.clone() {
            let sender = &sightings[later.request.key as usize];
            let receiver = &sightings[later.request.receiver() as usize];
            let sent = Token::Sent(later.request.number);
            let Some((_, arrived)) = receiver.get(&sent) else { continue };
            let told_before = sender.get(&later.request.token()).map_or(&[][..], |seen| seen.1);
            let route = |request: Request| (request.key, request.receiver());
            for call in tells.clone().filter(|call| route(call.request) == route(later.request)) {
                let told = call.request.token();
                let is_earlier = told_before.contains(&told)
                    || sender.get(&told).is_some_and(|(at, _)| *at < later.began);
                let earlier = Token::Sent(call.request.number);
                let is_misplaced = match later.request.receiver() {
                    // A deletion can hide a message that has arrived.
                    0 => receiver.get(&earlier).is_some_and(|(_, before)| before.contains(&sent)),
                    _ => !arrived.contains(&earlier),
                };
                if is_earlier && is_misplaced {
                    return Some(format!("{earlier:?} is lost, or {sent:?} has overtaken it"));
                }
            }
        }
        None
    }

    fn operations(&self, key: u64, mut seen: Sightings<'_>) -> Vec<Operation<Lists>> {
        let mut steps = Vec::new();
        let mut written = Vec::new();
        let mut blind = [0; 2];
        let mut next_blind = |is_write: bool| {
            blind[usize::from(is_write)] += 1;
            (Duration::MAX, Step::Blind { is_write, rank: blind[usize::from(is_write)] })
        };
        for Call { request, began, end, .. } in &self.calls {
            let step = match (request.action, end) {
                (_, Some((_, Outcome::Refused(_)))) => continue,
                _ if request.key != key => None,
                (Action::Read, Some((at, Outcome::List(list)))) => {
                    Some((*at, Step::Read(list.clone())))
                }
                (_, Some((at, Outcome::List(list)))) => {
                    (list.last() != Some(&request.token())).then_some((*at, Step::Impossible))
                }
                (_, Some((at, Outcome::Deleted(existed)))) => Some((*at, Step::Delete(*existed))),
                (action, _) => (action == Action::Delete).then(|| next_blind(false)),
            };
            steps.extend(step.map(|step| (*began, step)));
            for (_, token) in request.writes().into_iter().filter(|of| of.0 == key) {
                if let Some((at, before)) = seen.remove(&token) {
                    steps.push((*began, (at, Step::Append(before.to_vec(), token))));
                } else if !written.contains(&token)
                    && !matches!(token, Token::Beat(..) | Token::Fired(_))
                {
                    steps.push((*began, next_blind(true)));
                }
                written.push(token);
            }
        }
        // The remaining tokens are those of refused calls and of panics.
        steps.extend(seen.into_values().map(|(at, _)| (at, (at, Step::Impossible))));
        let nanos = |time: Duration| i64::try_from(time.as_nanos()).unwrap_or(i64::MAX);
        let operation = |(began, (ended, step))| Operation {
            client_id: None,
            call_time: nanos(Duration::min(began, ended)),
            return_time: nanos(ended),
            op: if ended < began { Step::Impossible } else { step },
            metadata: None,
        };
        steps.into_iter().map(operation).collect()
    }
}

#[derive(Clone, Debug)]
enum Step {
    Read(Vec<Token>),
    /// It ends when its token is first observed.
    Append(Vec<Token>, Token),
    Delete(bool),
    /// A write or a delete that was not observed. It never ends, so it can follow all other steps.
    /// Those of one sort are alike, so it suffices to try them in the order of their beginnings.
    Blind {
        is_write: bool,
        rank: u32,
    },
    Impossible,
}

/// The sequential specification of one entity.
#[derive(Clone)]
struct Lists;

impl Model for Lists {
    /// The list, unless it contains a blind write, and the numbers of blind deletes and writes.
    type State = (Option<Vec<Token>>, [u32; 2]);
    type Op = Step;
    type Metadata = ();

    fn init() -> Self::State {
        (Some(Vec::new()), [0; 2])
    }

    fn step((list, blind): &Self::State, step: &Step) -> (bool, Self::State) {
        let mut blind = *blind;
        let is = |other: &[Token]| list.as_deref() == Some(other);
        let (is_legal, list) = match step {
            Step::Read(read) => (is(read), list.clone()),
            Step::Append(before, Token::Beat(of, _) | Token::Fired(of))
                if !before.contains(&Token::Armed(*of)) =>
            {
                (false, None)
            }
            Step::Append(before, token) => (is(before), Some([before, &[*token][..]].concat())),
            Step::Delete(existed) => (*existed != is(&[]), Some(Vec::new())),
            Step::Blind { is_write, rank } => {
                blind[usize::from(*is_write)] += 1;
                (blind[usize::from(*is_write)] == *rank, (!is_write).then(Vec::new))
            }
            Step::Impossible => (false, None),
        };
        (is_legal, (list, blind))
    }
}
