//! What a method with `#[ordu(reply)]` implements.

use crate::encoding::Data;
use crate::entity::api::Entity;
use crate::entity::api::reply::Replied;
use crate::process::method::{Handler, Later, Method};

/// A method of the entity `E` that receives a reply, or the outcome of a job. The implementing type
/// contains its other arguments.
pub trait ReplyMethod<E: Entity>: Data {
    /// The name in messages, which must differ from those of the other methods.
    const NAME: &'static str;

    /// The reply or the outcome.
    type Value: Data;

    /// Runs the method, as a turn.
    fn run(
        self,
        value: Self::Value,
        entity: &mut E,
        cx: &mut E::Context,
    ) -> impl Future<Output = ()> + Send;
}

impl<E: Entity> Handler<E> {
    /// Returns the entry for the method `M`.
    pub const fn of_reply<M: ReplyMethod<E>>() -> Self {
        Self::of::<Replied<M, M::Value>>()
    }
}

impl<E: Entity, M: ReplyMethod<E>> Method<E> for Replied<M, M::Value> {
    const NAME: &'static str = M::NAME;
    type Reply = ();

    async fn run(self, entity: &mut E, cx: &mut E::Context) -> Later<()> {
        let Self(arguments, value) = self;
        arguments.run(value, entity, cx).await;
        Later::now(())
    }
}
