//! The two sizes of random plans.
//!
//! Most bugs need only a few nodes and a few faults, but the right ones. Many short plans try far
//! more combinations than a few long ones, and their failures are quicker to shrink and to read.
//! The long plans are for what builds up over time, and for what needs more members.

/// The size of a plan. Each pair is the range from which a plan draws its own value.
pub(super) struct Scale {
    /// How long the plan injects faults.
    pub(super) faults_ms: u64,
    /// The number of machines, of which a plan draws one.
    pub(super) hosts: &'static [u16],
    /// The mean time between two faults of one kind, or two operators' requests of one kind.
    pub(super) fault_gap_ms: (u64, u64),
    /// The mean time between two requests of users.
    pub(super) request_gap_ms: (u64, u64),
    /// The mean time between two bursts of requests for one named child.
    pub(super) burst_gap_ms: (u64, u64),
    /// The mean time between two changes of the voters.
    pub(super) voter_gap_ms: (u64, u64),
    /// The approximate number of children at a time.
    pub(super) population: (u64, u64),
}

pub(super) const SMALL: Scale = Scale {
    faults_ms: 40_000,
    hosts: &[3, 3, 4],
    fault_gap_ms: (3_000, 40_000),
    request_gap_ms: (100, 1_000),
    burst_gap_ms: (1_000, 10_000),
    voter_gap_ms: (1_000, 20_000),
    population: (2, 12),
};

pub(super) const LONG: Scale = Scale {
    faults_ms: 8 * 60 * 1_000,
    hosts: &[3, 4, 5, 6, 7],
    fault_gap_ms: (4_000, 250_000),
    request_gap_ms: (300, 5_000),
    burst_gap_ms: (2_000, 30_000),
    voter_gap_ms: (1_000, 100_000),
    population: (3, 50),
};
