//! The example of `docs/src/simulation.md` with a real process, on both transports.

use std::time::Duration;

use ordu::{ChildSpec, Context, Process, StartError, State};
use ordu_sim::shell::{Cluster, Log, Medium, Presence, simulate};
use ordu_sim::{Host, N1, N2, N3, seeds};

use crate::counter::CONVERGENCE_TIMEOUT;
use crate::items::Items;

const NAME: &str = "cart/7";

/// A cart as in a service. If `MERGES` is false, the winner of a conflict drops the orders of the
/// loser.
struct Cart<const MERGES: bool> {
    items: Items,
    _presence: Presence,
}

impl<const MERGES: bool> Process for Cart<MERGES> {
    const KIND: &'static str = "cart";
    type Args = ();
    type Message = u64;
    type Reply = Vec<u64>;

    async fn start((): (), context: &mut Context<Self>) -> Result<Self, StartError> {
        Ok(Self { items: Items::default(), _presence: Presence::new(NAME, context.process_id()) })
    }

    async fn handle(&mut self, order: u64, _: &mut Context<Self>) -> Vec<u64> {
        self.items.add(order);
        self.items.0.iter().copied().collect()
    }

    fn state(&mut self) -> State<'_> {
        State::with_merge(&mut self.items.0, |own, other| {
            if MERGES {
                own.extend(other);
            }
        })
    }
}

async fn boot_with_cart<const MERGES: bool>(log: &Log, medium: Medium) -> Cluster {
    let cluster = Cluster::boot(log, medium, 3, |_, builder| builder.kind::<Cart<MERGES>>());
    cluster.wait_converged(CONVERGENCE_TIMEOUT).await;
    let spec = ChildSpec::new::<Cart<MERGES>>(&()).named(NAME);
    cluster.node(N1).supervisor("default").start_child(spec).await.expect("the name is free");
    cluster.wait_converged(CONVERGENCE_TIMEOUT).await;
    cluster
}

/// Sends an order from `host`. Returns the content of the cart, or `None` if the call failed.
async fn order<const MERGES: bool>(cluster: &Cluster, host: Host, order: u64) -> Option<Vec<u64>> {
    let registry = cluster.node(host).registry("default");
    let answer = registry.call::<Cart<MERGES>>(NAME, &order).await;
    cluster.note(format_args!("{host} orders {order}: {answer:?}"));
    answer.ok()
}

/// Sends orders from all machines during a split, and checks that none is lost.
async fn send_orders_during_split<const MERGES: bool>(log: Log, medium: Medium) {
    let mut cluster = boot_with_cart::<MERGES>(&log, medium).await;
    cluster.assert_at_most_one(NAME);
    let mut told = Vec::new();
    cluster.partition(&[N1, N2], &[N3]);
    for number in 0..30 {
        let host =
            Host::new(1 + u16::try_from(number % 3).expect("the host number fits into a u16"));
        if order::<MERGES>(&cluster, host, number).await.is_some() {
            told.push(number);
        }
        cluster.pass(Duration::from_millis(500)).await;
    }
    assert_eq!(cluster.running(NAME).len(), 2, "expected one cart on each side");
    cluster.heal();
    cluster.eventually_one(NAME, CONVERGENCE_TIMEOUT).await;
    cluster.wait_converged(CONVERGENCE_TIMEOUT).await;

    // Nodes see a member as alive before all of them have a session with it.
    let mut all = None;
    let answers = async || {
        all = order::<MERGES>(&cluster, N2, 1_000).await;
        all.is_some()
    };
    cluster.until("the cart to answer", CONVERGENCE_TIMEOUT, answers).await;
    let all = Items(all.expect("the cart has answered").into_iter().collect());
    if let Err(lost) = all.check_contains(told) {
        panic!("no order is lost: {lost}");
    }
}

#[test]
fn no_order_is_lost_during_split() {
    for medium in Medium::ALL {
        for seed in seeds(2) {
            simulate(seed, move |log| send_orders_during_split::<true>(log, medium));
        }
    }
}

#[test]
#[should_panic(expected = "no order is lost: order")]
fn lossy_merge_is_detected() {
    simulate(1, |log| send_orders_during_split::<false>(log, Medium::Tcp));
}

#[test]
fn cart_fails_over_without_running_twice() {
    for medium in Medium::ALL {
        simulate(1, async move |log| {
            let mut cluster = boot_with_cart::<true>(&log, medium).await;
            for _ in 0..3 {
                let [host] = cluster.running(NAME)[..] else { panic!("expected one running cart") };
                cluster.kill(host);
                cluster.eventually_running(NAME, CONVERGENCE_TIMEOUT).await;
                cluster.eventually_one(NAME, CONVERGENCE_TIMEOUT).await;
                cluster.restart(host);
                cluster.wait_converged(CONVERGENCE_TIMEOUT).await;
            }
            cluster.assert_at_most_one(NAME);
        });
    }
}

#[test]
#[should_panic(expected = "at_most_one(\"cart/7\")")]
fn split_breaks_at_most_one() {
    simulate(1, async |log| {
        let mut cluster = boot_with_cart::<true>(&log, Medium::Mem).await;
        cluster.partition(&[N1, N2], &[N3]);
        cluster.pass(Duration::from_secs(20)).await;
        cluster.assert_at_most_one(NAME);
    });
}

#[test]
#[should_panic(expected = "eventually_running(\"nothing\")")]
fn missing_child_breaks_eventually_running() {
    simulate(1, async |log| {
        let cluster = boot_with_cart::<true>(&log, Medium::Mem).await;
        cluster.eventually_running("nothing", Duration::from_secs(5)).await;
    });
}

#[test]
#[should_panic(expected = "eventually_one(\"cart/7\")")]
fn two_carts_break_eventually_one() {
    simulate(1, async |log| {
        let mut cluster = boot_with_cart::<true>(&log, Medium::Mem).await;
        cluster.partition(&[N1, N2], &[N3]);
        cluster.pass(Duration::from_secs(20)).await;
        cluster.eventually_one(NAME, Duration::from_secs(5)).await;
    });
}
