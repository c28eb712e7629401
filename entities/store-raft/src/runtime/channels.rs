//! Adapts tokio's channels to openraft's traits. They work without a tokio runtime.

use std::sync::Arc;

use openraft::async_runtime as rt;
use tokio::sync::{Mutex, MutexGuard, Notify, mpsc, oneshot, watch};

use crate::runtime::has_scope_ended;

pub(crate) struct Channels;

/// Lets this crate implement the traits of openraft for a type of tokio.
#[derive(Clone)]
pub(crate) struct End<T>(T);

impl rt::Mpsc for Channels {
    type Sender<T: Send> = End<mpsc::Sender<T>>;
    type Receiver<T: Send> = End<mpsc::Receiver<T>>;
    type WeakSender<T: Send> = End<mpsc::WeakSender<T>>;

    fn channel<T: Send>(buffer: usize) -> (Self::Sender<T>, Self::Receiver<T>) {
        let (sender, receiver) = mpsc::channel(buffer);
        (End(sender), End(receiver))
    }
}

impl<T: Send> rt::MpscSender<Channels, T> for End<mpsc::Sender<T>> {
    async fn send(&self, message: T) -> Result<(), rt::SendError<T>> {
        self.0.send(message).await.map_err(|error| rt::SendError(error.0))
    }

    fn downgrade(&self) -> End<mpsc::WeakSender<T>> {
        End(self.0.downgrade())
    }
}

impl<T: Send> rt::MpscWeakSender<Channels, T> for End<mpsc::WeakSender<T>> {
    fn upgrade(&self) -> Option<End<mpsc::Sender<T>>> {
        self.0.upgrade().map(End)
    }
}

impl<T: Send> rt::MpscReceiver<T> for End<mpsc::Receiver<T>> {
    fn recv(&mut self) -> impl Future<Output = Option<T>> + Send {
        self.0.recv()
    }

    fn try_recv(&mut self) -> Result<T, rt::TryRecvError> {
        self.0.try_recv().map_err(|error| match error {
            mpsc::error::TryRecvError::Empty => rt::TryRecvError::Empty,
            mpsc::error::TryRecvError::Disconnected => rt::TryRecvError::Disconnected,
        })
    }
}

impl rt::Oneshot for Channels {
    type Sender<T: Send> = End<oneshot::Sender<T>>;
    type Receiver<T: Send> = oneshot::Receiver<T>;
    type ReceiverError = oneshot::error::RecvError;

    fn channel<T: Send>() -> (Self::Sender<T>, Self::Receiver<T>) {
        let (sender, receiver) = oneshot::channel();
        (End(sender), receiver)
    }
}

impl<T: Send> rt::OneshotSender<T> for End<oneshot::Sender<T>> {
    fn send(self, value: T) -> Result<(), T> {
        self.0.send(value)
    }
}

pub(crate) type AsyncMutex<T> = End<Mutex<T>>;

impl<T: Send + 'static> rt::Mutex<T> for AsyncMutex<T> {
    type Guard<'a> = MutexGuard<'a, T>;

    fn new(value: T) -> Self {
        Self(Mutex::new(value))
    }

    fn lock(&self) -> impl Future<Output = Self::Guard<'_>> + Send {
        self.0.lock()
    }
}

/// One end of a watch channel. Tokio's channel wakes its receivers in random order, which would
/// make simulations irreproducible, so receivers wait on a `Notify` instead.
#[derive(Clone)]
pub(crate) struct Watched<T> {
    end: T,
    bell: CloseNotifier,
}

/// Wakes the receivers when it is dropped, so that they notice when the last sender is gone.
#[derive(Clone, Default)]
struct CloseNotifier(Arc<Notify>);

impl Drop for CloseNotifier {
    fn drop(&mut self) {
        self.0.notify_waiters();
    }
}

impl rt::Watch for Channels {
    type Sender<T: Send + Sync> = Watched<watch::Sender<T>>;
    type Receiver<T: Send + Sync> = Watched<watch::Receiver<T>>;
    type Ref<'a, T: Send + 'a> = watch::Ref<'a, T>;

    fn channel<T: Send + Sync>(first: T) -> (Self::Sender<T>, Self::Receiver<T>) {
        let (sender, receiver) = watch::channel(first);
        let bell = CloseNotifier::default();
        (Watched { end: sender, bell: bell.clone() }, Watched { end: receiver, bell })
    }
}

impl<T: Send + Sync> rt::WatchSender<Channels, T> for Watched<watch::Sender<T>> {
    fn send(&self, value: T) -> Result<(), rt::watch::SendError<T>> {
        // The last poll of a task can overlap the end of its scope, which drops the receivers.
        // openraft would log that as an error.
        if let Err(error) = self.end.send(value)
            && !has_scope_ended()
        {
            return Err(rt::watch::SendError(error.0));
        }
        self.bell.0.notify_waiters();
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let is_modified = self.end.send_if_modified(modify);
        if is_modified {
            self.bell.0.notify_waiters();
        }
        is_modified
    }

    fn borrow_watched(&self) -> watch::Ref<'_, T> {
        self.end.borrow()
    }

    fn subscribe(&self) -> Watched<watch::Receiver<T>> {
        Watched { end: self.end.subscribe(), bell: self.bell.clone() }
    }
}

impl<T: Send + Sync> rt::WatchReceiver<Channels, T> for Watched<watch::Receiver<T>> {
    async fn changed(&mut self) -> Result<(), rt::RecvError> {
        loop {
            let rung = self.bell.0.notified();
            let is_closed = self.end.has_changed().is_err();
            if self.end.borrow_and_update().has_changed() {
                return Ok(());
            }
            if is_closed {
                return Err(rt::RecvError(()));
            }
            rung.await;
        }
    }

    fn borrow_watched(&self) -> watch::Ref<'_, T> {
        self.end.borrow()
    }

    fn borrow_and_update(&mut self) -> watch::Ref<'_, T> {
        self.end.borrow_and_update()
    }
}

#[cfg(test)]
mod tests {
    use ordu_transport_tcp::TokioNet;
    use rt::{Watch, WatchSender};

    use super::*;
    use crate::runtime::TaskScope;

    #[tokio::test]
    async fn closed_watch_is_an_error_only_before_the_end_of_the_scope() {
        let scope = TaskScope::new(Arc::new(TokioNet::current()));
        let (sender, _) = <Channels as Watch>::channel(0);
        assert!(scope.enter(async { sender.send(1) }).await.is_err());
        scope.end();
        assert!(scope.enter(async { sender.send(2) }).await.is_ok());
    }
}
