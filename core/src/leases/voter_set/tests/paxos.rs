//! The rules of Paxos, one at a time. Random schedules rarely reach the states in which they
//! matter, such as two different proposals that minorities have accepted.

use super::*;

const ME: MemberKey = MemberKey(1);
const NOW: Time = Time::from_millis(60_000);
const NOTHING_ACCEPTED: VoteAnswer = VoteAnswer::Promised { accepted: None };

fn ballot(round: u64, proposer: u64) -> Ballot {
    Ballot { round, proposer: MemberKey(proposer) }
}

/// Returns the voters 0, 1 and 2, and `added`.
fn with(added: usize) -> BTreeSet<NodeId> {
    [0, 1, 2, added].map(id).into()
}

fn has_accepted(ballot: Ballot, nodes: BTreeSet<NodeId>) -> VoteAnswer {
    VoteAnswer::Promised { accepted: Some(Accepted { ballot, nodes }) }
}

/// A proposer, with the last proposal that it has sent and what it has decided.
struct Run {
    proposer: Proposer,
    before: VoterSet,
    sent: Proposal,
    decided: Option<VoterSet>,
}

impl Run {
    /// Starts `change` in round 10, which leaves room for earlier ballots.
    fn new(voters: usize, change: VoterChange) -> Self {
        let mut proposer = Proposer::new(Random::new(1));
        proposer.ask(Time::ZERO, 7, change);
        proposer.handle_timeout(Time::ZERO, ME, &first(voters));
        let answer = VoteAnswer::Rejected { ballot: ballot(9, 2) };
        proposer.handle_vote(Time::ZERO, &id(0), Vote { epoch: 1, ballot: ballot(1, 1), answer });
        let sent = Proposal { epoch: 0, ballot: ballot(0, 0), nodes: None };
        let mut run = Self { proposer, before: first(voters), sent, decided: None };
        run.poll(NOW);
        assert_eq!(run.sent, Proposal { epoch: 1, ballot: ballot(10, 1), nodes: None });
        run
    }

    fn poll(&mut self, now: Time) {
        self.proposer.handle_timeout(now, ME, &self.before);
        while let Some(output) = self.proposer.poll_output() {
            match output {
                ProposerOutput::Send(_, proposal) => self.sent = proposal,
                ProposerOutput::Decided(voter_set) => self.decided = Some(voter_set),
                ProposerOutput::Answer(..) => panic!("the request is not fulfilled yet"),
            }
        }
    }

    fn vote(&mut self, voters: &[usize], answer: &VoteAnswer) {
        for voter in voters {
            let vote = Vote { epoch: 1, ballot: ballot(10, 1), answer: answer.clone() };
            self.proposer.handle_vote(NOW, &id(*voter), vote);
            self.poll(NOW);
        }
    }
}

#[test]
fn proposer_continues_the_accepted_proposal_with_the_highest_ballot() {
    let ballots = [ballot(1, 9), ballot(2, 3), ballot(2, 4)];
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        let mut run = Run::new(3, VoterChange::Add(id(3)));
        for (voter, rank) in order.into_iter().enumerate() {
            run.vote(&[voter], &has_accepted(ballots[rank], with([4, 6, 5][rank])));
        }
        assert_eq!(run.sent, Proposal { epoch: 1, ballot: ballot(10, 1), nodes: Some(with(5)) });
        run.vote(&[0, 1, 3], &VoteAnswer::Accepted);
        assert_eq!(run.decided, None, "node 3 is not among the proposed voters");
        run.vote(&[5], &VoteAnswer::Accepted);
        assert_eq!(run.decided, Some(first(3).followed_by(with(5))));
    }
}

#[test]
fn each_phase_needs_majorities_of_the_old_and_of_the_new_voters() {
    for (old, new) in (1..5).flat_map(|count| [(count, count + 1), (count + 1, count)]) {
        let change =
            if old < new { VoterChange::Add(id(old)) } else { VoterChange::Remove(id(new)) };
        let all = Vec::from_iter(0..old.max(new));
        for subset in 0..1 << all.len() {
            let some = Vec::from_iter(all.iter().copied().filter(|voter| subset >> voter & 1 == 1));
            // A voter set of a given size consists of the voters `0..size`.
            let is_majority = |size| {
                let votes = some.iter().filter(|voter| **voter < size).count();
                size < 2 * votes
            };
            let is_enough = is_majority(old) && is_majority(new);
            let mut run = Run::new(old, change.clone());
            run.vote(&some.repeat(2), &NOTHING_ACCEPTED);
            assert_eq!(run.sent.nodes.is_some(), is_enough, "{some:?} of {old} and {new}");
            run.vote(&all, &NOTHING_ACCEPTED);
            run.vote(&some.repeat(2), &VoteAnswer::Accepted);
            assert_eq!(run.decided.is_some(), is_enough, "{some:?} of {old} and {new}");
        }
    }
}

#[test]
fn only_agreement_to_the_current_proposal_counts() {
    for is_accepting in [false, true] {
        let mut answers = [NOTHING_ACCEPTED, VoteAnswer::Accepted];
        answers.rotate_left(is_accepting.into());
        let [agreement, of_other_phase] = answers;
        for (epoch, ballot, answer) in [
            (0, ballot(10, 1), agreement.clone()),
            (2, ballot(10, 1), agreement.clone()),
            (1, ballot(9, 1), agreement.clone()),
            (1, ballot(11, 1), agreement.clone()),
            (1, ballot(10, 2), agreement.clone()),
            (1, ballot(10, 1), of_other_phase),
            (1, ballot(10, 1), VoteAnswer::NotStored),
            (1, ballot(10, 1), VoteAnswer::NoStore),
            (1, ballot(10, 1), VoteAnswer::TooEarly { remaining_ms: 1 }),
            (1, ballot(10, 1), has_accepted(ballot(1, 2), first(5).nodes)),
        ] {
            let mut run = Run::new(3, VoterChange::Add(id(3)));
            if is_accepting {
                run.vote(&[0, 1, 2], &NOTHING_ACCEPTED);
            }
            let vote = Vote { epoch, ballot, answer };
            run.proposer.handle_vote(NOW, &id(2), vote.clone());
            run.vote(&[0, 1], &agreement);
            assert_eq!((run.sent.nodes.is_some(), run.decided), (is_accepting, None), "{vote:?}");
        }
    }
}

#[test]
fn each_new_attempt_prepares_with_a_higher_ballot() {
    let interruptions: [fn(&mut Run); 4] = [
        |run| run.proposer.begin_again(NOW),
        |run| run.vote(&[0], &VoteAnswer::Rejected { ballot: ballot(3, 2) }),
        |run| {
            run.proposer.cancel(NOW, 7, &run.before);
            run.proposer.finish(NOW, with(4));
        },
        |run| {
            run.before = run.before.followed_by(with(4));
            run.proposer.handle_voter_set(NOW, &run.before);
        },
    ];
    for interrupt in interruptions {
        let mut run = Run::new(3, VoterChange::Add(id(3)));
        run.vote(&[0, 1, 2], &NOTHING_ACCEPTED);
        interrupt(&mut run);
        run.poll(NOW + PROMISE);
        let epoch = run.before.epoch;
        assert_eq!(run.sent, Proposal { epoch, ballot: ballot(11, 1), nodes: None });
    }
}

/// Returns the answer to `proposal`, after writing to `disk` what the acceptor asks for.
fn answer(
    acceptor: &mut Acceptor,
    disk: &mut VoterStore,
    now: Time,
    proposal: Proposal,
) -> VoteAnswer {
    match acceptor.handle_proposal(now, &id(9), proposal) {
        Ok(persist) => {
            let (number, record) = written(persist.unwrap());
            *disk = VoterStore::Holds(VoterRecord::from_bytes(&record.to_bytes()).unwrap());
            acceptor.handle_stored(number, true).unwrap().1.answer
        }
        Err(vote) => vote.answer,
    }
}

#[test]
fn acceptor_keeps_its_word_across_restarts() {
    for seed in 0..100 {
        let mut random = Random::new(seed);
        let mut disk = VoterStore::Empty;
        let mut acceptor = Acceptor::new(first(3), &disk, PROMISE, Time::ZERO);
        let mut highest = ballot(0, 0);
        let mut accepted = None;
        let mut now = NOW;
        for step in 0..12 {
            match random.below(6) {
                0 => acceptor = Acceptor::new(first(3), &disk, PROMISE, now),
                1 => drop(acceptor.handle_voter_set(now, first(3))),
                2 => drop(acceptor.unfinished(now)),
                _ => (),
            }
            now = now + PROMISE;
            let ballot = ballot(step / 3 + random.below(2), random.below(3));
            let nodes = (random.below(2) == 0).then(|| with(3 + ballot.proposer.0 as usize));
            highest = highest.max(ballot);
            let expected = match nodes.clone() {
                _ if ballot < highest => VoteAnswer::Rejected { ballot: highest },
                None => VoteAnswer::Promised { accepted: accepted.clone() },
                Some(nodes) => {
                    accepted = Some(Accepted { ballot, nodes });
                    VoteAnswer::Accepted
                }
            };
            let proposal = Proposal { epoch: 1, ballot, nodes };
            assert_eq!(answer(&mut acceptor, &mut disk, now, proposal), expected, "seed {seed}");
        }
    }
}

#[test]
fn earlier_write_does_not_release_a_later_vote() {
    let mut acceptor = Acceptor::new(first(3), &VoterStore::Empty, PROMISE, Time::ZERO);
    let [promise, acceptance] = [None, Some(with(3))].map(|nodes| {
        let proposal = Proposal { epoch: 1, ballot: ballot(1, 1), nodes };
        written(acceptor.handle_proposal(NOW, &id(9), proposal).unwrap().unwrap()).0
    });
    assert_eq!(acceptor.handle_stored(promise, true), None);
    assert_eq!(acceptor.handle_stored(acceptance, true).unwrap().1.answer, VoteAnswer::Accepted);
}

#[test]
fn new_voter_set_is_stored_without_votes_and_waits_for_the_old_leases() {
    let mut disk = VoterStore::Empty;
    let mut acceptor = Acceptor::new(first(3), &disk, PROMISE, Time::ZERO);
    let proposal = Proposal { epoch: 1, ballot: ballot(5, 1), nodes: Some(with(3)) };
    answer(&mut acceptor, &mut disk, NOW, proposal);
    let second = first(3).followed_by(with(3));
    let (_, record) = written(acceptor.handle_voter_set(NOW, second.clone()).unwrap());
    assert_eq!(record, VoterRecord { voter_set: second.clone(), promised: None, accepted: None });

    let restarted = Acceptor::new(first(3), &VoterStore::Holds(record), PROMISE, NOW);
    let reconfigured = Acceptor::new(second.clone(), &disk, PROMISE, NOW);
    for mut acceptor in [acceptor, restarted, reconfigured] {
        assert_eq!(acceptor.voter_set(), &second);
        let proposal = |nodes| Proposal { epoch: 2, ballot: ballot(1, 1), nodes };
        let early = (NOW + PROMISE).saturating_sub(Duration::from_micros(1));
        for nodes in [None, Some(first(5).nodes)] {
            let refusal = answer(&mut acceptor, &mut disk, early, proposal(nodes));
            assert_eq!(refusal, VoteAnswer::TooEarly { remaining_ms: 1 });
        }
        let promise = answer(&mut acceptor, &mut disk, NOW + PROMISE, proposal(None));
        assert_eq!(promise, NOTHING_ACCEPTED);
    }
}
