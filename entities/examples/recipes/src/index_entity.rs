//! An index that lists the users of each city.
//!
//! Each user is an entity, which you can find only by its key. The index is a second kind of
//! entity, with the city as its key. A user sends a city a message whenever it joins or leaves.
//! These messages commit together with the change to the user, so no crash can make the index
//! wrong.
//!
//! The index lags behind the users, so for a moment, a user can be in two cities or in none. To
//! filter out stale entries, check each listed user's own `city`. To keep a value unique, such as
//! an email address, make each address an entity. Ask it with `cx.ask` to reserve itself, and
//! change the user only if that succeeds.
//!
//! ```sh
//! cargo run -p entity-recipes -- index-entity
//! ```
//!
//! ```text
//! oslo: ann, bob, cid
//! bob moves, and cid unregisters
//! oslo: ann
//! lima: bob
//! ```

use std::error::Error;
use std::ops::Bound;

use ordu::store::MemoryStore;
use ordu::{Log, Map, Node, Turn};
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
struct User {
    city: Option<String>,
}

#[ordu::entity(kind = "user")]
impl User {
    /// Messages from one user to one city keep their order. So if a user moves away and straight
    /// back, the second `add` cannot overtake the `remove`.
    fn move_to(&mut self, city: String, cx: &mut Turn<Self>) {
        self.leave_city(cx);
        cx.send(cx.entity::<City>(&city).add(cx.key().to_text()));
        self.city = Some(city);
    }

    /// The last message of a deleted user still arrives.
    fn unregister(&mut self, cx: &mut Turn<Self>) {
        self.leave_city(cx);
        cx.delete();
    }
}

impl User {
    fn leave_city(&mut self, cx: &mut Turn<Self>) {
        if let Some(city) = self.city.take() {
            cx.send(cx.entity::<City>(city).remove(cx.key().to_text()));
        }
    }
}

/// The index has one entity for each city.
#[derive(Default, Serialize, Deserialize)]
struct City {
    /// This is a map, so that a change does not rewrite the other entries.
    users: Map<String, ()>,
    /// The recent history of the user count, with one entry per change.
    sizes: Log<u64>,
}

#[ordu::entity(kind = "city")]
impl City {
    async fn add(&mut self, user: String) {
        self.users.insert(user, ()).await;
        self.record_size();
    }

    async fn remove(&mut self, user: String) {
        self.users.remove(&user).await;
        self.record_size();
    }

    fn sizes(&self) -> &Log<u64> {
        &self.sizes
    }

    /// Returns up to 100 users in order. For the next page, pass the last one as `after`.
    async fn page(&self, after: Option<String>) -> Vec<String> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let entries = self.users.range((start, Bound::Unbounded)).take(100).await;
        entries.into_iter().map(|(user, ())| user).collect()
    }
}

impl City {
    fn record_size(&mut self) {
        self.sizes.append(self.users.len());
        self.sizes.keep_last(100);
    }
}

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    let builder = Node::builder("a").store(MemoryStore::new());
    let node = builder.entity::<User>(()).entity::<City>(()).start().await?;
    for user in ["cid", "ann", "bob"] {
        node.entity::<User>(user).move_to("oslo".into()).await?;
    }
    // The index is updated a moment later, so wait until it has caught up.
    let oslo = node.entity::<City>("oslo");
    let mut sizes = oslo.sizes();
    sizes.wait_for(|size| *size == 3).await?;
    println!("oslo: {}", oslo.page(None).await?.join(", "));

    println!("bob moves, and cid unregisters");
    node.entity::<User>("bob").move_to("lima".into()).await?;
    node.entity::<User>("cid").unregister().await?;
    // The subscriber continues where its first wait stopped, so it cannot match an old count.
    sizes.wait_for(|size| *size == 1).await?;
    println!("oslo: {}", oslo.page(None).await?.join(", "));
    let lima = node.entity::<City>("lima");
    lima.sizes().wait_for(|size| *size == 1).await?;
    println!("lima: {}", lima.page(None).await?.join(", "));
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use futures_util::FutureExt;
    use std::time::Duration;

    use ordu_sim::{Client, Moment, Simulation, equal, eventually};

    use super::*;

    async fn change_user(client: Client) -> Result<(), Box<dyn Error>> {
        let user = client.node().entity::<User>(format!("user-{}", client.below(8)));
        match client.below(4) {
            0 => user.unregister().await?,
            number => user.move_to(format!("city-{number}")).await?,
        }
        Ok(())
    }

    fn index_agrees(moment: &Moment<'_>) -> Result<(), String> {
        let mut listed = BTreeSet::new();
        for (name, city) in moment.entities::<City>() {
            let users = city.page(None).now_or_never().unwrap();
            listed.extend(users.into_iter().map(|user| (user, name.clone())));
        }
        let users = moment.entities::<User>().into_iter();
        equal(listed, users.filter_map(|(name, user)| Some((name, user.city?))).collect())
    }

    /// To see this test catch a bug, remove `cx.send` from `move_to`, and let the client call `add`
    /// afterwards. A fault between the two calls leaves a user unlisted, and "the index agrees"
    /// fails.
    #[test]
    fn each_city_lists_exactly_its_users() {
        Simulation::new(3)
            .entity::<User>(|_| ())
            .entity::<City>(|_| ())
            .client(Duration::from_secs(1), change_user)
            .expect(eventually("the index agrees", index_agrees))
            .duration(Duration::from_secs(40))
            .seeds(16)
            .run();
    }
}
