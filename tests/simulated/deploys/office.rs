//! An application that is written as the guide teaches: `ensure` before each call, from outside and
//! from methods, with names, metadata, a group, one-way messages and timers.

use std::error::Error;
use std::time::Duration;

use madsim::time::sleep;
use ordu::error::{RequestError, StartChildError, WriteError};
use ordu::{CallError, Context, Node, NodeBuilder, StopReason, Supervisor};
use ordu_sim::Host;
use serde::{Deserialize, Serialize};

use super::diary::{self, Diary};
use super::record::with_record;
use crate::harness::{below, up_to};

pub(super) const SUPERVISOR: &str = "office";
const GROUP: &str = "news";
/// The number of children of each kind. Most nodes then run one of each.
const EACH: u64 = 6;

pub(super) type BoxError = Box<dyn Error + Send + Sync>;

pub(super) fn add_kinds(builder: NodeBuilder) -> NodeBuilder {
    builder.child::<Account>(()).child::<Clerk>(()).child::<Listener>(()).child::<Diary>(())
}

pub(super) fn supervisor(node: &Node) -> Supervisor {
    node.supervisor_named(SUPERVISOR).expect("each node declares it")
}

pub(super) fn any(kind: &str) -> String {
    format!("{kind}/{}", below(EACH))
}

pub(super) fn record_start<P>(cx: &Context<P>) {
    let host = Host::of(cx.node().id()).expect("it is a host");
    let child = cx.child_id().expect("it is a child");
    with_record(|record| record.handle_start(child, host, cx.start_reason()));
}

pub(super) fn record_stop<P>(reason: &StopReason, cx: &Context<P>) {
    with_record(|record| record.handle_stop(cx.child_id().expect("it is a child"), reason));
}

#[derive(Default, Deserialize, Serialize)]
struct Account {
    balance: u64,
}

#[ordu::child(kind = "account")]
impl Account {
    #[ordu(start)]
    fn start(&mut self, cx: &mut Context<Self>) {
        record_start(cx);
    }

    fn deposit(&mut self, amount: u64) -> u64 {
        self.balance += amount;
        self.balance
    }

    #[ordu(stop)]
    fn stop(&mut self, reason: StopReason, cx: &mut Context<Self>) {
        record_stop(&reason, cx);
    }
}

async fn deposit(node: &Node) -> Result<(), BoxError> {
    let name = any("account");
    supervisor(node).ensure::<Account>(&*name, ()).await?.deposit(1).await?;
    with_record(|record| *record.balances.entry(name).or_default() += 1);
    Ok(())
}

#[derive(Default, Deserialize, Serialize)]
struct Clerk {
    cases: u64,
}

#[ordu::child(kind = "clerk")]
impl Clerk {
    #[ordu(start)]
    fn start(&mut self, cx: &mut Context<Self>) {
        record_start(cx);
    }

    /// Takes a while, so that a leave often begins during the method.
    async fn work(&mut self, cx: &mut Context<Self>) {
        cx.sleep(up_to(150)).await;
        self.cases += 1;
        let case = format!("{}/case/{}", cx.name().expect("a clerk has a name"), self.cases);
        let result = handle_case(cx.node(), &cx.handle(), &case).await;
        with_record(|record| record.require(result.is_ok(), || format!("{case}: {result:?}")));
    }

    #[ordu(stop)]
    fn stop(&mut self, reason: StopReason, cx: &mut Context<Self>) {
        record_stop(&reason, cx);
    }
}

/// Makes one of the requests that a method can make.
async fn handle_case(node: &Node, clerk: &ClerkHandle, case: &str) -> Result<(), BoxError> {
    let registry = node.registry();
    match below(6) {
        0 => {
            let draft = supervisor(node).start::<Account>(()).await?;
            draft.deposit(1).await?;
            draft.as_handle().terminate().await?;
        }
        1 => {
            registry.register(case, clerk).await?;
            registry.lookup(case).ok_or("the clerk does not find its own name")?;
            registry.unregister(case, clerk).await?;
        }
        2 => drop(registry.put_meta("last case", case.to_owned()).await?),
        _ => deposit(node).await?,
    }
    Ok(())
}

#[derive(Default, Deserialize, Serialize)]
struct Listener;

#[ordu::child(kind = "listener")]
impl Listener {
    #[ordu(start)]
    async fn start(&mut self, cx: &mut Context<Self>) -> Result<(), WriteError> {
        record_start(cx);
        cx.node().groups().join(GROUP, cx.process_id()).await.map(drop)
    }

    #[ordu(receive)]
    fn hear(&mut self, value: usize, cx: &mut Context<Self>) {
        with_record(|record| record.handle_value(cx.name().unwrap().to_string(), value));
    }

    #[ordu(gap)]
    fn catch_up(&mut self, cx: &mut Context<Self>) {
        with_record(|record| record.handle_gap(cx.name().unwrap().to_string()));
    }

    #[ordu(stop)]
    fn stop(&mut self, reason: StopReason, cx: &mut Context<Self>) {
        record_stop(&reason, cx);
    }
}

async fn publish(node: &Node) -> Result<(), BoxError> {
    let value = with_record(|record| record.next_value());
    node.groups().publish_at_most_once(GROUP, &value).await?;
    with_record(|record| record.confirm_value(value));
    Ok(())
}

async fn ask_clerk(node: &Node) -> Result<(), BoxError> {
    Ok(supervisor(node).ensure::<Clerk>(any("clerk"), ()).await?.work().await?)
}

/// Creates all named children.
pub(super) async fn open(node: &Node) {
    let supervisor = supervisor(node);
    for number in 0..EACH {
        supervisor.ensure::<Account>(format!("account/{number}"), ()).keep_trying().await.unwrap();
        supervisor.ensure::<Clerk>(format!("clerk/{number}"), ()).await.unwrap();
        supervisor.ensure::<Listener>(format!("listener/{number}"), ()).await.unwrap();
        supervisor.ensure::<Diary>(format!("diary/{number}"), ()).await.unwrap();
    }
}

/// Starts the users of one node. As behind a load balancer, they come once the node is in service,
/// and stay until it refuses them.
pub(super) fn start_users(node: &Node, host: Host) {
    for user in [User::Customer, User::Visitor, User::Reporter, User::Writer] {
        let node = node.clone();
        madsim::task::spawn(async move {
            while !node.is_in_service() {
                sleep(Duration::from_millis(20)).await;
            }
            user.run(&node, host).await;
        });
    }
}

#[derive(Clone, Copy, Debug)]
enum User {
    Customer,
    Visitor,
    Reporter,
    Writer,
}

impl User {
    async fn run(self, node: &Node, host: Host) {
        let writer = with_record(|record| record.post.add_sender());
        loop {
            sleep(up_to(if matches!(self, Self::Reporter) { 200 } else { 600 })).await;
            if !with_record(|record| record.is_in_use()) {
                continue;
            }
            let open_call = OpenCall::new();
            let result = match self {
                Self::Customer => deposit(node).await,
                Self::Visitor => ask_clerk(node).await,
                Self::Reporter => publish(node).await,
                Self::Writer => diary::write(node, writer).await,
            };
            drop(open_call);
            let Err(error) = result else { continue };
            let may_refuse = !node.is_in_service() && with_record(|it| it.has_emptied(host));
            if may_refuse && is_refusal(&error) {
                return;
            }
            with_record(|record| {
                record.require(false, || format!("{self:?} on {host}: {error:?}"))
            });
        }
    }
}

/// Returns whether `error` says that the node has refused the request, which is safe to retry.
fn is_refusal(error: &BoxError) -> bool {
    let refusal = RequestError::NotReady;
    error.downcast_ref() == Some(&refusal)
        || error.downcast_ref() == Some(&CallError::from(refusal.clone()))
        || error.downcast_ref() == Some(&StartChildError::from(refusal))
}

/// Counts a call, until it has a result or its machine stops.
struct OpenCall;

impl OpenCall {
    fn new() -> Self {
        with_record(|record| record.open_calls += 1);
        Self
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        with_record(|record| record.open_calls -= 1);
    }
}

/// Checks that each account has exactly the deposits that it has confirmed.
pub(super) async fn check_accounts(node: &Node) {
    for (name, confirmed) in with_record(|record| record.balances.clone()) {
        let balance = supervisor(node).get::<Account>(&*name).deposit(0).await;
        assert_eq!(balance, Ok(confirmed), "the balance of {name}");
    }
}

/// Checks that a new child starts and answers.
pub(super) async fn check_start(node: &Node) {
    let account = supervisor(node).start::<Account>(()).await.expect("a child starts");
    assert_eq!(account.deposit(1).await, Ok(1));
    account.as_handle().terminate().await.expect("the child ends");
}
