//! A context that records what one method does, for unit tests.

use std::fmt;
use std::ops::{Deref, DerefMut};

use ordu_core::{Blob, Name, NameError, WallTime};
use ordu_shards::{CallCommand, EncodedCall};

use crate::builder::test::node;
use crate::encoding::codec::Codec;
use crate::encoding::fingerprint::fingerprint;
use crate::encoding::message::Message;
use crate::encoding::scalar::Shown;
use crate::encoding::scope::Form;
use crate::entity::api::Entity;
use crate::entity::api::job_call::JobCall;
use crate::entity::api::turn::Turn;
use crate::entity::call::entity_call::EntityCall;
use crate::process::kind_of;

/// Returns a context for the entity `key`, with which a test calls a method as a plain function.
///
/// Messages, timers and jobs are only recorded, so the test needs neither a store nor the other
/// kinds. Nothing is committed or rolled back, so size limits and duplicate job names are not
/// checked, and a call that the method awaits fails. To test those things, use a
/// [test node](crate::test::node).
///
/// ```
/// #[derive(Default, serde::Serialize, serde::Deserialize)]
/// struct Account(u64);
///
/// #[ordu::entity(kind = "account")]
/// impl Account {
///     fn pay(&mut self, to: String, amount: u64, cx: &mut ordu::Turn<Self>) {
///         self.0 -= amount;
///         cx.send(cx.entity::<Self>(to).credit(amount));
///     }
///
///     fn credit(&mut self, amount: u64) {
///         self.0 += amount;
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() {
/// let mut cx = ordu::test::turn::<Account>("ann", ()).await;
/// Account(100).pay("bob".into(), 30, &mut cx);
/// assert_eq!(cx.messages(), [cx.entity::<Account>("bob").credit(30).into()]);
/// # }
/// ```
///
/// # Cancel safety
///
/// This function is cancel safe. If its future is dropped, no node is left running.
///
/// # Panics
///
/// Panics if the key is invalid, and outside a tokio runtime.
pub async fn turn<E: Entity>(
    key: impl TryInto<Name, Error: Into<NameError>>,
    env: E::Env,
) -> TestTurn<E> {
    let key = Name::new(key).expect("the entity needs a valid key");
    let node = node().start().await.expect("the node of the test starts");
    TestTurn(Turn::new(node, kind_of::<E>(env), key))
}

/// A [`Turn`] that shows what a method has done with it. [`turn`] creates one.
///
/// Its other methods panic if there is a [`failure`](Self::failure), because a real turn would then
/// be rolled back and send nothing.
#[derive(Debug)]
pub struct TestTurn<E>(Turn<E>);

impl<E: Entity> TestTurn<E> {
    /// Returns the calls that were passed to [`Turn::send`] and [`Turn::ask`], in their order.
    #[track_caller]
    pub fn messages(&self) -> Vec<RecordedCall> {
        let mut messages = Vec::new();
        for command in self.recorded() {
            if let CallCommand::Send(message) = command {
                messages.push(RecordedCall::stored(message.to.key.bytes(), &message.call));
            }
        }
        messages
    }

    /// Returns the due time and the call of the timer `name`, if it was set and not cancelled.
    #[track_caller]
    pub fn timer(&self, name: &str) -> Option<(WallTime, RecordedCall)> {
        let CallCommand::SetTimer(timer) = self.last_timer_command(name)? else { return None };
        Some((timer.due, RecordedCall::stored(self.key().as_bytes(), &timer.call)))
    }

    /// Returns whether the timer `name` was cancelled and not set again.
    #[track_caller]
    pub fn is_timer_cancelled(&self, name: &str) -> bool {
        matches!(self.last_timer_command(name), Some(CallCommand::CancelTimer(_)))
    }

    /// Returns the job that was started as `name`.
    #[track_caller]
    pub fn job(&self, name: &str) -> Option<RecordedCall> {
        self.recorded().iter().rev().find_map(|command| {
            let CallCommand::StartJob(job) = command else { return None };
            (job.name == name).then(|| RecordedCall::stored(self.key().as_bytes(), &job.call))
        })
    }

    /// Returns whether [`Turn::cancel_job`] was called for `name`.
    #[track_caller]
    pub fn is_job_cancelled(&self, name: &str) -> bool {
        self.recorded()
            .iter()
            .any(|command| matches!(command, CallCommand::CancelJob(job) if job == name))
    }

    /// Returns whether [`Turn::delete`] was called.
    #[track_caller]
    pub fn is_deleted(&self) -> bool {
        self.recorded();
        self.0.deletes()
    }

    /// Returns the reason if the method has called [`Turn::fail`] or has misused its context, for
    /// example by sending a message with a timeout.
    pub fn failure(&self) -> Option<String> {
        self.0.commands().err()
    }

    #[track_caller]
    fn recorded(&self) -> &[CallCommand] {
        self.0.commands().expect("the turn would be rolled back")
    }

    #[track_caller]
    fn last_timer_command(&self, name: &str) -> Option<&CallCommand> {
        self.recorded().iter().rfind(|command| match command {
            CallCommand::SetTimer(timer) => timer.name == name,
            CallCommand::CancelTimer(timer) => timer == name,
            CallCommand::Send(_) | CallCommand::StartJob(_) | CallCommand::CancelJob(_) => false,
        })
    }
}

impl<E> Deref for TestTurn<E> {
    type Target = Turn<E>;

    fn deref(&self) -> &Turn<E> {
        &self.0
    }
}

impl<E> DerefMut for TestTurn<E> {
    fn deref_mut(&mut self) -> &mut Turn<E> {
        &mut self.0
    }
}

/// A message, timer or job that a [`TestTurn`] has recorded.
///
/// Compare it with a call from a handle, converted by `.into()`. The two are equal if they have the
/// same kind, key, method and argument values. Options and reply methods are not compared.
#[derive(Clone)]
pub struct RecordedCall {
    kind: String,
    key: Blob,
    method: String,
    arguments: Blob,
    /// Only the call that a test expects still knows the type of its arguments.
    codec: Option<Codec>,
}

impl RecordedCall {
    fn stored(key: &[u8], call: &EncodedCall) -> Self {
        Self::new(key, &Message::Encoded(call.message.clone().into()))
    }

    fn new(key: &[u8], message: &Message) -> Self {
        let encoded = Message::Encoded(message.encode().expect("the arguments must be encodable"));
        let ((kind, method), offset) = encoded.header().expect("a call has a header");
        Self {
            kind: kind.to_owned(),
            key: key.into(),
            method: method.to_owned(),
            arguments: encoded.bytes()[offset..].into(),
            codec: match message {
                Message::Moved(_, arguments) => Some(arguments.codec()),
                Message::Encoded(_) => None,
            },
        }
    }
}

impl PartialEq for RecordedCall {
    fn eq(&self, other: &Self) -> bool {
        // Equal hash maps can have different bytes.
        let value = |call: &Self| {
            let marked = self.codec.or(other.codec)?.recode(Form::Marked, &call.arguments).ok()?;
            Some(fingerprint(&marked))
        };
        (&self.kind, &self.key, &self.method) == (&other.kind, &other.key, &other.method)
            && (self.arguments == other.arguments
                || value(self).is_some_and(|own| Some(own) == value(other)))
    }
}

impl<E, R> From<EntityCall<E, R>> for RecordedCall {
    fn from(call: EntityCall<E, R>) -> Self {
        Self::new(call.key().expect("the call needs a valid key").as_bytes(), &call.into_message())
    }
}

impl<E, O> From<JobCall<E, O>> for RecordedCall {
    fn from(call: JobCall<E, O>) -> Self {
        Self::new(call.key().expect("the job needs a valid key").as_bytes(), &call.into_message())
    }
}

impl fmt::Debug for RecordedCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}({}).{} {:#?}", self.kind, self.key, self.method, Shown(&self.arguments))
    }
}
