//! Clusters with members of different versions of this library.

use ordu_core::Input;
use ordu_core::crdt::Written;
use ordu_core::internal::message::Message;

use crate::simulator::altered::deceived_nodes;
use crate::*;

/// The key under which a member publishes its own description.
const MEMBER_KEY: &[u8] = &[0];

/// Makes the description of the third member unreadable, whichever path it takes.
fn spoil_description(input: &mut Input) {
    if let Input::Message { envelope, .. } = input
        && let Message::Delta(delta) = &mut envelope.message
        && *delta.member_id.node() == N3.id()
    {
        for entry in delta.entries.iter_mut().filter(|entry| entry.key.as_bytes() == MEMBER_KEY) {
            let Written::Value(value) = &mut entry.written else { continue };
            *value = Blob::from([&[250], &value.as_bytes()[1..]].concat());
        }
    }
}

/// A description from a later version is unreadable. The member still counts as present, runs no
/// children, and does not delay placement.
#[test]
fn unreadable_member_does_not_delay_placement() {
    for seed in seeds(10) {
        let builder = World::builder(seed, 3).machines(deceived_nodes(spoil_description));
        let mut world = builder.unsupported(N3, "counter").build();
        world.run_for(CONVERGENCE);
        for host in [N1, N2] {
            let third = &world.members(host)[&N3.id()];
            assert_eq!((third.address.as_ref(), third.kinds.len()), (None, 0));
        }
        let children = start_children(&mut world, "counter", 8);
        assert_eq!(world.load(N1) + world.load(N2), 8);

        // Failover ignores the unreadable member too.
        lose(&mut world, N2);
        assert_eq!(homes(&world, &children), [N1].into());
    }
}
