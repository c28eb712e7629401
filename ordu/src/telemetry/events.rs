//! The events that a node sends to subscribers.

use std::sync::Mutex;

use ordu_core::Event;
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;

use crate::util::locks::lock;

const CAPACITY: usize = 1_024;

/// A subscription to the events of a node, created by [`Node::events`](crate::Node::events).
#[derive(Debug)]
pub struct Events {
    /// The channel of events; `None` if the node had stopped before the subscription.
    pub(crate) listener: Option<broadcast::Receiver<Event>>,
}

impl Events {
    /// Waits for the next event; returns `None` once the node has stopped.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If its future is dropped, as in `select!`, no event is lost.
    ///
    /// # Errors
    ///
    /// Returns the number of missed events if the caller was too slow. Up to 1,024 events are
    /// buffered. The next call continues with the oldest buffered event.
    pub async fn next(&mut self) -> Option<Result<Event, Missed>> {
        match self.listener.as_mut()?.recv().await {
            Ok(event) => Some(Ok(event)),
            Err(RecvError::Lagged(count)) => Some(Err(Missed { count })),
            Err(RecvError::Closed) => None,
        }
    }
}

/// The error of a subscriber that was too slow and missed events.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("missed {count} events")]
#[non_exhaustive]
pub struct Missed {
    /// The number of missed events.
    pub count: u64,
}

pub(crate) struct Broadcast<T> {
    /// The sending side of the channel; `None` once the broadcast is closed.
    sender: Mutex<Option<broadcast::Sender<T>>>,
}

impl<T: Clone> Default for Broadcast<T> {
    fn default() -> Self {
        Self { sender: Mutex::new(Some(broadcast::Sender::new(CAPACITY))) }
    }
}

impl<T: Clone> Broadcast<T> {
    /// Sends the result of `make`. If there are no listeners, `make` is not called.
    pub(crate) fn send(&self, make: impl FnOnce() -> T) {
        if let Some(sender) = &*lock(&self.sender)
            && 0 < sender.receiver_count()
        {
            drop(sender.send(make()));
        }
    }

    /// Returns a listener that receives all later values; `None` if the broadcast is closed.
    ///
    /// If a listener is created too late to receive a value, the caller sees all memory writes that
    /// preceded the [`Broadcast::send`] of that value.
    pub(crate) fn listen(&self) -> Option<broadcast::Receiver<T>> {
        lock(&self.sender).as_ref().map(broadcast::Sender::subscribe)
    }

    /// Closes the broadcast. Listeners still receive the values that were sent before.
    pub(crate) fn close(&self) {
        *lock(&self.sender) = None;
    }
}
