//! Adds articles to the carts at a fixed rate, and checks the carts afterwards.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::interval;

use crate::fleet::{Balancer, Refused};
use crate::{Failure, Options};

/// The results of the requests. Each request adds another article.
#[derive(Default)]
pub(crate) struct Orders {
    /// The number of the next article.
    next: u64,
    /// The articles that the shop has confirmed since its start.
    pub(crate) confirmed: BTreeSet<u64>,
    /// The articles that the shop has reported as not added.
    pub(crate) refused: BTreeSet<u64>,
    /// The duration of each confirmed request, since these fields were last taken.
    pub(crate) latencies: Vec<Duration>,
    pub(crate) errors: Vec<String>,
}

#[derive(Clone)]
pub(crate) struct Customers {
    balancer: Arc<Balancer>,
    carts: u64,
    rate: u32,
    orders: Arc<Mutex<Orders>>,
}

/// A running stream of requests.
pub(crate) struct Load(oneshot::Sender<()>, JoinHandle<()>);

impl Load {
    /// Stops sending requests, and waits for the remaining responses.
    pub(crate) async fn stop(self) -> Result<(), Failure> {
        drop(self.0);
        Ok(self.1.await?)
    }
}

impl Customers {
    pub(crate) fn new(options: &Options, balancer: Arc<Balancer>) -> Self {
        Self { balancer, carts: options.carts, rate: options.rate, orders: Arc::default() }
    }

    pub(crate) fn orders(&self) -> MutexGuard<'_, Orders> {
        self.orders.lock().expect("the lock is not poisoned")
    }

    /// Adds the next article to its cart.
    pub(crate) async fn order(self) {
        let article = {
            let mut orders = self.orders();
            orders.next += 1;
            orders.next
        };
        // Each round over all carts begins with another process.
        let turn = (article + article / self.carts) as usize;
        let (began, request) =
            (Instant::now(), format!("POST /carts/{}/{article}", article % self.carts));
        let response = self.balancer.send(turn, &request).await;
        let mut orders = self.orders();
        match response {
            Ok(_) => {
                orders.confirmed.insert(article);
                orders.latencies.push(began.elapsed());
            }
            Err(error) => {
                orders.refused.extend(error.is::<Refused>().then_some(article));
                orders.errors.push(error.to_string());
            }
        }
    }

    pub(crate) fn start(&self) -> Load {
        let (customers, (stop, mut stopped)) = (self.clone(), oneshot::channel());
        let task = tokio::spawn(async move {
            let mut ticks = interval(Duration::from_secs(1) / customers.rate);
            let mut requests = JoinSet::new();
            loop {
                tokio::select! {
                    biased;
                    _ = &mut stopped => break,
                    Some(_) = requests.join_next() => (),
                    _ = ticks.tick() => drop(requests.spawn(customers.clone().order())),
                }
            }
            requests.join_all().await;
        });
        Load(stop, task)
    }

    /// Reads all carts. Returns how many confirmed articles are missing, and how many articles
    /// occur more than once. Fails if a cart contains a refused article.
    pub(crate) async fn audit(&self) -> Result<(usize, usize), Failure> {
        let (mut missing, mut found) = (self.orders().confirmed.clone(), Vec::new());
        for cart in 0..self.carts {
            let articles = self.balancer.send(cart as usize, &format!("GET /carts/{cart}")).await;
            for article in articles.map_err(|error| format!("cart {cart}: {error}"))?.lines() {
                found.push(article.parse::<u64>()?);
            }
        }
        let distinct = BTreeSet::from_iter(&found);
        if let Some(article) = self.orders().refused.iter().find(|one| distinct.contains(one)) {
            return Err(format!("article {article} was refused, but is in its cart").into());
        }
        missing.retain(|article| !distinct.contains(article));
        Ok((missing.len(), found.len() - distinct.len()))
    }
}
