//! Routes a call from a handle to the entity's shard. [`Retries`] decides when to retry.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use ordu_core::messages::AnswerWhen;
use ordu_core::transport::BoxFuture;
use ordu_core::{Blob, CallFailure, Name, RequestError, wire};
use ordu_shards::{
    Action, Correction, EncodedCall, EntityCallId, EntityError, JobAttempt, JobReport, JobVerdict,
    Next, NotRunCause, Principal, Request, Retries, UnknownCause,
};
use tokio::select;

use crate::call::options::CallOptions;
use crate::encoding::encode;
use crate::entity::call::admission::Permit;
use crate::entity::call::deadlock;
use crate::entity::call::fence::JobFence;
use crate::entity::call::shard::{self, malformed};
use crate::entity::node_state::call_ids::OpenId;
use crate::entity::node_state::shard_table::ShardEntry;
use crate::entity::protocol::{KeysQuery, ShardRequest};
use crate::entity::store::Key;
use crate::instance::current::{current_gate, current_process, is_entity_waiting};
use crate::node::Node;
use crate::node::operation::TIMEOUT;
use crate::telemetry::observer::Fact;

/// What a caller wants from a shard.
#[derive(Clone)]
pub(crate) enum Query {
    Entity(Action),
    /// What a job wants from its own entity.
    Fenced(Action, Arc<JobFence>),
    /// What an operator or a client of the console wants.
    OnBehalf(Action, Principal),
    /// A read whose reply may be outdated by this many milliseconds.
    Stale(Action, u32),
    /// A call or a poll for the subscribers of a log. It has no id of its own.
    Feed(Action),
    /// The key of the call only selects the node that reads the page.
    Keys(KeysQuery),
    Locate,
}

impl Query {
    pub(crate) fn new(action: Action, fence: Option<Arc<JobFence>>) -> Self {
        match fence {
            Some(fence) => Self::Fenced(action, fence),
            None => Self::Entity(action),
        }
    }

    /// Returns what an ordinary request asks of its entity.
    fn action(&self) -> Option<&Action> {
        match self {
            Self::Entity(action)
            | Self::Fenced(action, _)
            | Self::OnBehalf(action, _)
            | Self::Stale(action, _) => Some(action),
            Self::Feed(_) | Self::Keys(_) | Self::Locate => None,
        }
    }

    /// Returns whether this is new load. Subscribers wait on purpose, reports end work that has
    /// already run, and operators must get through especially during an overload.
    fn needs_admission(&self) -> bool {
        let Some(action) = self.action() else { return false };
        matches!(
            action,
            Action::Call { .. } | Action::Send { .. } | Action::Exists | Action::Delete
        )
    }

    fn message_bytes(&self) -> usize {
        let Some(action) = self.action() else { return 0 };
        match action {
            Action::Call { message, .. } => message.len(),
            Action::Send { call, .. } => call.message.len(),
            Action::Exists
            | Action::Delete
            | Action::Edit(_)
            | Action::Report(..)
            | Action::Step(_)
            | Action::Repair(..)
            | Action::Poll(_)
            | Action::SetPaused(_) => 0,
        }
    }

    /// Returns whether the reply tells queueing apart from the wait for a slow entity.
    fn shows_delay(&self) -> bool {
        let Some(action) = self.action() else { return false };
        matches!(action, Action::Call { .. } | Action::Send { .. })
    }

    fn set_message(&mut self, bytes: Blob) {
        if let Self::Entity(action) | Self::Fenced(action, _) | Self::OnBehalf(action, _) = self
            && let Action::Call { message, .. }
            | Action::Send { call: EncodedCall { message, .. }, .. } = action
        {
            *message = bytes;
        }
    }

    fn into_request(
        self,
        node: &Node,
        shard: &ShardEntry,
        key: &Name,
        id: EntityCallId,
    ) -> ShardRequest {
        let store_id = node.entity_store().id();
        let max_staleness_ms = if let Self::Stale(_, millis) = self { millis } else { 0 };
        let (action, attempt, by) = match self {
            Self::Entity(action) | Self::Stale(action, _) | Self::Feed(action) => {
                (action, None, None)
            }
            Self::Fenced(action, fence) => (action, Some(fence.attempt()), None),
            Self::OnBehalf(action, by) => (action, None, Some(by.into())),
            Self::Keys(query) => return ShardRequest::Keys { store_id, query },
            Self::Locate => return ShardRequest::Locate(key.clone()),
        };
        let seen = shard.seen().get();
        ShardRequest::Entity(Request {
            store_id,
            key: key.clone(),
            id,
            action,
            attempt,
            seen,
            max_staleness_ms,
            by,
        })
    }
}

pub(crate) fn perform(
    node: &Node,
    kind: String,
    key: Name,
    query: Query,
    timeout: Duration,
) -> BoxFuture<Result<Blob, EntityError>> {
    let scheduler = node.scheduler();
    let node = node.clone();
    Box::pin(scheduler.on_machine(async move {
        let options = CallOptions::new(node.runtime().now(), timeout);
        request_as_caller(&node, kind.into(), &key, query, &options).await
    }))
}

/// Tells the entity `key` of `kind` about an attempt of its job. Returns `None` if that has failed.
pub(crate) async fn report(
    node: &Node,
    kind: &'static str,
    key: &Name,
    attempt: JobAttempt,
    report: JobReport,
) -> Option<JobVerdict> {
    let options = CallOptions::for_job(node, TIMEOUT);
    let query = Query::Entity(Action::Report(attempt, report));
    wire::decode(&request(node, kind.into(), key, query, &options).await.ok()?).ok()
}

/// Like [`request`], for user code. A turn first waits for the earlier turns, and gives up if the
/// entity waits for it in turn.
pub(super) async fn request_as_caller(
    node: &Node,
    kind: Cow<'static, str>,
    name: &Name,
    query: Query,
    options: &CallOptions,
) -> Result<Blob, EntityError> {
    let is_read = !matches!(query, Query::Keys(_) | Query::Locate);
    let Some(reader) = current_gate().and_then(|_| current_process()).filter(|_| is_read) else {
        return request(node, kind, name, query, options).await;
    };
    Box::pin(async {
        options.wait_for_earlier_turns(node).await?;
        select! {
            biased;
            reply = request(node, kind.clone(), name, query, options) => reply,
            () = deadlock::found(node, reader, (&kind, name)) => {
                Err(NotRunCause::WouldDeadlock { kind: kind.to_string(), key: name.clone() }.into())
            }
        }
    })
    .await
}

/// Retries `query` under one id until the entity has replied or the deadline has passed.
pub(super) async fn request(
    node: &Node,
    kind: Cow<'static, str>,
    name: &Name,
    mut query: Query,
    options: &CallOptions,
) -> Result<Blob, EntityError> {
    if !matches!(query, Query::Keys(_) | Query::Locate)
        && is_entity_waiting(&kind, name, options.began)
    {
        return Err(EntityError::NotRun(NotRunCause::WouldDeadlock {
            kind: kind.into_owned(),
            key: name.clone(),
        }));
    }
    let open = node.open_calls().open();
    let is_admitted = open.is_some() || options.is_admitted;
    let _open = open.filter(|_| options.delays_leave);
    let once =
        CallOptions { until: Some(AnswerWhen::Handled), fails_fast: true, is_admitted, ..*options };
    node.lifecycle().ready_by(options.deadline).await.ok_or(RequestError::NotReady)?;

    let runtime = node.runtime();
    let store = node.entity_store();
    let key = Key::new(name.as_bytes());
    let mut permit = None;
    // The reads of a turn belong to work that was admitted before.
    if query.needs_admission() && current_gate().is_none() {
        let acquired =
            Permit::acquire(node, &kind, &key, query.message_bytes(), options.deadline).await;
        permit = Some(acquired.ok_or_else(|| refuse(node, &kind, name))?);
    }
    let origin = node.identity().key().0;
    let open_id = |min| OpenId::new(store.call_ids(), origin, &key, node.cluster_time(), min);
    let mut call = (!matches!(query, Query::Feed(_))).then(|| open_id(0));
    let id_of =
        |call: &Option<OpenId<'_>>| call.as_ref().map_or(EntityCallId::SUBSCRIBER, OpenId::id);
    let seed = origin ^ id_of(&call).number ^ options.began.as_micros();
    let mut retries =
        Retries::new(kind.clone(), name.clone(), options.began, options.deadline, seed);
    loop {
        node.note(|| Fact::Request(Some((origin, id_of(&call).number))));
        let shard = shard::of(node, &kind, &key);
        let request = query.clone().into_request(node, &shard, name, id_of(&call));
        let sent_at = runtime.now();
        let reply = shard::exchange(node, &shard, request, sent_at, &once).await;
        let now = runtime.now();
        if let Some(permit) = permit.as_mut().filter(|_| query.shows_delay()) {
            let entity_time = reply.as_ref().ok().map(|reply| reply.entity_time);
            permit.record(now, entity_time.map(|time| now.since(sent_at).saturating_sub(time)));
        }
        match retries.handle(now, reply.map(|reply| reply.response)) {
            Next::Reply(reply) => {
                if let Query::Fenced(_, fence) = &query {
                    fence.note_progress();
                }
                node.note(|| Fact::Reply(reply.clone()));
                return Ok(reply);
            }
            Next::Exists(exists) => return Ok(encode(&exists).map_err(malformed)?.into()),
            Next::Fail(error) => {
                if let Query::Fenced(_, fence) = &query {
                    fence.note(&error);
                }
                return Err(explain(node, error));
            }
            Next::Retry { at, correction } => {
                match correction {
                    Some(Correction::Renumber(min)) => call = Some(open_id(min)),
                    Some(Correction::Shards(count)) => store.set_shards(count),
                    Some(Correction::Store(id)) => {
                        store.meet(id).map_err(|reason| {
                            EntityError::Unknown(UnknownCause::StoreUnavailable { reason })
                        })?;
                        // A node without a store needs the tasks of a caller from now on.
                        node.layer().start(node);
                    }
                    Some(Correction::Message(bytes)) => query.set_message(bytes),
                    None => (),
                }
                runtime.sleep_until(at).await;
            }
        }
    }
}

/// Returns the error of a call that was not admitted.
fn refuse(node: &Node, kind: &str, key: &Name) -> EntityError {
    if !node.is_ready() {
        return RequestError::NotReady.into();
    }
    node.reporter().counters().count_overloaded_call();
    NotRunCause::Refused {
        kind: kind.to_owned(),
        key: key.clone(),
        failure: CallFailure::Overloaded,
    }
    .into()
}

/// Names the store as the cause of a vague error, if this node is getting store errors too.
fn explain(node: &Node, error: EntityError) -> EntityError {
    let store = node.entity_store();
    let now = node.runtime().now();
    let last_error = if matches!(error, EntityError::Unknown(UnknownCause::TimedOut { .. })) {
        store.store_error(now)
    } else if matches!(error, EntityError::NotRun(NotRunCause::NoShard { .. })) {
        store.delay(now).or_else(|| store.service_status().store_mismatch())
    } else {
        None
    };
    last_error
        .map_or(error, |reason| EntityError::Unknown(UnknownCause::StoreUnavailable { reason }))
}
