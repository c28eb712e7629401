//! A holder runs a process only while a majority has granted one and the same recent request.

use super::*;

/// The journal version of the claim on `key(1)`.
const VERSION: u64 = 10;

/// Returns a holder that has claimed `key(1)` for process 1, and has sent request 1 at time zero.
fn claiming(voter_count: usize) -> LeaseHolder {
    let mut holder = LeaseHolder::new(voters(voter_count), at(0));
    holder.handle_claimed(at(0), key(1), 1, VERSION, 7);
    holder.handle_flush(at(0), VERSION);
    holder
}

/// Returns a holder with three voters, whose lease on `key(1)` ends at 5 s.
fn holding() -> LeaseHolder {
    let mut holder = claiming(3);
    assert_eq!(answer(&mut holder, 0, &[0, 1], &grant(1)), [granted(1, 5_000)]);
    holder
}

fn grant(attempt: u64) -> LeaseReply {
    LeaseReply {
        session: member(9, 1).key(),
        epoch: 1,
        attempt,
        part: 0,
        parts: 1,
        have: VERSION,
        refused: Vec::new(),
        abstains_ms: 0,
    }
}

fn refusal(attempt: u64, remaining_ms: u64, fencing_token: u64) -> LeaseReply {
    let (scope, child) = key(1);
    let refused = Vec::from([UngrantedClaim { scope, child, remaining_ms, fencing_token }]);
    LeaseReply { refused, ..grant(attempt) }
}

fn granted(number: u64, until_ms: u64) -> LeaseOutput {
    LeaseOutput::Granted { number, until: at(until_ms) }
}

fn renewed(until_ms: u64, except: &[u64]) -> LeaseOutput {
    LeaseOutput::Renewed { until: at(until_ms), except: except.to_vec() }
}

fn expired(number: u64) -> LeaseOutput {
    LeaseOutput::LeaseExpired { number }
}

fn reports(holder: &mut LeaseHolder) -> Vec<LeaseOutput> {
    let outputs = core::iter::from_fn(|| holder.poll_output());
    outputs.filter(|output| !matches!(output, LeaseOutput::SendRequest { .. })).collect()
}

fn answer(
    holder: &mut LeaseHolder,
    ms: u64,
    from: &[usize],
    reply: &LeaseReply,
) -> Vec<LeaseOutput> {
    for voter in from {
        holder.handle_reply(at(ms), &id(*voter), reply);
    }
    reports(holder)
}

#[test]
fn new_claim_does_not_wait_for_a_request_that_its_delta_has_overtaken() {
    let mut holder = claiming(1);
    holder.handle_claimed(at(1), key(2), 2, VERSION + 1, 7);
    assert!(!holder.wants_flush(at(1)), "the answer to the first request is still due");
    assert_eq!(answer(&mut holder, 2, &[0], &LeaseReply { have: VERSION + 1, ..grant(1) }), []);
    assert!(holder.wants_flush(at(2)));
}

#[test]
fn renewal_that_a_delta_has_overtaken_is_repeated_before_the_next_period() {
    let mut holder = holding();
    holder.handle_timeout(at(1_000), VERSION);
    let too_new = LeaseReply { have: VERSION + 1, ..grant(2) };
    assert_eq!(answer(&mut holder, 1_001, &[0, 1, 2], &too_new), []);
    assert_eq!(holder.poll_timeout(), Some(at(1_100)));

    holder.handle_timeout(at(1_100), VERSION + 1);
    let reply = LeaseReply { have: VERSION + 1, ..grant(3) };
    assert_eq!(answer(&mut holder, 1_101, &[0, 1], &reply), [renewed(6_100, &[])]);
}

#[test]
fn grants_and_renewals_need_a_majority_and_count_from_the_request() {
    for count in 1..=7 {
        let all = Vec::from_iter(0..count);
        for granting in 0..=count {
            let (yes, no) = all.split_at(granting);
            let is_majority = count < 2 * granting;
            let vote = |holder: &mut LeaseHolder, ms, attempt| {
                assert_eq!(answer(holder, ms, no, &refusal(attempt, 100, 1)), []);
                answer(holder, ms, &yes.repeat(2), &grant(attempt))
            };
            let expected = is_majority.then(|| granted(1, 5_000));
            assert_eq!(vote(&mut claiming(count), 300, 1), expected.as_slice());

            let mut holder = claiming(count);
            answer(&mut holder, 0, &all, &grant(1));
            holder.handle_timeout(at(1_000), VERSION);
            let expected = is_majority.then(|| renewed(6_000, &[]));
            assert_eq!(vote(&mut holder, 1_300, 2), expected.as_slice());
            let until = if is_majority { 6_000 } else { 5_000 };
            assert_eq!(holder.held_until(&key(1)), Some(at(until)));
        }
    }
}

#[test]
fn unsuitable_reply_does_not_complete_a_majority() {
    for (flaw, ms, voter, reply) in [
        ("not from a voter", 300, 3, grant(1)),
        ("to another request", 300, 1, grant(2)),
        ("to a request that was never sent", 300, 1, grant(3)),
        ("of an earlier voter set", 300, 1, LeaseReply { epoch: 0, ..grant(1) }),
        ("of a later voter set", 300, 1, LeaseReply { epoch: 2, ..grant(1) }),
        ("made without the claim", 300, 1, LeaseReply { have: VERSION - 1, ..grant(1) }),
        ("ahead of the request", 300, 1, LeaseReply { have: VERSION + 1, ..grant(1) }),
        ("incomplete", 300, 1, LeaseReply { parts: 2, ..grant(1) }),
        ("a part beyond the last", 300, 1, LeaseReply { part: 1, ..grant(1) }),
        ("too long", 300, 1, LeaseReply { part: 64, parts: 65, ..grant(1) }),
        ("a promise to another node", 300, 1, refusal(1, 900, 8)),
        ("too late", 5_000, 1, grant(1)),
    ] {
        for is_first in [true, false] {
            let mut holder = claiming(3);
            holder.handle_timeout(at(200), VERSION);
            let earlier: &[usize] = if is_first { &[] } else { &[0] };
            answer(&mut holder, 200, earlier, &grant(1));
            assert_eq!(answer(&mut holder, ms, &[voter, voter], &reply), [], "{flaw}");
            assert_eq!(answer(&mut holder, ms, &[0], &grant(1)), [], "{flaw}");
        }
    }
}

#[test]
fn reply_in_parts_grants_only_what_no_part_refuses() {
    let part = |part, reply| LeaseReply { part, parts: 2, ..reply };
    let outdated = LeaseReply { have: VERSION - 1, ..grant(1) };
    for (first, second, is_granted) in [
        (part(1, grant(1)), part(0, grant(1)), true),
        (part(0, refusal(1, 100, 1)), part(1, grant(1)), false),
        (part(0, grant(1)), part(1, refusal(1, 100, 1)), false),
        (part(0, outdated), part(1, grant(1)), false),
        (LeaseReply { parts: 3, ..grant(1) }, part(1, grant(1)), false),
    ] {
        let mut holder = claiming(1);
        assert_eq!(answer(&mut holder, 0, &[0], &first), []);
        let expected = is_granted.then(|| granted(1, 5_000));
        assert_eq!(answer(&mut holder, 0, &[0], &second), expected.as_slice(), "{first:?}");
    }
}

#[test]
fn late_replies_count_from_their_own_request() {
    let mut holder = holding();
    for ms in [1_000, 2_000, 3_000] {
        holder.handle_timeout(at(ms), VERSION);
    }
    assert_eq!(answer(&mut holder, 3_100, &[0, 1], &grant(3)), [renewed(7_000, &[])]);
    assert_eq!(answer(&mut holder, 3_200, &[0, 1], &grant(2)), []);
    assert_eq!(holder.held_until(&key(1)), Some(at(7_000)));
}

#[test]
fn each_lease_expires_on_time_unless_it_is_renewed() {
    let mut holder = holding();
    for (number, ms) in [(2, 1_000), (3, 2_000)] {
        holder.handle_claimed(at(ms), key(number), number, VERSION, 7);
        holder.handle_flush(at(ms), VERSION);
        let mut reply = refusal(number, 100, 1);
        if number == 3 {
            reply.refused.push(UngrantedClaim { child: key(2).1, ..reply.refused[0] });
        }
        assert_eq!(answer(&mut holder, ms, &[0, 1], &reply), [granted(number, ms + 5_000)]);
    }
    for (number, end) in [(1, at(5_000)), (2, at(6_000)), (3, at(7_000))] {
        holder.handle_timeout(just_before(end), VERSION);
        assert_eq!(reports(&mut holder), []);
        assert_eq!(holder.poll_timeout(), Some(end));
        holder.handle_timeout(end, VERSION);
        assert_eq!(reports(&mut holder), [expired(number)]);
        assert_eq!(holder.held_until(&key(number)), None);
    }
}

#[test]
fn renewal_excludes_refused_and_expired_leases() {
    let mut holder = holding();
    holder.handle_claimed(at(1_000), key(2), 2, VERSION, 7);
    holder.handle_flush(at(1_000), VERSION);
    answer(&mut holder, 1_000, &[0, 1], &refusal(2, 100, 1));
    holder.handle_timeout(at(2_000), VERSION);
    assert_eq!(answer(&mut holder, 2_000, &[0, 1], &refusal(3, 100, 1)), [renewed(7_000, &[1])]);

    holder.handle_timeout(at(4_000), VERSION);
    assert_eq!(answer(&mut holder, 5_000, &[0, 1], &grant(4)), [expired(1), renewed(9_000, &[1])]);

    // The process rewrites its claim as it stops, which must not revive the lease.
    holder.handle_claimed(at(5_000), key(1), 1, VERSION, 7);
    holder.handle_timeout(at(5_000), VERSION);
    assert_eq!(answer(&mut holder, 5_000, &[0, 1], &grant(5)), [renewed(10_000, &[1])]);
}

#[test]
fn new_claim_inherits_neither_the_lease_nor_the_grants_of_the_old_one() {
    for (is_withdrawn, fencing_token) in [(true, 7), (false, 8)] {
        let mut holder = holding();
        holder.handle_timeout(at(1_000), VERSION);
        if is_withdrawn {
            holder.handle_withdrawn(&key(1));
        }
        holder.handle_claimed(at(1_000), key(1), 2, VERSION + 1, fencing_token);
        assert_eq!(answer(&mut holder, 1_000, &[0, 1], &grant(2)), []);
        assert_eq!(holder.held_until(&key(1)), None);
    }
}

#[test]
fn grants_of_two_voter_sets_do_not_add_up() {
    let mut holder = claiming(3);
    answer(&mut holder, 0, &[2], &grant(1));
    holder.handle_voters(at(10), Voters { epoch: 2, ..voters(2) });
    assert_eq!(answer(&mut holder, 10, &[0], &LeaseReply { epoch: 2, ..grant(1) }), []);

    holder.handle_timeout(at(10), VERSION);
    let reply = LeaseReply { epoch: 2, ..grant(2) };
    assert_eq!(answer(&mut holder, 10, &[0, 2], &reply), []);
    assert_eq!(answer(&mut holder, 10, &[1], &reply), [granted(1, 5_010)]);

    holder.handle_voters(at(20), Voters { epoch: 3, ..voters(1) });
    holder.expire_leases(at(5_010));
    assert_eq!(reports(&mut holder), [expired(1)]);
}

#[test]
fn claim_that_one_voter_outbids_does_not_wait_for_a_voter_that_is_down() {
    let mut holder = claiming(3);
    answer(&mut holder, 0, &[0], &grant(1));
    let outbid = LeaseOutput::Ungranted { number: 1, fencing_token: 20, is_outbid: true };
    assert_eq!(answer(&mut holder, 0, &[1], &refusal(1, 0, 20)), [outbid]);
}

#[test]
fn outbid_claim_reports_the_highest_fencing_token_and_stays_abandoned() {
    let mut holder = claiming(3);
    holder.handle_timeout(at(200), VERSION);
    answer(&mut holder, 200, &[0], &refusal(1, 0, 20));
    let outbid = LeaseOutput::Ungranted { number: 1, fencing_token: 20, is_outbid: true };
    assert_eq!(answer(&mut holder, 200, &[1], &refusal(1, 0, 9)), [outbid]);
    assert_eq!(answer(&mut holder, 200, &[0, 1], &grant(2)), []);
}
