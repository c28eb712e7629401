//! Models of user processes that run in a world.

use std::any::Any;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use ordu_core::Blob;
use ordu_core::CallFailure;
use ordu_core::limits::PAYLOAD_BYTES_MAX;
use ordu_core::wire::{decode, encode};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::World;
use crate::host::Host;
use crate::run::silent_panics;

/// A model of a user's process: how it handles messages, and how two states merge.
///
/// The trait resembles `ordu::Process` without async, so the logic of a real process can
/// serve both if it has its own type. The result of a method may depend only on its arguments, the
/// state and the messages: no clocks, no threads, no random numbers, no iteration over hash maps.
///
/// A panic fails the process, as on a real node. The [`Behaviour`](crate::Behaviour) of the kind
/// sets how long the process takes to start and to stop. It is
/// [`Behaviour::ok`](crate::Behaviour::ok), unless
/// [`WorldBuilder::kind`](crate::WorldBuilder::kind) sets another one after
/// [`WorldBuilder::model`](crate::WorldBuilder::model).
///
/// ```
/// use ordu_sim::Model;
///
/// /// The highest number received.
/// struct Highest(u64);
///
/// impl Model for Highest {
///     const KIND: &'static str = "highest";
///     type Args = u64;
///     type Message = u64;
///     type Reply = u64;
///
///     fn start(first: u64, state: Option<&[u8]>) -> Result<Self, String> {
///         let Some(state) = state else { return Ok(Self(first)) };
///         let number = state.try_into().map_err(|_| "a state has eight bytes")?;
///         Ok(Self(u64::from_le_bytes(number)))
///     }
///
///     fn handle(&mut self, number: u64) -> u64 {
///         self.0 = self.0.max(number);
///         self.0
///     }
///
///     fn state(&self) -> Option<Vec<u8>> {
///         Some(self.0.to_le_bytes().to_vec())
///     }
///
///     fn merge(&mut self, state: &[u8]) {
///         let number = state.try_into().expect("it was written so");
///         self.0 = self.0.max(u64::from_le_bytes(number));
///     }
/// }
/// ```
pub trait Model: Sized + Send + 'static {
    /// The name of the kind, as in the specs of children.
    const KIND: &'static str;

    /// The arguments of a start.
    type Args: Serialize + DeserializeOwned;
    /// The messages that the process handles.
    type Message: Serialize + DeserializeOwned;
    /// The replies to these messages.
    type Reply: Serialize + DeserializeOwned;

    /// Starts the process; `state` is what an earlier process left for it, if anything.
    ///
    /// # Errors
    ///
    /// Returns the reason if the child cannot run.
    fn start(args: Self::Args, state: Option<&[u8]>) -> Result<Self, String>;

    /// Handles one message and returns the reply.
    fn handle(&mut self, message: Self::Message) -> Self::Reply;

    /// Returns the state of the process. After a move, the next process starts from
    /// the state. After a conflict, the winner merges it.
    fn state(&self) -> Option<Vec<u8>> {
        None
    }

    /// Merges the state of the loser of a conflict. The default ignores it.
    ///
    /// Ordu decides which process wins. This method decides what remains of the loser's state.
    fn merge(&mut self, state: &[u8]) {
        let _ = state;
    }
}

impl World {
    /// Returns the running models of the child with the name `text`, in the order of their
    /// machines. Models that panicked are not included.
    pub fn models<M: Model>(&self, text: &str) -> Vec<(Host, &M)> {
        let child = ordu_core::ChildId::of_name(&crate::requests::name(text));
        let runs = self.processes.running_child(child);
        let mut models: Vec<(Host, &M)> = runs
            .filter_map(|run| {
                let model = self.processes.model(run.host, run.number)?;
                Some((run.host, model.downcast_ref::<M>()?))
            })
            .collect();
        models.sort_by_key(|&(host, _)| host);
        models
    }
}

/// Creates a model from its arguments and its state.
pub(crate) type MakeModel = fn(&[u8], Option<&[u8]>) -> Result<Box<dyn AnyModel>, String>;

pub(crate) fn make<M: Model>(
    args: &[u8],
    state: Option<&[u8]>,
) -> Result<Box<dyn AnyModel>, String> {
    let args = decode::<M::Args>(args)
        .map_err(|_| "its arguments are of another type than expected".to_owned())?;
    Ok(Box::new(M::start(args, state)?))
}

/// A [`Model`] of any type.
pub(crate) trait AnyModel: Send {
    /// Returns the reply, or `None` if the message cannot be decoded.
    fn handle(&mut self, message: &[u8]) -> Option<Vec<u8>>;
    fn state(&self) -> Option<Vec<u8>>;
    fn merge(&mut self, state: &[u8]);
    fn as_any(&self) -> &dyn Any;
}

impl<M: Model> AnyModel for M {
    fn handle(&mut self, message: &[u8]) -> Option<Vec<u8>> {
        let message = decode::<M::Message>(message).ok()?;
        Some(encode(&Model::handle(self, message)))
    }

    fn state(&self) -> Option<Vec<u8>> {
        Model::state(self)
    }

    fn merge(&mut self, state: &[u8]) {
        Model::merge(self, state);
    }

    fn as_any(&self) -> &dyn Any {
        self
    }
}

/// The part of a process that a user wrote.
pub(crate) struct UserModel {
    make: MakeModel,
    /// Set from the start until the stop or the first panic.
    instance: Option<Box<dyn AnyModel>>,
}

/// A panic in user code, with the text that the failure of the process contains.
#[derive(Debug, Eq, PartialEq)]
pub(crate) struct Panicked(pub(crate) String);

impl UserModel {
    pub(crate) fn new(make: MakeModel) -> Self {
        Self { make, instance: None }
    }

    /// Starts the model. Returns the reason if it cannot run.
    pub(crate) fn start(&mut self, args: &Blob, state: Option<&Blob>) -> Result<(), String> {
        assert!(self.instance.is_none(), "a process starts once");
        let made = catch_panic(|| (self.make)(args, state.map(|state| &state[..])));
        self.instance = Some(made.map_err(|Panicked(text)| text)??);
        Ok(())
    }

    /// Returns the reply to `message`, or the panic that ended the model.
    pub(crate) fn handle(&mut self, message: &Blob) -> Result<Result<Blob, CallFailure>, Panicked> {
        let reply = self.with(|instance| instance.handle(message))?;
        let reply = reply.flatten().filter(|reply| reply.len() <= PAYLOAD_BYTES_MAX);
        Ok(reply
            .map(Blob::from)
            .ok_or_else(|| CallFailure::Malformed { reason: "the model refuses it".into() }))
    }

    /// Merges the state of a loser. Returns the panic that ended the model, if any.
    pub(crate) fn merge(&mut self, state: &Blob) -> Result<(), Panicked> {
        self.with(|instance| instance.merge(state)).map(|_| ())
    }

    /// Returns the state of the model; `None` if it has none, or if the model panics.
    pub(crate) fn state(&self) -> Option<Blob> {
        let instance = self.instance.as_ref()?;
        catch_panic(|| instance.state()).ok()?.map(Blob::from)
    }

    pub(crate) fn model(&self) -> Option<&dyn Any> {
        self.instance.as_deref().map(AnyModel::as_any)
    }

    fn with<R>(
        &mut self,
        work: impl FnOnce(&mut dyn AnyModel) -> R,
    ) -> Result<Option<R>, Panicked> {
        let Some(mut instance) = self.instance.take() else { return Ok(None) };
        let (instance, result) = catch_panic(move || {
            let result = work(&mut *instance);
            (instance, result)
        })?;
        self.instance = Some(instance);
        Ok(Some(result))
    }
}

impl fmt::Debug for UserModel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Own").field("runs", &self.instance.is_some()).finish_non_exhaustive()
    }
}

/// Runs user code. Converts a panic into an error that contains its location.
pub(crate) fn catch_panic<R>(work: impl FnOnce() -> R) -> Result<R, Panicked> {
    let outcome = silent_panics::run_silently(|| catch_unwind(AssertUnwindSafe(work)));
    outcome.map_err(|panic| {
        let place = silent_panics::last_location().unwrap_or_default();
        Panicked(
            format!("it panicked: {} {place}", silent_panics::text(&*panic)).trim_end().to_owned(),
        )
    })
}
