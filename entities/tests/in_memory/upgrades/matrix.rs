//! Puts a value into each place that is stored, and lets two releases take turns writing there.
//! Each place keeps its data, or refuses. `type_changes` has the types.

use std::cell::RefCell;
use std::time::Duration;

use ordu::error::{RollbackCause, UnknownCause};
use ordu::{EntityError, JobOutcome, JobResult, Log, Map, Node, Turn};
use serde::{Deserialize, Serialize};

use crate::harness::pass;
use crate::upgrades::pages::Deploys;
use crate::upgrades::type_changes::{RELEASE, Type, Value};

/// How a release reads a value of the other one.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Reading {
    /// Without loss, so all writes must work. Only a map may refuse it as a key.
    Full,
    AlsoAsKey,
    /// It decodes as another value, which only `Samples` reports. The stored one stays until the
    /// code changes it.
    Respelt,
    /// It decodes with a loss. Writes beside it work, but it cannot be overwritten.
    Partial,
    Refused,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
enum Place {
    State,
    Field,
    List,
    Entry,
    Log,
    Key,
    SavedReply,
}

const PLACES: [Place; 7] = [
    Place::State,
    Place::Field,
    Place::List,
    Place::Entry,
    Place::Log,
    Place::Key,
    Place::SavedReply,
];

/// A timer, a message, a job, and the method that receives a reply.
const STORED_CALLS: usize = 4;

thread_local! {
    /// The arguments with which stored calls have run.
    static RECEIVED: RefCell<Vec<Value>> = const { RefCell::new(Vec::new()) };
}

#[derive(Default, Serialize, Deserialize)]
struct Whole(Option<Value>);

#[ordu::entity(kind = "whole")]
impl Whole {
    fn put(&mut self, value: Value) {
        self.0 = Some(value);
    }

    fn touch(&mut self) -> Option<Value> {
        self.0.clone()
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Holder {
    writes: u64,
    field: Option<Value>,
    list: Vec<Value>,
    map: Map<u8, Value>,
    log: Log<Value>,
    keys: Map<Value, u64>,
}

#[ordu::entity(kind = "holder")]
impl Holder {
    async fn put(&mut self, place: Place, value: Value) {
        match place {
            Place::State | Place::Field | Place::SavedReply => self.field = Some(value),
            Place::List => self.list.push(value),
            Place::Entry => _ = self.map.insert(0, value).await,
            Place::Log => _ = self.log.append(value),
            Place::Key => _ = self.keys.insert(value, 0).await,
        }
    }

    /// Reads the first value, and writes or appends a copy.
    async fn touch(&mut self, place: Place) -> Option<Value> {
        let value = match place {
            Place::State | Place::Field | Place::SavedReply => self.field.clone(),
            Place::List => self.list.first().cloned(),
            Place::Entry => self.map.get(&0).await,
            Place::Log => self.log.read(None, 1).await.unwrap().pop().map(|(_, value)| value),
            Place::Key => self.keys.iter().next().await.map(|(key, _)| key),
        };
        let Some(value) = value else { return None };
        self.writes += 1;
        self.put(place, value.clone()).await;
        assert!(self.keys.len() <= 1, "one key has two entries");
        Some(value)
    }

    fn take(&mut self) -> Option<Value> {
        self.field.take().or_else(|| self.list.drain(..).next())
    }

    async fn has_key(&self, key: Value) -> bool {
        self.keys.contains_key(&key).await
    }

    fn store_calls(&mut self, value: Value, cx: &mut Turn<Self>) {
        let own = cx.handle();
        cx.set_timer("timer", Duration::ZERO, own.receive(value.clone()));
        cx.send(cx.entity::<Self>("receiver").receive(value.clone()));
        cx.start_job("job", own.work(value.clone()), own.worked());
        cx.ask(cx.entity::<Self>("asked").take(), own.answered(value));
    }

    fn receive(&mut self, value: Value) {
        RECEIVED.with_borrow_mut(|all| all.push(value));
    }

    #[ordu(job)]
    async fn work(value: Value) -> JobResult<()> {
        RECEIVED.with_borrow_mut(|all| all.push(value));
        Ok(())
    }

    #[ordu(reply)]
    fn worked(&mut self, _outcome: JobOutcome<()>) {}

    #[ordu(reply)]
    fn answered(&mut self, value: Value, _reply: Option<Value>) {
        self.receive(value);
    }
}

/// The release `writer` stores `json`. Then `reader` and `writer` each run twice, in turns.
pub(super) async fn check(writer: Type, json: serde_json::Value, reader: Type, reading: Reading) {
    let mut deploys = Deploys::new();
    let node = deploy(&mut deploys, writer).await;
    let original = Value::deserialize(&json).unwrap();
    let mut places = fill(&node, &original, reading).await;
    // A hash set has no order, so it is no key.
    if format!("{writer:?} {reader:?}").contains("HashSet") {
        places.retain(|place| *place != Place::Key);
    }
    let is_full = matches!(reading, Reading::Full | Reading::AlsoAsKey | Reading::Respelt);
    for is_first in [true, false] {
        let node = deploy(&mut deploys, reader).await;
        // JSON is an independent witness of what the value means to the reader.
        let expected = (is_full && reading != Reading::Respelt)
            .then(|| Value::deserialize(serde_json::to_value(&original).unwrap()).unwrap());
        for place in &places {
            check_reader(&node, *place, reading, expected.as_ref()).await;
        }
        if is_first {
            node.admin().resume_calls().await.unwrap();
            pass(10).await;
            let stuck = node.admin().stuck_calls();
            assert_eq!(stuck.len(), if is_full { 0 } else { STORED_CALLS }, "{stuck:?}");
            let received = RECEIVED.take();
            assert_eq!(received.len(), STORED_CALLS - stuck.len());
            assert!(expected.is_none_or(|value| received == vec![value; STORED_CALLS]));
        }

        let node = deploy(&mut deploys, writer).await;
        for place in &places {
            // A full reader has stored its own form, which the next round checks.
            let result = touch(&node, *place).await;
            // The copy that a partial reader has appended is new data, which the writer may refuse.
            let refuses_copy =
                result.as_ref().is_err_and(|error| error.to_string().contains("list[1]"));
            let is_kept = reading == Reading::Respelt && *place != Place::SavedReply;
            if (!is_full || is_kept) && !refuses_copy {
                assert_eq!(result, Ok(Some(original.clone())), "{writer:?} in {place:?}");
            }
        }
        if is_first && !is_full {
            pass(30).await;
            assert_eq!(RECEIVED.take(), vec![original.clone(); STORED_CALLS]);
        }
    }
    deploys.stop().await;
}

async fn deploy(deploys: &mut Deploys, release: Type) -> Node {
    deploys.stop().await;
    RELEASE.set(release);
    let node =
        deploys.start_with(&|node| node.shards(1).entity::<Whole>(()).entity::<Holder>(())).await;
    node.wait_ready().await.unwrap();
    node
}

/// Returns the places that have accepted `value`. Some types can be no keys at all.
async fn fill(node: &Node, value: &Value, reading: Reading) -> Vec<Place> {
    node.admin().pause_calls().await.unwrap();
    node.entity::<Holder>("calls").store_calls(value.clone()).await.unwrap();
    node.entity::<Whole>("1").put(value.clone()).await.unwrap();
    // A node does not become ready if it can decode only a minority of the entities.
    for key in ["a", "b", "c", "d"] {
        node.entity::<Holder>(key).take().await.unwrap();
    }
    let mut places = Vec::new();
    for place in PLACES {
        match holder(node, place).put(place, value.clone()).await {
            Ok(()) => places.push(place),
            Err(EntityError::RolledBack { cause: RollbackCause::Unencodable { .. }, .. })
                if place == Place::Key && reading != Reading::AlsoAsKey => {}
            Err(error) => panic!("{place:?}: {error}"),
        }
    }
    touch(node, Place::SavedReply).await.unwrap();
    places
}

async fn check_reader(node: &Node, place: Place, reading: Reading, expected: Option<&Value>) {
    let result = touch(node, place).await;
    let cell = format!("{:?} in {place:?}: {result:?}", RELEASE.get());
    match (reading, place) {
        (Reading::Full, Place::Key) if is_refusal(&result) => (),
        (Reading::Respelt, Place::Key) => return assert!(is_refusal(&result), "{cell}"),
        (Reading::Full | Reading::AlsoAsKey, _) => {
            assert_eq!(result, Ok(expected.cloned()), "{cell}")
        }
        (Reading::Refused, _) | (Reading::Partial, Place::Key) => {
            assert!(is_refusal(&result), "{cell}")
        }
        (Reading::Partial | Reading::Respelt, _) => assert!(result.is_ok(), "{cell}"),
    }
    if reading == Reading::Partial && matches!(place, Place::Field | Place::List) {
        let result = holder(node, place).take().await;
        let Err(EntityError::RolledBack { cause: RollbackCause::Misread { field, .. }, .. }) =
            result
        else {
            panic!("{cell} has overwritten {result:?}")
        };
        assert!(field.starts_with(&format!("{place:?}").to_lowercase()), "{field}");
    }
    if let (Place::Key, Some(key)) = (place, expected) {
        assert_ne!(holder(node, place).has_key(key.clone()).await, Ok(false), "{cell}");
    }
}

async fn touch(node: &Node, place: Place) -> Result<Option<Value>, EntityError> {
    match place {
        Place::State => node.entity::<Whole>("1").touch().await,
        Place::SavedReply => holder(node, place).take().idempotency_key("once").await,
        Place::Field | Place::List | Place::Entry | Place::Log | Place::Key => {
            holder(node, place).touch(place).await
        }
    }
}

fn holder(node: &Node, place: Place) -> HolderHandle {
    node.entity::<Holder>(format!("{place:?}"))
}

fn is_refusal<T>(result: &Result<T, EntityError>) -> bool {
    matches!(
        result,
        Err(EntityError::RolledBack { cause: RollbackCause::Undecodable { .. }, .. }
            | EntityError::Unknown(UnknownCause::MalformedReply { .. }))
    )
}
