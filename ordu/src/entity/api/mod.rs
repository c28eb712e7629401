//! The trait [`Entity`], which the attribute `#[ordu::entity]` implements.

pub(crate) mod commit;
pub(crate) mod config;
pub(crate) mod feed;
pub(crate) mod finished_steps;
pub(crate) mod handle;
pub(crate) mod job;
pub(crate) mod job_call;
pub(crate) mod reply;
pub(crate) mod reply_method;
#[cfg(feature = "cron")]
pub(crate) mod schedule;
pub(crate) mod turn;

use crate::entity::api::handle::EntityHandle;
use crate::entity::api::job::JobHandler;
use crate::entity::api::turn::Turn;
use crate::process::{Actor, StartError};

/// A struct with methods and a key, which keeps its state in a [store](crate::store).
///
/// The attribute [`entity`](macro@crate::entity) implements this trait.
///
/// You never start an entity explicitly. A call wakes it, which loads it from the store, and it
/// goes back to sleep when it is idle. An entity that has never been changed has its `Default`
/// value. Each run of a method or hook is one [`Turn`].
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not an entity",
    label = "add `#[ordu::entity(kind = \"..\")]` to its `impl` block",
    note = "a process needs `NodeBuilder::child` and a supervisor instead"
)]
pub trait Entity:
    Actor<Args = (), Context = Turn<Self>, Handle: From<EntityHandle<Self>>> + Default
{
    /// Whether [`start`](Self::start) does anything. With `false`, waking the entity has no span.
    #[doc(hidden)]
    const HAS_START_HOOK: bool = true;

    /// Whether [`stop`](Self::stop) does anything. With `false`, the node may skip that turn.
    #[doc(hidden)]
    const HAS_STOP_HOOK: bool = true;

    /// The jobs that its turns can start. Default: none.
    #[doc(hidden)]
    const JOBS: &'static [JobHandler<Self>] = &[];

    /// How many entries the [history](crate::admin::history) of each entity keeps. Default: 0,
    /// which records nothing.
    #[doc(hidden)]
    const HISTORY: u64 = 0;

    /// The top-level fields whose values the history leaves out. Default: none.
    #[doc(hidden)]
    const REDACTED: &'static [&'static str] = &[];

    /// Runs each time that the entity wakes, before its first method. This is the place to fill
    /// caches.
    ///
    /// # Errors
    ///
    /// An error fails the call that woke the entity. The next call runs this hook again.
    fn start(
        &mut self,
        cx: &mut Turn<Self>,
    ) -> impl Future<Output = Result<(), StartError>> + Send {
        let _ = cx;
        async { Ok(()) }
    }

    /// Runs before the entity sleeps or moves, and its changes commit. It does not run after a
    /// crash, a deletion or a rollback, so don't rely on it for anything essential.
    fn stop(&mut self, cx: &mut Turn<Self>) -> impl Future<Output = ()> + Send {
        let _ = cx;
        async {}
    }
}
