//! Builds this node's [`Hello`] messages, and checks the settings and clocks that peers send in
//! theirs.

use alloc::format;
use alloc::string::String;
use core::time::Duration;

use crate::api::Config;
use crate::quorum::SharedSettings;
use crate::ring::Ring;
use crate::spec::VoterSet;
use crate::types::{Incarnation, Map, NodeId, Scope, Time, WallTime};
use crate::wire::ProtocolRange;
use crate::wire::message::Hello;

#[derive(Clone, Debug)]
pub(super) struct Greeter {
    /// The name of the rule that resolves conflicts.
    rule: String,
    shared_settings: SharedSettings,
    /// The result of [`Config::describe_mode`] for each declared supervisor.
    declarations: Map<Scope, String>,
    clock_tolerance: Duration,
    /// The last reading of the wall clock, with the monotonic time at which it was taken.
    wall: Option<(Time, WallTime)>,
}

impl Greeter {
    pub(super) fn new(config: &Config, rule: &str) -> Self {
        let shared_settings = config.shared_settings();
        let clock_tolerance = config.clock_tolerance;
        let scopes = config.modes.keys();
        let declarations = scopes.map(|&scope| (scope, config.describe_mode(scope))).collect();
        Self { rule: rule.into(), shared_settings, declarations, clock_tolerance, wall: None }
    }

    pub(super) fn set_wall(&mut self, now: Time, wall: WallTime) {
        self.wall = Some((now, wall));
    }

    pub(super) fn set_voter_set(&mut self, voter_set: VoterSet) {
        self.shared_settings.voter_set = Some(voter_set);
    }

    /// Builds a `Hello`. Returns `None` before the first wall-clock reading, which the message
    /// needs.
    pub(super) fn hello(
        &self,
        now: Time,
        echo: Option<Time>,
        superseded: Option<(Incarnation, Incarnation)>,
    ) -> Option<Hello> {
        let wall = self.wall_at(now)?;
        let rule = self.rule.clone();
        let ring = Ring::VERSION;
        let protocols = ProtocolRange::OURS;
        let shared_settings = self.shared_settings.clone();
        Some(Hello { sent: now, wall, rule, echo, ring, shared_settings, superseded, protocols })
    }

    /// Checks that `peer` is compatible with this node. The error describes the mismatch.
    pub(super) fn check(&self, peer: &NodeId, hello: &Hello) -> Result<(), String> {
        ProtocolRange::OURS.agree(peer, hello.protocols).map_err(|error| format!("{error}"))?;
        let difference = if hello.rule != self.rule {
            format!("uses conflict rule {}, and this node {}", hello.rule, self.rule)
        } else if hello.ring != Ring::VERSION {
            format!("uses ring version {}, and this node {}", hello.ring, Ring::VERSION)
        } else if let Some((scope, mode)) = self.shared_settings.other_mode(&hello.shared_settings)
        {
            format!("has the mode {mode:?} where {}", self.declarations[&scope])
        } else if !self.shared_settings.agree_on_voters(&hello.shared_settings) {
            let theirs = &hello.shared_settings;
            let ours = &self.shared_settings;
            format!("has other voters or leases than this node: {theirs:?} instead of {ours:?}")
        } else {
            return Ok(());
        };
        Err(format!("node {peer} {difference}"))
    }

    /// Compares this node's wall clock with a peer's, which showed `theirs` at some moment between
    /// `sent` and `now`. Returns this node's time, and whether the clocks differ by more than the
    /// round-trip time can explain.
    pub(super) fn compare_clocks(
        &self,
        now: Time,
        sent: Time,
        theirs: WallTime,
    ) -> Option<(WallTime, bool)> {
        let early = self.wall_at(sent)?;
        let late = self.wall_at(now)?;
        let most = u64::try_from(self.clock_tolerance.as_millis()).unwrap_or(u64::MAX);
        let ahead = theirs.as_millis().saturating_sub(late.as_millis());
        let behind = early.as_millis().saturating_sub(theirs.as_millis());
        Some((late, most < ahead || most < behind))
    }

    /// Converts the monotonic `time` to wall time, based on the last reading of the wall clock.
    pub(super) fn wall_at(&self, time: Time) -> Option<WallTime> {
        let (read, wall) = self.wall?;
        let ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let ahead = wall.as_millis().saturating_add(ms(time.since(read)));
        Some(WallTime::from_millis(ahead.saturating_sub(ms(read.since(time)))))
    }
}
