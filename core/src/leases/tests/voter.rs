//! A voter promises a key to one incarnation at a time, and to ever higher fencing tokens.

use super::*;

/// A voter that has just stopped abstaining. The claimants are incarnations of a single node,
/// because those are the easiest to confuse.
struct Fixture {
    voter: Voter,
    now: Time,
    attempt: u64,
}

fn promise() -> Duration {
    voters(3).promise()
}

impl Fixture {
    fn new() -> Self {
        Self { voter: Voter::new(&voters(3), at(700)), now: at(700) + promise(), attempt: 0 }
    }

    /// Returns a voter that has promised `key(1)` to claimant 1, with fencing token 10.
    fn promised() -> Self {
        let mut fixture = Self::new();
        fixture.claim(1, 10);
        assert!(fixture.grants(1));
        fixture
    }

    fn claim(&mut self, claimant: u64, fencing_token: u64) {
        let claim = ClaimSummary { number: 1, fencing_token, has_run: false };
        self.voter.handle_claimed(&member(0, claimant), key(1), Some(claim));
    }

    fn claim_as_running(&mut self, claimant: u64, fencing_token: u64) {
        let claim = ClaimSummary { number: 1, fencing_token, has_run: true };
        self.voter.handle_claimed(&member(0, claimant), key(1), Some(claim));
    }

    fn release(&mut self, claimant: u64) {
        self.voter.handle_released(self.now, &member(0, claimant), &key(1));
    }

    fn stop(&mut self, claimant: u64) {
        self.voter.handle_incarnation_stopped(self.now, &member(0, claimant), &[key(1)]);
    }

    fn request(&mut self, claimant: u64) -> Vec<LeaseReply> {
        self.attempt += 1;
        let request = LeaseRequest { epoch: 1, attempt: self.attempt };
        self.voter.handle_request(self.now, &member(0, claimant), request, 5)
    }

    fn grants(&mut self, claimant: u64) -> bool {
        let [reply] = self.request(claimant).try_into().unwrap();
        assert_eq!(self.voter.audit(), Ok(()));
        assert!([0, 5].contains(&reply.have));
        reply.have == 5 && reply.refused.is_empty()
    }

    #[track_caller]
    fn assert_first_grant_at(&mut self, claimant: u64, time: Time) {
        self.now = just_before(time);
        self.voter.clean_up(self.now, |_| false);
        assert!(!self.grants(claimant), "granted too early");
        self.now = time;
        assert!(self.grants(claimant), "not granted in time");
    }
}

#[test]
fn restarted_voter_abstains_for_a_whole_promise() {
    let mut fixture = Fixture::new();
    fixture.claim_as_running(1, 10);
    fixture.assert_first_grant_at(1, at(700) + promise());
}

#[test]
fn promise_lasts_from_the_latest_request_whatever_else_happens() {
    let events: [fn(&mut Fixture); 7] = [
        |_| (),
        |fixture| fixture.claim_as_running(1, 10),
        |fixture| fixture.claim(1, 11),
        |fixture| fixture.voter.handle_claimed(&member(0, 1), key(1), None),
        |fixture| {
            fixture.claim(3, 15);
            fixture.release(3);
        },
        |fixture| fixture.stop(1),
        |fixture| {
            // The claims of a stopped incarnation vanish when its journal is removed.
            fixture.stop(1);
            fixture.release(1);
        },
    ];
    for event in events {
        for claim in [Fixture::claim, Fixture::claim_as_running] {
            let mut fixture = Fixture::promised();
            fixture.now = fixture.now + Duration::from_secs(1);
            assert!(fixture.grants(1));
            event(&mut fixture);
            claim(&mut fixture, 2, 20);
            fixture.assert_first_grant_at(2, fixture.now + promise());
        }
    }
}

#[test]
fn former_holder_cannot_renew_or_release_the_key_of_its_successor() {
    let mut fixture = Fixture::promised();
    fixture.claim(2, 20);
    fixture.assert_first_grant_at(2, fixture.now + promise());
    assert!(!fixture.grants(1));
    fixture.claim_as_running(1, 10);
    assert!(!fixture.grants(1));
    fixture.release(1);
    fixture.claim(3, 30);
    assert!(!fixture.grants(3));
}

#[test]
fn stopped_incarnation_gets_nothing() {
    let mut fixture = Fixture::promised();
    fixture.stop(1);
    fixture.claim(1, 11);
    assert!(!fixture.grants(1));
    assert!(!fixture.voter.has_claim_of(&member(0, 1)));
}

#[test]
fn next_holder_needs_a_higher_fencing_token() {
    for (claimant, fencing_token, is_granted) in
        [(2, 9, false), (2, 10, false), (2, 11, true), (1, 9, false), (1, 10, true)]
    {
        let mut fixture = Fixture::promised();
        fixture.release(1);
        fixture.claim(claimant, fencing_token);
        assert_eq!(fixture.grants(claimant), is_granted, "{claimant} with {fencing_token}");
    }
}

#[test]
fn running_process_gets_a_promise_without_lowering_the_fencing_token() {
    let mut fixture = Fixture::promised();
    fixture.release(1);
    fixture.claim_as_running(2, 5);
    assert!(fixture.grants(2));
    fixture.claim(3, 30);
    assert!(!fixture.grants(3));
    fixture.release(2);
    fixture.claim(2, 10);
    assert_eq!(fixture.request(2)[0].refused[0].fencing_token, 10);
}

/// A delta can replace a claim without showing the deletion in between. If the voter overlooked
/// the new fencing token, the next holder could get a lower fencing token.
#[test]
fn new_fencing_token_of_the_holder_is_recorded_even_if_the_claim_is_rewritten() {
    for writes in 1..=2 {
        let mut fixture = Fixture::promised();
        (0..writes).for_each(|_| fixture.claim(1, 30));
        assert!(fixture.grants(1));
        fixture.release(1);
        fixture.claim(2, 20);
        assert!(!fixture.grants(2), "after {writes} writes");
    }
}

#[test]
fn unreadable_claim_is_refused() {
    let mut fixture = Fixture::new();
    fixture.voter.handle_claimed(&member(0, 1), key(1), None);
    assert!(!fixture.grants(1));
}

#[test]
fn fencing_token_is_forgotten_only_ten_minutes_after_the_child_has_ended() {
    for (seconds, is_active, is_forgotten) in
        [(599, false, false), (600, true, false), (600, false, true)]
    {
        for end in [Fixture::release, Fixture::stop] {
            let mut fixture = Fixture::promised();
            end(&mut fixture, 1);
            fixture.now = fixture.now + Duration::from_secs(seconds);
            fixture.voter.clean_up(fixture.now, |_| is_active);
            fixture.claim(2, 1);
            assert_eq!(fixture.grants(2), is_forgotten, "after {seconds} s");
        }
    }
}

#[test]
fn cleanup_keeps_a_promise_that_outlasts_the_retention_of_fencing_tokens() {
    let voters = Voters { lease: Duration::from_secs(3_600), ..voters(3) };
    let now = at(0) + voters.promise();
    let mut fixture = Fixture { voter: Voter::new(&voters, at(0)), now, attempt: 0 };
    fixture.claim(1, 10);
    assert!(fixture.grants(1));
    fixture.stop(1);
    fixture.voter.clean_up(now + voters.lease, |_| false);
    fixture.claim(2, 20);
    fixture.assert_first_grant_at(2, now + voters.promise());
}

/// Returns a voter that must refuse `count` claims of claimant 2, which are all unreadable.
fn refusing(count: usize) -> Fixture {
    let mut fixture = Fixture::new();
    for number in 1..=count as u64 {
        fixture.voter.handle_claimed(&member(0, 2), key(number), None);
    }
    fixture
}

#[test]
fn long_reply_lists_every_refusal() {
    for count in [REFUSALS_MAX, REFUSALS_MAX + 1] {
        let replies = refusing(count).request(2);
        for (index, reply) in replies.iter().enumerate() {
            assert_eq!((reply.part as usize, reply.parts as usize), (index, replies.len()));
        }
        let refused = replies.iter().flat_map(|reply| &reply.refused).map(|row| row.child);
        assert!(refused.eq((1..=count as u64).map(|number| key(number).1)));
    }
}

#[test]
fn duplicated_request_cannot_hide_a_refusal_between_two_long_replies() {
    let count = REFUSALS_MAX + 2;
    let mut fixture = refusing(count);
    fixture.claim(1, 10);
    assert!(fixture.grants(1));
    fixture.claim(2, 20);
    let now = fixture.now;
    let mut holder = LeaseHolder::new(voters(1), now);
    let contested = key(REFUSALS_MAX as u64 + 1);
    holder.handle_claimed(now, contested, 1, 5, 20);
    holder.handle_flush(now, 5);

    // The release would move the refusal of `contested` from the second part to the first.
    let request = LeaseRequest { epoch: 1, attempt: 1 };
    let first = fixture.voter.handle_request(now, &member(0, 2), request, 5);
    fixture.release(1);
    let second = fixture.voter.handle_request(now, &member(0, 2), request, 5);
    for part in [&first[0]].into_iter().chain(second.last()) {
        holder.handle_reply(now, &id(0), part);
    }
    assert_eq!(holder.held_until(&contested), None);
}
