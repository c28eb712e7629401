//! The methods of processes and entities.

use std::any::{Any, type_name};
use std::fmt;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Either};

use crate::call::Call;
use crate::encoding::arguments::Source;
use crate::encoding::codec::Codec;
use crate::encoding::field_names::Names;
use crate::encoding::message::{AnyData, Message, Value};
use crate::encoding::parts::ERR;
use crate::encoding::{Data, EncodingError, encode};
use crate::node::decoder::{take_arguments, take_on};
use crate::process::handle::Handle;
use crate::process::{Actor, Child};

/// A method of the process or entity `P`. The implementing type contains the arguments.
pub trait Method<P: Actor>: Data {
    /// The name in messages, which must differ from those of the other methods. The method with the
    /// empty name receives what is [published](crate::Groups::publish_at_most_once) to the groups
    /// of the process. A method `#gap` without arguments runs when it may have missed some of that.
    const NAME: &'static str;

    /// Whether the method changes neither the state nor the timers. An entity then writes
    /// nothing.
    const ONLY_READS: bool = false;

    /// Whether the method cannot change the state, although it may use a mutable context.
    const KEEPS_STATE: bool = Self::ONLY_READS;

    /// The name and the type of each parameter, if [operators](crate::admin::EntityAdmin::call) may
    /// call this method of an entity. The name `..` stands for any. Default: it is private.
    const PUBLIC_PARAMETERS: Option<&'static [(&'static str, &'static str)]> = None;

    /// Whether [clients](crate::admin::EntityAdmin::client) may call it too, if it is public.
    const IS_EXPOSED: bool = false;

    /// The parameters whose values the history of an entity leaves out. `..` stands for all.
    const REDACTED: &'static [&'static str] = &[];

    /// The names under which the type reads its arguments, if it is a struct that has no others.
    const PARAMETERS: Option<&'static [&'static str]> = None;

    /// The paths of the arguments that the method no longer takes, and that it therefore ignores.
    const REMOVED: &'static [&'static str] = &[];

    /// What the caller receives.
    type Reply: Data;

    /// Runs the method. The process handles no other message meanwhile.
    fn run(
        self,
        process: &mut P,
        cx: &mut P::Context,
    ) -> impl Future<Output = Later<Self::Reply>> + Send;

    /// Returns the text of the error if `reply` is an `Err`. An entity then rolls its turn back.
    ///
    /// The default recognises an `Err` by its encoding, and returns the name of the type.
    fn error_of(reply: &Self::Reply) -> Option<String> {
        let is_err = encode(reply).is_ok_and(|bytes| bytes.starts_with(ERR));
        is_err.then(|| type_name::<Self::Reply>().to_owned())
    }
}

impl<P: Child> Handle<P> {
    /// Calls a method that is [written by hand](crate::internal::manual).
    #[doc(hidden)]
    pub fn call<M: Method<P>>(&self, arguments: M) -> Call<M::Reply> {
        let message = Message::Moved(const { &(P::KIND, M::NAME) }, Box::new(arguments));
        Call::new(Arc::clone(self.route()), message)
    }
}

/// A method that has its arguments.
pub(crate) type MethodFuture<'a> = BoxFuture<'a, Later<Box<dyn AnyData>>>;

type Begin<P> = for<'a> fn(
    Value,
    Source,
    &'a mut P,
    &'a mut <P as Actor>::Context,
) -> Result<MethodFuture<'a>, EncodingError>;

/// An entry of [`Actor::METHODS`].
pub struct Handler<P: Actor> {
    pub(crate) name: &'static str,
    pub(crate) only_reads: bool,
    pub(crate) keeps_state: bool,
    pub(crate) public_parameters: Option<&'static [(&'static str, &'static str)]>,
    pub(crate) is_exposed: bool,
    pub(crate) is_log: bool,
    pub(crate) redacted: &'static [&'static str],
    pub(crate) parameters: Option<Names>,
    pub(crate) begin: Begin<P>,
    pub(crate) arguments: Codec,
    pub(crate) reply: Codec,
    pub(crate) error_of: fn(&dyn AnyData) -> Option<String>,
}

impl<P: Actor> Handler<P> {
    /// Returns the entry for the method `M`.
    pub const fn of<M: Method<P>>() -> Self {
        let begin: Begin<P> = |arguments, source, process, cx| {
            let codec = const { &Codec::of::<M>().with_removed(M::REMOVED) };
            // Each subscriber reads only what it needs of a publication.
            let arguments: M = match const { M::NAME.is_empty() } {
                true => take_on(cx.as_ref(), arguments)?,
                false => take_arguments(cx.as_ref(), arguments, codec, M::PARAMETERS, source)?,
            };
            Ok(Box::pin(async move { arguments.run(process, cx).await.erase() }))
        };
        Self {
            name: M::NAME,
            only_reads: M::ONLY_READS,
            keeps_state: M::KEEPS_STATE,
            public_parameters: M::PUBLIC_PARAMETERS,
            is_exposed: M::IS_EXPOSED,
            is_log: false,
            redacted: M::REDACTED,
            parameters: M::PARAMETERS,
            begin,
            arguments: Codec::of::<M>().with_removed(M::REMOVED),
            reply: Codec::of::<M::Reply>(),
            error_of: |reply| M::error_of((reply as &dyn Any).downcast_ref()?),
        }
    }
}

impl<P: Actor> fmt::Debug for Handler<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handler").field("name", &self.name).finish_non_exhaustive()
    }
}

/// A reply that can come after its method has returned.
///
/// The process handles other messages meanwhile, and the caller receives a plain `T`.
///
/// ```
/// use ordu::Later;
///
/// # async fn download(url: String) -> String { url }
/// #[derive(Default)]
/// struct Fetcher;
///
/// #[ordu::child(kind = "fetcher", stateless)]
/// impl Fetcher {
///     fn fetch(&self, url: String) -> Later<String> {
///         Later::new(download(url))
///     }
/// }
/// ```
#[must_use = "return it from the method"]
pub struct Later<T>(Either<T, BoxFuture<'static, T>>);

impl<T> Later<T> {
    /// Replies with the output of `reply`, which runs as a task of the process.
    /// If the process ends before that, the call fails with an unknown outcome.
    ///
    /// A planned move waits for a moment at which no caller awaits such a reply, and the process
    /// keeps handling messages until then. A leave waits at most for the child's grace period, so
    /// that a long poll cannot cost the child its state.
    ///
    /// An entity commits its turn before `reply` runs, so an `Err` from `reply` rolls nothing back.
    pub fn new(reply: impl Future<Output = T> + Send + 'static) -> Self {
        Self(Either::Right(Box::pin(reply)))
    }

    /// Replies at once.
    pub fn now(reply: T) -> Self {
        Self(Either::Left(reply))
    }

    pub(crate) fn as_ready(&self) -> Option<&T> {
        if let Either::Left(reply) = &self.0 { Some(reply) } else { None }
    }

    pub(crate) fn into_inner(self) -> Either<T, BoxFuture<'static, T>> {
        self.0
    }

    fn erase(self) -> Later<Box<dyn AnyData>>
    where
        T: Data,
    {
        let erase = |reply| Box::new(reply) as Box<dyn AnyData>;
        match self.0 {
            Either::Left(reply) => Later::now(erase(reply)),
            Either::Right(reply) => Later::new(reply.map(erase)),
        }
    }
}

impl<T> fmt::Debug for Later<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Later").finish_non_exhaustive()
    }
}
