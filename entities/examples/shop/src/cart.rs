//! The cart. Each call is a transaction: its reply and its change leave after the commit.

use std::collections::BTreeMap;
use std::time::Duration;

use ordu::{Log, Position, Turn};
use serde::{Deserialize, Serialize};

/// How long a cart lasts after its last change.
const EXPIRY: Duration = Duration::from_secs(30 * 60);

/// How many changes a browser can miss before it gets the whole cart again.
const CHANGES_KEPT: u64 = 100;

/// The quantity of each article.
pub(crate) type Items = BTreeMap<String, u64>;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Cart {
    items: Items,
    /// Each entry has the new quantities of the articles that have changed.
    #[serde(default)]
    changes: Log<Items>,
}

#[ordu::entity(kind = "cart")]
impl Cart {
    /// Returns only the new quantity, because the cart stores a reply for each idempotency key.
    pub(crate) fn add(&mut self, article: String, cx: &mut Turn<Self>) -> u64 {
        let quantity = self.items.entry(article.clone()).or_default();
        *quantity += 1;
        self.changes.append(Items::from([(article, *quantity)]));
        self.changes.keep_last(CHANGES_KEPT);
        cx.set_timer("expiry", EXPIRY, cx.handle().expire());
        *quantity
    }

    /// Also returns the position that all later changes follow.
    pub(crate) fn items(&self) -> (Items, Position) {
        (self.items.clone(), self.changes.end())
    }

    pub(crate) fn changes(&self) -> &Log<Items> {
        &self.changes
    }

    fn expire(&mut self, cx: &mut Turn<Self>) {
        cx.delete();
    }
}

#[cfg(test)]
mod tests {
    use ordu::test::{SampleError, Samples, advance};
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn cart_expires_after_its_last_change() {
        let cart = ordu::test::entity::<Cart>(()).await;
        for quantity in 1..=3 {
            assert_eq!(cart.add("tea".into()).await, Ok(quantity));
            advance(cart.as_handle().node(), EXPIRY * 2 / 3).await;
        }
        let (_, position) = cart.items().await.unwrap();
        let end = timeout(EXPIRY / 2, cart.changes().after(position).next()).await;
        assert_eq!(end, Ok(Some(Err(ordu::SubscribeError::Deleted))));
        assert_eq!(cart.items().await, Ok((Items::new(), Position::START)));
    }

    #[test]
    fn stored_data_stays_readable() -> Result<(), SampleError> {
        let items = Items::from([("tea".into(), 2)]);
        Samples::of_entity("samples/cart.txt")
            .state(Cart { changes: Log::from_iter([items.clone()]), items })
            .entity_call(|cart| cart.add("tea".into()), &2)
            .check()
    }
}
