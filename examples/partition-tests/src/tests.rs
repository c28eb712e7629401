//! Checks of the merge and the encodings of the child.

use ordu::test::{BrokenLaw, SampleError, Samples, check_merge};
use proptest::collection::btree_set;
use proptest::strategy::Strategy;

use crate::Viewers;

#[test]
fn merge_keeps_its_laws() -> Result<(), BrokenLaw> {
    check_merge(btree_set(0..20_u64, 0..5).prop_map(|users| Viewers { users }))
}

#[test]
fn released_viewers_stay_readable() -> Result<(), SampleError> {
    Samples::new("samples/viewers.txt")
        .state(Viewers { users: [1, 2].into() })
        .call(|viewers| viewers.add(3), &3)
        .check()
}
