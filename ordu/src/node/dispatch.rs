//! Passes the messages of peers to the processes of a node.

use std::sync::Arc;

use ordu_core::internal::routing::{self, ArrivalMode, Mailboxes};
use ordu_core::internal::services::{
    CLOCK_NUMBER, CREDITS, HISTORY_NUMBER, REPORT_NUMBER, STORE_NUMBER,
};
use ordu_core::internal::{Arrival, RemoteCall};
use ordu_core::messages::{CallInfo, EndReason, Payload};
use ordu_core::wire::WireError;
use ordu_core::{Blob, CallFailure, Event, Name, NodeId, Scope, Time};

use crate::encoding::message::Message;
use crate::instance::Instance;
use crate::instance::current::Waiting;
use crate::instance::delivery::{Delivery, ReplyCell};
use crate::instance::inspection::is_question;
use crate::instance::watchers::Watcher;
use crate::links::{Link, Waiter};
use crate::node::Node;
use crate::node::layer::{ShardCall, StoreRequest, Thread};

/// Handles a frame of the data plane. Returns whether a mailbox that got a message is more than
/// half full.
///
/// # Errors
///
/// Fails if the frame is invalid. The caller must then end the session.
pub(crate) fn handle_frame(
    node: &Node,
    from: &NodeId,
    frame: &Blob,
    thread: Thread,
) -> Result<bool, WireError> {
    let Some(link) = node.links().get(from) else { return Ok(false) };
    let arrival = link.handle_frame(node.identity().key(), frame)?;
    if let Arrival::Message { number: STORE_NUMBER, payload, call: Some((call, info, _)) } = arrival
    {
        let request = StoreRequest { link, call, payload, timeout: info.remaining };
        node.layer().answer_store(node, request);
        return Ok(false);
    }
    if let Arrival::Message { number: CLOCK_NUMBER, call: Some((call, ..)), .. } = arrival {
        link.reply(call, Ok(&node.layer().answer_clock(&**node.runtime())));
        return Ok(false);
    }
    if let Arrival::Message { number: REPORT_NUMBER, call: Some((call, ..)), .. } = arrival {
        node.surveys().push(link, call);
        return Ok(false);
    }
    if let Arrival::Message { number: HISTORY_NUMBER, payload, call: Some((call, ..)) } = arrival {
        link.reply(call, node.history().answer(&payload).as_deref().map_err(Clone::clone));
        return Ok(false);
    }
    let mut inbound = Inbound { node, link, thread, now: None, last: None, is_filling: false };
    match routing::dispatch(arrival, &mut inbound) {
        // The sends fail if the task no longer waits.
        Some(Arrival::Reply { tag: Waiter::Call(to), result }) => {
            drop(to.send(result));
        }
        Some(Arrival::Ended { tag: Waiter::Monitor(owner), reason }) => drop(owner.send(reason)),
        Some(Arrival::Reply { tag, .. } | Arrival::Ended { tag, .. }) => tag.end(),
        // The link has sent a refusal itself.
        Some(_) | None => (),
    }
    Ok(inbound.is_filling)
}

/// The mailboxes of a node while it handles one frame.
struct Inbound<'a> {
    node: &'a Node,
    link: Arc<Link>,
    thread: Thread,
    /// The messages of a bundle share one reading of the clock, and often one process.
    now: Option<Time>,
    last: Option<Arc<Instance>>,
    is_filling: bool,
}

impl Mailboxes for Inbound<'_> {
    fn deliver(
        &mut self,
        number: u64,
        payload: Payload,
        by: ArrivalMode,
    ) -> Result<(), CallFailure> {
        let node = self.node;
        let last = self.last.take().filter(|last| last.id().number == number);
        let processes = node.processes();
        self.last = last.or_else(|| processes.get(number).or_else(|| processes.restarting(number)));
        let instance = self.last.as_ref().ok_or(CallFailure::NoProcess)?;
        let now = *self.now.get_or_insert_with(|| node.runtime().now());
        if instance.kind().is_of_layer()
            && !is_question(&payload)
            && let ArrivalMode::Call(call, CallInfo { remaining, path, trace }) = by
        {
            let waiting = Waiting::new(path, now + remaining, trace);
            let link = Arc::clone(&self.link);
            return node.layer().answer_shard(
                node,
                number,
                now,
                ShardCall { link, call, payload, waiting, thread: self.thread },
            );
        }
        let delivery = |reply| Delivery::new(Message::Encoded(payload), reply).since(now);
        // These senders do not wait for room, so the reader of the session must slow down.
        let is_unpaced = matches!(by, ArrivalMode::Call(..) | ArrivalMode::Published(_));
        let delivered = match by {
            ArrivalMode::Call(call, CallInfo { remaining, path, trace }) => {
                let waiting = Waiting::new(path, now + remaining, trace);
                let reply = ReplyCell::remote(Arc::clone(&self.link), call, waiting);
                instance.deliver(delivery(Some(reply)))
            }
            ArrivalMode::Confirmed | ArrivalMode::Published(_) => instance.deliver(delivery(None)),
            // Credits limit these messages, so a filling mailbox needs no pause.
            ArrivalMode::OneWay => {
                let credits = || CREDITS * node.links().count();
                instance.deliver_one_way(delivery(None), &credits).map(|()| false)
            }
        };
        self.is_filling |= delivered.map_err(|rejected| {
            let (failure, delivery) = *rejected;
            delivery.reply.into_iter().for_each(ReplyCell::withdraw);
            self.is_filling |= is_unpaced && matches!(failure, CallFailure::Overloaded);
            failure
        })?;
        Ok(())
    }

    fn watch(&mut self, number: u64, monitor: RemoteCall) -> bool {
        let Some(instance) = self.node.processes().get(number) else { return false };
        instance.watch(Watcher::Remote { link: Arc::clone(&self.link), monitor });
        true
    }

    fn forget(&mut self, number: u64, _: RemoteCall) {
        if let Some(instance) = self.node.processes().get(number) {
            instance.unwatch();
        }
    }

    fn group(&self, scope: Scope, group: Name) -> Vec<u64> {
        self.node.view().members_on(self.node.id(), scope, &group)
    }

    fn answer(&mut self, call: RemoteCall, result: Result<&[u8], CallFailure>) {
        self.link.reply(call, result);
    }

    fn report_end(&mut self, monitor: RemoteCall, reason: &EndReason) {
        self.link.report_end(monitor, reason);
    }

    fn count_dropped(&mut self, number: u64, failure: CallFailure) {
        let process = self.node.processes().label(number);
        self.node.reporter().record_refused_message(&process, failure);
    }

    fn report_gap(&mut self) {
        self.node.links().interrupt();
    }

    fn report_out_of_order(&mut self) {
        let reason = "a message arrived twice or after a later one; the transport is faulty".into();
        let event = Event::Refused { peer: self.link.node.clone(), reason };
        let now = self.node.runtime().now();
        self.node.reporter().record_event(now, event, self.node);
    }
}
