//! Limits unauthenticated connections, so that a flood of them cannot lock members out.
//!
//! An incoming handshake has two stages, each with its own pool of permits. A connection is
//! *waiting* until its first message arrives, and *answered* once this node has replied. When a
//! pool is full, a new connection can evict an older one, usually only after a grace period.
//!
//! A member sends its first message at once, so it holds a waiting permit only briefly. A client
//! that opens many sockets and stays silent, for example, never reaches the second stage, and so
//! cannot evict a member from there.

use alloc::vec::Vec;
use core::net::IpAddr;
use core::time::Duration;

use crate::connection::endpoint::ConnectError;
use crate::connection::handshake::Identity;
use crate::types::{Map, Time};

/// The default number of permits in each stage.
pub const UNAUTHENTICATED_MAX: usize = 64;

/// One IP address's share of the permits in each stage.
///
/// An address may exceed its share of waiting connections, but these are evicted first. For
/// answered connections the share is a hard limit, except on loopback.
pub const PERMITS_PER_ADDRESS: usize = 8;

/// How long a waiting connection is protected from eviction. This is short, because new connections
/// cannot start their handshake while they wait for a permit.
const WAITING_GRACE: Duration = Duration::from_millis(10);

/// How long an answered connection may take before any newer one can displace it.
const ANSWERED_GRACE: Duration = Duration::from_secs(1);

/// How long a failed TLS handshake keeps its permit, counted from this node's answer. A TLS server
/// computes a signature before it authenticates the client, so holding the permit limits the rate
/// of signatures that an attacker can cause.
const FAILED_TLS_HOLD: Duration = Duration::from_millis(250);

/// The connections of each stage, oldest first. `K` identifies a connection.
pub struct HandshakePermits<K> {
    /// The number of permits in each stage.
    max: usize,
    waiting: Vec<Holder<K>>,
    answered: Vec<Holder<K>>,
}

struct Holder<K> {
    /// `None` after a failed TLS handshake.
    connection: Option<K>,
    ip: IpAddr,
    /// When the connection has entered its stage.
    since: Time,
}

impl<K: PartialEq> HandshakePermits<K> {
    pub fn new(max: usize) -> Self {
        Self { max, waiting: Vec::new(), answered: Vec::new() }
    }

    /// Returns the waiting connection to evict for a new one, and the time when its grace period
    /// ends. Returns `None` if a permit is free.
    pub fn next_to_displace(&self) -> Option<(Time, &K)> {
        if self.waiting.len() < self.max {
            return None;
        }
        let holder =
            &self.waiting[oldest_of_crowd(&self.waiting, PERMITS_PER_ADDRESS).unwrap_or(0)];
        Some((holder.since + WAITING_GRACE, holder.connection.as_ref()?))
    }

    pub fn acquire(&mut self, now: Time, connection: K, ip: IpAddr) {
        assert!(self.waiting.len() < self.max, "the caller has made room");
        self.waiting.push(Holder { connection: Some(connection), ip, since: now });
    }

    /// Returns the connections that have used up their grace period.
    pub fn overdue(&self, now: Time) -> impl Iterator<Item = &K> {
        let waiting = self.waiting.iter().filter(move |holder| holder.since + WAITING_GRACE <= now);
        let answered =
            self.answered.iter().filter(move |holder| holder.since + ANSWERED_GRACE <= now);
        waiting.chain(answered).filter_map(|holder| holder.connection.as_ref())
    }

    /// Moves a waiting connection to the second stage once it `is_answered`. Returns the connection
    /// that it has displaced, which the caller must close.
    ///
    /// # Errors
    ///
    /// Fails if the second stage has no room. This is also checked while `is_answered` is false, so
    /// that the caller can avoid computing an expensive answer.
    pub fn advance(
        &mut self,
        now: Time,
        connection: &K,
        is_answered: bool,
    ) -> Result<Option<K>, ConnectError> {
        let Some(index) = position(&self.waiting, connection) else { return Ok(None) };
        self.answered
            .retain(|holder| holder.connection.is_some() || now < holder.since + FAILED_TLS_HOLD);
        let rival = self.find_capacity(now, self.waiting[index].ip)?;
        if !is_answered {
            return Ok(None);
        }
        let displaced = rival.and_then(|rival| self.answered.remove(rival).connection);
        self.answered.push(Holder { since: now, ..self.waiting.remove(index) });
        Ok(displaced)
    }

    /// Records a failed handshake, before its [release](Self::release).
    pub fn record_failure(&mut self, connection: &K, identity: &Identity, error: &ConnectError) {
        // A superseded connection is normal when two peers dial each other at the same time.
        let is_honest = error.ends_dial() || matches!(error, ConnectError::Superseded { .. });
        if let Some(index) = position(&self.answered, connection)
            && identity.keyring.has_certificate()
            && !is_honest
        {
            self.answered[index].connection = None;
        }
    }

    pub fn release(&mut self, connection: &K) {
        for stage in [&mut self.waiting, &mut self.answered] {
            stage.retain(|holder| holder.connection.as_ref() != Some(connection));
        }
    }

    /// Returns the index of the answered connection that must make room; `None` if there is room.
    fn find_capacity(&self, now: Time, ip: IpAddr) -> Result<Option<usize>, ConnectError> {
        let answered = &self.answered;
        let is_overdue = |holder: &Holder<K>| holder.since + ANSWERED_GRACE <= now;
        let own_permits = answered.iter().filter(|holder| holder.ip == ip).count();
        let rival = if PERMITS_PER_ADDRESS <= own_permits && !ip.is_loopback() {
            answered.iter().position(|holder| holder.ip == ip && is_overdue(holder))
        } else if answered.len() < self.max {
            return Ok(None);
        } else if own_permits == 0 {
            // An address without a permit may also take one from an address that has several. No
            // address gains a second permit this way, so the number of answers at most doubles.
            answered.iter().position(is_overdue).or_else(|| oldest_of_crowd(answered, 1))
        } else {
            answered.iter().position(is_overdue)
        };
        rival.map(Some).ok_or(ConnectError::Crowded)
    }
}

fn position<K: PartialEq>(stage: &[Holder<K>], connection: &K) -> Option<usize> {
    stage.iter().position(|holder| holder.connection.as_ref() == Some(connection))
}

/// Returns the index of the oldest connection of the address with the most permits in `stage`, if
/// that address has more than `share`.
fn oldest_of_crowd<K>(stage: &[Holder<K>], share: usize) -> Option<usize> {
    let mut counts = Map::<IpAddr, usize>::new();
    for holder in stage {
        *counts.get_or_default(holder.ip) += 1;
    }
    let crowds = counts.iter().filter(|(_, count)| share < **count);
    let (ip, _) = crowds.max_by_key(|(_, count)| **count)?;
    stage.iter().position(|holder| holder.ip == *ip)
}
