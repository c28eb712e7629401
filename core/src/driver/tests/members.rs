//! Tests in which an attacker sends false information about members, incarnations and voters.

use super::*;

fn joins(c: &Cluster) -> usize {
    c.seen.events.iter().filter(|event| matches!(event, Event::Joined { .. })).count()
}

fn welcome(counter: u64, members: usize) -> Message {
    let address = Address::new("invented").expect("the address is valid");
    let members = vec![(id("invented"), address); members];
    Message::Welcome(Welcome { counter, members, ..Welcome::default() })
}

fn write_eviction(c: &mut Cluster, of: &MemberId) {
    let entry = EvictionEntry { incarnation: of.incarnation(), at_once: true };
    let write = Write { value: Some(entry.encode()), seen: vec![] };
    c.write_shared(SharedKey::Evicted(of.node().clone()), 1, &write);
}

fn send_as_earlier(c: &mut Cluster, counter: u64) {
    let earlier = member("x", counter);
    c.send_as(earlier.incarnation(), heartbeat(&earlier, 1_000, 0, LinkStatus::Open));
}

fn propose(c: &mut Cluster, proposer: MemberKey, nodes: &[&str]) {
    let ballot = Ballot { round: 1, proposer };
    let nodes = nodes.iter().copied().map(id).collect();
    c.send(Message::Proposal(Proposal { epoch: 2, ballot, nodes: Some(nodes) }));
}

const INCARNATIONS: &[Row] = &[
    ("M-1", "a known id at another address", Bounded, |c| {
        c.reincarnate();
        c.write_member("elsewhere", MemberPhase::Active);
        assert_eq!(c.node("a").visible().collect::<Vec<_>>(), [&c.a, &c.b, &c.x]);
    }),
    ("M-2", "the address of another member", Bounded, |c| {
        c.write_member("b", MemberPhase::Active);
        c.write_member("b", MemberPhase::Left);
        c.run_for(4 * SECOND);
        assert_eq!(c.status("b"), Some(MemberStatus::Alive));
    }),
    ("M-4", "messages under the victim's id", Ignored, |c| {
        let excluded = Message::Excluded(Excluded::Evicted(c.a.incarnation()));
        c.send_frame_as("a", encode_frame(&c.envelope(excluded)));
    }),
    ("M-4", "reports of later incarnations of the victim", Bounded, |c| {
        for round in 1..=20 {
            c.send(digest(vec![digest_row(&member("a", 10 * round), 0, 3_000)]));
            c.run_for(SECOND / 2);
        }
        assert!((1..=3).contains(&joins(c)), "{}", joins(c));
    }),
    ("M-4", "welcomes that demand new incarnations", Bounded, |c| {
        (1..=20).for_each(|round| c.send(welcome(10 * round, 0)));
        assert_eq!(joins(c), 1);
    }),
    ("M-7", "a lower incarnation", Ignored, |c| send_as_earlier(c, 4)),
    ("M-9", "a member that returns after it has left", Ignored, |c| {
        c.write_member("x", MemberPhase::Left);
        c.run_for(3 * SECOND);
        c.mark();
        c.write_member("x", MemberPhase::Active);
        assert_eq!(c.status("x"), None);
    }),
    ("M-10", "an evicted incarnation that joins again", Ignored, |c| {
        c.request("a", Command::Evict { node: id("x"), at_once: true });
        c.run_for(3 * SECOND);
        c.mark();
        c.connect();
        c.send(Message::Join);
        assert_eq!(c.received(|message| matches!(message, Message::Excluded(_))), 1);
    }),
    ("M-13", "a forgotten member that returns", Ignored, |c| {
        *c = Cluster::new(|config| config.forget_after = 12 * SECOND);
        c.disconnect();
        c.run_for(15 * SECOND);
        c.mark();
        c.connect();
        c.write(&Key::Name(scope(), name("cart")), name_entry(1, 0, bytes(0)).encode());
        assert_eq!(c.received(|message| matches!(message, Message::Welcome(_))), 1);
    }),
    ("M-14", "a heartbeat of the previous incarnation", Ignored, |c| {
        c.reincarnate();
        c.run_for(3 * SECOND);
        c.mark();
        send_as_earlier(c, 5);
    }),
];

const REPORTS: &[Row] = &[
    ("M-5", "reports that the correct nodes are dead", Ignored, |c| {
        for _ in 0..8 {
            for of in [c.a.clone(), c.b.clone()] {
                c.send(heartbeat(&of, 1, 3_600_000, LinkStatus::Refused));
                c.send(digest(vec![digest_row(&of, 0, 3_600_000)]));
            }
            c.run_for(SECOND / 2);
        }
        assert_eq!(c.seen.events, []);
    }),
    ("M-8", "a refusal of all future incarnations", Reported("has not started"), |c| {
        let last = Incarnation { counter: u64::MAX, nonce: u64::MAX };
        c.send(Message::Excluded(Excluded::Evicted(last)));
        c.send(Message::Excluded(Excluded::Delisted(last)));
    }),
    ("M-8", "a member that evicts itself", Bounded, |c| {
        write_eviction(c, &c.x.clone());
        assert_eq!(c.node("a").visible().collect::<Vec<_>>(), [&c.a, &c.b]);
    }),
    ("M-8", "an eviction of the victim", Harms, |c| {
        write_eviction(c, &c.a.clone());
        assert_eq!(c.seen.exit, Some(ExitReason::Evicted));
    }),
    ("M-8", "a proposal to remove all voters", Reported("leave 1 to 7"), |c| {
        propose(c, c.x.key(), &[]);
    }),
    ("M-11", "a list of 300,000 members", Closes("exceed the limit"), |c| {
        c.send(welcome(0, 300_000));
    }),
    ("M-11", "a list of members after the join", Ignored, |c| {
        c.send(welcome(0, 2 * MEMBERS_MAX));
        assert_eq!(c.seen.dials, []);
    }),
    ("M-12", "heartbeats from the future and the past", Ignored, |c| {
        for counter in [1_000_000, 1] {
            c.send(heartbeat(&c.b, counter, 0, LinkStatus::Open));
        }
        c.run_for(4 * SECOND);
        assert_eq!(c.seen.events, []);
    }),
    ("M-12", "heartbeat counters that jump several times", Ignored, |c| {
        for (of, jumps) in [(c.a.clone(), 3), (c.b.clone(), 6)] {
            (1..=jumps).for_each(|jump| c.send(heartbeat(&of, jump << 32, 0, LinkStatus::Open)));
        }
        c.run_for(4 * SECOND);
        assert_eq!((c.node("b").visible().count(), &c.seen.events), (3, &vec![]));
    }),
    ("M-12", "old heartbeats that stay ahead of the real ones", Ignored, |c| {
        for round in 1..40 {
            c.send(heartbeat(&c.b, 1_000 * round, 3_600_000, LinkStatus::Open));
            c.run_for(SECOND / 10);
        }
        assert_eq!(c.seen.events, []);
    }),
    ("M-12", "a burst of heartbeats", Ignored, |c| {
        (0..1_000).for_each(|counter| c.send(heartbeat(&c.x, counter, 0, LinkStatus::Open)));
        assert_eq!(c.seen.messages, []);
    }),
    ("M-12", "no heartbeats", Bounded, |c| {
        c.fall_silent();
        c.run_for(4 * SECOND);
        assert_eq!((c.status("x"), c.seen.closes.len()), (Some(MemberStatus::Down), 1));
    }),
    ("M-15", "a proposal under the ballot of another member", Reported("ballot"), |c| {
        propose(c, c.b.key(), &["a", "b", "x"]);
    }),
    ("M-15", "a proposal of two changes at once", Reported("one voter"), |c| {
        propose(c, c.x.key(), &["a", "x"]);
    }),
    ("M-15", "a vote without a proposal, and an unrelated later voter set", Ignored, |c| {
        let ballot = Ballot { round: 1, proposer: c.a.key() };
        c.send(Message::Vote(Vote { epoch: 2, ballot, answer: VoteAnswer::Accepted }));
        c.send(Message::VoterSet(VoterSet { epoch: 9, nodes: [id("x")].into(), lineage: vec![1] }));
    }),
    ("M-15", "a forged successor of the voter set", Harms, |c| {
        let voters = c.node("a").voter_set().expect("voters are configured");
        let forged = voters.followed_by([id("x")].into());
        c.send(Message::VoterSet(forged.clone()));
        assert_eq!(c.node("a").voter_set(), Some(&forged));
    }),
    ("M-17", "a report that the sender cannot reach itself", Ignored, |c| {
        c.send(heartbeat(&c.x, 1, 3_600_000, LinkStatus::Refused));
        assert!(c.node("a").links().iter().all(|link| link.observer != link.subject));
    }),
];

#[test]
fn false_incarnations() {
    run(INCARNATIONS);
}

#[test]
fn false_reports() {
    run(REPORTS);
}
