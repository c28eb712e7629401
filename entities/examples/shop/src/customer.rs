//! An index of the open orders of one customer. The orders keep it up to date by messages.

use ordu::Map;
use serde::{Deserialize, Serialize};

const MAX_LISTED: usize = 1_000;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Customer {
    open_orders: Map<String, ()>,
}

#[ordu::entity(kind = "customer")]
impl Customer {
    pub(crate) async fn opened(&mut self, order: String) {
        self.open_orders.insert(order, ()).await;
    }

    /// Never overtakes `opened`, because both come from the same order.
    pub(crate) async fn closed(&mut self, order: String) {
        self.open_orders.remove(&order).await;
    }

    pub(crate) async fn open_orders(&self) -> Vec<String> {
        let orders = self.open_orders.iter().take(MAX_LISTED).await;
        orders.into_iter().map(|(order, ())| order).collect()
    }
}

#[cfg(test)]
mod tests {
    use ordu::test::{SampleError, Samples};

    use super::*;

    #[test]
    fn stored_data_stays_readable() -> Result<(), SampleError> {
        Samples::of_entity("samples/customer.txt")
            .state(Customer { open_orders: Map::from_iter([("7".into(), ())]) })
            .entity_call(|customer| customer.opened("7".into()), &())
            .entity_call(|customer| customer.closed("7".into()), &())
            .check()
    }
}
