//! Entity methods that return a log, to which callers can subscribe.

use serde::{Deserialize, Serialize};

use crate::encoding::Data;
use crate::entity::api::Entity;
use crate::entity::collections::{Cursor, Log, LogHeader};
use crate::process::method::{Handler, Later, Method};

/// A method of the entity `E` that returns one of its logs. The implementing type contains the
/// arguments.
pub trait LogMethod<E: Entity>: Data {
    /// The name in messages, which must differ from those of the other methods.
    const NAME: &'static str;

    /// The name and the type of each parameter, if [clients](crate::admin::EntityAdmin::client) may
    /// subscribe to the log. Default: it is not exposed.
    const EXPOSED_PARAMETERS: Option<&'static [(&'static str, &'static str)]> = None;

    /// Like [`Method::REMOVED`].
    const REMOVED: &'static [&'static str] = &[];

    /// What the log contains.
    type Entry: Data;

    /// Returns the log, which must be a part of the state. `None` counts as a log without entries.
    /// While it has subscribers, this also runs at the end of each turn that writes.
    fn log(self, entity: &E) -> Option<&Log<Self::Entry>>;
}

impl<E: Entity> Handler<E> {
    /// Returns the entry for the method `M`.
    pub const fn of_log<M: LogMethod<E>>() -> Self {
        Self { is_log: true, ..Self::of::<Follow<M>>() }
    }
}

/// The message of a subscriber.
#[derive(Serialize, Deserialize)]
struct Follow<M>(M, Cursor);

impl<E: Entity, M: LogMethod<E>> Method<E> for Follow<M> {
    const NAME: &'static str = M::NAME;
    const ONLY_READS: bool = true;
    const PUBLIC_PARAMETERS: Option<&'static [(&'static str, &'static str)]> =
        M::EXPOSED_PARAMETERS;
    const IS_EXPOSED: bool = true;
    const REMOVED: &'static [&'static str] = M::REMOVED;
    type Reply = LogHeader;

    async fn run(self, entity: &mut E, _: &mut E::Context) -> Later<LogHeader> {
        let Self(arguments, cursor) = self;
        Later::now(arguments.log(entity).unwrap_or(&Log::new()).feed(cursor))
    }
}
