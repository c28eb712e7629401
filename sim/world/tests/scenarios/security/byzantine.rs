//! Byzantine messages (threats C-2, C-6, C-9, C-11, C-18, M-5, M-7).

use ordu_world::Byzantine;

use crate::*;

/// Returns how many messages of `peer` were refused, by the events of `host`.
fn refusals_of(world: &World, host: Host, peer: Host) -> usize {
    let is_refusal = |event: &&Event| {
        matches!(event, Event::Refused { peer: of, .. } | Event::Incompatible { peer: of, .. }
            if *of == peer.id())
    };
    events_of(world, host).filter(is_refusal).count()
}

/// n1 sends every Byzantine message to n2, three times. No name, child or member is lost. n2
/// reports the refusals, and n3 is not affected.
#[test]
fn byzantine_messages_are_refused_and_harmless() {
    for mut world in clusters(20, 3) {
        let child = world.start_child(N3, cart()).unwrap().child;
        let process = spawn_named(&mut world, N2, "alias");
        world.run_until_converged(CONVERGENCE);
        let starts = world.runs().len();

        for byzantine in Byzantine::ALL.repeat(3) {
            world.byzantine(N1, N2, byzantine);
            world.run_for(millis(300));
        }
        settle(&mut world);

        assert!(refusals_of(&world, N2, N1) >= 3, "n2 reported too few refusals");
        assert_eq!(refusals_of(&world, N3, N1), 0, "n3 refused a message of n1");
        assert_eq!(world.runs().len(), starts, "a child restarted");
        assert_holder(&world, "alias", Some(&process));
        assert_eq!(world.running_child(child).len(), 1);
    }
}

#[test]
fn detectable_byzantine_messages_are_reported() {
    for byzantine in Byzantine::ALL {
        let mut world = World::new(7, 3);
        world.run_until_converged(CONVERGENCE);
        world.byzantine(N1, N2, byzantine);
        world.run_for(secs(1));
        let is_seen = match byzantine {
            Byzantine::ImpossibleIncarnation
            | Byzantine::ReceiverJournal
            | Byzantine::BackwardDelta
            | Byzantine::AheadOfReceiver
            | Byzantine::FloorAboveHead
            | Byzantine::Rule => true,
            // A node skips journal entries that it has. It accepts a relayed heartbeat only as far
            // as messages of its origin confirm it.
            Byzantine::RewrittenJournal
            | Byzantine::UnwrittenVersions
            | Byzantine::HeartbeatRow
            | Byzantine::HeartbeatAhead => false,
        };
        assert_eq!(refusals_of(&world, N2, N1) > 0, is_seen, "{byzantine:?}");
        settle(&mut world);
    }
}
