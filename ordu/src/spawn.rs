//! Processes without a supervisor: those that are never restarted, and entities.

use ordu_core::{Blob, CallError, Command, Name, NameError, ProcessId, RequestError};

use crate::call::entity::{self, Action};
use crate::encoding::encode;
use crate::kind::Kind;
use crate::node::Node;
use crate::node::mail::ProcessFnOnce;
use crate::operation::{Operation, TIMEOUT};
use crate::panics::Contained;
use crate::process::context::Context;
use crate::process::handle::Handle;
use crate::process::runner::{run_function, run_process};
use crate::process::{Process, Termination, kind_of};
use crate::recipient::{Recipient, To};
use crate::request::RequestResult;
use crate::supervisor::checked_precedence;

impl Node {
    /// Runs a `P` on this node as an unsupervised process. The process never restarts or moves, and
    /// its names are released when it ends. Default timeout: 5 s.
    pub fn spawn<P: Process>(&self, env: P::Env, args: P::Args) -> Spawn<P::Handle> {
        let code = encode(&args).map(Blob::from).map(|args| ProcessFnOnce {
            kind: kind_of::<P>(env),
            begin: Box::new(|instance| Box::pin(run_process::<P>(instance, args))),
        });
        self.spawn_code(code.map_err(RequestError::from), |node, process| node.handle::<P>(process))
    }

    /// Like [`Node::spawn`], for an `async fn`. A function has no methods.
    pub fn spawn_fn<F, Fut>(&self, process: F) -> Spawn<ProcessId>
    where
        F: FnOnce(Context) -> Fut + Send + 'static,
        Fut: Future<Output: Termination> + Send + 'static,
    {
        // The node drops the function if it does not start the process, so use `Contained`.
        let process = Contained::new(process);
        let code = ProcessFnOnce {
            kind: Kind::function("function"),
            begin: Box::new(|instance| Box::pin(run_function(instance, process.into_inner()))),
        };
        self.spawn_code(Ok(code), |_, process| process)
    }

    /// Returns a handle to the `P` at `address`, which calls from this node. A process of another
    /// kind refuses its calls.
    pub fn handle<P: Process>(&self, address: impl Into<Recipient>) -> P::Handle {
        Handle::to(self, address.into().0).into()
    }

    /// Returns a handle to the entity `key`, which has up to 512 bytes. Any node can call it, also
    /// one without a store. [`NodeBuilder::entity`](crate::NodeBuilder::entity) lets a node run it.
    ///
    /// An entity always exists: a message wakes it, and it sleeps when it is idle. Its calls are
    /// linearizable, and nothing that it has answered is lost while the store keeps its data.
    ///
    /// ```
    /// # #[derive(Default, serde::Serialize, serde::Deserialize)]
    /// # struct Cart(u64);
    /// # #[ordu::process(kind = "cart")]
    /// # impl Cart { fn add(&mut self, more: u64) -> u64 { self.0 += more; self.0 } }
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let store = ordu::store::MemoryStore::new();
    /// let node = ordu::test::node().store(store).entity::<Cart>(()).start().await?;
    /// assert_eq!(node.entity::<Cart>("7").add(2).await?, 2);
    /// # Ok(())
    /// # }
    /// ```
    pub fn entity<P: Process>(&self, key: impl TryInto<Name, Error: Into<NameError>>) -> P::Handle {
        Handle::to(self, To::entity(P::KIND, Name::new(key))).into()
    }

    /// Returns keys of the entities that have a stored state, in a fixed but arbitrary order. Pass
    /// the last key of a page as `after` until a page is empty. A page has at most `limit` keys,
    /// and at most 1,000. Default timeout: 5 s.
    pub fn entity_keys<P: Process>(
        &self,
        after: Option<Name>,
        limit: usize,
    ) -> Operation<Result<Vec<Name>, CallError>> {
        entity::operation(
            self,
            To::entity(P::KIND, Name::new(P::KIND)),
            Action::List { after, limit },
        )
    }

    pub(crate) fn spawn_code<H: 'static>(
        &self,
        code: Result<ProcessFnOnce, RequestError>,
        handle: fn(&Self, ProcessId) -> H,
    ) -> Spawn<H> {
        let node = self.clone();
        Spawn::new(Blob::default(), TIMEOUT, move |precedence, timeout| async move {
            let command = Command::Spawn { precedence: checked_precedence(precedence)? };
            let reply = node.execute(command, Some(code?), timeout).await;
            Ok(handle(&node, Result::<_, RequestError>::from_reply(reply)?))
        })
    }
}

/// An operation that starts an unsupervised process. Its setting is the precedence of the process.
type Spawn<H> = Operation<Result<H, RequestError>, Blob>;

impl<H> Spawn<H> {
    /// Sets up to 64 bytes that the cluster's conflict rule can compare. The bytes apply to all
    /// names of the process, and do not change while it runs.
    pub fn precedence(mut self, bytes: impl AsRef<[u8]>) -> Self {
        self.settings = Blob::from(bytes.as_ref());
        self
    }
}
