//! The rows about a realistic turn. A call counts once its message has been delivered too.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::client::{CONNECTIONS, Connection, LoneCaller, call_at_once, request};
use super::service::{Backend, Service};
use crate::table::{Aim, Scale, Unit, print_row, take_turns};

const ORDERS: usize = 5_000;

fn change(path: &str, order: usize) -> String {
    let key = format!("idempotency-key: {:032x}\r\n", fastrand::u128(..));
    request(&format!("POST /{path}/{order}"), &key)
}

async fn delivered(service: &Service) -> usize {
    let mut sum = 0;
    for address in service.addresses() {
        let count = Connection::open(&address).await.call(&request("GET /delivered", "")).await;
        sum += count.parse::<usize>().unwrap();
    }
    sum
}

/// Changes the orders that `next` names. Returns the calls a second, until the last delivery.
async fn rate(
    service: &Service,
    path: &'static str,
    next: impl Fn(usize, Duration) -> Option<usize> + Copy + Send + 'static,
) -> f64 {
    static CALLS: AtomicUsize = AtomicUsize::new(0);
    let next = move |number, time| {
        let order = next(number, time).inspect(|_| _ = CALLS.fetch_add(1, Ordering::Relaxed));
        order.map(|order| change(path, order))
    };
    let before = delivered(service).await;
    let rate_of_calls = call_at_once(&service.addresses(), next).await;
    let answered = Instant::now();
    let calls = CALLS.swap(0, Ordering::Relaxed);
    while delivered(service).await < before + calls {
        sleep(Duration::from_millis(5)).await;
    }
    calls as f64 / (calls as f64 / rate_of_calls + answered.elapsed().as_secs_f64())
}

pub(crate) async fn against_sql(backend: &Backend, scale: Scale) {
    let sides = [Service::ordu(backend), Service::sql(backend)];
    let orders = scale.count(ORDERS);
    for side in &sides {
        rate(side, "orders", move |order, _| (order < orders).then_some(order)).await;
    }
    let turn = 2 * scale.turn();
    for (keys, what) in [(orders, "random orders"), (1, "one order")] {
        let next = move |_, time| (time < turn).then(|| fastrand::usize(..keys));
        let rates = take_turns(&sides, async |side| rate(side, "orders", next).await).await;
        let row = format!("{backend}: turns of {what}, {CONNECTIONS} connections, against SQL");
        print_row(&row, Unit::PerSecond, rates.each_ref(), Aim::None);
    }
    let times = take_turns(&sides, async |side| {
        let mut caller = LoneCaller::new(&side.addresses()).await;
        caller.time(scale.turn(), || change("orders", fastrand::usize(..orders))).await
    });
    let row = format!("{backend}: lone turn until its reply, against the same");
    print_row(&row, Unit::Seconds, times.await.each_ref(), Aim::None);
}

/// With few orders, each history is full, so a turn also deletes the oldest entry.
pub(crate) async fn with_history(backend: &Backend, scale: Scale) {
    const FEW: usize = 50;
    let service = Service::ordu(backend);
    let paths = ["recorded-orders", "orders"];
    let orders = scale.count(ORDERS);
    for path in paths {
        rate(&service, path, move |order, _| (order < orders).then_some(order)).await;
        rate(&service, path, |number, _| (number < 100 * FEW).then_some(number % FEW)).await;
    }
    let turn = 2 * scale.turn();
    for keys in [orders, FEW] {
        let next = move |_, time| (time < turn).then(|| fastrand::usize(..keys));
        let rates = take_turns(&paths, async |path| rate(&service, path, next).await).await;
        let row = format!("{backend}: turns of {keys} orders with a history, against none");
        print_row(&row, Unit::PerSecond, rates.each_ref(), Aim::RatioAtLeast(0.75));
    }
}
