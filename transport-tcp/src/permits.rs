//! Lets the tasks of accepted connections share the core's [`HandshakePermits`].

use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard};

use ordu_core::Time;
use ordu_core::internal::connection::{ConnectError, HandshakePermits, Identity};
use tokio::sync::Notify;

use crate::net::{Net, within};
use crate::signal::Signal;

pub(crate) struct Permits {
    holders: Mutex<HandshakePermits<Holder>>,
    /// Notified when a connection stops waiting.
    freed: Notify,
}

/// Identifies a connection by the signal that closes it.
struct Holder(Arc<Signal>);

impl PartialEq for Holder {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// The permit of one connection. Dropping this value releases it.
pub(crate) struct Permit {
    permits: Arc<Permits>,
    holder: Holder,
}

impl Permits {
    pub(crate) fn new(max: usize) -> Arc<Self> {
        Arc::new(Self { holders: Mutex::new(HandshakePermits::new(max)), freed: Notify::new() })
    }

    /// Returns a permit for a new connection. If none is free, displaces a waiting connection after
    /// its grace period. Must not be called concurrently.
    pub(crate) async fn enter(self: &Arc<Self>, net: &impl Net, ip: IpAddr) -> Permit {
        while let Some((due, displaced)) = self.next_to_displace() {
            if due <= net.now() {
                displaced.raise();
                self.freed.notified().await;
            } else {
                within(net, due.since(net.now()), self.freed.notified()).await;
            }
        }
        let permit = Permit { permits: Arc::clone(self), holder: Holder(Arc::default()) };
        self.holders().acquire(net.now(), Holder(permit.displaced()), ip);
        permit
    }

    /// Closes all connections whose grace period has ended, to free their file descriptors.
    pub(crate) fn displace_overdue(&self, now: Time) {
        self.holders().overdue(now).for_each(|holder| holder.0.raise());
    }

    fn next_to_displace(&self) -> Option<(Time, Arc<Signal>)> {
        self.holders().next_to_displace().map(|(due, holder)| (due, Arc::clone(&holder.0)))
    }

    fn holders(&self) -> MutexGuard<'_, HandshakePermits<Holder>> {
        self.holders.lock().expect("no panic while the permits are locked")
    }
}

impl Permit {
    /// Returns the signal that tells the connection to close.
    pub(crate) fn displaced(&self) -> Arc<Signal> {
        Arc::clone(&self.holder.0)
    }

    /// See [`HandshakePermits::advance`].
    pub(crate) fn advance(&self, now: Time, is_answered: bool) -> Result<(), ConnectError> {
        if let Some(displaced) = self.permits.holders().advance(now, &self.holder, is_answered)? {
            displaced.0.raise();
        }
        if is_answered {
            self.permits.freed.notify_one();
        }
        Ok(())
    }

    pub(crate) fn record_failure(&self, identity: &Identity, error: &ConnectError) {
        self.permits.holders().record_failure(&self.holder, identity, error);
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.permits.holders().release(&self.holder);
        self.permits.freed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use ordu_core::internal::connection::PERMITS_PER_ADDRESS;
    use ordu_core::transport::Runtime;

    use super::*;
    use crate::testing::{VirtualNet, pass, soon};

    /// The table of attacks has the limits for other addresses.
    #[tokio::test(start_paused = true)]
    async fn loopback_has_only_the_total_limit() {
        let net = VirtualNet::new();
        let permits = Permits::new(64);
        let answer = async || {
            let permit = permits.enter(&net, [127, 0, 0, 1].into()).await;
            permit.advance(net.now(), true).ok().map(|()| permit)
        };
        let mut answered = Vec::new();
        for _ in 0..100 {
            answered.extend(answer().await);
        }
        assert_eq!(answered.len(), 64);
        answered.pop();
        answered.push(answer().await.unwrap());

        pass(999).await;
        assert!(answer().await.is_none());
        pass(1).await;
        assert!(answer().await.is_some());
        assert!(answered[0].displaced().is_raised() && !answered[1].displaced().is_raised());
    }

    #[tokio::test(start_paused = true)]
    async fn address_above_its_share_displaces_its_own_waiting_connections() {
        for (crowd, displaced) in [(PERMITS_PER_ADDRESS, 0), (PERMITS_PER_ADDRESS + 1, 1)] {
            let net = VirtualNet::new();
            let permits = Permits::new(1 + crowd);
            let mut waiting = vec![permits.enter(&net, [192, 0, 2, 1].into()).await];
            while let Some(permit) = soon(permits.enter(&net, [192, 0, 2, 2].into())).await {
                waiting.push(permit);
            }
            let first = waiting.iter().position(|permit| permit.displaced().is_raised());
            assert_eq!(first, Some(displaced));
        }
    }
}
