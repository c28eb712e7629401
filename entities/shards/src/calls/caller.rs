//! The caller's half of the protocol. It gives each call an id and retries it under that id, which
//! lets the entity recognise duplicates.

use alloc::borrow::Cow;
use alloc::format;
use alloc::string::{String, ToString};
use core::time::Duration;

use ordu_core::internal::routing::Resend;
use ordu_core::internal::{Random, Set, millis};
use ordu_core::{Blob, CallError, CallFailure, Name, Time, WallTime};

use crate::calls::error::{EntityError, NotRunCause, UnknownCause};
use crate::calls::protocol::{EntityCallId, Response};
use crate::rollback::RollbackCause;
use crate::store::Key;

/// The bounds on the maximum backoff before a call retries a full mailbox.
const FULL_BACKOFF_MIN: Duration = Duration::from_millis(100);
const FULL_BACKOFF_MAX: Duration = Duration::from_secs(2);

/// Numbers the calls of one node, and knows which of them are still open.
#[derive(Debug, Default)]
pub struct CallIds {
    last: u64,
    /// The open calls, as pairs of the entity key's hash and the call number.
    open: Set<(u32, u64)>,
}

impl CallIds {
    /// Allocates the id of a new call to `key`, with a call number of at least `min`.
    ///
    /// `origin` must be unique to this run of this node. Call numbers are derived from the `wall`
    /// clock so that they usually start above the entity's low watermark, but correctness does not
    /// depend on the clock.
    pub fn open(&mut self, origin: u64, key: &Key, wall: WallTime, min: u64) -> EntityCallId {
        // No correct shard reports a higher watermark.
        let min = min.min(EntityCallId::ceiling(wall));
        let number = self.last.saturating_add(1).max(EntityCallId::number_at(wall)).max(min);
        self.last = number;
        self.open.insert((key.hash(), number));
        let (_, oldest) = self.open.range((key.hash(), 0)..).next().expect("this call is open");
        EntityCallId { origin, number, oldest: *oldest }
    }

    /// Records that the node will not retry the call, so that its entity can forget the reply.
    pub fn close(&mut self, key: &Key, id: EntityCallId) {
        self.open.remove(&(key.hash(), id.number));
    }
}

/// Decides whether to retry a call to an entity, and which error to return when giving up.
///
/// An error [is safe to retry](EntityError::is_safe_to_retry) only if no attempt can take effect.
#[derive(Debug)]
pub struct Retries {
    kind: Cow<'static, str>,
    key: Name,
    began: Time,
    deadline: Time,
    /// The time after which the call stops retrying an overloaded entity.
    overload_deadline: Time,
    random: Random,
    /// Whether an attempt may have taken effect.
    is_in_doubt: bool,
    /// The last store error that the shard reported.
    store_error: Option<String>,
}

/// What the caller should do after an attempt.
#[derive(Debug, Eq, PartialEq)]
pub enum Next {
    /// The call has succeeded with this [reply](Response::Reply).
    Reply(Blob),
    /// The call has succeeded with this [answer](Response::Exists).
    Exists(bool),
    /// The call has failed.
    Fail(EntityError),
    /// Find the owner of the shard again, and send it the request.
    Retry {
        /// When to send the retry.
        at: Time,
        /// How to change the request before retrying. If `None`, it must be resent unchanged.
        correction: Option<Correction>,
    },
}

/// What a shard has found wrong with a request.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Correction {
    /// Close the id of the call, and open one with at least this number.
    Renumber(u64),
    /// The kind has this many shards.
    Shards(u32),
    /// The shard belongs to the store with this id. A caller that knows another store must give up.
    Store(u64),
    /// The first call with this idempotency key had the same arguments, in these bytes.
    Message(Blob),
}

impl Retries {
    /// Begins a call to the entity `key` of `kind`. `seed` drives the backoff jitter, so that
    /// concurrent calls do not retry in lockstep.
    pub fn new(kind: Cow<'static, str>, key: Name, began: Time, deadline: Time, seed: u64) -> Self {
        let random = Random::new(seed);
        Self {
            kind,
            key,
            began,
            deadline,
            overload_deadline: began + deadline.since(began) / 2,
            random,
            is_in_doubt: false,
            store_error: None,
        }
    }

    /// Handles the response to an attempt, or the error that kept it from reaching the shard.
    pub fn handle(&mut self, now: Time, attempt: Result<Response, CallError>) -> Next {
        match attempt {
            Ok(response) => self.handle_response(now, response),
            Err(
                CallError::NotFound | CallError::Failed { failure: CallFailure::NoProcess, .. },
            ) => self.handle_response(now, Response::NotOwner),
            Err(CallError::Failed {
                failure: CallFailure::Ended | CallFailure::ReplyDropped,
                ..
            }) => self.handle_response(now, Response::Interrupted),
            Err(CallError::Failed { failure: CallFailure::Overloaded, .. }) => {
                self.handle_response(now, Response::MailboxFull)
            }
            Err(error @ CallError::Unreachable { .. }) => self.retry(now, None, error.into()),
            Err(error @ CallError::TimedOut { .. }) => self.give_up(error.into()),
            Err(error) => self.fail(error.into()),
        }
    }

    fn handle_response(&mut self, now: Time, response: Response) -> Next {
        let in_doubt =
            |reason: &str| EntityError::Unknown(UnknownCause::ReplyLost { reason: reason.into() });
        match response {
            Response::Reply(reply) => Next::Reply(reply),
            Response::Exists(exists) => Next::Exists(exists),
            Response::RolledBack(
                cause @ (RollbackCause::Backlog { .. } | RollbackCause::CleanupBehind { .. }),
            ) => self.wait_for_capacity(now, self.rolled_back(cause)),
            Response::RolledBack(cause) => self.fail(self.rolled_back(cause)),
            Response::Refused(failure) => self.fail(self.refused(failure)),
            Response::NotRun(cause) => self.fail(cause.into()),
            Response::KeyReused(Some(message)) => {
                self.redirect(now, Some(Correction::Message(message)))
            }
            Response::KeyReused(None) => self.fail(NotRunCause::IdempotencyKeyReused.into()),
            Response::Superseded => self.fail(NotRunCause::JobSuperseded.into()),
            Response::WritesLost(shard) => self.fail(NotRunCause::WritesLost { shard }.into()),
            Response::ReplyLost(reason) => self.fail(in_doubt(&reason)),
            Response::TooLate | Response::MailboxFull => {
                self.wait_for_capacity(now, self.refused(CallFailure::Overloaded))
            }
            // An earlier attempt may have taken effect, so retrying under a new call number could
            // run the call twice (rule 4).
            Response::BelowWatermark(_) if self.is_in_doubt => {
                self.fail(in_doubt("the entity has forgotten it"))
            }
            Response::BelowWatermark(min) => self.redirect(now, Some(Correction::Renumber(min))),
            Response::WrongShard(count) => self.redirect(now, Some(Correction::Shards(count))),
            Response::WrongStore(id) => self.redirect(now, Some(Correction::Store(id))),
            Response::NotOwner => self.redirect(now, None),
            Response::Interrupted => {
                self.is_in_doubt = true;
                self.retry(now, None, in_doubt("its shard stopped before it replied"))
            }
            Response::StoreUnavailable(reason) => {
                self.is_in_doubt = true;
                self.store_error = Some(reason.clone());
                self.retry(now, None, UnknownCause::StoreUnavailable { reason }.into())
            }
        }
    }

    fn redirect(&self, now: Time, correction: Option<Correction>) -> Next {
        self.retry(now, correction, NotRunCause::NoShard { kind: self.kind.to_string() }.into())
    }

    /// Retries soon, or gives up with `error` if no time is left.
    fn retry(&self, now: Time, correction: Option<Correction>, error: EntityError) -> Next {
        let at = Resend::next_attempt(self.began, now);
        if at < self.deadline { Next::Retry { at, correction } } else { self.give_up(error) }
    }

    /// A mailbox may be full because of a short burst, which is worth waiting out. But under
    /// overload, every retry adds to the load. So the backoff is random and grows quickly, and the
    /// call gives up after half of its time.
    fn wait_for_capacity(&mut self, now: Time, error: EntityError) -> Next {
        let waited = now.since(self.began);
        let longest = waited.saturating_mul(4).clamp(FULL_BACKOFF_MIN, FULL_BACKOFF_MAX);
        let at = now + Duration::from_millis(self.random.below(millis(longest)));
        if at < self.overload_deadline {
            Next::Retry { at, correction: None }
        } else {
            self.give_up(error)
        }
    }

    /// Fails a call that has run out of time. If the shard reported a store error, that error is
    /// returned as the cause instead of `error`.
    fn give_up(&self, error: EntityError) -> Next {
        let store_error = self.store_error.clone();
        self.fail(
            store_error.map_or(error, |reason| UnknownCause::StoreUnavailable { reason }.into()),
        )
    }

    fn fail(&self, error: EntityError) -> Next {
        if self.is_in_doubt && error.is_safe_to_retry() {
            let reason = format!("its retry has failed: {error}");
            return Next::Fail(EntityError::Unknown(UnknownCause::ReplyLost { reason }));
        }
        Next::Fail(error)
    }

    fn rolled_back(&self, cause: RollbackCause) -> EntityError {
        EntityError::RolledBack { kind: self.kind.to_string(), key: self.key.clone(), cause }
    }

    fn refused(&self, failure: CallFailure) -> EntityError {
        NotRunCause::Refused { kind: self.kind.to_string(), key: self.key.clone(), failure }.into()
    }
}
