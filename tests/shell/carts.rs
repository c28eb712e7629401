//! The example of `docs/src/simulation.md` with a real process, on both transports.

use std::collections::BTreeSet;
use std::time::Duration;

use ordu::Context;
use ordu_sim::shell::{Cluster, Log, Medium, Presence, simulate};
use ordu_sim::{Host, N1, N2, N3, seeds};
use serde::{Deserialize, Serialize};

use crate::counter::CONVERGENCE_TIMEOUT;
use crate::items::Items;

const NAME: &str = "cart/7";

/// A cart as in a service. If `merges` is false, the winner of a conflict drops the orders of the
/// loser.
#[derive(Serialize, Deserialize)]
struct Cart {
    orders: BTreeSet<u64>,
    merges: bool,
    #[serde(skip)]
    presence: Option<Presence>,
}

#[ordu::process(kind = "cart")]
impl Cart {
    fn new(merges: bool) -> Self {
        Self { orders: BTreeSet::new(), merges, presence: None }
    }

    #[ordu(start)]
    fn start(&mut self, cx: &mut Context<Self>) {
        self.presence = Some(Presence::new(NAME, cx.process_id()));
    }

    fn add(&mut self, order: u64) -> Vec<u64> {
        self.orders.insert(order);
        self.orders.iter().copied().collect()
    }

    #[ordu(merge)]
    fn merge(&mut self, other: Self) {
        if self.merges {
            self.orders.extend(other.orders);
        }
    }
}

async fn boot_with_cart(log: &Log, medium: Medium, merges: bool) -> Cluster {
    let cluster = Cluster::boot(log, medium, 3, |_, builder| builder.kind::<Cart>(()));
    cluster.wait_converged(CONVERGENCE_TIMEOUT).await;
    cluster.node(N1).supervisor("default").ensure::<Cart>(NAME, merges).await.expect("it starts");
    cluster.wait_converged(CONVERGENCE_TIMEOUT).await;
    cluster
}

/// Sends an order from `host`. Returns the content of the cart, or `None` if the call failed.
async fn order(cluster: &Cluster, host: Host, order: u64) -> Option<Vec<u64>> {
    let cart = cluster.node(host).supervisor("default").get::<Cart>(NAME);
    let answer = cart.add(order).await;
    cluster.note(format_args!("{host} orders {order}: {answer:?}"));
    answer.ok()
}

/// Sends orders from all machines during a split, and checks that none is lost.
async fn send_orders_during_split(log: Log, medium: Medium, merges: bool) {
    let mut cluster = boot_with_cart(&log, medium, merges).await;
    cluster.assert_at_most_one(NAME);
    let mut told = Vec::new();
    cluster.partition(&[N1, N2], &[N3]);
    for number in 0..30 {
        let host =
            Host::new(1 + u16::try_from(number % 3).expect("the host number fits into a u16"));
        if order(&cluster, host, number).await.is_some() {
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
        all = order(&cluster, N2, 1_000).await;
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
            simulate(seed, move |log| send_orders_during_split(log, medium, true));
        }
    }
}

#[test]
#[should_panic(expected = "no order is lost: order")]
fn lossy_merge_is_detected() {
    simulate(1, |log| send_orders_during_split(log, Medium::Tcp, false));
}

#[test]
fn cart_fails_over_without_running_twice() {
    for medium in Medium::ALL {
        simulate(1, async move |log| {
            let mut cluster = boot_with_cart(&log, medium, true).await;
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
        let mut cluster = boot_with_cart(&log, Medium::Mem, true).await;
        cluster.partition(&[N1, N2], &[N3]);
        cluster.pass(Duration::from_secs(20)).await;
        cluster.assert_at_most_one(NAME);
    });
}

#[test]
#[should_panic(expected = "eventually_running(\"nothing\")")]
fn missing_child_breaks_eventually_running() {
    simulate(1, async |log| {
        let cluster = boot_with_cart(&log, Medium::Mem, true).await;
        cluster.eventually_running("nothing", Duration::from_secs(5)).await;
    });
}

#[test]
#[should_panic(expected = "eventually_one(\"cart/7\")")]
fn two_carts_break_eventually_one() {
    simulate(1, async |log| {
        let mut cluster = boot_with_cart(&log, Medium::Mem, true).await;
        cluster.partition(&[N1, N2], &[N3]);
        cluster.pass(Duration::from_secs(20)).await;
        cluster.eventually_one(NAME, Duration::from_secs(5)).await;
    });
}
