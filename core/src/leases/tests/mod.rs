//! Tests of the safety argument of leases: each of its conditions alone, and then all together.

mod holder;
mod model;
mod voter;

use alloc::vec::Vec;
use core::time::Duration;

use crate::leases::{ClaimSummary, LeaseHolder, LeaseOutput, Voter};
use crate::spec::Voters;
use crate::testing::network::{id, member};
use crate::types::limits::REFUSALS_MAX;
use crate::types::{ChildId, ChildKey, Scope, Time};
use crate::wire::message::{LeaseReply, LeaseRequest, Message, UngrantedClaim};

fn voters(count: usize) -> Voters {
    Voters::new((0..count).map(id))
}

fn key(number: u64) -> ChildKey {
    (Scope::named("default"), ChildId::from_bytes(u128::from(number).to_be_bytes()))
}

fn at(ms: u64) -> Time {
    Time::from_millis(ms)
}

fn just_before(time: Time) -> Time {
    time.saturating_sub(Duration::from_micros(1))
}
