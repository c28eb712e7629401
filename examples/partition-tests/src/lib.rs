//! A shopping cart. Replace it with your own process.

use std::collections::BTreeSet;

use ordu::{Context, Process, StartError, State};

#[cfg(test)]
mod partitions;

/// The numbers of the orders of one customer.
#[derive(Debug, Default)]
pub struct Cart {
    orders: BTreeSet<u64>,
}

// The logic does not depend on Ordu, so the process and its model can share it.
impl Cart {
    /// Returns the number of orders in the cart.
    fn add(&mut self, order: u64) -> usize {
        self.orders.insert(order);
        self.orders.len()
    }

    /// Adds the orders that the other side of a split has received.
    fn merge_orders(orders: &mut BTreeSet<u64>, other: BTreeSet<u64>) {
        orders.extend(other);
    }
}

impl Process for Cart {
    const KIND: &'static str = "cart";
    type Args = ();
    type Message = u64;
    type Reply = usize;

    async fn start((): (), _: &mut Context<Self>) -> Result<Self, StartError> {
        Ok(Self::default())
    }

    async fn handle(&mut self, order: u64, _: &mut Context<Self>) -> usize {
        self.add(order)
    }

    fn state(&mut self) -> State<'_> {
        State::with_merge(&mut self.orders, Self::merge_orders)
    }
}
