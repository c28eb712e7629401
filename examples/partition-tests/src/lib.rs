//! A shopping cart. Replace it with your own process.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

#[cfg(test)]
mod partitions;

/// The numbers of the orders of one customer.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Cart {
    orders: BTreeSet<u64>,
}

// The methods stay plain Rust, so the model of the process can call them too.
#[ordu::process(kind = "cart")]
impl Cart {
    /// Returns the number of orders in the cart.
    pub fn add(&mut self, order: u64) -> usize {
        self.orders.insert(order);
        self.orders.len()
    }

    /// Adds the orders that the other side of a split has received.
    #[ordu(merge)]
    fn merge_orders(&mut self, other: Self) {
        self.orders.extend(other.orders);
    }
}
