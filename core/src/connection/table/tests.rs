//! Tests with two tables that exchange messages in random order, with lost connections and
//! restarts.

use alloc::vec::Vec;

use super::*;
use crate::types::Random;

/// A connection between `a` (side 0) and `b` (side 1) during its handshake.
struct Connection {
    dialer: usize,
    id: SessionId,
    /// The incarnations of both sides.
    incarnations: [u64; 2],
    phase: Phase,
}

enum Phase {
    /// The dialer knows its peer, but has not sent its statement.
    Introduced,
    /// The statement is in transit.
    Stated(Statement),
    /// The verdict is in transit.
    Decided(Verdict),
}

/// Two nodes and the connections between them. Sessions are represented by their ids.
struct Pair {
    tables: [SessionTable<SessionId>; 2],
    incarnations: [u64; 2],
    connections: Vec<Connection>,
    /// Closed connections, each with the side that has not noticed it yet.
    closed: Vec<(SessionId, usize)>,
    dialled: u64,
}

impl Pair {
    fn new() -> Self {
        Self {
            tables: [SessionTable::new(name(0)), SessionTable::new(name(1))],
            incarnations: [100, 200],
            connections: Vec::new(),
            closed: Vec::new(),
            dialled: 0,
        }
    }

    fn dial(&mut self, dialer: usize) {
        self.dialled += 1;
        let id = SessionId(self.dialled, 0);
        let incarnations = self.incarnations;
        self.connections.push(Connection { dialer, id, incarnations, phase: Phase::Introduced });
    }

    /// Advances a random connection, or makes a side notice that a connection was closed.
    fn step(&mut self, random: &mut Random) {
        let at = below(random, self.connections.len() + self.closed.len());
        if at < self.connections.len() {
            self.advance(at);
        } else {
            self.notice_close(at - self.connections.len());
        }
    }

    fn is_idle(&self) -> bool {
        self.connections.is_empty() && self.closed.is_empty()
    }

    fn advance(&mut self, index: usize) {
        let mut connection = self.connections.remove(index);
        let dialer = connection.dialer;
        let acceptor = 1 - connection.dialer;
        let peer = |side: usize| Peer {
            node: name(side),
            incarnation: connection.incarnations[side],
            session: connection.id,
        };
        match connection.phase {
            Phase::Introduced => {
                let statement = self.tables[dialer].state(&peer(acceptor));
                connection.phase = Phase::Stated(statement);
                self.connections.insert(index, connection);
            }
            Phase::Stated(statement) => {
                let table = &mut self.tables[acceptor];
                let (verdict, outcome) = table.decide(&peer(dialer), &statement, connection.id);
                if let Outcome::Admitted { replaced: Some(old) } = outcome {
                    self.closed.push((old, dialer));
                }
                connection.phase = Phase::Decided(verdict);
                self.connections.insert(index, connection);
            }
            Phase::Decided(verdict) => {
                let id = connection.id;
                let peer = peer(acceptor);
                match self.tables[dialer].apply_verdict(&peer, &verdict, id) {
                    Outcome::Admitted { replaced: Some(old) } => self.closed.push((old, acceptor)),
                    Outcome::Admitted { replaced: None } => (),
                    Outcome::Refused => self.closed.push((id, acceptor)),
                }
            }
        }
    }

    /// Makes a side notice that a connection was closed. The side first receives all earlier
    /// messages.
    fn notice_close(&mut self, index: usize) {
        let (id, side) = self.closed[index];
        let connection = self.connections.iter().position(|connection| connection.id == id);
        if let Some(at) = connection {
            let dialer = self.connections[at].dialer;
            match self.connections[at].phase {
                Phase::Stated(_) if side != dialer => return self.advance(at),
                Phase::Decided(_) if side == dialer => return self.advance(at),
                Phase::Introduced | Phase::Stated(_) | Phase::Decided(_) => {
                    self.break_connection(at)
                }
            }
        }
        self.closed.remove(index);
        self.tables[side].end(&name(1 - side), id);
    }

    fn break_connection(&mut self, index: usize) {
        let Connection { dialer, id, incarnations, .. } = self.connections.remove(index);
        let peer =
            Peer { node: name(1 - dialer), incarnation: incarnations[1 - dialer], session: id };
        if incarnations[dialer] == self.incarnations[dialer] {
            self.tables[dialer].abandon(&peer);
        }
        self.closed.push((id, 1 - dialer));
    }

    /// Restarts `side`. The peer still holds the old session.
    fn restart(&mut self, side: usize) {
        self.tables[side] = SessionTable::new(name(side));
        self.incarnations[side] += 1;
        // The connections that this side dialled no longer exist. The connections that its peer
        // dialled fail.
        for index in (0..self.connections.len()).rev() {
            if self.connections[index].dialer == side {
                self.connections.remove(index);
            } else {
                self.break_connection(index);
            }
        }
    }

    fn held(&self) -> [Option<SessionId>; 2] {
        [0, 1].map(|side| self.tables[side].held(&name(1 - side)).copied())
    }

    fn run_until_idle(&mut self, random: &mut Random) {
        while !self.is_idle() {
            self.step(random);
        }
    }
}

fn name(side: usize) -> NodeId {
    NodeId::new(["a", "b"][side]).unwrap()
}

fn below(random: &mut Random, bound: usize) -> usize {
    random.below(bound as u64) as usize
}

#[test]
fn both_ends_keep_the_same_connection() {
    let mut kept = [0; 2];
    for seed in 0..20_000 {
        let mut random = Random::new(seed);
        let mut pair = Pair::new();
        let mut standing = None;
        pair.dial(0);
        pair.dial(1);
        let dials_twice = seed % 3 == 0;
        if dials_twice {
            pair.dial(below(&mut random, 2));
        }
        while !pair.is_idle() {
            pair.step(&mut random);
            let [at_a, at_b] = pair.held();
            if !dials_twice && at_a.is_some() && at_a == at_b {
                let first = *standing.get_or_insert(at_a);
                assert_eq!(first, at_a, "an outdated statement has replaced it, seed {seed}");
            }
        }

        let [at_a, at_b] = pair.held();
        assert_eq!(at_a, at_b, "seed {seed}");
        let id = at_a.unwrap_or_else(|| panic!("there is no session, seed {seed}"));
        kept[(id.0 == 2) as usize] += 1;
        assert!(pair.tables.iter().all(|table| table.peers.len() == 1), "seed {seed}");
    }
    assert!(kept.iter().all(|&kept| kept > 100), "either connection can survive: {kept:?}");
}

/// The acceptor admits a connection, but ends the session before its verdict arrives.
#[test]
fn outdated_verdict_does_not_replace_session() {
    let mut pair = Pair::new();
    pair.dial(1);
    pair.advance(0);
    pair.advance(0);
    let given_up = pair.held()[0].expect("a has admitted b");
    pair.tables[0].end(&name(1), given_up);

    // Node a dials, and this handshake completes before b receives the old verdict.
    pair.dial(0);
    for _ in 0..3 {
        pair.advance(1);
    }
    let [at_a, at_b] = pair.held();
    assert!(at_a.is_some() && at_a == at_b, "{at_a:?} and {at_b:?}");
    pair.advance(0);
    assert_eq!(pair.held(), [at_a, at_b]);
}

/// The faults are restarts, lost connections and sessions that end on one side only.
#[test]
fn dialling_again_recovers_from_any_fault() {
    for seed in 0..20_000 {
        let mut random = Random::new(seed);
        let mut pair = Pair::new();
        for _ in 0..30 {
            let open = pair.connections.len();
            match below(&mut random, 8) {
                0 | 1 if open < 4 => pair.dial(below(&mut random, 2)),
                2 if seed % 2 == 0 => pair.restart(below(&mut random, 2)),
                3 if open > 0 => pair.break_connection(below(&mut random, open)),
                4 => {
                    // One side ends its session, and the other side does not notice.
                    let side = below(&mut random, 2);
                    if let Some(id) = pair.held()[side] {
                        pair.tables[side].end(&name(1 - side), id);
                    }
                }
                _ if !pair.is_idle() => pair.step(&mut random),
                _ => (),
            }
        }

        // No further faults occur. Each side without a session dials until it has one.
        for round in 0.. {
            pair.run_until_idle(&mut random);
            let [at_a, at_b] = pair.held();
            if at_a.is_some() && at_a == at_b {
                break;
            }
            assert!(round < 4, "still {at_a:?} and {at_b:?}, seed {seed}");
            if at_a.is_none() || at_b.is_some() {
                pair.tables[0].end(&name(1), at_a.unwrap_or(SessionId(0, 0)));
                pair.dial(0);
            }
            if at_b.is_none() {
                pair.dial(1);
            }
        }
    }
}
