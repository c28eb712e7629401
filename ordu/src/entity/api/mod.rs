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
///
/// An entity exists from its first successful write, even if its state equals the default. Reads
/// and rolled-back turns create nothing, unless a hook writes.
///
/// # Changing the state's type
///
/// Prefer `#[serde(rename = "old")]` to an `alias`. An alias reads old data, but writes a name that
/// old code does not know. If old code then sets the field, the state contains both names, and new
/// code refuses it until an operator edits the state.
///
/// After a change of `version`, the state is stored in its previous version too, if both copies fit
/// in 4 MiB. Otherwise only the new version is written, which old code cannot read.
///
/// Code may not overwrite a value that it has misread, which means that decoding has dropped a
/// field, a variant or an element. That check has limits:
///
/// * If you change a list into a set, the loss of its duplicates is noticed, but **the loss of its
///   order is not**, not even by `Samples`.
/// * If old code sees two elements of a list as equal, it cannot tell that it has swapped them, so
///   their unknown fields stay in place.
/// * Serde hides what it does inside tagged enums, untagged enums and `flatten`. There, a field
///   counts as dropped if the type does not write it again, unless its value is blank or appears
///   under another name. So if you add `skip_serializing_if` for a default that is not blank,
///   declare that field as `removed`.
/// * Ordu cannot see whether a field that encrypts itself has changed. If it shares a top-level
///   field with unknown data, the old release cannot write the entity at all. `Samples` needs a
///   fixed nonce for such a field.
///
/// Even within one release, Ordu refuses to write a value that would read back with other fields. A
/// typical cause is an untagged enum whose first variant also accepts the data of the second.
///
/// A default that differs each time, such as `#[serde(default = "Uuid::new_v4")]`, is stored when
/// the entity wakes, before any caller sees it. Ordu finds such defaults by decoding twice, so it
/// can take today's date for a constant. Set a field like that in the start hook instead. The
/// entries of maps and logs get their default anew at each read, until you write them.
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
    /// It also runs again after each rollback. If a method often returns `Err` without changing
    /// anything, [`Turn::commit_on_error`] spares that reload.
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
