//! Observations for the health report that the state machine does not keep.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Mutex;
use std::time::Duration;

use ordu_core::internal::message::Hello;
use ordu_core::internal::{Map, Set};
use ordu_core::limits::MEMBERS_MAX;
use ordu_core::transport::{RejectionKind, Runtime, TransportEvent};
use ordu_core::{
    Address, ChildId, Config, Event, MemberId, MemberView, NodeId, Scope, Time, WallTime,
};

use crate::telemetry::problem::{Problem, Seed, SeedFailure};
use crate::util::locks::lock;

/// How long a refusal counts. A peer that keeps dialling renews it within seconds.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a value that cannot be decoded counts as a problem.
const UNDECODABLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The maximum length of each list of refusals, and of the list of retired incarnations.
const RECENT_MAX: usize = 32;

/// The longest time before its expiry in which a certificate is reported.
const EXPIRY_MARGIN_MS_MAX: u64 = 30 * 24 * 3_600_000;

/// A child, with the hash of the arguments that it had.
type ChildArgs = (Scope, ChildId, u64);

#[derive(Debug)]
pub(crate) struct Symptoms {
    id: NodeId,
    address: Address,
    configured_seeds: Vec<Address>,
    clock_tolerance: Duration,
    observed: Mutex<Observed>,
}

#[derive(Debug, Default)]
struct Observed {
    seeds: Map<Address, SeedFailure>,
    /// The error of each failing discovery, by its index.
    discoveries: Map<usize, String>,
    credentials_error: Option<String>,
    /// When the certificate in use is valid.
    validity: Option<Range<WallTime>>,
    /// The peers with a session, each with the difference of its clock if that is too large.
    sessions: Map<NodeId, Option<i64>>,
    /// The latest refusals of dialled addresses and authenticated peers, oldest first.
    refusals: VecDeque<Refusal>,
    /// The latest refusals of programs that have dialled this node, or that belong to another
    /// cluster and have a stale address, oldest first. They have their own list, so that they
    /// cannot displace the others.
    rejected_peers: VecDeque<Refusal>,
    /// The latest incarnations that have ended, oldest first.
    retired: VecDeque<MemberId>,
    /// The latest children that `ensure` has found with other arguments than it was given.
    other_args: VecDeque<ChildArgs>,
    /// When the last value could not be decoded, how many could not, and the last reason.
    undecodable: Option<(Time, u64, String)>,
    /// The same for changes of data that the code has misread.
    misread: Option<(Time, u64, String)>,
}

#[derive(Debug)]
struct Refusal {
    at: Time,
    /// The name or address of the peer. A session with it ends a refusal in `refusals`.
    peer: Option<String>,
    problem: Problem,
}

impl Symptoms {
    pub(crate) fn new(config: &Config) -> Self {
        let id = config.id.clone();
        let address = config.address.clone();
        let clock_tolerance = config.clock_tolerance;
        let configured_seeds = config.seeds.clone();
        let observed = Mutex::default();
        let symptoms = Self { id, address, configured_seeds, clock_tolerance, observed };
        symptoms.set_seeds(&config.seeds);
        symptoms
    }

    pub(crate) fn clock_tolerance(&self) -> Duration {
        self.clock_tolerance
    }

    pub(crate) fn set_seeds(&self, addresses: &[Address]) {
        let seeds = &mut lock(&self.observed).seeds;
        seeds.insert(self.address.clone(), SeedFailure::OwnAddress);
        let seed = |at: &Address| (at.clone(), seeds.get(at).cloned().unwrap_or_default());
        *seeds = addresses.iter().take(MEMBERS_MAX).map(seed).collect();
    }

    pub(crate) fn set_unknown_host(&self, seed: &Address) {
        if let Some(last) = lock(&self.observed).seeds.get_mut(seed) {
            *last = SeedFailure::UnknownHost;
        }
    }

    /// Returns whether the previous call of the discovery `index` had failed.
    pub(crate) fn set_discovery(&self, index: usize, error: Option<String>) -> bool {
        lock(&self.observed).discoveries.set(index, error).is_some()
    }

    /// Records the result of reading the credential files. Returns whether the result has changed.
    pub(crate) fn set_credentials_error(&self, error: Option<String>) -> bool {
        let last = &mut lock(&self.observed).credentials_error;
        std::mem::replace(last, error) != *last
    }

    pub(crate) fn set_validity(&self, validity: Option<Range<WallTime>>) {
        lock(&self.observed).validity = validity;
    }

    pub(crate) fn handle_transport(&self, runtime: &dyn Runtime, event: &TransportEvent) {
        let (address, failure) = match event {
            TransportEvent::Frame { .. } => return,
            TransportEvent::Connected { peer } => {
                lock(&self.observed).sessions.insert(peer.clone(), None);
                return;
            }
            TransportEvent::Disconnected { peer } => {
                lock(&self.observed).sessions.remove(peer);
                return;
            }
            TransportEvent::Refused { address } => (address, SeedFailure::NotListening),
            TransportEvent::OwnAddress { address } => (address, SeedFailure::OwnAddress),
            TransportEvent::Rejected { address: Some(address), kind, reason, .. } => {
                let problem = self.problem(*kind, address.as_str(), reason);
                // The address of a dead pod can pass to another service, through no fault of ours.
                if *kind == RejectionKind::OtherCluster && !self.configured_seeds.contains(address)
                {
                    self.add_stranger(runtime.now(), address.as_str(), problem);
                } else {
                    self.add_refusal(runtime.now(), Some(address.to_string()), problem);
                }
                (address, SeedFailure::Rejected { reason: reason.clone() })
            }
            TransportEvent::Rejected { address: None, from, kind, reason } => {
                let peer = from.map_or_else(|| "(unknown)".to_owned(), |ip| ip.to_string());
                let problem = self.problem(*kind, &peer, reason);
                // Port scanners and probes are no problem of the cluster.
                if !matches!(problem, Problem::HandshakeFailed { .. }) {
                    self.add_stranger(runtime.now(), &peer, problem);
                }
                return;
            }
        };
        if let Some(last) = lock(&self.observed).seeds.get_mut(address) {
            *last = failure;
        }
    }

    fn problem(&self, kind: RejectionKind, peer: &str, reason: &str) -> Problem {
        let peer = peer.to_owned();
        let reason = reason.to_owned();
        match kind {
            RejectionKind::WrongSecret => Problem::WrongSecret { peer, reason },
            RejectionKind::WrongCertificate => Problem::WrongCertificate { peer, reason },
            RejectionKind::OtherCluster => Problem::OtherCluster { peer, reason },
            RejectionKind::DuplicateName => Problem::DuplicateName { node: self.id.clone() },
            RejectionKind::Incompatible => Problem::Incompatible { peer, reason },
            RejectionKind::TimedOut | RejectionKind::Other | _ => {
                Problem::HandshakeFailed { peer, reason }
            }
        }
    }

    pub(crate) fn handle_event(&self, now: Time, event: &Event) {
        if let Event::Incompatible { peer, reason } = event {
            let problem = Problem::Incompatible { peer: peer.to_string(), reason: reason.clone() };
            self.add_refusal(now, Some(peer.to_string()), problem);
        } else if let Event::MemberRetired { member_id } = event {
            push_recent(&mut lock(&self.observed).retired, RECENT_MAX, member_id.clone());
        }
    }

    /// Observes a greeting of `from`. `is_outdated` says whether the node knows a later incarnation
    /// of the sender.
    pub(crate) fn handle_hello(
        &self,
        runtime: &dyn Runtime,
        from: &MemberId,
        is_outdated: bool,
        hello: &Hello,
    ) {
        let now = runtime.now();
        // An incarnation still runs, although another one has replaced it.
        if is_outdated && lock(&self.observed).retired.contains(from) {
            self.add_refusal(now, None, Problem::DuplicateName { node: from.node().clone() });
        }
        // The state machine reports when clocks begin to differ, but not when they agree again.
        let Some(sent) = hello.echo.filter(|sent| *sent <= now) else { return };
        let ms = |duration: Duration| i64::try_from(duration.as_millis()).unwrap_or(i64::MAX);
        let ahead = hello.wall.as_millis().wrapping_sub(runtime.wall().as_millis()) as i64;
        // The peer has read its clock at an unknown moment of the round trip.
        let ahead = ahead.max(ahead.saturating_add(ms(now.since(sent))).min(0));
        if let Some(difference) = lock(&self.observed).sessions.get_mut(from.node()) {
            *difference = (ms(self.clock_tolerance) < ahead.saturating_abs()).then_some(ahead);
        }
    }

    pub(crate) fn add_undecodable(&self, now: Time, reason: &str) {
        count_recent(&mut lock(&self.observed).undecodable, now, reason);
    }

    pub(crate) fn add_misread(&self, now: Time, reason: &str) {
        count_recent(&mut lock(&self.observed).misread, now, reason);
    }

    /// Returns whether the difference was not known yet.
    pub(crate) fn add_other_args(&self, child: ChildArgs) -> bool {
        let known = &mut lock(&self.observed).other_args;
        let is_new = !known.contains(&child);
        if is_new {
            push_recent(known, RECENT_MAX, child);
        }
        is_new
    }

    /// Returns the children with other arguments, and forgets those that are no longer current.
    pub(crate) fn other_args(&self, is_current: impl Fn(&ChildArgs) -> bool) -> Vec<ChildArgs> {
        let known = &mut lock(&self.observed).other_args;
        known.retain(is_current);
        known.iter().copied().collect()
    }

    fn add_refusal(&self, at: Time, peer: Option<String>, problem: Problem) {
        let refusals = &mut lock(&self.observed).refusals;
        match refusals.iter_mut().find(|earlier| earlier.problem == problem) {
            Some(earlier) => earlier.at = at,
            None => push_recent(refusals, RECENT_MAX, Refusal { at, peer, problem }),
        }
    }

    /// Keeps one refusal for each IP address and code, because a stranger can vary the reason.
    fn add_stranger(&self, at: Time, address: &str, problem: Problem) {
        let peer = Some(address.to_owned());
        let rejected_peers = &mut lock(&self.observed).rejected_peers;
        rejected_peers.retain(|other| other.peer != peer || other.problem.code() != problem.code());
        push_recent(rejected_peers, RECENT_MAX, Refusal { at, peer, problem });
    }

    pub(crate) fn rejected_peers(&self, now: Time) -> Vec<Problem> {
        let rejected_peers = &mut lock(&self.observed).rejected_peers;
        rejected_peers.retain(|refusal| now.since(refusal.at) < REFUSAL_TIMEOUT);
        rejected_peers.iter().map(|refusal| refusal.problem.clone()).collect()
    }

    pub(crate) fn has_session(&self, peer: &NodeId) -> bool {
        lock(&self.observed).sessions.contains_key(peer)
    }

    pub(crate) fn has_any_session(&self) -> bool {
        !lock(&self.observed).sessions.is_empty()
    }

    pub(crate) fn seeds(&self) -> Vec<Seed> {
        let seeds = lock(&self.observed).seeds.clone();
        seeds.into_iter().map(|(address, failure)| Seed { address, failure }).collect()
    }

    /// Returns all refusals that are still stored, except those of strangers.
    pub(crate) fn refusals(&self) -> Vec<Problem> {
        lock(&self.observed).refusals.iter().map(|refusal| refusal.problem.clone()).collect()
    }

    /// Returns the current problems with peers, discoveries and credentials. `connected` contains
    /// the members that this node has accepted.
    pub(crate) fn problems(
        &self,
        now: Time,
        wall: WallTime,
        connected: &[MemberView],
    ) -> Vec<Problem> {
        let names = connected.iter().map(|member| member.node.as_str());
        let addresses = connected.iter().filter_map(|member| member.address.as_ref());
        let accepted: Set<&str> = names.chain(addresses.map(Address::as_str)).collect();
        lock(&self.observed).refusals.retain(|Refusal { at, peer, .. }| {
            let is_accepted = peer.as_deref().is_some_and(|peer| accepted.contains(&peer));
            now.since(*at) < REFUSAL_TIMEOUT && !is_accepted
        });
        let mut problems = self.refusals();
        let observed = lock(&self.observed);
        let errors = observed.discoveries.values().cloned();
        problems.extend(errors.map(|error| Problem::DiscoveryFails { error }));
        let recent = |last: &Option<(Time, u64, String)>| {
            last.clone().filter(|(at, _, _)| now.since(*at) < UNDECODABLE_TIMEOUT)
        };
        if let Some((_, count, reason)) = recent(&observed.undecodable) {
            problems.push(Problem::Undecodable { count, reason });
        }
        if let Some((_, count, reason)) = recent(&observed.misread) {
            problems.push(Problem::MisreadData { count, reason });
        }
        let error = observed.credentials_error.clone();
        problems.extend(error.map(|error| Problem::InvalidCredentials { error }));
        problems.extend(observed.validity.as_ref().and_then(|validity| expiry(validity, wall)));
        problems.extend(observed.sessions.iter().filter_map(|(peer, ahead_ms)| {
            ahead_ms.map(|ahead_ms| Problem::ClockSkew {
                node: peer.clone(),
                ahead_ms,
                is_outvoted: false,
            })
        }));
        problems
    }
}

/// Reports a certificate from the last tenth of its validity on. Tools renew it well before that.
fn expiry(validity: &Range<WallTime>, now: WallTime) -> Option<Problem> {
    let left = |at: WallTime| validity.end.as_millis().saturating_sub(at.as_millis());
    let margin = EXPIRY_MARGIN_MS_MAX.min(left(validity.start) / 10);
    let hours_left = left(now).div_ceil(3_600_000);
    (left(now) <= margin).then_some(Problem::CertificateExpires { hours_left })
}

pub(crate) fn push_recent<T>(recent: &mut VecDeque<T>, max: usize, latest: T) {
    if recent.len() == max {
        recent.pop_front();
    }
    recent.push_back(latest);
}

fn count_recent(last: &mut Option<(Time, u64, String)>, now: Time, reason: &str) {
    let recent = last.take().filter(|(at, ..)| now.since(*at) < UNDECODABLE_TIMEOUT);
    *last = Some((now, recent.map_or(1, |(_, count, _)| count + 1), reason.to_owned()));
}

#[cfg(test)]
mod tests {
    #[test]
    fn latest_entries_are_kept_in_order() {
        let mut recent = super::VecDeque::new();
        (0..5).for_each(|number| super::push_recent(&mut recent, 3, number));
        assert_eq!(recent, [2, 3, 4]);
    }
}
