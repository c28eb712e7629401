//! Messages to processes that may still run an older kind, during an upgrade.
//!
//! Old code rejects a message for a newer kind, and names its own kind. The sender then converts
//! the message. New code accepts messages for the kinds that it replaces.

use std::time::Duration;

use ordu_core::CallFailure;
use ordu_core::wire::decode;
use ordu_core::{CallError, RequestError};

use crate::call::{Call, CallSettings, SendSettings};
use crate::kind::{Kind, OldKind};
use crate::node::Node;
use crate::process::{Process, kind_of};
use crate::recipient::Recipient;

impl Node {
    pub(super) fn call_any_version<P: Process>(
        &self,
        to: Result<Recipient, RequestError>,
        message: Vec<u8>,
        settings: CallSettings,
        timeout: Duration,
    ) -> Call<P::Reply> {
        let node = self.clone();
        Call::new(settings, timeout, |settings, timeout| async move {
            let read = |reply: &[u8]| Some(reply.to_vec());
            let call = |message, left| node.call_encoded(to.clone(), message, settings, left, read);
            let (reply, old) = node.try_versions::<P, _, _>(message, timeout, call).await?;
            let reply = old.map_or(Some(reply.clone()), |old| old.replies.to_new.apply(&reply));
            reply.and_then(|reply| decode(&reply).ok()).ok_or(CallError::MalformedReply)
        })
    }

    pub(super) async fn send_to_any_version<P: Process>(
        &self,
        to: Recipient,
        message: Vec<u8>,
        mut settings: SendSettings,
        timeout: Duration,
    ) -> Result<(), CallError> {
        let deadline = self.shared.runtime.now() + timeout;
        self.ready_for(&message, deadline).await?;
        let timeout = deadline.since(self.shared.runtime.now());
        // Only a confirmed message reports that a process on another node has rejected it.
        settings.waits_for_room |= self.has_old_member(&kind_of::<P>());
        let send = |message, left| self.send_message(to.clone(), message, settings, left);
        self.try_versions::<P, _, _>(message, timeout, send).await.map(drop)
    }

    /// Returns whether a member runs a kind that `kind` replaces, with older code.
    fn has_old_member(&self, kind: &Kind) -> bool {
        self.shared
            .view
            .read()
            .members
            .values()
            .any(|member| kind.old_among(&member.kinds).is_some())
    }

    /// Passes `message` and the remaining time to `send`. If an older kind rejects the message,
    /// converts the message and sends it again. Returns the result, and that kind if there was one.
    async fn try_versions<P: Process, T, F>(
        &self,
        message: Vec<u8>,
        timeout: Duration,
        send: impl Fn(Vec<u8>, Duration) -> F,
    ) -> Result<(T, Option<OldKind>), CallError>
    where
        F: IntoFuture<Output = Result<T, CallError>>,
    {
        let began = self.shared.runtime.now();
        let error = match send(message.clone(), timeout).await {
            Ok(result) => return Ok((result, None)),
            Err(error) => error,
        };
        let CallError::Failed { failure: CallFailure::OtherKind { kind, .. }, .. } = &error else {
            return Err(error);
        };
        let Some(old) = kind_of::<P>().old(kind).cloned() else { return Err(error) };
        let Some(message) = old.convert_message(&message) else { return Err(error) };
        let left = timeout.saturating_sub(self.shared.runtime.now().since(began));
        Ok((send(message, left).await?, Some(old)))
    }
}
