//! Holders compete for a few keys. Messages are lost, duplicated and reordered, journals lag, and
//! voters restart. The holders' clocks are as slow as allowed, and the voters' clocks as fast.

use alloc::collections::BTreeMap;

use super::*;
use crate::types::Random;

const HOLDERS: usize = 3;
const KEYS: u64 = 2;

struct Claimant {
    holder: LeaseHolder,
    /// All writes so far, each with the number of its key. `None` withdraws the claim.
    journal: Vec<(u64, Option<ClaimSummary>)>,
    claims: BTreeMap<u64, ClaimSummary>,
    /// The deadline of each running process, by the number of its key, as a shell would know it.
    running: BTreeMap<u64, Time>,
    is_cut_off: bool,
}

impl Claimant {
    fn head(&self) -> u64 {
        self.journal.len() as u64
    }

    fn write(&mut self, now: Time, claim: ClaimSummary) {
        let number = claim.number;
        self.claims.insert(number, claim);
        self.journal.push((number, Some(claim)));
        self.holder.handle_claimed(now, key(number), number, self.head(), claim.fencing_token);
    }

    fn withdraw(&mut self, number: u64) {
        self.running.remove(&number);
        self.claims.remove(&number);
        self.journal.push((number, None));
        self.holder.handle_withdrawn(&key(number));
    }
}

#[derive(Clone)]
struct Packet {
    claimant: usize,
    voter: usize,
    message: Message,
}

struct Model {
    random: Random,
    true_ms: u64,
    settings: Voters,
    claimants: Vec<Claimant>,
    /// Each voter, with the length of its copy of each journal.
    voters: Vec<(Voter, [usize; HOLDERS])>,
    in_flight: Vec<Packet>,
    grants: usize,
}

impl Model {
    fn new(seed: u64) -> Self {
        let count = 1 + seed as usize % 4;
        let lease = Duration::from_secs(1);
        let settings = Voters { lease, rate_error_ppm: 100_000, ..voters(count) };
        let claimant = |_| Claimant {
            holder: LeaseHolder::new(settings.clone(), at(0)),
            journal: Vec::new(),
            claims: BTreeMap::new(),
            running: BTreeMap::new(),
            is_cut_off: false,
        };
        Self {
            random: Random::new(seed),
            true_ms: 0,
            claimants: (0..HOLDERS).map(claimant).collect(),
            voters: (0..count).map(|_| (Voter::new(&settings, at(0)), [0; HOLDERS])).collect(),
            settings,
            in_flight: Vec::new(),
            grants: 0,
        }
    }

    fn below(&mut self, end: usize) -> usize {
        self.random.below(end as u64) as usize
    }

    fn holder_time(&self) -> Time {
        Time::from_micros(self.true_ms * 900)
    }

    fn voter_time(&self) -> Time {
        Time::from_micros(self.true_ms * 1_100)
    }

    fn step(&mut self) {
        self.true_ms += self.random.below(12);
        let now = self.holder_time();
        let index = self.below(HOLDERS);
        let number = self.random.below(KEYS);
        match self.below(1_000) {
            0..100 if !self.claimants[index].claims.contains_key(&number) => {
                let claim = ClaimSummary { number, fencing_token: self.true_ms, has_run: false };
                self.claimants[index].write(now, claim);
            }
            100..110 => self.claimants[index].withdraw(number),
            110..120 => self.claimants[index].is_cut_off = self.below(3) == 0,
            120 => {
                let voter = self.below(self.voters.len());
                self.voters[voter] = (Voter::new(&self.settings, self.voter_time()), [0; HOLDERS]);
            }
            _ if self.in_flight.is_empty() => (),
            _ => self.deliver(),
        }
        (0..HOLDERS).for_each(|claimant| self.run_holder(claimant));
    }

    fn deliver(&mut self) {
        let which = self.below(self.in_flight.len());
        let Packet { claimant, voter, message } = if self.below(10) == 0 {
            self.in_flight[which].clone()
        } else {
            self.in_flight.swap_remove(which)
        };
        if self.claimants[claimant].is_cut_off || self.below(10) == 0 {
            return;
        }
        if let Message::LeaseReply(reply) = &message {
            let now = self.holder_time();
            self.claimants[claimant].holder.handle_reply(now, &id(voter), reply);
        } else if let Message::LeaseRequest(request) = message {
            let now = self.voter_time();
            let lag = self.below(6).saturating_sub(3);
            let journal = &self.claimants[claimant].journal;
            let owner = member(claimant, 1);
            let (state, copies) = &mut self.voters[voter];
            while copies[claimant] + lag < journal.len() {
                match journal[copies[claimant]] {
                    (number, None) => state.handle_released(now, &owner, &key(number)),
                    (number, claim) => state.handle_claimed(&owner, key(number), claim),
                }
                copies[claimant] += 1;
            }
            state.clean_up(now, |_| false);
            for reply in state.handle_request(now, &owner, request, copies[claimant] as u64) {
                let message = Message::LeaseReply(reply);
                self.in_flight.push(Packet { claimant, voter, message });
            }
            assert_eq!(state.audit(), Ok(()));
        }
    }

    fn run_holder(&mut self, index: usize) {
        let now = self.holder_time();
        let claimant = &mut self.claimants[index];
        claimant.holder.handle_timeout(now, claimant.head());
        claimant.holder.handle_flush(now, claimant.head());
        while let Some(output) = claimant.holder.poll_output() {
            match output {
                LeaseOutput::Granted { number, until } => {
                    self.grants += 1;
                    claimant.running.insert(number, until);
                    claimant.write(now, ClaimSummary { has_run: true, ..claimant.claims[&number] });
                }
                LeaseOutput::Renewed { until, except } => {
                    for (number, deadline) in &mut claimant.running {
                        if !except.contains(number) {
                            *deadline = until.max(*deadline);
                        }
                    }
                }
                LeaseOutput::LeaseExpired { number } | LeaseOutput::Ungranted { number, .. } => {
                    claimant.withdraw(number);
                }
                LeaseOutput::SendRequest { to, message } => {
                    let voter = self.settings.nodes.iter().position(|node| *node == to).unwrap();
                    self.in_flight.push(Packet { claimant: index, voter, message });
                }
            }
        }
        for (number, deadline) in &claimant.running {
            assert!(now < *deadline, "an expiry was not reported");
            assert_eq!(claimant.holder.held_until(&key(*number)), Some(*deadline));
        }
    }
}

#[test]
fn leases_on_one_key_never_overlap() {
    let mut grants = 0;
    for seed in 0..16 {
        let mut model = Model::new(seed);
        for _ in 0..3_000 {
            model.step();
            for number in 0..KEYS {
                let runs = |claimant: &&Claimant| claimant.running.contains_key(&number);
                assert!(model.claimants.iter().filter(runs).count() <= 1, "seed {seed}");
            }
        }
        grants += model.grants;
    }
    assert!(100 < grants, "only {grants} leases were granted");
}
