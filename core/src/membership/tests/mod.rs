//! Tests of several nodes on a simulated network.

mod cluster;
mod failures;
mod hostile;
mod incarnations;
mod joining;

use core::time::Duration;
use std::vec;
use std::vec::Vec;

use self::cluster::TestCluster;
use crate::api::{Config, Event, ExitReason, MemberStatus, Output};
use crate::membership::{Membership, MembershipOutput, SenderStatus};
use crate::ring::Ring;
use crate::testing::network::{address, id, member};
use crate::types::{Incarnation, MemberId, Random, Role, Stamp, Time, WallTime};
use crate::wire::ProtocolRange;
use crate::wire::entry::{MemberEntry, MemberPhase};
use crate::wire::message::{Heartbeat, HeartbeatRow, Hello, LinkStatus, Message, Welcome};

const RULE: &str = "oldest/1";
const WALL_MS: u64 = 1_790_000_000_000;
const TIMEOUT: Duration = ms(3_000);
const HEARTBEAT: Duration = ms(500);

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Returns a converged cluster of `nodes` for each of the first `seeds` seeds.
fn clusters(seeds: u64, nodes: usize) -> impl Iterator<Item = TestCluster> {
    (0..seeds).map(move |seed| TestCluster::converged(seed, nodes))
}

/// Returns a `Hello`. If it answers an earlier one, `echo` is the send time of that one.
fn greeting(rule: &str, echo: Option<Time>) -> Hello {
    let wall = WallTime::from_millis(WALL_MS);
    let ring = Ring::VERSION;
    let shared_settings = Config::new(id(1), address(1)).shared_settings();
    let sent = Time::ZERO;
    let rule = rule.into();
    let protocols = ProtocolRange::OURS;
    Hello { sent, wall, rule, echo, ring, shared_settings, superseded: None, protocols }
}

/// Returns a heartbeat that relays one counter.
fn relayed(of: &MemberId, counter: u64, age_ms: u64, link: LinkStatus) -> Message {
    let member_id = of.key();
    let silent_ms = age_ms;
    let row = HeartbeatRow { member_id, counter, age_ms, head: 0, link, silent_ms };
    Message::Heartbeat(Heartbeat { rows: vec![row], is_table: true })
}

impl Membership {
    fn at(&mut self, now: Time) -> &mut Self {
        self.advance(now);
        self
    }

    fn fire(&mut self) -> Time {
        let at = self.poll_timeout().unwrap().max(self.now);
        self.at(at).handle_tick();
        at
    }

    fn take_outputs(&mut self) -> Vec<MembershipOutput> {
        core::mem::take(&mut self.outputs).into()
    }

    /// Opens a session with `peer`, which answers the greeting with the conflict rule `rule`.
    fn meet(&mut self, peer: usize, rule: &str) {
        self.handle_connected(&id(peer));
        self.handle_hello(&id(peer), &greeting(rule, Some(self.now)));
    }
}
