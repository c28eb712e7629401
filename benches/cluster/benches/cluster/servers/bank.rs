//! The accounts of a node, which send messages and start jobs. A route has the name of its method.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Path, State};
use axum::routing::post;
use futures_util::future::try_join_all;
use ordu::groups::Subscription;
use ordu::{EntityError, Job, JobOutcome, JobResult, Node, Turn};
use ordu_launcher::Caller;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, watch};

use super::{Answer, TIMEOUT, failure};
use crate::entities::service::{BankRequest, Progress};

/// What the accounts of one node share.
#[derive(Clone)]
pub(super) struct Branch {
    name: String,
    /// While it is closed, held deposits and jobs wait on this node.
    is_open: watch::Sender<bool>,
}

impl Branch {
    pub(super) fn new(name: &str) -> Self {
        Self { name: name.to_owned(), is_open: watch::Sender::new(true) }
    }

    async fn wait_until_open(&self) {
        self.is_open.subscribe().wait_for(|is_open| *is_open).await.unwrap();
    }
}

#[derive(Default, Deserialize, Serialize)]
pub(super) struct Account {
    balance: i64,
    jobs: u64,
}

#[ordu::entity(kind = "account", env = Branch)]
impl Account {
    pub(super) fn deposit(&mut self) {
        self.balance += 1;
    }

    fn transfer(&mut self, to: usize, cx: &mut Turn<Self>) {
        self.balance -= 1;
        cx.send(cx.entity::<Self>(to.to_string()).deposit());
    }

    pub(super) fn pay(&mut self, to: usize, memo: String, cx: &mut Turn<Self>) {
        self.balance -= 1;
        cx.send(cx.entity::<Self>(to.to_string()).receive(memo));
    }

    fn receive(&mut self, _memo: String) {
        self.balance += 1;
    }

    fn transfer_with_receipt(&mut self, to: usize, group: String, cx: &mut Turn<Self>) {
        self.balance -= 1;
        cx.send(cx.entity::<Self>(to.to_string()).deposit_with_receipt(group));
    }

    /// The receipt leaves after the commit, as the reply to a call does.
    async fn deposit_with_receipt(&mut self, group: String, cx: &mut Turn<Self>) {
        self.balance += 1;
        cx.node().groups().publish_at_most_once(group, &()).await.unwrap();
    }

    fn send_to_all(&mut self, accounts: usize, cx: &mut Turn<Self>) {
        for to in 0..accounts {
            self.transfer(to, cx);
        }
    }

    fn send_held(&mut self, to: usize, count: usize, cx: &mut Turn<Self>) {
        for _ in 0..count {
            self.balance -= 1;
            cx.send(cx.entity::<Self>(to.to_string()).deposit_held());
        }
    }

    async fn deposit_held(&mut self, cx: &mut Turn<Self>) {
        cx.env().wait_until_open().await;
        self.balance += 1;
    }

    fn start_job(&mut self, cx: &mut Turn<Self>) {
        self.jobs += 1;
        cx.start_job(&self.jobs.to_string(), cx.handle().earn(), cx.handle().earned());
    }

    #[ordu(job)]
    async fn earn(job: &Job<Self>) -> JobResult<()> {
        job.env().wait_until_open().await;
        Ok(())
    }

    #[ordu(reply)]
    fn earned(&mut self, outcome: JobOutcome<()>) {
        self.balance += i64::from(outcome == JobOutcome::Done(()));
    }

    fn balance(&self) -> i64 {
        self.balance
    }

    fn owner(&self, cx: &Turn<Self>) -> String {
        cx.env().name.clone()
    }
}

/// Answers the requests about accounts.
pub(super) struct Bank {
    node: Node,
    branch: Branch,
    /// The first transfer with a receipt subscribes.
    receipts: Mutex<Option<Subscription<()>>>,
}

impl Bank {
    pub(super) fn new(node: &Node, branch: Branch) -> Arc<Self> {
        Arc::new(Self { node: node.clone(), branch, receipts: Mutex::default() })
    }

    pub(super) fn router(self: &Arc<Self>) -> Router {
        Router::new()
            .route("/accounts/{key}/deposit", post(deposit))
            .route("/accounts/{key}/transfer/{to}", post(transfer))
            .route("/accounts/{key}/transfer-with-receipt/{to}", post(transfer_with_receipt))
            .route("/accounts/{key}/send-to-all/{accounts}", post(send_to_all))
            .route("/accounts/{key}/send-held/{to}/{count}", post(send_held))
            .route("/accounts/{key}/start-job", post(start_job))
            .route("/call-all/{accounts}", post(call_all))
            .with_state(Arc::clone(self))
    }

    pub(super) async fn answer(&self, request: BankRequest, caller: Caller) {
        match request {
            BankRequest::Progress => {
                let stats = self.node.stats().entities;
                caller.answer(Progress {
                    handled: stats.handled_messages as usize,
                    commits: stats.commit_latency.count() as usize,
                    held: self.branch.is_open.receiver_count(),
                });
            }
            BankRequest::SetOpen(is_open) => {
                self.branch.is_open.send_replace(is_open);
                caller.answer(());
            }
            BankRequest::Total { accounts } => {
                let balance = |key| self.account(key).balance().timeout(TIMEOUT).into_future();
                let balances = try_join_all((0..accounts).map(balance)).await.unwrap();
                caller.answer(balances.iter().sum::<i64>());
            }
            BankRequest::Owned { accounts } => {
                let owner = |key| self.account(key).owner().timeout(TIMEOUT).into_future();
                let owners = try_join_all((0..accounts).map(owner)).await.unwrap();
                let own = (0..accounts).filter(|key| owners[*key] == self.branch.name);
                caller.answer(Vec::from_iter(own));
            }
        }
    }

    fn account(&self, key: usize) -> AccountHandle {
        self.node.entity::<Account>(key.to_string())
    }
}

type Shared = State<Arc<Bank>>;

fn empty(result: Result<(), EntityError>) -> Answer {
    result.map(|()| String::new()).map_err(failure)
}

async fn deposit(bank: Shared, Path(key): Path<usize>) -> Answer {
    empty(bank.account(key).deposit().timeout(TIMEOUT).await)
}

async fn transfer(bank: Shared, Path((key, to)): Path<(usize, usize)>) -> Answer {
    empty(bank.account(key).transfer(to).timeout(TIMEOUT).await)
}

/// Answers when the deposit has committed.
async fn transfer_with_receipt(bank: Shared, Path((key, to)): Path<(usize, usize)>) -> Answer {
    let group = &bank.branch.name;
    let mut receipts = bank.receipts.lock().await;
    let receipts = match &mut *receipts {
        Some(receipts) => receipts,
        none => none.insert(bank.node.groups().subscribe(group.as_str()).await.unwrap()),
    };
    empty(bank.account(key).transfer_with_receipt(to, group.clone()).timeout(TIMEOUT).await)?;
    receipts.next().await.unwrap().unwrap();
    Ok(String::new())
}

async fn send_to_all(bank: Shared, Path((key, accounts)): Path<(usize, usize)>) -> Answer {
    empty(bank.account(key).send_to_all(accounts).timeout(TIMEOUT).await)
}

async fn send_held(bank: Shared, Path((key, to, count)): Path<(usize, usize, usize)>) -> Answer {
    empty(bank.account(key).send_held(to, count).timeout(TIMEOUT).await)
}

async fn start_job(bank: Shared, Path(key): Path<usize>) -> Answer {
    empty(bank.account(key).start_job().timeout(TIMEOUT).await)
}

async fn call_all(bank: Shared, Path(accounts): Path<usize>) -> Answer {
    let call = |key| bank.account(key).deposit().timeout(TIMEOUT).into_future();
    empty(try_join_all((0..accounts).map(call)).await.map(drop))
}
