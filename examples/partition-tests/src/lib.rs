//! A child. Replace it with your own processes.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

#[cfg(all(test, madsim, unix))]
mod partitions;
#[cfg(test)]
mod tests;

/// The users that have seen a page. As a child, it runs on both sides of a partition.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Viewers {
    users: BTreeSet<u64>,
}

#[ordu::child(kind = "viewers")]
impl Viewers {
    /// Returns the number of viewers.
    pub fn add(&mut self, user: u64) -> usize {
        self.users.insert(user);
        self.users.len()
    }

    /// Adds the viewers that the other side of a partition has seen.
    #[ordu(merge)]
    fn merge_users(&mut self, other: Self) {
        self.users.extend(other.users);
    }
}
