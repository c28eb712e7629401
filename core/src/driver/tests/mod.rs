//! Table-driven tests with bad inputs. Each table row gives a bad input to one node (the victim) of
//! a new [`Cluster`]. The row also states how that node must react.
//!
//! Each row has an id. The letter in the id names the row's subject: decoding (D), frames (W),
//! journals (C), membership (M), supervisors and leases (Q), messages to processes (G), resources
//! (R), and configuration (A). Rows with the same id are variants of one input.

mod cluster;
mod decoding;
mod journals;
mod members;
mod messages;
mod overload;
mod resources;
mod shell;
mod supervisors;
mod work;

use core::time::Duration;
use std::panic::catch_unwind;
use std::string::String;
use std::vec::Vec;
use std::{eprintln, format, vec};

use self::Expect::{Bounded, Closes, Fails, Harms, Ignored, Reported};
use self::cluster::{Cluster, LIMIT, id, member, name, scope};
use crate::api::{Command, Config, Event, ExitReason, Input, MemberStatus, Replicas, Reply};
use crate::crdt::{Delta, DeltaEntry, Dot, Write, Written};
use crate::messages::AnswerWhen;
use crate::messages::frame::CallKey;
use crate::node::NodeInternals;
use crate::quorum::Mode;
use crate::resolution::Precedence;
use crate::spec::{ChildSpec, Voters};
use crate::types::limits::*;
use crate::types::{
    Address, Blob, ChildId, Generation, Incarnation, MemberId, MemberKey, Name, NodeId, ProcessId,
    Scope, Stamp, Time, WallTime,
};
use crate::wire::encode_frame;
use crate::wire::entry::*;
use crate::wire::message::*;

const SECOND: Duration = Duration::from_secs(1);

/// A test case for a bad input: its id, its description, the expected outcome, and the function
/// that performs the attack.
type Row = (&'static str, &'static str, Expect, fn(&mut Cluster));

/// How the attacked node (the victim) must react to an input. Only the variants `Bounded` and
/// `Harms` allow the victim's replicated state to change.
#[derive(Clone, Copy, Debug)]
enum Expect {
    /// The attacked node ignores the input, and keeps its session with the attacker.
    Ignored,
    /// The attacked node keeps the session open, and reports that it refused the input. The report
    /// contains this text.
    Reported(&'static str),
    /// The attacked node ends the session, with a reason that contains this text.
    Closes(&'static str),
    /// The request fails with an error that contains this text. The text is the name of an error
    /// variant.
    Fails(&'static str),
    /// The attacked node accepts the input. The test case asserts that the effect of the input
    /// stays within a limit.
    Bounded,
    /// The input harms the attacked node, and the user guide documents this risk. The test case
    /// asserts that the harm occurs.
    Harms,
}

fn run(rows: &[Row]) {
    let fails = |row: &&Row| {
        eprintln!("{} {}: {:?}", row.0, row.1, row.2);
        catch_unwind(|| run_row(row)).is_err()
    };
    let failed: Vec<_> = rows.iter().filter(fails).map(|row| (row.0, row.1)).collect();
    assert!(failed.is_empty(), "these rows have another outcome: {failed:#?}");
}

fn run_row(&(_, _, expected, attack): &Row) {
    let mut cluster = Cluster::new(|_| ());
    attack(&mut cluster);
    cluster.run_for(SECOND);
    let seen = &cluster.seen;
    let none = Vec::new();
    let are_all = |texts: &[String], part: &str| {
        !texts.is_empty() && texts.iter().all(|text| text.contains(part))
    };
    match expected {
        Ignored => assert_eq!((&seen.refusals, &seen.closes, &seen.errors), (&none, &none, &none)),
        Reported(part) => {
            assert!(are_all(&seen.refusals, part), "{:?}", seen.refusals);
            assert_eq!(seen.closes, none);
        }
        Closes(part) => assert!(are_all(&seen.closes, part), "{:?}", seen.closes),
        Fails(part) => assert!(are_all(&seen.errors, part), "{:?}", seen.errors),
        Bounded => (),
        Harms => return,
    }
    if !matches!(expected, Bounded) {
        assert!(cluster.is_unchanged(), "the replicated state of the victim has changed");
    }
    cluster.assert_recovery();
}

fn bytes(count: usize) -> Blob {
    Blob::from(vec![7; count])
}

fn entry(step: u64, key: impl Into<Blob>, value: Blob) -> DeltaEntry {
    DeltaEntry { step, key: key.into(), written: Written::Value(value) }
}

/// Returns a journal key of an unknown kind.
fn opaque_key(number: u64) -> Blob {
    Blob::from(format!("~{number}").as_str())
}

/// Returns a delta that the receiver can apply without waiting for further deltas.
fn delta(of: &MemberId, from: u64, to: u64, entries: Vec<DeltaEntry>) -> Delta {
    Delta { member_id: of.clone(), from, to, until: to, floor: 0, silence_ms: 0, entries }
}

fn digest_row(of: &MemberId, head: u64, silence_ms: u64) -> DigestRow {
    DigestRow { member_id: of.clone(), head, fingerprint: 1, floor: 0, silence_ms }
}

fn digest(rows: Vec<DigestRow>) -> Message {
    Message::Digest(Digest { rows, answer: true })
}

/// Returns a heartbeat that reports one member as silent for `silent_ms`.
fn heartbeat(of: &MemberId, counter: u64, silent_ms: u64, link: LinkStatus) -> Message {
    let member_id = of.key();
    let age_ms = silent_ms;
    let row = HeartbeatRow { member_id, counter, age_ms, head: 0, link, silent_ms };
    Message::Heartbeat(Heartbeat { rows: vec![row], is_table: true })
}

fn name_entry(number: u64, stamp: u64, value: Blob) -> NameEntry {
    let stamp = Stamp::from_u64(stamp);
    let rank_inputs = RankInputs::unsupervised(number, stamp, Precedence::default());
    NameEntry { rank_inputs, value, is_kept: false, is_inherited: false }
}

fn child(key: &str) -> ChildId {
    ChildId::of_name(&name(key))
}

impl Cluster {
    fn write_spec(&mut self, key: &str, spec: ChildSpec) {
        let entry =
            SpecEntry { mode: self.node("a").quorum_of(scope()).mode, ..SpecEntry::new(spec) };
        self.write(&Key::Spec(scope(), child(key), Generation::default()), entry.encode());
    }

    fn write_shared(&mut self, key: SharedKey, stamp: u64, write: &Write) {
        let dot = Dot { stamp: Stamp::from_u64(stamp), writer: self.x.key() };
        self.write(
            &Key::SharedEntry(key, dot),
            WriteEntry { previous: None, write: write.clone() }.encode(),
        );
    }

    /// Asks node `a` to register a name for its process `self.cart`.
    fn forward_name(&mut self, id: u64, value: Blob) {
        let name = name(&format!("forwarded/{id}"));
        let number = self.cart.number;
        let mutation = Mutation::Register { scope: scope(), name, number, value, is_given: false };
        self.send(Message::Forward(Forward { id, mutation }));
    }

    /// Returns the command that registers a name for the process `cart` on node `a`.
    fn register(&self, text: &str, value: Blob) -> Command {
        let process = self.cart.clone();
        let replicas = Replicas::One;
        Command::Register { scope: scope(), name: name(text), process, value, replicas }
    }
}
