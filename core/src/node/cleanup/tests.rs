//! When an end record goes, and what the ranges say afterwards.

use core::time::Duration;

use super::*;
use crate::node::tests::peers::{self, Entry, child_entries, value_and_deletion};
use crate::node::tests::{bootstrap_node, member};
use crate::spec::ChildOutcome;
use crate::wire::entry::{EndedEntry, Entry as _};
use crate::wire::message::Ack;

const FINISHED: Ending = Ending::Finished(Stamp::from_u64(0));

fn peer() -> MemberId {
    member(1, 1)
}

fn finish((key, value): &Entry) -> Entry {
    let entry =
        EndedEntry { outcome: ChildOutcome::Finished, ..EndedEntry::decode(value).unwrap() };
    (key.clone(), entry.encode())
}

/// Returns a node with one peer, and with `end` in its journal.
fn node_with(end: &Entry) -> Node {
    let mut node = bootstrap_node();
    let me = node.me.clone().unwrap();
    peers::join(&mut node, &peer());
    peers::put(&mut node, &me, end);
    node
}

/// Runs the cleanup for more than one round, in which the peer acknowledges everything or nothing.
fn clean_up(node: &mut Node, is_acknowledged: bool) {
    for _ in 0..5 {
        node.collect();
        node.complete_input();
        if is_acknowledged {
            peers::acknowledge(node, &peer());
        }
    }
}

/// Returns whether the node still has the record `end`, and what its ranges say.
fn state_of(node: &Node, (key, _): &Entry) -> (bool, Option<Ending>) {
    let Key::Ended(.., generation) = key else { panic!("{key:?}") };
    (node.cluster().has_own_entry(key), node.children.ended().ending_of(*generation))
}

#[test]
fn record_goes_once_the_members_that_are_up_have_it() {
    let terminated = child_entries("cart").end;
    for (end, at_first) in [(finish(&terminated), FINISHED), (terminated, Ending::Final)] {
        let mut node = node_with(&end);
        clean_up(&mut node, false);
        assert_eq!(state_of(&node, &end), (true, Some(at_first)));
        clean_up(&mut node, true);
        assert_eq!(state_of(&node, &end), (false, Some(Ending::Final)));
    }
}

/// The entry that is missing may be the claim of a duplicate.
#[test]
fn finish_is_not_final_before_the_journal_of_a_member_has_arrived() {
    let child = child_entries("cart");
    let end = finish(&child.end);
    let mut node = node_with(&end);
    let heads = [(node.me.as_ref().unwrap().key(), node.replication.head() + 1), (peer().key(), 1)];
    node.collect();
    node.replication.handle_ack(node.now, &peer(), &Ack { heads: heads.into(), answer: false });
    clean_up(&mut node, false);
    assert_eq!(state_of(&node, &end), (true, Some(FINISHED)));

    peers::put(&mut node, &peer(), &child.claim);
    clean_up(&mut node, true);
    assert_eq!(state_of(&node, &end), (true, Some(FINISHED)));
    peers::delete(&mut node, &peer(), &child.claim.0);
    clean_up(&mut node, true);
    assert_eq!(state_of(&node, &end), (false, Some(Ending::Final)));
}

#[test]
fn only_an_exposed_finish_waits_for_a_member_that_is_down() {
    let terminated = child_entries("cart").end;
    for (end, is_exposed, expected) in [
        (finish(&terminated), true, (true, Some(FINISHED))),
        (finish(&terminated), false, (false, Some(Ending::Final))),
        (terminated, true, (false, Some(Ending::Final))),
    ] {
        let mut node = node_with(&end);
        node.replication.admit(node.now, &member(2, 1), Duration::from_secs(60));
        node.complete_input();
        if is_exposed {
            node.range_log.expose(node.children.ended().newest());
        }
        clean_up(&mut node, true);
        assert_eq!(state_of(&node, &end), expected);
    }
}

#[test]
fn specification_that_turns_up_after_the_cleanup_is_void() {
    let child = child_entries("cart");
    let mut node = node_with(&child.end);
    clean_up(&mut node, true);
    assert_eq!(node.children.iter().count(), 0);
    peers::put(&mut node, &peer(), &child.spec);
    assert_eq!(node.children.active().count(), 0);
    peers::delete(&mut node, &peer(), &child.spec.0);
    assert_eq!(node.children.iter().count(), 0);
}

#[test]
fn nested_child_that_turns_up_after_the_cleanup_of_its_parent_ends() {
    let child = child_entries("cart");
    let mut node = node_with(&child.end);
    clean_up(&mut node, true);
    let me = node.me.clone().unwrap();
    peers::put(&mut node, &me, &child.nested_spec);
    assert_eq!((node.children.iter().count(), node.children.active().count()), (1, 0));
}

#[test]
fn deletion_of_a_value_stays_during_its_retention_and_while_a_journal_has_the_value() {
    let [value, deletion] = value_and_deletion();
    for (minutes, has_value, stays) in [(9, false, true), (11, true, true), (11, false, false)] {
        let mut node = node_with(&deletion);
        if has_value {
            peers::put(&mut node, &peer(), &value);
        }
        clean_up(&mut node, true);
        node.now = Time::from_millis(minutes * 60_000);
        clean_up(&mut node, true);
        assert_eq!(node.cluster().has_own_entry(&deletion.0), stays);
    }
}
