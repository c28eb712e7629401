//! The rows about messages and jobs. Each counts only when its last turn has committed.

use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use ordu_launcher::NodeProcess;
use serde::de::DeserializeOwned;
use tokio::time::sleep;
use tokio_postgres::{Client, NoTls};

use super::client::{Connection, LoneCaller, call_at_once, request};
use super::service::{Backend, BankRequest, NODES, Progress, Request, Service};
use crate::table::{Aim, Samples, Scale, TURNS, Unit, print_count, print_row};

const ACCOUNTS: usize = 1_000;

/// A turn of this row is short, so there are more of them.
const FAN_OUT_TURNS: usize = 15;

const BACKLOG: usize = 1_000_000;

/// Each sends its part of the backlog in one turn.
const BACKLOG_SENDERS: usize = 100;

const WAITING_JOBS: usize = 10_000;

/// So many messages, and so many jobs, run on a node when it is killed.
const INTERRUPTED: usize = 20;

/// The pause between two looks at the nodes is a fiftieth of the wait so far, within these limits.
const LOOK_PAUSE_MIN: Duration = Duration::from_millis(2);
const LOOK_PAUSE_MAX: Duration = Duration::from_millis(20);

/// Three nodes on which all accounts exist.
struct Bank {
    service: Service,
    scale: Scale,
    /// The sum that the balances must have. A deposit from outside and a job each add one.
    total: Cell<usize>,
}

impl Bank {
    async fn open(backend: &Backend, scale: Scale) -> Self {
        let service = Service::ordu(backend);
        let bank = Self { service, scale, total: Cell::new(0) };
        bank.call_all(&mut bank.connect(0).await).await;
        bank
    }

    async fn connect(&self, node: usize) -> Connection {
        Connection::open(&self.service.addresses()[node % NODES.len()]).await
    }

    fn add_to_total(&self, amount: usize) {
        self.total.set(self.total.get() + amount);
    }

    async fn call_all(&self, connection: &mut Connection) {
        connection.call(&request(&format!("POST /call-all/{ACCOUNTS}"), "")).await;
        self.add_to_total(ACCOUNTS);
    }

    /// Panics if a message or a job was lost, or has taken effect twice.
    async fn check_total(&self) {
        let request = BankRequest::Total { accounts: ACCOUNTS };
        assert_eq!(ask::<usize>(&self.service.nodes()[0], request).await, self.total.get());
    }

    async fn set_open(&self, is_open: bool) {
        for node in self.service.nodes() {
            ask::<()>(node, BankRequest::SetOpen(is_open)).await;
        }
    }

    async fn progress(&self) -> Progress {
        let mut sum = Progress::default();
        for node in self.service.nodes() {
            let Progress { handled, commits, held } = ask(node, BankRequest::Progress).await;
            sum.handled += handled;
            sum.commits += commits;
            sum.held += held;
        }
        sum
    }

    async fn wait_until(&self, mut holds: impl FnMut(Progress) -> bool) {
        let began = Instant::now();
        while !holds(self.progress().await) {
            sleep((began.elapsed() / 50).clamp(LOOK_PAUSE_MIN, LOOK_PAUSE_MAX)).await;
        }
    }

    /// Calls for a turn, and waits until each call has led to so many handled `messages`. Returns
    /// the number of calls, and their rate over all that time.
    async fn rate(&self, next: fn() -> String, messages: usize) -> (usize, f64) {
        static CALLS: AtomicUsize = AtomicUsize::new(0);
        let turn = self.scale.turn();
        let next = move |_, time| {
            (time < turn).then(next).inspect(|_| _ = CALLS.fetch_add(1, Ordering::Relaxed))
        };
        let before = self.progress().await.handled;
        let rate_of_calls = call_at_once(&self.service.addresses(), next).await;
        let answered = Instant::now();
        let calls = CALLS.swap(0, Ordering::Relaxed);
        self.wait_until(|now| before + calls * messages <= now.handled).await;
        (calls, calls as f64 / (calls as f64 / rate_of_calls + answered.elapsed().as_secs_f64()))
    }

    async fn write_rate(&self) -> f64 {
        let (calls, rate) = self.rate(|| post(any(), "deposit"), 0).await;
        self.add_to_total(calls);
        rate
    }
}

async fn ask<T: DeserializeOwned>(node: &NodeProcess, request: BankRequest) -> T {
    node.ask(&Request::Bank(request)).receive().await.expect("the node runs")
}

fn post(account: usize, route: &str) -> String {
    request(&format!("POST /accounts/{account}/{route}"), "")
}

fn any() -> usize {
    fastrand::usize(..ACCOUNTS)
}

pub(crate) async fn transfers(backend: &Backend, scale: Scale) {
    let bank = Bank::open(backend, scale).await;
    let mut caller = LoneCaller::new(&bank.service.addresses()).await;
    let transfer = || post(any(), &format!("transfer-with-receipt/{}", any()));
    caller.time_calls(NODES.len(), &transfer()).await;
    let mut transfers = Samples::default();
    let mut writes = Samples::default();
    for _ in 0..TURNS {
        transfers.push(caller.time(scale.turn() / 2, transfer).await);
        let before = caller.calls();
        writes.push(caller.time(scale.turn() / 2, || post(any(), "deposit")).await);
        bank.add_to_total(caller.calls() - before);
    }
    let row = format!("{backend}: lone transfer until its deposit commits, against a lone write");
    print_row(&row, Unit::Seconds, [&transfers, &writes], Aim::RatioAtMost(3.0));

    let mut spread = Samples::default();
    let mut to_one = Samples::default();
    let mut writes = Samples::default();
    for _ in 0..TURNS {
        spread.push(bank.rate(|| post(any(), &format!("transfer/{}", any())), 1).await.1);
        to_one.push(bank.rate(|| post(any(), "transfer/0"), 1).await.1);
        writes.push(bank.write_rate().await);
    }
    for (receivers, rates) in [("any", &spread), ("one", &to_one)] {
        let row =
            format!("{backend}: transfers to {receivers} of {ACCOUNTS} accounts, against writes");
        print_row(&row, Unit::PerSecond, [rates, &writes], Aim::RatioAtLeast(0.3));
    }
    bank.check_total().await;
}

pub(crate) async fn fan_out(backend: &Backend, scale: Scale) {
    let bank = Bank::open(backend, scale).await;
    let mut sends = Samples::default();
    let mut calls = Samples::default();
    for turn in 0..scale.count(FAN_OUT_TURNS) {
        let mut connection = bank.connect(turn).await;
        let began = Instant::now();
        connection.call(&post(any(), &format!("send-to-all/{ACCOUNTS}"))).await;
        bank.wait_until(|now| (turn + 1) * ACCOUNTS <= now.handled).await;
        sends.push(began.elapsed().as_secs_f64());

        let began = Instant::now();
        bank.call_all(&mut connection).await;
        calls.push(began.elapsed().as_secs_f64());
    }
    let row = format!("{backend}: one turn sends to {ACCOUNTS} entities, against concurrent calls");
    print_row(&row, Unit::Seconds, [&sends, &calls], Aim::RatioAtMost(3.0));
    bank.check_total().await;
}

pub(crate) async fn backlog(backend: &Backend, scale: Scale) {
    drain(backend, &backend.to_string(), scale).await;
}

pub(crate) async fn backlog_beside_transaction(backend: &Backend, scale: Scale) {
    let Backend::Postgres(server) = backend else { panic!("a transaction needs PostgreSQL") };
    let _transaction = open_transaction(&server.url()).await;
    drain(backend, "PostgreSQL beside an open transaction", scale).await;
}

/// Until the client is dropped, PostgreSQL can remove no dead row.
async fn open_transaction(url: &str) -> Client {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await.unwrap();
    tokio::spawn(connection);
    let begin = "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT txid_current()";
    client.batch_execute(begin).await.unwrap();
    client
}

async fn drain(backend: &Backend, title: &str, scale: Scale) {
    let bank = Bank::open(backend, scale).await;
    let from_each = scale.count(BACKLOG / BACKLOG_SENDERS);
    let count = from_each * BACKLOG_SENDERS;
    let mut caller = LoneCaller::new(&bank.service.addresses()).await;
    let mut memory = Vec::new();
    bank.set_open(false).await;
    for sender in 1..=BACKLOG_SENDERS {
        caller.call(&post(sender, &format!("send-held/0/{from_each}"))).await;
        memory.push(bank.service.memory());
    }

    bank.set_open(true).await;
    let mut rates = Vec::new();
    let mut handled = 0;
    for tenth in 1..=10 {
        let began = Instant::now();
        let before = handled;
        bank.wait_until(|now| {
            handled = now.handled;
            count * tenth / 10 <= handled
        })
        .await;
        rates.push((handled - before) as f64 / began.elapsed().as_secs_f64());
        memory.push(bank.service.memory());
    }
    let row = format!("{title}: the last tenth of a backlog of {count}, against the first");
    let rates = [rates[9], rates[0]].map(Samples::one);
    print_row(&row, Unit::PerSecond, rates.each_ref(), Aim::RatioAtLeast(0.5));
    let row = format!("{title}: the nodes' highest memory, against that with a tenth of it");
    let highest = memory.iter().copied().fold(0.0, f64::max);
    let memory = [highest, memory[BACKLOG_SENDERS / 10 - 1]].map(Samples::one);
    print_row(&row, Unit::Bytes, memory.each_ref(), Aim::Independent);
    bank.check_total().await;
}

pub(crate) async fn jobs(backend: &Backend, scale: Scale) {
    let bank = Bank::open(backend, scale).await;
    let mut jobs = Samples::default();
    let mut writes = Samples::default();
    for _ in 0..TURNS {
        let (count, rate) = bank.rate(|| post(any(), "start-job"), 1).await;
        bank.add_to_total(count);
        jobs.push(rate);
        writes.push(bank.write_rate().await);
    }
    let row = format!("{backend}: short jobs until their outcomes commit, against writes");
    print_row(&row, Unit::PerSecond, [&jobs, &writes], Aim::RatioAtLeast(0.25));

    let count = scale.count(WAITING_JOBS);
    let window = 10 * scale.turn();
    bank.set_open(false).await;
    let start = move |job, _| (job < count).then(|| post(job % ACCOUNTS, "start-job"));
    call_at_once(&bank.service.addresses(), start).await;
    let before = bank.progress().await;
    sleep(window).await;
    let after = bank.progress().await;
    let row =
        format!("{backend}: commits in {window:?} with {count} jobs, of which {} run", after.held);
    print_count(&row, after.commits - before.commits);
    bank.set_open(true).await;
    bank.wait_until(|now| before.handled + count <= now.handled).await;
    bank.add_to_total(count);
    bank.check_total().await;
}

pub(crate) async fn kills(backend: &Backend, scale: Scale) {
    let mut bank = Bank::open(backend, scale).await;
    let mut continued = Samples::default();
    let mut answered = Samples::default();
    for victim in 0..NODES.len() {
        let node = &bank.service.nodes()[victim];
        let mut owned: Vec<usize> = ask(node, BankRequest::Owned { accounts: ACCOUNTS }).await;
        let mut next_account = || owned.pop().expect("each node has its share of the accounts");
        ask::<()>(node, BankRequest::SetOpen(false)).await;
        let mut connection = bank.connect(victim + 1).await;
        for _ in 0..INTERRUPTED {
            let route = format!("send-held/{}/1", next_account());
            connection.call(&post(next_account(), &route)).await;
            connection.call(&post(next_account(), "start-job")).await;
        }
        bank.wait_until(|now| now.held == 2 * INTERRUPTED).await;
        let before = bank.progress().await.handled;
        let lost = ask::<Progress>(node, BankRequest::Progress).await.handled;

        let began = Instant::now();
        bank.service.kill_node(victim);
        let call = async {
            connection.call(&post(next_account(), "deposit")).await;
            answered.push(began.elapsed().as_secs_f64());
        };
        let work = async {
            bank.wait_until(|now| before - lost + 2 * INTERRUPTED <= now.handled).await;
            continued.push(began.elapsed().as_secs_f64());
        };
        tokio::join!(call, work);
        bank.add_to_total(INTERRUPTED + 1);
        bank.service.restart_node(victim);
    }
    let row = format!(
        "{backend}: from SIGKILL until {INTERRUPTED} messages and {INTERRUPTED} jobs of that node \
         have committed, against the first answered call"
    );
    print_row(&row, Unit::Seconds, [&continued, &answered], Aim::AlwaysWithin(1.0));
    bank.check_total().await;
}
