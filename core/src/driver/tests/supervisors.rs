//! Tests how a node handles invalid children and forged leases.

use core::assert_matches;

use super::*;
use crate::resolution::Origin;
use crate::spec::{Budget, Requirement};
use crate::types::limits::JOURNAL_ENTRY_BYTES_MAX;

fn start_named(key: &str, spec: ChildSpec) -> Command {
    Command::Start { scope: scope(), spec: ChildSpec { name: Some(name(key)), ..spec } }
}

fn running(c: &Cluster) -> usize {
    c.node("a").children().filter(|(.., view)| view.process.is_some()).count()
}

const CHILDREN: &[Row] = &[
    ("Q-1", "a request for an unknown kind", Fails("UnknownKind"), |c| {
        c.request("a", start_named("job", ChildSpec::new("unknown", "")));
    }),
    ("Q-1", "a specification of an unknown kind", Bounded, |c| {
        c.write_spec("job", ChildSpec::new("unknown", ""));
        c.run_for(SECOND);
        assert_eq!((c.node("a").children().count(), c.seen.starts), (1, 0));
    }),
    ("Q-2", "a request with an oversized specification", Fails("TooLarge"), |c| {
        c.request("a", start_named("job", ChildSpec::new("cart", bytes(SPEC_BYTES_MAX + 1))));
    }),
    ("Q-2", "a specification that fills a frame", Bounded, |c| {
        c.write_spec("job", ChildSpec::new("cart", bytes(JOURNAL_ENTRY_BYTES_MAX - 400)));
        c.run_for(SECOND);
        assert_eq!((c.copy(&c.x).len(), c.node("a").children().count()), (2, 0));
        assert!(c.seen.refusals[0].contains("too large to run"), "{:?}", c.seen.refusals);
    }),
    ("Q-3", "one child with two specifications at once", Bounded, |c| {
        for node in ["a", "b"] {
            c.submit(node, start_named("job", ChildSpec::new("cart", node)));
        }
        c.run_for(2 * SECOND);
        let [on_a, on_b] = ["a", "b"].map(|node| c.node(node).spec(scope(), child("job")));
        assert_eq!((on_a, running(c), c.node("a").tables().contested), (on_b, 1, 0));
    }),
    ("Q-4", "the end of an unknown child, or of another supervisor's", Fails("Unknown"), |c| {
        c.request("a", start_named("job", ChildSpec::new("cart", "")));
        c.mark();
        c.request("a", Command::Terminate { scope: scope(), child: child("unknown") });
        c.request("a", Command::Terminate { scope: Scope::named("other"), child: child("job") });
        assert_eq!(c.seen.errors.len(), 2);
    }),
    ("Q-4", "the end of a child that is ending", Bounded, |c| {
        c.request("a", start_named("job", ChildSpec::new("cart", "")));
        let end = Command::Terminate { scope: scope(), child: child("job") };
        for request_id in ["a", "b"].map(|node| c.submit(node, end.clone())) {
            assert_matches!(c.reply(request_id), Reply::Terminate(Ok(_)));
        }
        assert_eq!((c.node("a").children().count(), c.seen.starts), (0, 1));
    }),
    ("Q-15", "a failure with a reason that exceeds a frame", Bounded, |c| {
        c.write_spec("job", ChildSpec::new("crash", "verbose"));
        c.run_for(3 * SECOND);
        assert!(0 < c.seen.starts && c.seen.refusals.is_empty(), "{:?}", c.seen.refusals);
    }),
    ("Q-5", "a restart budget of zero", Bounded, |c| {
        let budget = Some(Budget { failures: 0, within: Duration::ZERO, nodes: 0 });
        c.write_spec("job", ChildSpec { budget, ..ChildSpec::new("crash", "") });
        c.run_for(3 * SECOND);
        assert_eq!(c.seen.starts, 1);
    }),
    ("Q-5", "the highest restart budget and epoch", Bounded, |c| {
        let rank_inputs = RankInputs::unsupervised(1, Stamp::default(), Precedence::default());
        let epoch = u64::MAX;
        let includes = vec![].into();
        let running = false;
        let creator = MemberKey(0);
        let failure = None;
        let claim = ClaimEntry {
            rank_inputs,
            epoch,
            running,
            has_exited: false,
            has_started: false,
            predecessor: None,
            crashes: 0,
            creator,
            failure,
            includes,
            inherited: <_>::default(),
        };
        let key = Key::Claim(scope(), child("job"));
        c.write(&key, claim.encode());
        let budget = Some(Budget { failures: u16::MAX, within: Duration::MAX, nodes: u16::MAX });
        c.write_spec("job", ChildSpec { budget, ..ChildSpec::new("crash", "") });
        c.journal.delete(&key.encode(), 0);
        c.push();
        c.run_for(3 * SECOND);
        assert!((3..=8).contains(&c.seen.starts), "{}", c.seen.starts);
        c.request("a", Command::Terminate { scope: scope(), child: child("job") });
    }),
    ("A-6", "endless intervals", Bounded, |c| {
        *c = Cluster::new(|config| {
            config.tuning.digest_interval = Duration::MAX;
            config.forget_after = Duration::MAX;
            config.min_backoff = Duration::MAX;
            config.max_backoff = Duration::MAX;
        });
        c.write_spec("job", ChildSpec::new("crash", ""));
        c.run_for(3 * SECOND);
        assert_eq!(c.seen.starts, 1);
        c.request("a", Command::Terminate { scope: scope(), child: child("job") });
    }),
];

/// Starts a cluster with `voter` as its only voter. Children of the supervisor `locks` require a
/// lease.
fn with_voter(voter: &str) -> Cluster {
    Cluster::new(|config| {
        config.voters = Some(Voters { epoch: 2, ..Voters::new([id(voter)]) });
        config.modes.insert(Scope::named("locks"), Mode::Exclusive);
    })
}

/// Sends node `a` a forged lease grant, modified by `change`. Returns whether `a` gets the lease.
fn is_granted(c: &mut Cluster, change: fn(&mut LeaseReply)) -> bool {
    let needs = vec![Requirement::Node(id("a"))];
    let spec = ChildSpec { needs, ..ChildSpec::new("cart", bytes(0)) };
    let request_id = c.submit("a", Command::Start { scope: Scope::named("locks"), spec });
    c.settle();
    for attempt in 1..100 {
        let session = c.a.key();
        let have = c.copy(&c.a).head();
        let refused = vec![];
        let epoch = 2;
        let part = 0;
        let parts = 1;
        let abstains_ms = 0;
        let mut reply =
            LeaseReply { session, epoch, attempt, part, parts, have, refused, abstains_ms };
        change(&mut reply);
        c.send(Message::LeaseReply(reply));
    }
    matches!(c.reply(request_id), Reply::Start(Ok(_)))
}

const LEASES: &[Row] = &[
    ("Q-6", "a grant from a member that is not a voter", Bounded, |c| {
        // The only voter, `b`, grants no lease in its first five seconds. A lease could therefore
        // come only from the attacker's forged reply.
        *c = with_voter("b");
        assert!(!is_granted(c, |_| ()));
    }),
    ("Q-8", "a grant from an earlier epoch", Bounded, |c| {
        *c = with_voter("x");
        assert!(!is_granted(c, |reply| reply.epoch = 1));
        // The retries of the first child would decide when the second one asks for its lease.
        *c = with_voter("x");
        assert!(is_granted(c, |_| ()), "the unchanged reply is valid");
    }),
    ("Q-9", "the release of a lease that another member holds", Bounded, |c| {
        *c = with_voter("a");
        c.run_for(4 * SECOND);
        assert!(is_granted(c, |reply| reply.epoch = 0));
        let (locks, child, before) = c.node("a").children().next().expect("the child runs");
        let key = Key::Claim(locks, child);
        let mut claim = ClaimEntry::decode(c.copy(&c.a).get(&key.encode()).unwrap()).unwrap();
        claim.running = false;
        claim.rank_inputs.fencing_token = Some(u64::MAX);
        c.write(&key, claim.encode());
        c.journal.delete(&key.encode(), 0);
        c.push();
        c.write(&key, claim.encode());
        c.send(Message::LeaseRequest(LeaseRequest { epoch: 2, attempt: 1 }));
        let refuses =
            |sent: &Message| matches!(sent, Message::LeaseReply(reply) if reply.refused.len() == 1);
        assert_eq!(c.received(refuses), 1);
        assert_eq!(c.node("a").children().next(), Some((locks, child, before)));
    }),
    ("Q-12", "a grant with impossible parts", Bounded, |c| {
        *c = with_voter("x");
        assert!(!is_granted(c, |reply| (reply.part, reply.parts) = (64, 65)));
        assert!(!is_granted(c, |reply| (reply.part, reply.parts) = (1, 1)));
    }),
];

#[test]
fn invalid_children() {
    run(CHILDREN);
}

#[test]
fn forged_leases() {
    run(LEASES);
}

/// `x` has missed the end of the child, and tries to take it over.
#[test]
fn voter_grants_no_new_lease_for_a_generation_that_has_ended() {
    for (is_running, is_new_generation, is_refused) in
        [(false, false, true), (true, false, false), (false, true, false)]
    {
        let mut c = with_voter("a");
        c.run_for(4 * SECOND);
        assert!(is_granted(&mut c, |reply| reply.epoch = 0));
        let (scope, child, _) = c.node("a").children().next().expect("the child runs");
        let key = Key::Claim(scope, child);
        let mut claim = ClaimEntry::decode(c.copy(&c.a).get(&key.encode()).unwrap()).unwrap();
        let reply = c.request("a", Command::Terminate { scope, child });
        assert_matches!(reply, Reply::Terminate(Ok(_)));

        claim.running = is_running;
        claim.rank_inputs.fencing_token =
            claim.rank_inputs.fencing_token.map(|fencing_token| fencing_token + 1);
        if is_new_generation {
            claim.creator.0 ^= 1;
        }
        c.write(&key, claim.encode());
        c.send(Message::LeaseRequest(LeaseRequest { epoch: 2, attempt: 1 }));
        let is_expected = |sent: &Message| {
            let Message::LeaseReply(reply) = sent else { return false };
            reply.refused.is_empty() != is_refused
        };
        assert_eq!(c.received(is_expected), 1, "{is_running}, {is_new_generation}");
    }
}

/// One heartbeat says that two members are up, and both run the child. The open request must report
/// the winner, whichever claim the node applies first.
#[test]
fn request_reports_the_winner_of_claims_that_appear_together() {
    for stamps in [[1, 2], [2, 1]] {
        let mut c = Cluster::new(|_| ());
        c.write_spec("job", ChildSpec::new("unknown", ""));
        let mut rows = Vec::new();
        for (node, stamp) in ["y", "z"].into_iter().zip(stamps.map(Stamp::from_u64)) {
            let origin = Some(Origin { stamp: Stamp::default(), id: child("job") });
            let plain = RankInputs::unsupervised(1, stamp, Precedence::default());
            let claim = ClaimEntry {
                rank_inputs: RankInputs { origin, ..plain },
                epoch: 1,
                running: true,
                has_exited: false,
                has_started: false,
                predecessor: None,
                crashes: 0,
                creator: MemberKey(0),
                failure: None,
                includes: vec![].into(),
                inherited: <_>::default(),
            };
            let entries = vec![
                entry(1, Key::Member.encode(), Cluster::member_entry(node, MemberPhase::Active)),
                entry(1, Key::Claim(scope(), child("job")).encode(), claim.encode()),
            ];
            let of = member(node, 1);
            c.send(Message::Delta(Delta { silence_ms: 10_000, ..delta(&of, 0, 2, entries) }));
            let link = LinkStatus::Open;
            let member_id = of.key();
            rows.push(HeartbeatRow {
                member_id,
                counter: 9,
                age_ms: 0,
                head: 2,
                link,
                silent_ms: 0,
            });
        }
        let request = c.submit("a", Command::Restart { scope: scope(), child: child("job") });
        assert_eq!(running(&c), 0);
        c.send(Message::Heartbeat(Heartbeat { rows, is_table: true }));
        let (.., view) = c.node("a").children().next().unwrap();
        assert_eq!(c.reply(request), Reply::Restart(Ok(view.process.unwrap())));
    }
}
