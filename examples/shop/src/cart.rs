//! The cart. Each call is a transaction: its reply and its publication leave after the commit.

use std::collections::BTreeMap;
use std::time::Duration;

use ordu::Turn;
use serde::{Deserialize, Serialize};

/// How long a cart lasts after its last change.
const EXPIRY: Duration = Duration::from_secs(30 * 60);

/// The quantity of each article.
pub(crate) type Items = BTreeMap<String, u64>;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Cart {
    items: Items,
}

#[ordu::entity(kind = "cart")]
impl Cart {
    /// Returns only the new quantity, because the cart stores a reply for each idempotency key.
    pub(crate) async fn add(&mut self, article: String, cx: &mut Turn<Self>) -> u64 {
        let quantity = self.items.entry(article).or_default();
        *quantity += 1;
        cx.set_timer("expiry", EXPIRY, cx.handle().expire());
        announce(cx).await;
        *quantity
    }

    pub(crate) fn items(&self) -> Items {
        self.items.clone()
    }

    async fn expire(&mut self, cx: &mut Turn<Self>) {
        cx.delete();
        announce(cx).await;
    }

    /// Lets the console show the cart.
    #[ordu(inspect)]
    fn inspect(&self) -> Option<String> {
        serde_json::to_string(self).ok()
    }
}

/// Tells the subscribers on all nodes that the cart has changed.
async fn announce(cx: &Turn<Cart>) {
    if let Err(error) = cx.node().groups("default").publish(cx.key(), &()).await {
        cx.fail(error.to_string());
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{sleep, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn cart_expires_after_its_last_change() {
        let cart = ordu::test::entity::<Cart>(()).await;
        for quantity in 1..=3 {
            assert_eq!(cart.add("tea".into()).await, Ok(quantity));
            sleep(EXPIRY * 2 / 3).await;
        }
        let mut changes =
            cart.as_handle().node().groups("default").subscribe("test").await.unwrap();
        assert_eq!(timeout(EXPIRY / 2, changes.next()).await, Ok(Some(Ok(()))));
        assert_eq!(cart.items().await, Ok(Items::new()));
    }
}
