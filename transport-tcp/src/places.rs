//! Limits the connections that have not authenticated yet, so that strangers keep no member out.
//!
//! A connection first *waits* for its first message, and is then *answered*. Each stage has its own
//! places. A member sends that message at once, so it needs the first place only for a moment.
//! Connections without a valid first message cannot take the second place from it.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ordu_core::Time;
use ordu_core::internal::Map;
use tokio::sync::Notify;

use crate::greet::GreetError;
use crate::net::{Net, within};
use crate::signal::Signal;

/// How long a waiting connection is safe from newer ones. These stay in the backlog of the listener
/// meanwhile, so the time is short.
const WAITING_GRACE: Duration = Duration::from_millis(10);

/// How long an answered connection may take before any newer one can displace it.
const ANSWERED_GRACE: Duration = Duration::from_secs(1);

/// The places of one IP address in each stage. An address with more waiting connections loses these
/// first. Only loopback can have more answered ones.
const SHARE: usize = 8;

pub(crate) struct Places {
    /// The number of places in each stage.
    max: usize,
    stages: Mutex<Stages>,
    /// Notified when a connection stops waiting.
    freed: Notify,
}

/// The connections of each stage, oldest first.
#[derive(Default)]
struct Stages {
    waiting: Vec<Occupant>,
    answered: Vec<Occupant>,
}

struct Occupant {
    ip: IpAddr,
    /// When the connection has entered its stage.
    since: Time,
    /// Raising this signal closes the connection.
    displaced: Arc<Signal>,
}

/// The place of one connection. Dropping this value frees the place.
pub(crate) struct Place {
    places: Arc<Places>,
    ip: IpAddr,
    /// Also identifies the connection among the occupants.
    displaced: Arc<Signal>,
    answered_at: Option<Time>,
}

impl Places {
    pub(crate) fn new(max: usize) -> Arc<Self> {
        Arc::new(Self { max, stages: Mutex::default(), freed: Notify::new() })
    }

    /// Returns a place for a new connection. If none is free, displaces a waiting connection, which
    /// can take [`WAITING_GRACE`]. Must not be called concurrently.
    pub(crate) async fn enter(self: &Arc<Self>, net: &impl Net, ip: IpAddr) -> Place {
        while let Some((due, displaced)) = self.next_to_displace() {
            if due <= net.now() {
                displaced.raise();
                self.freed.notified().await;
            } else {
                within(net, due.since(net.now()), self.freed.notified()).await;
            }
        }
        let displaced = Arc::default();
        let place = Place { places: Arc::clone(self), ip, displaced, answered_at: None };
        self.stages().waiting.push(place.occupant(net.now()));
        place
    }

    /// Closes all connections that have used up their grace, to free their file descriptors.
    pub(crate) fn displace_overdue(&self, now: Time) {
        let stages = self.stages();
        for (stage, grace) in [(&stages.waiting, WAITING_GRACE), (&stages.answered, ANSWERED_GRACE)]
        {
            for occupant in stage.iter().filter(|occupant| occupant.since + grace <= now) {
                occupant.displaced.raise();
            }
        }
    }

    /// Returns when a waiting connection must make room, and its signal; `None` if a place is free.
    fn next_to_displace(&self) -> Option<(Time, Arc<Signal>)> {
        let waiting = &self.stages().waiting;
        if waiting.len() < self.max {
            return None;
        }
        let occupant = &waiting[oldest_of_crowd(waiting, SHARE).unwrap_or(0)];
        Some((occupant.since + WAITING_GRACE, Arc::clone(&occupant.displaced)))
    }

    fn stages(&self) -> MutexGuard<'_, Stages> {
        self.stages.lock().expect("no panic while the places are locked")
    }
}

impl Place {
    /// Returns the signal that tells the connection to close.
    pub(crate) fn displaced(&self) -> Arc<Signal> {
        Arc::clone(&self.displaced)
    }

    pub(crate) fn answered_at(&self) -> Option<Time> {
        self.answered_at
    }

    /// Moves the connection to the second stage once it `is_answered`.
    ///
    /// # Errors
    ///
    /// Fails if that stage has no room, even before the answer, which is expensive.
    pub(crate) fn advance(&mut self, now: Time, is_answered: bool) -> Result<(), GreetError> {
        if self.answered_at.is_some() {
            return Ok(());
        }
        let mut stages = self.places.stages();
        let rival = self.find_room(now, &stages.answered)?;
        if is_answered {
            if let Some(index) = rival {
                stages.answered.remove(index).displaced.raise();
            }
            stages.answered.push(self.occupant(now));
            self.leave(&mut stages.waiting);
            self.answered_at = Some(now);
            self.places.freed.notify_one();
        }
        Ok(())
    }

    /// Returns the index of the connection that must make room; `None` if a place is free.
    fn find_room(&self, now: Time, answered: &[Occupant]) -> Result<Option<usize>, GreetError> {
        let is_own = |occupant: &Occupant| occupant.ip == self.ip;
        let is_overdue = |occupant: &Occupant| occupant.since + ANSWERED_GRACE <= now;
        let own_places = answered.iter().filter(|occupant| is_own(occupant)).count();
        let rival = if SHARE <= own_places && !self.ip.is_loopback() {
            answered.iter().position(|occupant| is_own(occupant) && is_overdue(occupant))
        } else if answered.len() < self.places.max {
            return Ok(None);
        } else if own_places == 0 {
            // No address gains a second place this way, so this at most doubles the answers.
            answered.iter().position(is_overdue).or_else(|| oldest_of_crowd(answered, 1))
        } else {
            answered.iter().position(is_overdue)
        };
        rival.map(Some).ok_or(GreetError::Crowded)
    }

    fn occupant(&self, since: Time) -> Occupant {
        Occupant { ip: self.ip, since, displaced: self.displaced() }
    }

    fn leave(&self, stage: &mut Vec<Occupant>) {
        stage.retain(|occupant| !Arc::ptr_eq(&occupant.displaced, &self.displaced));
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        if self.answered_at.is_some() {
            self.leave(&mut self.places.stages().answered);
        } else {
            self.leave(&mut self.places.stages().waiting);
            self.places.freed.notify_one();
        }
    }
}

/// Returns the index of the oldest connection of the address with the most places in `stage`, if
/// that address has more than `share`.
fn oldest_of_crowd(stage: &[Occupant], share: usize) -> Option<usize> {
    let mut counts = Map::<IpAddr, usize>::new();
    for occupant in stage {
        *counts.get_or_default(occupant.ip) += 1;
    }
    let crowds = counts.iter().filter(|(_, count)| share < **count);
    let (ip, _) = crowds.max_by_key(|(_, count)| **count)?;
    stage.iter().position(|occupant| occupant.ip == *ip)
}

#[cfg(test)]
mod tests {
    use ordu_core::transport::Runtime;

    use super::*;
    use crate::testing::{VirtualNet, pass, soon};

    /// The table of attacks has the limits for other addresses.
    #[tokio::test(start_paused = true)]
    async fn loopback_has_only_the_total_limit() {
        let net = VirtualNet::new();
        let places = Places::new(64);
        let answer = async || {
            let mut place = places.enter(&net, [127, 0, 0, 1].into()).await;
            place.advance(net.now(), true).ok().map(|()| place)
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
        assert!(answered[0].displaced.is_raised() && !answered[1].displaced.is_raised());
    }

    #[tokio::test(start_paused = true)]
    async fn address_above_its_share_displaces_its_own_waiting_connections() {
        for (crowd, displaced) in [(SHARE, 0), (SHARE + 1, 1)] {
            let net = VirtualNet::new();
            let places = Places::new(1 + crowd);
            let mut waiting = vec![places.enter(&net, [192, 0, 2, 1].into()).await];
            while let Some(place) = soon(places.enter(&net, [192, 0, 2, 2].into())).await {
                waiting.push(place);
            }
            let first = waiting.iter().position(|place| place.displaced.is_raised());
            assert_eq!(first, Some(displaced));
        }
    }
}
