//! Runs a durable counter without an async runtime: `cargo run -p ordu-shards --example entity`.
//!
//! Two nodes believe that they own the same shard. The store fences one after the other, and each
//! call still counts once. A real shell would run turns and operations on other threads.

#![allow(clippy::print_stdout, reason = "an example prints")]

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, Instant, UNIX_EPOCH};

use ordu_core::{Blob, Name, Time};
use ordu_shards::store::{
    Commit, CommitId, DueQuery, DueRow, Fence, Key, Operation, OperationResult, Page, Read, Row,
    RowId, Selection, Shard,
};
use ordu_shards::{
    Action, CallIds, Config, Correction, EntityError, Finished, IncomingRequest, Input, KindConfig,
    Next, Now, Output, Request, Response, Retries, ShardId, Shards, Shell, StateChange, Turn,
    TurnOutcome, Work,
};

const KIND: &str = "counter";
const STORE_ID: u64 = 1;
const SHARD: ShardId = ShardId(1);
const TIMEOUT: Duration = Duration::from_secs(60);

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut store = Store::default();
    let mut nodes = [Node::new(1), Node::new(2)];
    let visits = Name::new("visits")?;
    for (index, expected) in [(0, 1), (1, 2), (0, 3)] {
        let node = &mut nodes[index];
        let count = node.add(&mut store, &visits, 1)?;
        println!("node {} answers {count}\n", node.number);
        assert_eq!(count, expected);
    }
    Ok(())
}

/// The value of an entity is its count. This shell has one caller, and its turns send nothing.
struct Counters;

impl Shell for Counters {
    type Caller = ();
    type Context = ();
    type Value = u64;
    type Effect = ();
}

/// The code of the entity. A message is a number to add.
fn run(turn: Turn<Counters>) -> Input<Counters> {
    let mut count = turn.value.unwrap_or_else(|| turn.state.as_ref().map_or(0, decode));
    let mut change = StateChange::None;
    if let Work::Call { message, .. } = &turn.work {
        count += decode(message);
        change = StateChange::State(encode(count));
    }
    let finished = Finished { change, ..Finished::replying(encode(count)) };
    Input::TurnEnded { turn: turn.id, value: Some(count), outcome: TurnOutcome::Finished(finished) }
}

fn encode(number: u64) -> Blob {
    number.to_le_bytes().into()
}

fn decode(bytes: &Blob) -> u64 {
    u64::from_le_bytes(bytes.as_bytes().try_into().expect("only `encode` makes these bytes"))
}

struct Node {
    number: u64,
    started: Instant,
    shards: Shards<Counters>,
    call_ids: CallIds,
}

fn clocks(started: Instant) -> Now {
    Now::new(started.elapsed(), UNIX_EPOCH.elapsed().unwrap_or_default())
}

impl Node {
    fn new(number: u64) -> Self {
        let mut kind = KindConfig::new(KIND, encode(0));
        kind.methods.push("add".into());
        let mut config = Config::new(vec![kind]);
        config.reports_steps = true;
        let started = Instant::now();
        let mut shards = Shards::new(config, number, clocks(started));
        let shard = Shard::new(KIND, 0, 1);
        let own = Input::Own { id: SHARD, shard, store_id: STORE_ID, is_planned_move: false };
        shards.handle(clocks(started), own);
        Self { number, started, shards, call_ids: CallIds::default() }
    }

    /// The caller's side: repeats one request until it has an outcome.
    fn add(&mut self, store: &mut Store, name: &Name, more: u64) -> Result<u64, EntityError> {
        let began = clocks(self.started);
        let deadline = began.time() + TIMEOUT;
        let key = Key::new(name.as_bytes());
        let mut id = self.call_ids.open(self.number, &key, began.wall(), 0);
        let mut retries =
            Retries::new(KIND.into(), name.clone(), began.time(), deadline, id.number);
        let result = loop {
            let action = Action::Call { message: encode(more), idempotency_key: None };
            let store_id = Some(STORE_ID);
            let request = Request {
                store_id,
                key: name.clone(),
                id,
                action,
                attempt: None,
                seen: CommitId::default(),
                max_staleness_ms: 0,
                by: None,
            };
            let response = self.serve(store, request, deadline);
            match retries.handle(self.now(), Ok(response)) {
                Next::Reply(reply) => break Ok(decode(&reply)),
                Next::Fail(error) => break Err(error),
                Next::Exists(_) => unreachable!("the request has not asked that"),
                Next::Retry { correction: Some(Correction::Renumber(min)), .. } => {
                    self.call_ids.close(&key, id);
                    id = self.call_ids.open(self.number, &key, began.wall(), min);
                }
                Next::Retry { at, .. } => sleep(at.since(self.now())),
            }
        };
        self.call_ids.close(&key, id);
        result
    }

    /// The shard's side: drives the machine until it responds.
    fn serve(&mut self, store: &mut Store, request: Request, deadline: Time) -> Response {
        let arrival = IncomingRequest {
            request,
            method: 0,
            fingerprint: None,
            at: self.now(),
            deadline,
            caller: (),
            context: (),
        };
        self.handle(Input::Request(SHARD, arrival));
        loop {
            match self.shards.poll_output() {
                Some(Output::Respond((), response)) => return response,
                Some(Output::Run(turn)) => self.handle(run(turn)),
                Some(Output::Store(attempt)) => {
                    let result = Ok(store.run(attempt.operation));
                    self.handle(Input::Stored { attempt: attempt.id, result });
                }
                Some(Output::Event(event)) => println!("node {}: {event}", self.number),
                // The other outputs matter to turns that send, call, or take time.
                Some(_) => (),
                None if self.shards.needs_flush() => self.handle(Input::Flush),
                None => {
                    sleep(self.shards.poll_timeout().since(self.now()));
                    self.handle(Input::Tick);
                }
            }
        }
    }

    fn handle(&mut self, input: Input<Counters>) {
        self.shards.handle(clocks(self.started), input);
    }

    fn now(&self) -> Time {
        clocks(self.started).time()
    }
}

/// A store for one shard, in memory.
#[derive(Default)]
struct Store {
    fence: Fence,
    rows: BTreeMap<RowId, Row>,
}

impl Store {
    fn run(&mut self, operation: Operation) -> OperationResult {
        match operation {
            Operation::Open(_, step) => OperationResult::Open(vec![self.fence.open(step)]),
            Operation::Read(reads) => {
                OperationResult::Read(reads.iter().map(|read| self.read(read)).collect())
            }
            Operation::Commit(commits) => OperationResult::Commit(
                commits.into_iter().map(|commit| self.commit(commit)).collect(),
            ),
            Operation::Due(queries) => {
                OperationResult::Due(queries.iter().map(|query| self.due(query)).collect())
            }
        }
    }

    fn read(&self, Read { key, rows: selection, .. }: &Read) -> Page {
        let is_selected = |row: &Blob| match selection {
            Selection::One(wanted) => row == wanted,
            Selection::Range { range, .. } => range.contains(row),
        };
        let rows = self.rows.iter().filter(|(id, _)| id.key == *key && is_selected(&id.row));
        let mut rows = Vec::from_iter(rows.map(|(id, row)| (id.row.clone(), row.bytes.clone())));
        if matches!(selection, Selection::Range { is_reversed: true, .. }) {
            rows.reverse();
        }
        Page { epoch: self.fence.epoch(), last: self.fence.last(), rows: selection.take_page(rows) }
    }

    fn commit(&mut self, commit: Commit) -> bool {
        let is_accepted = self.fence.accepts(&commit);
        if self.fence.advance(&commit) {
            for (id, row) in commit.writes {
                match row {
                    Some(row) => self.rows.insert(id, row),
                    None => self.rows.remove(&id),
                };
            }
        }
        is_accepted
    }

    fn due(&self, query: &DueQuery) -> Vec<DueRow> {
        let due_row = |(id, row): (&RowId, &Row)| {
            Some(DueRow { due: row.due?, key: id.key.clone(), row: id.row.clone() })
        };
        let mut page = Vec::from_iter(self.rows.iter().filter_map(due_row));
        page.retain(|row| query.matches(row));
        page.sort();
        page.truncate(query.limit);
        page
    }
}

#[test]
fn each_call_counts_once() {
    main().unwrap();
}
