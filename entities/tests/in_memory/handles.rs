//! The handles, the turns and the settings of entities.

use std::assert_matches;
use std::error::Error;
use std::time::Duration;

use ordu::error::{NotRunCause, RollbackCause};
use ordu::store::MemoryStore;
use ordu::{Context, Entity, EntityConfig, EntityError, Name, Node, NodeBuilder, Turn};
use serde::{Deserialize, Serialize};

use crate::harness::{pass, started};

const SECOND: Duration = Duration::from_secs(1);

#[derive(Default, Serialize, Deserialize)]
struct Note(String);

#[ordu::entity(kind = "note")]
impl Note {
    fn append(&mut self, text: String) {
        self.0 += &text;
    }

    fn read(&self) -> String {
        self.0.clone()
    }

    fn forward(&mut self, to: String, bytes: usize, cx: &mut Turn<Self>) {
        self.0 += "sent";
        cx.send(cx.entity::<Self>(to).append("x".repeat(bytes)));
    }

    fn remind(&mut self, note: NoteHandle, cx: &mut Turn<Self>) {
        cx.set_timer("reminder", SECOND, note.append("due".into()));
    }

    fn refuse(&self, cx: &Turn<Self>) {
        cx.fail("on demand");
    }
}

/// Calls a note with a handle of the wrong kind.
#[derive(Default, Serialize, Deserialize)]
struct MistakenNote;

#[ordu::entity(kind = "note")]
impl MistakenNote {
    fn remind(&mut self, _note: SleeperHandle) {}
}

#[derive(Default, Serialize, Deserialize)]
struct Sleeper(u32);

#[ordu::entity(kind = "sleeper")]
impl Sleeper {
    #[ordu(stop)]
    fn count_sleep(&mut self) {
        self.0 += 1;
    }

    fn sleeps(&self) -> u32 {
        self.0
    }
}

const _: () = assert!(Sleeper::HAS_STOP_HOOK && !Note::HAS_STOP_HOOK);

fn builder(sleepers: EntityConfig) -> NodeBuilder {
    let builder = ordu::test::node().store(MemoryStore::new()).shards(1);
    builder.entity::<Note>(()).entity_with::<Sleeper>((), sleepers)
}

async fn node() -> Node {
    started(builder(EntityConfig::new())).await
}

#[track_caller]
fn assert_discarded(result: Result<(), EntityError>, words: &str) {
    let Err(EntityError::RolledBack { cause, .. }) = result else { panic!("{result:?}") };
    assert!(cause.to_string().contains(words), "{cause}");
}

#[tokio::test(start_paused = true)]
async fn entity_exists_from_its_first_write_until_its_deletion() {
    let note = node().await.entity::<Note>("7");
    note.read().await.unwrap();
    assert_eq!(note.as_handle().exists().await, Ok(false));
    note.append("tea".into()).await.unwrap();
    assert_eq!(note.as_handle().exists().await, Ok(true));
    pass(100).await;
    assert_eq!(note.as_handle().exists().await, Ok(true));
    assert_eq!(note.as_handle().delete().await, Ok(true));
    assert_eq!(note.as_handle().exists().await, Ok(false));
}

#[tokio::test(start_paused = true)]
async fn discarded_turn_names_its_entity_and_its_cause() {
    let error = node().await.entity::<Note>("7").refuse().await.unwrap_err();
    let key = Name::new("7").unwrap();
    let cause = RollbackCause::Failed { reason: "on demand".into() };
    assert_eq!(error, EntityError::RolledBack { kind: "note".into(), key, cause });
}

#[tokio::test(start_paused = true)]
async fn key_over_the_limit_fails_each_use_of_the_handle() {
    let node = node().await;
    let longest = node.entity::<Note>("k".repeat(512));
    assert_eq!(longest.read().await, Ok(String::new()));
    let invalid = node.entity::<Note>("k".repeat(513));
    let error =
        EntityError::from(ordu::error::RequestError::from(invalid.as_handle().key().unwrap_err()));
    assert_eq!(invalid.read().await, Err(error.clone()));
    assert_eq!(invalid.as_handle().exists().await, Err(error));
    assert_matches!(
        longest.remind(invalid).await,
        Err(EntityError::NotRun(NotRunCause::Undelivered(_)))
    );
}

#[tokio::test(start_paused = true)]
async fn handle_does_not_decode_as_another_kind() {
    let node = node().await;
    let call = node.entity::<MistakenNote>("7").remind(node.entity::<Sleeper>("7"));
    let error = call.await.unwrap_err().to_string();
    assert!(error.contains(r#"of kind "sleeper", not "note""#), "{error}");
}

#[tokio::test(start_paused = true)]
async fn send_that_cannot_leave_discards_its_turn() {
    let node = node().await;
    let note = node.entity::<Note>("7");
    assert_discarded(note.forward("k".repeat(513), 1).await, "cannot send");
    assert_discarded(note.forward("8".into(), 3_068 << 10).await, "cannot send");
    note.forward("8".into(), 1).await.unwrap();
    pass(1).await;
    assert_eq!(note.read().await.unwrap(), "sent");
    assert_eq!(node.entity::<Note>("8").read().await.unwrap(), "x");
}

#[tokio::test(start_paused = true)]
async fn timer_for_another_key_discards_its_turn() {
    let node = node().await;
    let note = node.entity::<Note>("7");
    note.remind(note.clone()).await.unwrap();
    assert_discarded(note.remind(node.entity::<Note>("8")).await, "only call its own entity");
    pass(3).await;
    assert_eq!(note.read().await.unwrap(), "due");
}

#[tokio::test(start_paused = true)]
async fn process_reaches_an_entity_on_a_timer() {
    #[derive(Default)]
    struct Scribe;

    #[ordu::child(kind = "scribe", stateless)]
    impl Scribe {
        #[ordu(start)]
        fn start(&self, cx: &Context<Self>) {
            cx.send_every(10 * SECOND, cx.handle().tick());
        }

        async fn tick(&self, cx: &Context<Self>) {
            cx.node().entity::<Note>("7").append("x".into()).await.unwrap();
        }
    }

    let node = node().await;
    node.spawn::<Scribe>((), ()).await.unwrap();
    pass(25).await;
    assert_eq!(node.entity::<Note>("7").read().await.unwrap(), "xx");
}

#[tokio::test(start_paused = true)]
async fn each_kind_has_its_own_idle_time() {
    let node = started(builder(EntityConfig::new().sleep_after(5 * SECOND))).await;
    let sleeper = node.entity::<Sleeper>("7");
    assert_eq!(sleeper.sleeps().await, Ok(0));
    node.entity::<Note>("7").append("tea".into()).await.unwrap();
    pass(10).await;
    assert_eq!(sleeper.sleeps().await, Ok(1));
    assert!(node.admin().entities("note").locate("7").await.unwrap().presence.is_awake);
}

#[tokio::test(start_paused = true)]
async fn settings_just_beyond_their_ranges_are_refused() {
    let hour = 3_600 * SECOND;
    let extreme = EntityConfig::new().turn_timeout(hour).max_concurrent_timers(1);
    let node = started(builder(extreme.sleep_after(Duration::MAX))).await;
    assert_eq!(node.entity::<Sleeper>("7").sleeps().await, Ok(0));
    for (config, reason) in [
        (extreme.turn_timeout(Duration::ZERO), "turn_timeout must not be zero"),
        (extreme.turn_timeout(hour + SECOND), "turn_timeout of 3601s exceeds the limit of 3600s"),
        (extreme.max_concurrent_timers(0), "max_concurrent_timers must not be zero"),
    ] {
        let error = builder(config).start().await.unwrap_err();
        assert_eq!(error.to_string(), r#"invalid settings of entity "sleeper""#);
        assert_eq!(error.source().unwrap().to_string(), reason);
    }
}
