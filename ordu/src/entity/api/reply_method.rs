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

    /// Like [`Method::REDACTED`]. `#reply` stands for the reply or the outcome.
    const REDACTED: &'static [&'static str] = &[];

    /// Like [`Method::REMOVED`]. The paths also apply to the reply or the outcome.
    const REMOVED: &'static [&'static str] = &[];

    /// The reply or the outcome.
    type Value: Data;

    /// Runs the method, as a turn. After an `Err`, the turn is rolled back and retried.
    fn run(
        self,
        value: Self::Value,
        entity: &mut E,
        cx: &mut E::Context,
    ) -> impl Future<Output = Result<(), String>> + Send;
}

impl<E: Entity> Handler<E> {
    /// Returns the entry for the method `M`.
    pub const fn of_reply<M: ReplyMethod<E>>() -> Self {
        Self::of::<Replied<M, M::Value>>()
    }
}

impl<E: Entity, M: ReplyMethod<E>> Method<E> for Replied<M, M::Value> {
    const NAME: &'static str = M::NAME;
    const REDACTED: &'static [&'static str] = M::REDACTED;
    const REMOVED: &'static [&'static str] = M::REMOVED;
    type Reply = Result<(), String>;

    async fn run(self, entity: &mut E, cx: &mut E::Context) -> Later<Self::Reply> {
        let Self(arguments, value) = self;
        Later::now(arguments.run(value, entity, cx).await)
    }

    fn error_of(reply: &Self::Reply) -> Option<String> {
        reply.clone().err()
    }
}

/// What a method with `#[ordu(reply)]` can return.
#[diagnostic::on_unimplemented(
    message = "nobody receives the `{Self}` that this reply method returns",
    label = "return nothing, or `Result<(), E>`"
)]
pub trait ReplyOutput {}

impl ReplyOutput for () {}

impl<E> ReplyOutput for Result<(), E> {}

/// Lets the compiler refuse a return value that would be dropped.
pub fn check_reply_output(_output: &impl ReplyOutput) {}
