//! The only way from a request to the entities. It limits concurrency, and logs each change.

use std::sync::Arc;

use axum::extract::State;
use ordu::admin::{Admin, EntityAdmin, EntityAdminError};
use ordu::error::{NotRunCause, RequestError};
use ordu::{CallError, EntityError, Name};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

use crate::access::{AccessLevel, Holder};
use crate::convert::text::{key_text, parse_key};
use crate::http::bad_request;
use crate::live::Live;
use crate::live::entities::kind_names;
use crate::model::{ApiError, ErrorCode};
use ordu::internal::history::{OperatorAction, record_action};

/// How many exports and followed logs run at once.
const STREAMS_MAX: usize = 16;

/// How many changes run at once. Each can hold a large state.
const CHANGES_MAX: usize = 8;

/// How many calls with `AccessLevel::Call` run at once. They have their own permits, so that a
/// busy web tier cannot lock an operator out.
const CALLS_MAX: usize = 256;

/// How many exposed logs are followed at once. Half of the server's connections stay free.
const SUBSCRIPTIONS_MAX: usize = 64;

pub(super) type SharedGateway = State<Arc<Gateway>>;

pub(super) struct Gateway {
    live: Arc<Live>,
    allows_private_timers: bool,
    streams: Arc<Semaphore>,
    changes: Arc<Semaphore>,
    calls: Semaphore,
    subscriptions: Arc<Semaphore>,
    /// The pages of all lists take turns, so that many readers load the store no more than one.
    scans: Semaphore,
}

/// The permit to make one change to a kind, or with an [`Admin`], to all kinds.
pub(super) struct Change<A = EntityAdmin> {
    live: Arc<Live>,
    admin: A,
    kind: Option<String>,
    by: Arc<str>,
    /// The name of the repair run that this change is a part of.
    run: Option<String>,
    _permit: OwnedSemaphorePermit,
}

impl Gateway {
    pub(super) fn new(live: Arc<Live>, allows_private_timers: bool) -> Self {
        Self {
            live,
            allows_private_timers,
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
            changes: Arc::new(Semaphore::new(CHANGES_MAX)),
            calls: Semaphore::new(CALLS_MAX),
            subscriptions: Arc::new(Semaphore::new(SUBSCRIPTIONS_MAX)),
            scans: Semaphore::new(1),
        }
    }

    pub(super) fn allows_private_timers(&self) -> bool {
        self.allows_private_timers
    }

    /// Also serves a kind that no member has, if the store has an entity of it. Only an
    /// operator gets its secrets.
    pub(super) async fn reader(
        &self,
        holder: &Holder,
        kind: Option<String>,
    ) -> Result<EntityAdmin, ApiError> {
        let admin = self.live.node().admin().entities(&required(kind, "kind")?);
        let admin = if holder.access == AccessLevel::Operator { admin } else { admin.redacting() };
        if admin.is_in_use() || !admin.keys(None, 1).await?.is_empty() {
            return Ok(admin);
        }
        Err(unknown_kind(&admin))
    }

    /// Returns a reader without secrets for each kind that a member has.
    pub(super) fn readers(&self) -> Vec<EntityAdmin> {
        let node = self.live.node();
        kind_names(node).iter().map(|kind| node.admin().entities(kind).redacting()).collect()
    }

    pub(super) fn change(&self, holder: &Holder, kind: Option<String>) -> Result<Change, ApiError> {
        let Change { live, by, _permit, .. } = self.change_all_kinds(holder)?;
        let kind = required(kind, "kind")?;
        let admin = self.admin_for(holder, &kind);
        Ok(Change { live, admin, kind: Some(kind), by, run: None, _permit })
    }

    /// Returns what acts in the name of `holder`, and calls only the methods that it may.
    pub(super) fn admin_for(&self, holder: &Holder, kind: &str) -> EntityAdmin {
        let admin = self.live.node().admin().entities(kind);
        match holder.access == AccessLevel::Operator {
            true => admin.operator(&holder.name),
            false => admin.client(&holder.name),
        }
    }

    pub(super) fn change_all_kinds(&self, holder: &Holder) -> Result<Change<Admin>, ApiError> {
        let live = Arc::clone(&self.live);
        let admin = live.node().admin();
        let _permit = Arc::clone(&self.changes).try_acquire_owned().map_err(|_| {
            ApiError::new(
                ErrorCode::Unavailable,
                format!("{CHANGES_MAX} changes are running; retry"),
            )
        })?;
        Ok(Change { live, admin, kind: None, by: Arc::clone(&holder.name), run: None, _permit })
    }

    pub(super) fn admit_call(&self) -> Result<SemaphorePermit<'_>, ApiError> {
        self.calls.try_acquire().map_err(|_| {
            ApiError::new(ErrorCode::Unavailable, format!("{CALLS_MAX} calls are running; retry"))
        })
    }

    pub(super) fn open_stream(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        let message = format!("{STREAMS_MAX} exports or logs are open; end one of them");
        let permit = Arc::clone(&self.streams).try_acquire_owned();
        permit.map_err(|_| ApiError::new(ErrorCode::TooManyStreams, message))
    }

    pub(super) fn open_subscription(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        let message = format!("{SUBSCRIPTIONS_MAX} logs are followed; use another node");
        let permit = Arc::clone(&self.subscriptions).try_acquire_owned();
        permit.map_err(|_| ApiError::new(ErrorCode::TooManyStreams, message))
    }

    pub(super) async fn wait_to_scan(&self) -> SemaphorePermit<'_> {
        self.scans.acquire().await.expect("the semaphore is never closed")
    }

    pub(super) fn live(&self) -> &Live {
        &self.live
    }
}

impl Change {
    pub(super) fn kind(&self) -> &str {
        self.admin.kind()
    }

    pub(super) fn admin(&self) -> &EntityAdmin {
        &self.admin
    }

    pub(super) fn in_run(self, run: Option<String>) -> Self {
        Self { run, ..self }
    }

    /// Fails unless a member has the kind.
    pub(super) fn check_in_use(&self) -> Result<(), ApiError> {
        if self.admin.is_in_use() { Ok(()) } else { Err(unknown_kind(&self.admin)) }
    }
}

impl<A> Change<A> {
    /// Runs `work`, which returns what it has done in words, and its result.
    ///
    /// The log has the `operation` before it begins, because the client or the node can go away. It
    /// has only the code of an error, because its text can quote a value.
    pub(super) async fn run<T, F: Future<Output = Result<(String, T), ApiError>>>(
        self,
        operation: &str,
        key: Option<&Name>,
        work: impl FnOnce(A) -> F,
    ) -> Result<(String, T), ApiError> {
        let mut audit = Audit::begin(&self.live, &self.by, self.kind.as_deref(), operation, key);
        audit.run = self.run.as_deref();
        let result = work(self.admin).await;
        audit.end(result.as_ref().map(|(done, _)| &**done));
        result.map(|(done, result)| (format!("{done} {}", audit.subject()), result))
    }
}

/// The records of one change, in the log and in the timeline.
struct Audit<'a> {
    live: &'a Arc<Live>,
    by: &'a str,
    kind: Option<&'a str>,
    operation: &'a str,
    key: Option<String>,
    run: Option<&'a str>,
    has_ended: bool,
}

impl<'a> Audit<'a> {
    fn begin(
        live: &'a Arc<Live>,
        by: &'a str,
        kind: Option<&'a str>,
        operation: &'a str,
        key: Option<&Name>,
    ) -> Self {
        let key = key.map(|key| key_text(key.as_bytes()));
        let audit = Self { live, by, kind, operation, key, run: None, has_ended: false };
        audit.log("an operator begins a change", None);
        audit
    }

    /// After a timeout, or an error in a change of many entities, the effect is unknown. The
    /// destructor then logs the change as interrupted.
    fn end(&mut self, result: Result<&str, &ApiError>) {
        match result {
            Ok(done) => {
                let action = format!("{done} {}", self.subject());
                self.log("the change is made", Some(&action));
                self.note(action, "calls");
            }
            Err(error) if error.code == ErrorCode::TimedOut || self.key.is_none() => return,
            Err(error) => self.log("the change is refused", Some(&format!("{:?}", error.code))),
        }
        self.has_ended = true;
    }

    /// A run can call thousands of entities, so the timeline only counts its `calls`.
    fn note(&self, text: String, calls: &str) {
        let Self { by, kind, .. } = self;
        let run = self.run.zip(*kind);
        let series = run.map(|(run, kind)| format!("{calls} of {kind} in {by}'s repair run {run}"));
        let action = OperatorAction { text: format!("{by} {text}"), child: None, series };
        record_action(&self.live.node().admin(), action);
    }

    fn subject(&self) -> String {
        match (self.kind, &self.key) {
            (Some(kind), Some(key)) => format!("{kind} {key}"),
            (Some(kind), None) => format!("the kind {kind}"),
            (None, _) => "all kinds".to_owned(),
        }
    }

    fn log(&self, message: &str, result: Option<&str>) {
        let Self { operation, kind, key, by, .. } = self;
        tracing::warn!(target: "ordu::audit", operation, kind, key, by, result, "{message}");
    }
}

impl Drop for Audit<'_> {
    fn drop(&mut self) {
        if !self.has_ended {
            self.log("the change was interrupted, and may have had an effect", None);
            let text =
                format!("may have changed {}: {} was interrupted", self.subject(), self.operation);
            self.note(text, "interrupted calls");
        }
    }
}

pub(super) fn required(parameter: Option<String>, name: &str) -> Result<String, ApiError> {
    parameter.ok_or_else(|| bad_request(format!("give the parameter `{name}`")))
}

pub(super) fn key_of(parameter: Option<String>) -> Result<Name, ApiError> {
    parse_key(&required(parameter, "key")?)
}

pub(super) fn not_found(message: String) -> ApiError {
    ApiError::new(ErrorCode::NotFound, message)
}

fn unknown_kind(admin: &EntityAdmin) -> ApiError {
    not_found(format!("no member runs entities of kind {:?}", admin.kind()))
}

impl From<EntityAdminError> for ApiError {
    #[allow(clippy::wildcard_enum_match_arm, reason = "all other errors are temporary")]
    fn from(error: EntityAdminError) -> Self {
        use EntityAdminError::{
            Call, Invalid, KindInUse, NoPublicMethod, NotExposed, Stale, UnknownKind,
        };
        let code = match &error {
            UnknownKind(_) | NoPublicMethod(_) => ErrorCode::NotFound,
            NotExposed(_) => ErrorCode::Forbidden,
            Invalid { .. } => ErrorCode::BadRequest,
            Stale => ErrorCode::Stale,
            KindInUse(_) | Call(EntityError::RolledBack { .. }) => ErrorCode::Refused,
            Call(EntityError::NotRun(
                NotRunCause::IdempotencyKeyReused
                | NotRunCause::DeletionBlocked { .. }
                | NotRunCause::Invalid { .. },
            )) => ErrorCode::Refused,
            Call(EntityError::NotRun(NotRunCause::Undelivered(cause)))
                if matches!(**cause, CallError::Request(RequestError::TooLarge { .. })) =>
            {
                ErrorCode::TooLarge
            }
            Call(EntityError::Unknown(_)) => ErrorCode::TimedOut,
            _ => ErrorCode::Unavailable,
        };
        Self::new(code, error)
    }
}
