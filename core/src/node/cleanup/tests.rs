//! Takes away one condition of the safety argument at a time. The tombstone must then stay.

use core::assert_matches;

use super::*;
use crate::api::Output;
use crate::node::Node;
use crate::node::tests::peers::{self, child_entries, value_and_deletion};
use crate::node::tests::{bootstrap_node, member, outputs};
use crate::replication::ReplicationOutput;
use crate::wire::message::{Ack, Message};

/// A node with one end record, two peers, and the journal of a stopped writer.
struct Fixture {
    node: Node,
    me: MemberId,
    cleanup: Cleanup,
}

/// The peer whose replies the tests change.
fn peer() -> MemberId {
    member(1, 1)
}

fn stopped() -> MemberId {
    member(2, 1)
}

fn bystander() -> MemberId {
    member(2, 2)
}

fn row<'a>(digest: &'a mut Digest, writer: &MemberId) -> &'a mut DigestRow {
    digest.rows.iter_mut().find(|row| row.member_id == *writer).unwrap()
}

impl Fixture {
    fn new() -> Self {
        let mut node = bootstrap_node();
        let me = node.me.clone().unwrap();
        for writer in [peer(), stopped(), bystander()] {
            peers::join(&mut node, &writer);
            peers::put(&mut node, &writer, &child_entries("unrelated").spec);
        }
        peers::put(&mut node, &me, &child_entries("cart").end);
        Self { cleanup: Cleanup::new(Time::ZERO, &me), node, me }
    }

    fn heartbeat(&mut self) -> Vec<Key> {
        self.cleanup.handle_heartbeat(&self.node.cluster())
    }

    /// Returns the node's own reply to the current survey. A peer in sync would send the same.
    fn reply(&mut self) -> Digest {
        let survey = Some(Survey::Request { id: self.cleanup.survey_id });
        let request = Digest { rows: Vec::new(), answer: true, survey };
        let mut replication = self.node.replication.clone();
        replication.handle_digest(self.node.now, &peer(), &request);
        loop {
            if let ReplicationOutput::Send { message: Message::Digest(digest), .. } =
                replication.poll_output().unwrap()
            {
                return digest;
            }
        }
    }

    /// Takes the next step, and lets both peers reply. `change` alters the reply of [`peer`].
    fn survey(&mut self, change: impl FnOnce(&mut Digest)) {
        assert_eq!(self.heartbeat(), []);
        let mut reply = self.reply();
        self.cleanup.handle_digest(&self.me, &bystander(), &reply);
        change(&mut reply);
        self.cleanup.handle_digest(&self.me, &peer(), &reply);
    }

    fn deletions(
        &mut self,
        first: impl FnOnce(&mut Digest),
        second: impl FnOnce(&mut Digest),
    ) -> Vec<Key> {
        self.survey(first);
        self.survey(second);
        self.heartbeat()
    }
}

#[test]
fn end_is_deleted_after_two_surveys_although_members_keep_writing() {
    let deleted = Fixture::new().deletions(|_| (), |reply| row(reply, &peer()).head += 1);
    assert_eq!(deleted, [child_entries("cart").end.0]);
}

#[test]
fn every_member_must_reply_to_both_surveys() {
    assert_eq!(Fixture::new().deletions(|reply| reply.survey = None, |_| ()), []);
    assert_eq!(Fixture::new().deletions(|_| (), |reply| reply.survey = None), []);
}

#[test]
fn late_reply_to_the_first_survey_confirms_nothing() {
    let mut fixture = Fixture::new();
    fixture.survey(|_| ());
    let late = fixture.reply();
    fixture.survey(|reply| *reply = late);
    assert_eq!(fixture.heartbeat(), []);
}

#[test]
fn late_reply_to_an_earlier_incarnation_confirms_nothing() {
    let mut earlier = Fixture::new();
    earlier.cleanup = Cleanup::new(Time::ZERO, &member(0, 7));
    earlier.survey(|_| ());
    earlier.survey(|_| ());
    assert_eq!(Fixture::new().deletions(|_| (), |reply| *reply = earlier.reply()), []);
}

#[test]
fn end_stays_if_a_member_had_not_seen_it_in_the_first_survey() {
    let mut fixture = Fixture::new();
    let me = fixture.me.clone();
    assert_eq!(fixture.deletions(|reply| row(reply, &me).head -= 1, |_| ()), []);
}

#[test]
fn end_stays_until_the_earlier_writes_of_each_member_have_arrived() {
    assert_eq!(Fixture::new().deletions(|reply| row(reply, &peer()).head += 1, |_| ()), []);
}

#[test]
fn write_that_a_member_has_only_announced_has_not_arrived() {
    let mut fixture = Fixture::new();
    for writer in [peer(), bystander()] {
        peers::acknowledge(&mut fixture.node, &writer);
    }
    let announced = fixture.node.replication.closed_head(&peer()) + 1;
    let ack = Ack { heads: [(peer().key(), announced)].into(), answer: false };
    fixture.node.replication.handle_ack(fixture.node.now, &peer(), &ack);
    assert_eq!(fixture.deletions(|reply| row(reply, &peer()).head = announced, |_| ()), []);
}

#[test]
fn end_stays_until_each_member_has_caught_up_with_the_snapshot() {
    for writer in [bystander(), stopped()] {
        let mut fixture = Fixture::new();
        assert_eq!(fixture.deletions(|_| (), |reply| row(reply, &writer).head -= 1), []);
        fixture.survey(|_| ());
        assert_eq!(fixture.heartbeat().len(), 1);
    }
}

#[test]
fn end_stays_if_a_member_holds_other_journals() {
    let changes: [fn(&mut Digest); 3] = [
        |reply| reply.rows.push(DigestRow { member_id: member(5, 1), ..reply.rows[0] }),
        |reply| reply.rows.retain(|row| row.member_id != stopped()),
        |reply| row(reply, &stopped()).head += 1,
    ];
    for change in changes {
        let mut fixture = Fixture::new();
        fixture.survey(|_| ());
        fixture.survey(change);
        assert_eq!(fixture.deletions(|_| (), |_| ()).len(), 1, "the protocol starts over");
    }
}

#[test]
fn end_stays_if_a_member_drops_a_journal_between_the_surveys() {
    let mut fixture = Fixture::new();
    fixture.survey(|_| ());
    fixture.node.replication.forget(&stopped());
    fixture.node.complete_input();
    fixture.survey(|_| ());
    assert_eq!(fixture.heartbeat(), []);
}

#[test]
fn end_stays_if_a_member_joins_after_the_snapshot() {
    let mut fixture = Fixture::new();
    fixture.survey(|_| ());
    fixture.survey(|_| ());
    peers::join(&mut fixture.node, &member(3, 1));
    assert_eq!(fixture.heartbeat(), []);
}

#[test]
fn node_neither_replies_nor_takes_a_snapshot_while_a_departed_peer_is_connected() {
    let mut fixture = Fixture::new();
    let departed = member(3, 1);
    fixture.survey(|_| ());
    fixture.node.replication.handle_peer(Time::ZERO, &departed);
    fixture.node.complete_input();
    fixture.survey(|reply| assert_eq!(reply.survey, None));
    assert_matches!(fixture.cleanup.phase, Phase::FirstSurvey(_));

    fixture.node.replication.handle_disconnected(departed.node());
    fixture.survey(|_| ());
    assert_eq!(fixture.heartbeat().len(), 1);
}

/// The surveying node may already consider that member gone, and would then not ask it.
#[test]
fn node_does_not_reply_while_it_still_listens_to_a_removed_member() {
    let mut node = Fixture::new().node;
    let replies = |node: &mut Node| {
        let survey = Some(Survey::Request { id: 1 });
        let request = Digest { rows: Vec::new(), answer: true, survey };
        node.handle_message(&peer(), Message::Digest(request));
        node.complete_input();
        outputs(node).iter().any(|output| {
            let Output::Send { envelope, .. } = output else { return false };
            matches!(&envelope.message, Message::Digest(digest) if digest.survey.is_some())
        })
    };
    assert!(replies(&mut node));
    let removed = bystander();
    for at_once in [false, true] {
        let eviction = EvictionEntry { incarnation: removed.incarnation(), at_once };
        node.membership.handle_evicted(removed.node(), Some(eviction));
        if at_once {
            node.replication.handle_disconnected(removed.node());
        }
        node.complete_input();
        assert_eq!(replies(&mut node), at_once);
    }
}

/// If the entry is deleted only after the snapshot, nothing shows that all members know that.
#[test]
fn end_stays_if_an_entry_in_the_snapshot_mentions_its_child() {
    let child = child_entries("cart");
    let other_end = child_entries("other").end;
    for entry in [child.spec, child.claim, child.nested_spec] {
        let mut fixture = Fixture::new();
        peers::put(&mut fixture.node, &fixture.me, &other_end);
        peers::put(&mut fixture.node, &peer(), &entry);
        fixture.survey(|_| ());
        fixture.survey(|_| ());
        peers::delete(&mut fixture.node, &peer(), &entry.0);
        assert_eq!(fixture.heartbeat(), core::slice::from_ref(&other_end.0), "{:?}", entry.0);
    }
}

#[test]
fn deletion_of_a_value_stays_during_its_retention_and_while_a_journal_has_the_value() {
    let [value, deletion] = value_and_deletion();
    for (minutes, has_value, is_deleted) in
        [(9, false, false), (11, true, false), (11, false, true)]
    {
        let mut fixture = Fixture::new();
        peers::put(&mut fixture.node, &fixture.me, &deletion);
        if has_value {
            peers::put(&mut fixture.node, &stopped(), &value);
        }
        fixture.heartbeat();
        fixture.node.now = Time::from_millis(minutes * 60_000);
        assert_eq!(fixture.deletions(|_| (), |_| ()).contains(&deletion.0), is_deleted);
    }
}

#[test]
fn end_is_recorded_again_if_a_member_has_the_specification_after_the_cleanup() {
    let mut node = bootstrap_node();
    let cart = child_entries("cart");
    for (writer, entry) in [(peer(), &cart.end), (bystander(), &cart.spec)] {
        peers::join(&mut node, &writer);
        peers::put(&mut node, &writer, entry);
    }
    let lapsed = |node: &Node| Vec::from_iter(lapsed_ends(&node.cluster()).map(|(key, _)| key));
    assert_eq!(lapsed(&node), []);
    peers::delete(&mut node, &peer(), &cart.end.0);
    assert_eq!(lapsed(&node), [cart.end.0]);
    peers::delete(&mut node, &bystander(), &cart.spec.0);
    assert_eq!(lapsed(&node), []);
}
