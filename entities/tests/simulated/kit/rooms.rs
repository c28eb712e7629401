//! Entities with maps and logs, and their followers.

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::FutureExt;
use madsim::time::timeout;
use ordu::{Log, Map, Position, SubscribeError};
use ordu_sim::Class;
use ordu_sim::{Client, Simulation, always};
use serde::{Deserialize, Serialize};

use crate::kit::{SECOND, assert_fails};

/// How many messages one call of [`Room::fill`] adds.
const BATCH: u64 = 2_500;

#[derive(Default, Serialize, Deserialize)]
struct Room {
    messages: Log<Message>,
}

#[derive(Serialize, Deserialize)]
struct Message {
    id: u64,
}

#[ordu::entity(kind = "room")]
impl Room {
    fn post(&mut self, id: u64) -> Position {
        self.messages.append(Message { id })
    }

    /// Adds a batch, unless the room has `count` messages. Returns their number.
    fn fill(&mut self, count: u64) -> u64 {
        let first = self.messages.len();
        self.messages.extend((first..count.min(first + BATCH)).map(|id| Message { id }));
        self.messages.len()
    }

    fn messages(&self) -> &Log<Message> {
        &self.messages
    }
}

/// The next release adds a field to the messages, and a map.
#[derive(Default, Serialize, Deserialize)]
struct NewRoom {
    messages: Log<NewMessage>,
    #[serde(default)]
    posts: Map<u64, u64>,
}

#[derive(Serialize, Deserialize)]
struct NewMessage {
    id: u64,
    #[serde(default)]
    author: u64,
}

#[ordu::entity(kind = "room")]
impl NewRoom {
    async fn post(&mut self, id: u64) -> Position {
        let author = id % 5;
        let posts = self.posts.get(&author).await.unwrap_or(0);
        self.posts.insert(author, posts + 1).await;
        self.messages.append(NewMessage { id, author })
    }

    fn fill(&mut self, count: u64) -> u64 {
        let first = self.messages.len();
        let ids = first..count.min(first + BATCH);
        self.messages.extend(ids.map(|id| NewMessage { id, author: 0 }));
        self.messages.len()
    }

    fn messages(&self) -> &Log<NewMessage> {
        &self.messages
    }
}

/// What all followers together have seen, and the posts that were answered.
#[derive(Default)]
struct Outside {
    seen: Mutex<Vec<(Position, u64)>>,
    answered: Mutex<Vec<(Position, u64)>>,
}

/// Follows for a while, from a little before the last message that any follower has seen.
async fn follow(client: &Client, back: usize, quiet: Duration) -> Result<(), SubscribeError> {
    let outside = client.shared::<Outside>();
    let seen = || outside.seen.lock().expect("no client panics");
    let mut index = seen().len().saturating_sub(back);
    let after = index.checked_sub(1).map_or(Position::START, |last| seen()[last].0);
    let mut messages = client.node().entity::<Room>("1").messages().after(after);
    while let Ok(Some(next)) = timeout(quiet, messages.next()).await {
        let (position, Message { id }) = match next {
            Err(error @ SubscribeError::Call(_)) => return Err(error),
            next => next.unwrap_or_else(|error| panic!("a subscriber fails: {error}")),
        };
        let mut seen = seen();
        if index == seen.len() {
            seen.push((position, id));
        }
        assert_eq!(seen[index], (position, id), "two followers differ");
        index += 1;
    }
    Ok(())
}

async fn check_history(clients: Vec<Client>, count: u64) -> Result<(), Box<dyn Error>> {
    while clients[0].node().entity::<Room>("1").fill(count).await? < count {}
    follow(&clients[0], usize::MAX, 10 * SECOND).await?;
    let outside = clients[0].shared::<Outside>();
    let seen = outside.seen.lock().expect("no client panics");
    assert!(count <= seen.len() as u64);
    assert!(seen.iter().map(|(position, _)| position.number()).eq(1..=seen.len() as u64));
    assert_eq!(BTreeSet::from_iter(seen.iter().map(|(_, id)| id)).len(), seen.len());
    for post in &*outside.answered.lock().expect("no client panics") {
        assert_eq!(seen[post.0.number() as usize - 1], *post);
    }
    Ok(())
}

/// `.ci/long` runs it with a million messages.
#[test]
fn followers_see_each_message_once_through_faults_an_upgrade_and_a_rollback() {
    let count = std::env::var("ORDU_ROOM_MESSAGES").map_or(1_200, |text| text.parse().unwrap());
    let seeds = if count < 100_000 { 24 } else { 1 };
    let filler = async move |client: Client| {
        while client.node().entity::<Room>("1").fill(count).await? < count {}
        Ok(())
    };
    let poster = async |client: Client| {
        let id = u64::MAX - client.below(1 << 48);
        let position = client.node().entity::<Room>("1").post(id).await?;
        client.shared::<Outside>().answered.lock().expect("no client panics").push((position, id));
        Ok(())
    };
    let follower = async |client: Client| {
        let following = follow(&client, client.below(30) as usize, 20 * SECOND);
        Ok(timeout(15 * SECOND, following).await.unwrap_or(Ok(()))?)
    };
    Simulation::new(3)
        .entity::<Room>(|_| ())
        .client(20 * SECOND, filler)
        .client(SECOND / 2, poster)
        .client(5 * SECOND, follower)
        .next_release()
        .entity::<NewRoom>(|_| ())
        .finally(async move |clients| check_history(clients, count).await)
        .seeds(seeds)
        .run();
}

#[derive(Default, Serialize, Deserialize)]
struct Bank {
    accounts: Map<u64, i64>,
    #[serde(skip)]
    transfers: i64,
}

#[ordu::entity(kind = "bank")]
impl Bank {
    async fn transfer(&mut self, from: u64, to: u64) -> i64 {
        for (account, change) in [(from, -1), (to, 1)] {
            let balance = self.accounts.get(&account).await.unwrap_or(0);
            self.accounts.insert(account, balance + change).await;
        }
        self.accounts.get(&to).await.unwrap_or(0)
    }

    /// The amount depends on a field that the store lacks.
    async fn pay_interest(&mut self, to: u64) -> i64 {
        self.transfers += 1;
        self.accounts.insert(to, self.transfers).await.unwrap_or(0)
    }
}

#[test]
fn expectations_read_the_entries_of_a_map() {
    let balanced = always("the balances cancel out", |moment| {
        for bank in moment.entities::<Bank>().values() {
            let accounts = bank.accounts.iter().take(usize::MAX).now_or_never().unwrap();
            assert_eq!(accounts.len() as u64, bank.accounts.len());
            assert_eq!(accounts.iter().map(|(_, balance)| balance).sum::<i64>(), 0);
        }
        Ok(())
    });
    let simulation = Simulation::new(3).entity::<Bank>(|_| ()).client(SECOND / 2, async |client| {
        client.node().entity::<Bank>("1").transfer(client.below(4), client.below(4)).await?;
        Ok(())
    });
    simulation.expect(balanced).duration(20 * SECOND).seeds(8).run();
}

#[test]
fn entry_that_depends_on_a_lost_field_is_not_linearizable() {
    let simulation = Simulation::new(3).entity::<Bank>(|_| ()).client(SECOND / 2, async |client| {
        client.node().entity::<Bank>("1").pay_interest(1).await?;
        Ok(())
    });
    assert_fails(simulation.seeds(80), Class::Safety, "no sequential run");
}
