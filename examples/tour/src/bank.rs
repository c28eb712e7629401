//! The part of a node process that the feature `bank` adds: accounts as entities.

use std::time::Instant;

use futures_util::future::join_all;
use ordu::{Node, NodeBuilder, Turn};
use ordu_store_raft::Raft;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::protocol::{ACCOUNTS, Books, OPENING_BALANCE, RETRY_DELAY, ROUND_TIMEOUT, Setup};

/// An entity. A message that is lost or repeated changes the total of all balances.
#[derive(Clone, Serialize, Deserialize)]
struct Account {
    balance: i64,
    /// Shows a repeated transfer, which would keep the total.
    deposits: u64,
}

impl Default for Account {
    fn default() -> Self {
        Self { balance: OPENING_BALANCE, deposits: 0 }
    }
}

#[ordu::entity(kind = "tour/account")]
impl Account {
    fn transfer(&mut self, to: String, amount: i64, cx: &mut Turn<Self>) {
        self.balance -= amount;
        cx.send(cx.entity::<Self>(to).deposit(amount));
    }

    fn deposit(&mut self, amount: i64) {
        self.balance += amount;
        self.deposits += 1;
    }

    fn statement(&self) -> Self {
        self.clone()
    }
}

/// Adds the accounts and their store to a node.
pub(crate) fn describe(builder: NodeBuilder, setup: &Setup) -> NodeBuilder {
    let store = Raft::new(setup.data.join(setup.node.as_str())).replicas(["n1", "n2", "n3"]);
    builder.entity::<Account>(()).store(store)
}

/// Lets each account send money to another one.
pub(crate) async fn transfer_from_all(node: &Node, round: u64) {
    join_all((0..ACCOUNTS).map(|from| transfer(node, from, round))).await;
}

/// Repeats the call until it is answered. The key makes it take effect only once.
async fn transfer(node: &Node, from: u64, round: u64) {
    let account = node.entity::<Account>(from.to_string());
    let to = (from + 1 + round % (ACCOUNTS - 1)) % ACCOUNTS;
    let amount = 1 + (from % 10) as i64;
    let key = format!("{} {round}", node.id());
    while account.transfer(to.to_string(), amount).idempotency_key(&key).await.is_err() {
        sleep(RETRY_DELAY).await;
    }
}

/// Reads the accounts until so many `transfers` have arrived, or the time has passed.
pub(crate) async fn audit(node: &Node, transfers: u64) -> Books {
    let began = Instant::now();
    loop {
        let accounts = join_all((0..ACCOUNTS).map(|key| statement(node, key))).await;
        let arrived = accounts.iter().map(|account| account.deposits).sum();
        let total = accounts.iter().map(|account| account.balance).sum();
        if transfers <= arrived || ROUND_TIMEOUT < began.elapsed() {
            return Books { arrived, total };
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Reads the account `key` until it answers.
async fn statement(node: &Node, key: u64) -> Account {
    loop {
        match node.entity::<Account>(key.to_string()).statement().await {
            Ok(account) => return account,
            Err(_) => sleep(RETRY_DELAY).await,
        }
    }
}
