//! An entity and a child. Replace them with your own processes.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

#[cfg(test)]
#[cfg(unix)]
mod partitions;

/// The items of one customer. As an entity, it never loses what it has answered.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Cart {
    items: Vec<u64>,
}

#[ordu::entity(kind = "cart")]
impl Cart {
    /// Returns the number of items in the cart.
    pub fn add(&mut self, item: u64) -> usize {
        self.items.push(item);
        self.items.len()
    }
}

/// The users that have seen a page. As a child, it runs on both sides of a split.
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

    /// Adds the viewers that the other side of a split has seen.
    #[ordu(merge)]
    fn merge_users(&mut self, other: Self) {
        self.users.extend(other.users);
    }
}
