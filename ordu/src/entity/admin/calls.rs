//! Calls the methods of entities by name, one at a time or as a repair run.

use std::time::Duration;

use futures_util::{Stream, stream};
use ordu_core::{Blob, Name, NameError};
use ordu_shards::{Action, EntityError, NotRunCause};

use crate::encoding::message::pair_with;
use crate::entity::admin::error::EntityAdminError;
use crate::entity::admin::stored::MethodCall;
use crate::entity::admin::{EntityAdmin, Result};
use crate::entity::call::log_source::SubscribeError;
use crate::entity::call::origin::{CallOrigin, check_write};
use crate::entity::call::route;
use crate::entity::call::subscriber::LogSubscriber;
use crate::entity::collections::Position;
use crate::entity::execution::kind::PublicMethod;
use crate::entity::history::run_name;

/// How far the clock of the node that has named a run may be ahead of this one.
const RUN_CLOCK_SLACK: Duration = Duration::from_secs(5);

impl EntityAdmin {
    /// Returns what this node's release lets an operator use: the methods with `pub`, `pub(..)` or
    /// `#[ordu(expose)]`, and the logs with that attribute. Reply methods are never included.
    #[doc(hidden)]
    pub fn methods(&self) -> Result<Vec<PublicMethod>> {
        let mut methods = self.code()?.public_methods().to_vec();
        methods.retain(|method| self.by.is_operator || method.is_exposed());
        Ok(methods)
    }

    /// Fails if [`call`](Self::call) would refuse this method or these arguments. Nothing runs.
    #[doc(hidden)]
    pub fn check_call(&self, call: &MethodCall) -> Result<()> {
        self.method_for(call, false).map(drop)
    }

    /// Calls a method with `pub`, `pub(..)` or `#[ordu(expose)]`, and returns its reply. See
    /// [`EntityCall::idempotency_key`](crate::EntityCall::idempotency_key) for that parameter.
    pub async fn call(
        &self,
        key: impl TryInto<Name, Error: Into<NameError>>,
        call: &MethodCall,
        idempotency_key: Option<Name>,
    ) -> Result<Blob> {
        let key = Name::new(key)?;
        let method = self.method_for(call, false)?;
        if !method.only_reads() {
            let is_marked = idempotency_key.is_some();
            check_write(&CallOrigin::Outside, &self.kind, method.name(), is_marked)?;
        }
        let query = self.query(Action::Call { message: call.encode(&self.kind), idempotency_key });
        Ok(route::perform(&self.node, self.kind.clone(), key, query, self.timeout).await?)
    }

    /// Returns the name for a [repair run](Self::call_in_run) that begins now: `label`, an `@`, the
    /// seconds since 1970, and a checksum.
    pub fn name_run(&self, label: &str) -> String {
        run_name::new(label, self.node.cluster_time())
    }

    /// Calls a method as a part of the repair run with [this name](Self::name_run). **The run takes
    /// effect at most once on each entity**, so after an interruption, simply repeat all its calls.
    /// An entity that has had its call returns the same reply again, even if that was an `Err`. An
    /// entity that does not exist is refused.
    ///
    /// The name is the idempotency key of each call. It contains its own age, so the run needs no
    /// record, and is refused once an entity may have
    /// [forgotten](crate::EntityConfig::idempotency_retention) that key.
    ///
    /// ```
    /// use ordu::admin::{EntityAdmin, EntityAdminError, EntityFilter, MethodCall};
    ///
    /// async fn remind(
    ///     orders: EntityAdmin,
    ///     run: &str,
    ///     call: MethodCall,
    /// ) -> Result<(), EntityAdminError> {
    ///     let open = EntityFilter::new().equal("status", "Open");
    ///     let mut after = None;
    ///     loop {
    ///         let page = orders.list(&open, after.as_ref(), 100).await?;
    ///         for order in page.entities {
    ///             orders.call_in_run(run, order.key, &call).await?;
    ///         }
    ///         let Some(next) = page.next else { return Ok(()) };
    ///         after = Some(next);
    ///     }
    /// }
    /// ```
    pub async fn call_in_run(
        &self,
        run: &str,
        key: impl TryInto<Name, Error: Into<NameError>>,
        call: &MethodCall,
    ) -> Result<Blob> {
        self.check_run(run)?;
        let name = Name::new(run).map_err(|error| EntityAdminError::invalid("run", error))?;
        let key = Name::new(key)?;
        // A misspelt key, or an entity that was deleted since it was listed, would be created.
        if !self.ask::<bool>(key.clone(), self.query(Action::Exists)).await? {
            return Err(EntityAdminError::invalid("key", "no such entity, and a run creates none"));
        }
        match self.call(key, call, Some(name)).await {
            Err(EntityAdminError::Call(EntityError::NotRun(NotRunCause::IdempotencyKeyReused))) => {
                let reason = "it has already made another call to this entity; begin a new run";
                Err(EntityAdminError::invalid("run", reason))
            }
            result => result,
        }
    }

    /// Fails if [`call_in_run`](Self::call_in_run) would refuse this name now.
    #[doc(hidden)]
    pub fn check_run(&self, run: &str) -> Result<()> {
        let invalid = |reason: &str| Err(EntityAdminError::invalid("run", reason));
        // A mistyped name would be another run, and call each entity again.
        let Some(began) = run_name::start_of(run) else {
            return invalid("no preview has given this name; copy it exactly, or get a new one");
        };
        let now = self.node.cluster_time();
        // The keys of such a run could expire before the run does.
        if now.saturating_add(RUN_CLOCK_SLACK) < began {
            return invalid("the time in its name is in the future");
        }
        // The call can still arrive at the end of its timeout.
        let age = now.saturating_add(self.timeout).saturating_add(RUN_CLOCK_SLACK).since(began);
        let retention = self.code()?.idempotency_retention();
        if retention < age {
            return invalid(&format!(
                "entities remember a run for only {} minutes, so this one could take effect \
                 twice; begin a new run for those that still need it",
                retention.as_secs() / 60
            ));
        }
        Ok(())
    }

    /// Subscribes to a log with `#[ordu(expose)]`, like a [`LogSubscriber`] that begins `after`
    /// this position. The entries are MessagePack.
    #[doc(hidden)]
    pub fn subscribe(
        &self,
        key: Name,
        call: &MethodCall,
        after: Option<Position>,
    ) -> Result<impl Stream<Item = std::result::Result<(Position, Blob), SubscribeError>> + use<>>
    {
        let method = self.method_for(call, true)?;
        let kind = self.code()?.name();
        let message = pair_with((kind, method.name()), &call.arguments);
        let subscriber = LogSubscriber::<Blob>::new(&self.node, kind, Ok(key), message);
        Ok(stream::unfold(subscriber.after(after), |mut subscriber| async move {
            Some((subscriber.next_encoded().await?, subscriber))
        }))
    }

    fn method_for(&self, call: &MethodCall, is_log: bool) -> Result<PublicMethod> {
        let mut methods = self.methods()?.into_iter();
        let method = methods.find(|own| own.name() == call.method && own.is_log() == is_log);
        let method = method.ok_or_else(|| match self.by.is_operator && !is_log {
            true => EntityAdminError::NoPublicMethod(call.method.clone()),
            false => EntityAdminError::NotExposed(call.method.clone()),
        })?;
        let checked = method.check_arguments(&self.node, &call.arguments);
        checked.map_err(|reason| EntityAdminError::invalid("arguments", reason))?;
        Ok(method)
    }
}
