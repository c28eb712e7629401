//! Moves money between two accounts, which may be on different nodes.
//!
//! Crashes and retries must never lose or duplicate money, and a refused transfer must be refunded.
//! The sender lowers its balance and sends a message in one commit. That message waits in the
//! store, and takes effect exactly once, as does its reply. A reader can see that the money has
//! left one account before it reaches the other.
//!
//! ```sh
//! cargo run -p entity-recipes -- transfer
//! ```
//!
//! ```text
//! request-1 sends 30 to bob: ann has 70, bob has 30
//! request-1 sends 30 to bob: ann has 70, bob has 30
//! request-2 sends 30 to eve: ann has 70, bob has 30
//! ```
//!
//! The second line is a retry, so it changes nothing. Eve has no account, so Ann gets the money
//! back.

use std::error::Error;

use ordu::store::MemoryStore;
use ordu::{Log, Node, Turn};
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
struct Account {
    is_open: bool,
    balance: u64,
    /// Money that has been sent, but not yet accepted or refused by its receiver.
    pending: u64,
    last_transfer: u64,
    /// The numbers of the transfers that were accepted or refused.
    settled: Log<u64>,
}

#[ordu::entity(kind = "account")]
impl Account {
    fn open(&mut self, balance: u64) {
        if !self.is_open {
            self.is_open = true;
            self.balance = balance;
        }
    }

    /// Returns the number of the transfer.
    fn transfer(&mut self, to: String, amount: u64, cx: &mut Turn<Self>) -> Result<u64, String> {
        // An account runs one method at a time, so two transfers cannot spend the same money.
        self.balance = self.balance.checked_sub(amount).ok_or("too little money")?;
        self.pending += amount;
        self.last_transfer += 1;
        let number = self.last_transfer;
        // This does not wait, so two accounts that pay each other cannot deadlock.
        cx.ask(cx.entity::<Self>(to).credit(amount), cx.handle().settle(number, amount));
        Ok(number)
    }

    /// An `Err` rolls the turn back, and reaches the sender as its reply.
    fn credit(&mut self, amount: u64) -> Result<(), String> {
        if !self.is_open {
            return Err("no such account".into());
        }
        (self.balance + self.pending).checked_add(amount).ok_or("too much money")?;
        self.balance += amount;
        Ok(())
    }

    #[ordu(reply)]
    fn settle(&mut self, number: u64, amount: u64, result: Result<(), String>) {
        self.pending -= amount;
        self.settled.append(number);
        if result.is_err() {
            self.balance += amount;
        }
    }

    fn settled(&self) -> &Log<u64> {
        &self.settled
    }

    fn balance(&self) -> u64 {
        self.balance
    }

    fn pending(&self) -> u64 {
        self.pending
    }
}

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    let node = Node::builder("a").store(MemoryStore::new()).entity::<Account>(()).start().await?;
    let ann = node.entity::<Account>("ann");
    let bob = node.entity::<Account>("bob");
    ann.open(100).await?;
    bob.open(0).await?;

    for (request, to) in [("request-1", "bob"), ("request-1", "bob"), ("request-2", "eve")] {
        // A caller that gets no reply retries with the same idempotency key, on any node.
        let number = ann.transfer(to.into(), 30).idempotency_key(request).await??;
        // `transfer` returns before the receiver has replied.
        ann.settled().wait_for(|settled| *settled == number).await?;
        print!("{request} sends 30 to {to}: ");
        println!("ann has {}, bob has {}", ann.balance().await?, bob.balance().await?);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ordu_sim::{Client, Simulation, equal, eventually};
    use tokio::time::sleep;

    use super::*;

    /// Eve never opens an account.
    const NAMES: [&str; 4] = ["ann", "bob", "cid", "eve"];

    async fn pay(client: Client) -> Result<(), Box<dyn Error>> {
        let from = client.node().entity::<Account>(NAMES[client.below(3) as usize]);
        let to = NAMES[client.below(4) as usize];
        let amount = 1 + client.below(60);
        from.open(100).await?;
        while from.transfer(to.into(), amount).idempotency_key(client.id()).await.is_err() {
            sleep(Duration::from_secs(5)).await;
        }
        Ok(())
    }

    /// To see this test catch a bug, remove `.idempotency_key(client.id())`. A client pays twice
    /// after a timeout, and the built-in check `exactly_once()` fails.
    #[test]
    fn money_is_neither_lost_nor_created() {
        Simulation::new(3)
            .entity::<Account>(|_| ())
            .client(Duration::from_secs(1), pay)
            .expect(eventually("the balances add up", |moment| {
                let paid_in = moment.sum(|account: &Account| 100 * u64::from(account.is_open));
                equal(moment.sum(Account::balance), paid_in)
            }))
            .expect(eventually("each transfer settles", |moment| {
                equal(moment.sum(Account::pending), 0)
            }))
            .duration(Duration::from_secs(40))
            .seeds(16)
            .run();
    }
}
