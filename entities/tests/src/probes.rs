//! An entity and a child that never fail, so that each error of a call comes from the cluster.

use serde::{Deserialize, Serialize};

#[derive(Default, Deserialize, Serialize)]
pub struct Tally(u64);

#[ordu::entity(kind = "tally")]
impl Tally {
    pub fn add(&mut self) {
        self.0 += 1;
    }
}

#[derive(Default, Deserialize, Serialize)]
pub struct Echo;

#[ordu::child(kind = "echo")]
impl Echo {
    pub fn ping(&self) {}
}
