//! The clock of a cluster, with wrong wall clocks.

use alloc::format;
use alloc::vec::Vec;

use ordu_core::NodeId;
use ordu_core::internal::Random;

use crate::tests::world::ms;
use crate::{ClusterClock, Now};

const HOUR: i64 = 3_600_000;
const ORIGIN: u64 = 1_900_000_000_000;
const TOLERANCE: i64 = 500;

struct Clocks {
    millis: u64,
    clocks: Vec<ClusterClock>,
    /// The error of each wall clock, in milliseconds.
    ahead: Vec<i64>,
    cut_off: Option<usize>,
    /// How long a question takes, and how long its answer.
    delays: (u64, u64),
}

fn name(node: usize) -> NodeId {
    NodeId::new(format!("n{node}")).unwrap()
}

impl Clocks {
    fn new(ahead: &[i64]) -> Self {
        let mut all = Self {
            millis: 0,
            clocks: Vec::new(),
            ahead: ahead.into(),
            cut_off: None,
            delays: (0, 0),
        };
        all.clocks = (0..ahead.len()).map(|node| all.start(node)).collect();
        all.round();
        all
    }

    fn start(&self, node: usize) -> ClusterClock {
        ClusterClock::new(name(node), ms(TOLERANCE as u64), self.now(node))
    }

    /// Each monotonic clock has its own origin.
    fn now(&self, node: usize) -> Now {
        let wall = (ORIGIN + self.millis).saturating_add_signed(self.ahead[node]);
        Now::new(ms(self.millis + 77_777 * node as u64), ms(wall))
    }

    fn round(&mut self) {
        self.millis += 1_000;
        let nodes = 0..self.clocks.len();
        for node in nodes.clone() {
            let is_up = |peer| self.cut_off.is_none_or(|cut| cut != node && cut != peer);
            let members = nodes.clone().map(|peer| (name(peer), is_up(peer))).collect();
            let now = self.now(node);
            let asked = self.clocks[node].begin_round(now, members);
            assert!(asked.len() <= 4);
            for peer in nodes.clone().filter(|peer| asked.contains(&name(*peer))) {
                self.ask(node, peer);
            }
        }
    }

    fn ask(&mut self, node: usize, peer: usize) {
        let asked = self.now(node).time();
        self.millis += self.delays.0;
        let now = self.now(peer);
        let answer = self.clocks[peer].answer(now);
        self.millis += self.delays.1;
        let now = self.now(node);
        self.clocks[node].handle_answer(now, name(peer), asked, answer);
    }

    /// Returns how far the time of each node is ahead.
    fn errors(&self) -> Vec<i64> {
        let read = |(node, clock): (usize, &ClusterClock)| clock.read(self.now(node)).as_millis();
        let times = self.clocks.iter().enumerate().map(read);
        times.map(|time| time as i64 - (ORIGIN + self.millis) as i64).collect()
    }

    #[track_caller]
    fn assert_stays(&mut self, errors: &[i64]) {
        for _ in 0..5 {
            assert_eq!(self.errors(), errors);
            self.round();
        }
    }
}

#[test]
fn one_wrong_clock_of_three_moves_nothing_and_is_named() {
    for error in [HOUR, -HOUR, TOLERANCE + 1, -TOLERANCE - 1, -(ORIGIN as i64)] {
        for from_the_start in [0, error] {
            let mut all = Clocks::new(&[from_the_start, 0, 0]);
            all.ahead[0] = error;
            all.assert_stays(&[0; 3]);
            for node in 0..3 {
                assert_eq!(all.clocks[node].wrong_clocks(all.now(node)), [(name(0), error)]);
            }
            all.ahead[0] = 0;
            all.assert_stays(&[0; 3]);
            assert_eq!(all.clocks[1].wrong_clocks(all.now(1)), []);
        }
    }
}

#[test]
fn clock_within_the_tolerance_is_used() {
    Clocks::new(&[0, TOLERANCE, 0]).assert_stays(&[0, TOLERANCE, 0]);
}

#[test]
fn time_follows_a_step_of_most_clocks_within_a_round() {
    for (nodes, stepping) in [(1, 1), (2, 2), (3, 2), (3, 3), (9, 9)] {
        for step in [HOUR, -HOUR] {
            let mut all = Clocks::new(&[0].repeat(nodes));
            all.ahead[..stepping].fill(step);
            all.round();
            all.assert_stays(&[step].repeat(nodes));
        }
    }
}

#[test]
fn last_node_follows_its_clock_only_once_that_was_right() {
    let mut all = Clocks::new(&[HOUR, 0, 0]);
    all.clocks.truncate(1);
    all.assert_stays(&[0]);
    all.ahead[0] = 0;
    all.round();
    all.ahead[0] = HOUR;
    all.assert_stays(&[HOUR]);
}

#[test]
fn two_nodes_that_never_agreed_wait_and_then_keep_their_own_times() {
    let mut all = Clocks::new(&[0, HOUR]);
    all.round();
    assert!(!all.clocks.iter().any(ClusterClock::is_settled));
    all.round();
    assert!(all.clocks.iter().all(ClusterClock::is_settled));
    all.assert_stays(&[0, HOUR]);
}

#[test]
fn slow_answers_move_nothing_and_accuse_no_clock() {
    for delays in [(900, 0), (0, 900)] {
        let mut all = Clocks::new(&[0, 0, HOUR]);
        all.delays = delays;
        all.assert_stays(&[0; 3]);
        assert_eq!(all.clocks[2].wrong_clocks(all.now(2)), [(name(2), HOUR)]);
    }
}

#[test]
fn one_wild_clock_moves_nothing_while_nodes_restart_and_are_cut_off() {
    let mut random = Random::new(1);
    for nodes in 2..8 {
        let mut all = Clocks::new(&[0].repeat(nodes));
        for _ in 0..200 {
            all.ahead[0] = (random.below(5) as i64 - 2) * HOUR;
            let node = random.below(nodes as u64) as usize;
            if random.below(2) == 0 {
                all.cut_off = Some(node);
            } else {
                all.cut_off.take_if(|cut| *cut == node || nodes == 2);
                all.clocks[node] = all.start(node);
            }
            all.round();
            assert!(all.clocks.iter().all(ClusterClock::is_settled));
            assert_eq!(all.errors(), [0].repeat(nodes));
        }
    }
}
