//! A reply counts only the members that store the write.

use std::assert_matches;

use ordu_core::Output;
use ordu_core::internal::message::Message;

use crate::simulator::altered::altered_nodes;
use crate::*;

/// n1 keeps running, because both the journal entry of its eviction and the refusals of n2 are
/// late.
#[test]
fn writes_of_an_evicted_node_are_not_acknowledged() {
    let lose_refusals = |_: &Node, output: Output| {
        let Output::Send { envelope, .. } = &output else { return vec![output] };
        if matches!(envelope.message, Message::Excluded(_)) { vec![] } else { vec![output] }
    };
    for mut world in clusters_with(3, 2, |builder| builder.machines(altered_nodes(lose_refusals))) {
        world.run_until_converged(CONVERGENCE);
        world.set_bulk_lag(N2, N1, secs(60));
        assert_eq!(world.evict(N2, N1, true), Ok(()));

        let written = world.write_meta(N1, "colour", Some("red"), Replicas::Two);
        assert_eq!(written, Err(WriteError::TimedOut { wanted: 2 }));
    }
}

/// n1 has left, but still waits for n3. n2 ignores what n1 writes in the meantime.
#[test]
fn writes_after_a_leave_are_not_acknowledged() {
    for mut world in clusters(3, 3) {
        let process = spawn_named(&mut world, N1, "cart");
        world.run_until_converged(CONVERGENCE);
        world.set_bulk_lag(N1, N3, secs(2));
        world.set_bulk_lag(N2, N3, secs(2));
        let leave = world.request(N1, Command::Leave);
        wait(&mut world, SHORT, |world| world.status(N2, N1).is_none());

        assert_eq!(world.unregister(N1, "cart", &process), Ok(()));
        let replicate = Command::Replicate { replicas: Replicas::Two };
        let request = world.request_within(N1, replicate, SHORT);
        assert_eq!(world.answer(request), Reply::Write(Err(WriteError::TimedOut { wanted: 2 })));
        assert_eq!(world.answer(leave), Reply::Leave(Ok(())), "the leave itself is acknowledged");
    }
}

/// n2 already has the arguments that it is asked to write, but n3 does not.
#[test]
fn replacing_equal_arguments_waits_for_all_members_that_are_up() {
    for mut world in clusters(3, 3) {
        let (child, _) = place(&mut world, cart());
        let args = Blob::from("7");
        let replace = Command::ReplaceArgs { scope: scope(), child, kind: "counter".into(), args };
        world.set_bulk_lag(N1, N3, secs(1));
        world.set_bulk_lag(N2, N3, secs(1));
        let began = world.now();
        world.request(N1, replace.clone());
        world.run_for(millis(20));

        let request = world.request(N2, replace);
        assert_matches!(world.answer(request), Reply::Write(Ok(_)));
        assert!(secs(1) <= world.now().since(began), "n3 cannot have the arguments yet");
    }
}
