use std::error::Error;
use std::ops::Bound;
use std::time::Duration;

use ordu::store::MemoryStore;
use ordu::{EntityError, Map, Node, Turn};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

#[derive(Default, Serialize, Deserialize)]
struct User {
    city: Option<String>,
}

#[ordu::entity(kind = "user")]
impl User {
    fn move_to(&mut self, city: String, cx: &mut Turn<Self>) {
        self.leave_city(cx);
        cx.send(cx.entity::<City>(&city).add(cx.key().to_text()));
        self.city = Some(city);
    }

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
    users: Map<String, ()>,
}

#[ordu::entity(kind = "city")]
impl City {
    async fn add(&mut self, user: String) {
        self.users.insert(user, ()).await;
    }

    async fn remove(&mut self, user: String) {
        self.users.remove(&user).await;
    }

    /// Returns up to 100 users in order. For the next page, pass the last one as `after`.
    async fn page(&self, after: Option<String>) -> Vec<String> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let entries = self.users.range((start, Bound::Unbounded)).take(100).await;
        entries.into_iter().map(|(user, ())| user).collect()
    }
}

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    let builder = Node::builder("a").store(MemoryStore::new());
    let node = builder.entity::<User>(()).entity::<City>(()).start().await?;
    for user in ["cid", "ann", "bob"] {
        node.entity::<User>(user).move_to("oslo".into()).await?;
    }
    print_city(&node, "oslo", 3).await?;

    println!("bob moves, and cid unregisters");
    node.entity::<User>("bob").move_to("lima".into()).await?;
    node.entity::<User>("cid").unregister().await?;
    print_city(&node, "oslo", 1).await?;
    print_city(&node, "lima", 1).await?;
    Ok(())
}

/// The index follows a moment later, so this waits until it has `count` users.
async fn print_city(node: &Node, city: &str, count: usize) -> Result<(), EntityError> {
    loop {
        let users = node.entity::<City>(city).page(None).await?;
        if users.len() == count {
            println!("{city}: {}", users.join(", "));
            return Ok(());
        }
        sleep(Duration::from_millis(10)).await;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use futures_util::FutureExt;
    use ordu_sim::kit::{Client, Moment, Simulation, equal, eventually};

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
