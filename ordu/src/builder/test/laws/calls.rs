//! Checks a merge against calls of the child's own methods.

use std::cell::Cell;
use std::fmt;

use ordu_core::Blob;
use proptest::strategy::{BoxedStrategy, Strategy, Union};

use crate::builder::sandbox::{begin_method, finish_as, not_started, undecodable};
use crate::builder::test::laws::BrokenLaw;
use crate::builder::test::laws::merger::Merger;
use crate::builder::test::laws::splits::{self, Author, Subject};
use crate::call::Call;
use crate::encoding::message::parts_of;
use crate::encoding::parts::describe;
use crate::encoding::{Data, encode};
use crate::merge::lossless::ADVICE;
use crate::node::decoder::decode_on;
use crate::process::{Child, kind_of};
use crate::util::panics::catch;

/// A property test of a child's merge, which calls its real methods.
///
/// Each case creates the child by `new`, and makes up to 64 generated calls. Then two copies get up
/// to three more each, and are merged. What you observe of the result must not depend on which copy
/// wins, nor change if a state arrives twice. It must also be what one process has after the calls
/// of both copies, in some order.
///
/// If the order of the calls matters, they conflict. One can then overwrite the other, or both can
/// stay. But the merge must not drop both, and must not keep two calls of which one process would
/// have refused one, such as two sales of the last seat.
///
/// The methods and hooks get a context, whose clock advances from call to call. Their timers, tasks
/// and publications have no effect, and their calls to other children fail. They cannot use tokio's
/// timers or tasks.
///
/// The start hook runs at each change of the process. If it fails, for example because it needs a
/// database, the check goes on without it.
///
/// # Example
///
/// ```
/// use ordu::merge::Set;
/// use ordu::test::MergeCheck;
///
/// #[derive(Default, serde::Serialize, serde::Deserialize, ordu::Merge)]
/// struct Room {
///     members: Set<u8>,
/// }
///
/// #[ordu::child]
/// impl Room {
///     fn join(&mut self, user: u8) {
///         self.members.insert(user);
///     }
///
///     fn leave(&mut self, user: u8) {
///         self.members.remove(&user);
///     }
/// }
///
/// MergeCheck::<Room>::new((), ())
///     .call(0..3_u8, |room, user| room.join(user))
///     .call(0..3_u8, |room, user| room.leave(user))
///     .observe(|room| room.members.clone())?;
/// # Ok::<(), ordu::test::BrokenLaw>(())
/// ```
#[must_use = "the check runs in `observe`"]
pub struct MergeCheck<P: Child> {
    child: Result<Shipped<P>, BrokenLaw>,
    calls: Vec<BoxedStrategy<Message>>,
}

impl<P: Child + Data> MergeCheck<P> {
    /// Begins a check of the child with the environment `env`, which `new` creates from `args`.
    pub fn new(env: P::Env, args: P::Args) -> Self {
        let child = Merger::new(kind_of::<P>(env)).and_then(|merger| {
            let cannot_travel = |error| BrokenLaw(format!("the arguments cannot travel: {error}"));
            let args = encode(&args).map_err(cannot_travel)?;
            Ok(Shipped { merger, args, can_start: Cell::new(true) })
        });
        Self { child, calls: Vec::new() }
    }

    /// Adds a kind of call. `call` makes one from the child's handle and a generated value.
    ///
    /// Draw from few values, so that both copies often touch the same item.
    pub fn call<S: Strategy + 'static, R>(
        mut self,
        values: S,
        call: impl Fn(&P::Handle, S::Value) -> Call<R> + 'static,
    ) -> Self {
        if let Ok(child) = &self.child {
            let handle = child.merger.context(0, 1).handle();
            let calls = values.prop_map(move |value| Message(call(&handle, value).encoded()));
            self.calls.push(calls.boxed());
        }
        self
    }

    /// Runs the check. `value` returns what callers see of a state.
    ///
    /// # Errors
    ///
    /// Returns the broken law with a shrunk counterexample. Also fails if the child cannot merge,
    /// if there is no [`call`](Self::call), if a value cannot travel, or if the code panics.
    pub fn observe<V: fmt::Debug + PartialEq>(
        self,
        value: impl Fn(&P) -> V,
    ) -> Result<(), BrokenLaw> {
        let child = self.child?;
        if self.calls.is_empty() {
            return Err(BrokenLaw("the check has no calls; add some with `call`".into()));
        }
        splits::check(&child, Union::new(self.calls), value).map_err(|BrokenLaw(text)| {
            let is_inexact = text.starts_with("the merge is inexact");
            BrokenLaw(if is_inexact { format!("{text}\n{ADVICE}") } else { text })
        })
    }
}

impl<P: Child> fmt::Debug for MergeCheck<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MergeCheck({})", P::KIND)
    }
}

/// An encoded call, or why it has no encoding.
struct Message(Result<Blob, String>);

impl fmt::Debug for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some((method, arguments)) = self.0.as_ref().ok().and_then(parts_of) else {
            return f.write_str("a call");
        };
        let arguments = describe(&arguments);
        let fields = arguments.strip_prefix('{').and_then(|fields| fields.strip_suffix('}'));
        write!(f, "{method}({})", fields.unwrap_or(&arguments))
    }
}

/// The code that runs in production.
struct Shipped<P: Child> {
    merger: Merger<P>,
    args: Vec<u8>,
    /// A start hook that needs the outside world is left out, because it rarely matters to a merge.
    can_start: Cell<bool>,
}

impl<P: Child + Data> Subject<P> for Shipped<P> {
    type Change = Message;

    fn merger(&self) -> &Merger<P> {
        &self.merger
    }

    fn create(&self, by: Author) -> Result<P, String> {
        let mut cx = self.merger.context(by.side, by.number());
        let args = decode_on(cx.node(), &self.args).map_err(undecodable)?;
        finish_as(cx.writer(), P::KIND, cx.create(args))?.map_err(not_started)
    }

    fn resume(&self, state: &Blob, by: Author) -> Result<P, String> {
        if self.can_start.get() {
            let mut value = self.merger.decode(state)?;
            let mut cx = self.merger.context(by.side, by.number());
            match catch(|| finish_as(cx.writer(), P::KIND, value.start(&mut cx))) {
                Ok(Ok(Ok(()))) => return Ok(value),
                Ok(Ok(Err(_)) | Err(_)) | Err(_) => self.can_start.set(false),
            }
        }
        self.merger.decode(state)
    }

    fn change(&self, state: &mut P, message: &Message, by: Author) -> Result<(), String> {
        let mut cx = self.merger.context(by.side, by.number());
        let writer = cx.writer();
        let bytes = message.0.as_ref().map_err(|error| format!("a call cannot travel: {error}"))?;
        let method = begin_method(&self.merger.kind, bytes, Some(state), &mut cx)?;
        finish_as(writer, P::KIND, method).map(drop).map_err(|why| format!("in {message:?}, {why}"))
    }
}
