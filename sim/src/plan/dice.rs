//! Random choices that all kinds of plans make.

use ordu_core::internal::Random;

use crate::base::host::Host;

/// Returns a random number within `range`, with the same probability for every order of magnitude.
pub fn log_uniform(range: (u64, u64), random: &mut Random) -> u64 {
    let (least, most) = range;
    assert!(0 < least && least <= most, "invalid range");
    let doublings = most.div_ceil(least).ilog2() + 1;
    let floor = least << random.below(u64::from(doublings));
    (floor + random.below(floor)).min(most)
}

/// Returns a number from `-most` to `most`.
pub fn around_zero(most: i32, random: &mut Random) -> i32 {
    random.below(2 * u64::from(most.unsigned_abs()) + 1) as i32 - most
}

/// Returns one of the first `hosts` machines.
pub fn host_below(hosts: u16, random: &mut Random) -> Host {
    Host::new(1 + u16::try_from(random.below(u64::from(hosts))).expect("value in range"))
}

/// Returns one of `items`, which must not be empty.
pub fn one_of<T: Clone>(items: &[T], random: &mut Random) -> T {
    items[random.below(items.len() as u64) as usize].clone()
}

/// Returns `count` of `hosts` machines, in ascending order.
pub fn some_hosts(count: u16, hosts: u16, random: &mut Random) -> Vec<Host> {
    let mut chosen: Vec<Host> = (1..=hosts).map(Host::new).collect();
    while chosen.len() > usize::from(count) {
        chosen.remove(random.below(chosen.len() as u64) as usize);
    }
    chosen
}
