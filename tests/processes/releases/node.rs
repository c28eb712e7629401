//! Three releases of a program, which is this test binary again.
//!
//! A node calls its carts all the time, and sends a [`Report`] of each call. It leaves when
//! its input ends. `.ci/long upgrade` also runs this program from an earlier commit, so keep its
//! name, its setup and its reports compatible.

use std::net::Ipv4Addr;
use std::process;
use std::time::Duration;

use futures_util::future::join_all;
use ordu::{CallError, Upgrade};
use ordu_launcher::{report, requests};
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;

use crate::harness::builder;

pub(super) const CARTS: u64 = 24;

/// The callers of one node. Each pauses between its calls.
const CALLERS: u64 = 4;
const PAUSE: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
pub(super) enum Release {
    /// Like `First`, with the previous release of Ordu.
    Previous,
    First,
    Extended,
    Breaking,
}

#[derive(Debug, Deserialize, Serialize)]
pub(super) enum Report {
    /// A call with this item begins.
    Adding(u64),
    /// The item, whether its cart has written the new field, and the node of the cart.
    Added(u64, bool, Option<String>),
    /// `host` is the node of the process, if the call has an unknown outcome.
    Failed { item: u64, host: Option<String>, error: String },
}

#[derive(Default, Deserialize, Serialize)]
enum Status {
    #[default]
    Open,
}

#[derive(Deserialize, Serialize)]
struct Item {
    id: u64,
}

#[derive(Default, Deserialize, Serialize)]
struct Cart {
    items: Vec<Item>,
    status: Status,
}

#[ordu::child(kind = "cart")]
impl Cart {
    fn add(&mut self, id: u64) -> bool {
        self.items.push(Item { id });
        false
    }

    fn ids(&self) -> Vec<u64> {
        self.items.iter().map(|item| item.id).collect()
    }
}

#[derive(Default, Deserialize, Serialize)]
enum ExtendedStatus {
    Cancelled,
    #[default]
    Open,
}

#[derive(Deserialize, Serialize)]
struct ExtendedItem {
    id: u64,
    code: Option<u64>,
}

/// Has one more field, variant and method, and no declaration.
#[derive(Default, Deserialize, Serialize)]
struct Extended {
    items: Vec<ExtendedItem>,
    status: ExtendedStatus,
}

#[ordu::child(kind = "cart")]
impl Extended {
    fn add(&mut self, id: u64) -> bool {
        self.items.push(ExtendedItem { id, code: Some(id) });
        true
    }

    fn ids(&self) -> Vec<u64> {
        self.items.iter().map(|item| item.id).collect()
    }

    fn codes(&self) -> Vec<(u64, Option<u64>)> {
        self.items.iter().map(|item| (item.id, item.code)).collect()
    }
}

#[derive(Default, Deserialize, Serialize)]
struct Breaking(Vec<u64>);

#[ordu::child(kind = "cart", version = 2)]
impl Breaking {
    fn add(&mut self, id: u64) -> bool {
        self.0.push(id);
        false
    }

    fn ids(&self) -> Vec<u64> {
        self.0.clone()
    }
}

impl Upgrade for Breaking {
    type Previous = Cart;

    fn upgrade(cart: Cart) -> Self {
        Self(cart.ids())
    }

    fn downgrade(&self) -> Option<Cart> {
        Some(Cart { items: self.0.iter().map(|&id| Item { id }).collect(), status: Status::Open })
    }
}

async fn add(cart: &CartHandle, item: u64) {
    report(&Report::Adding(item));
    report(&match cart.add(item).await {
        Ok(has_code) => Report::Added(
            item,
            has_code,
            cart.as_handle().process_id().map(|of| of.node().to_string()),
        ),
        Err(error) => {
            let host = if let CallError::Failed { process, .. } = &error {
                (!error.is_safe_to_retry()).then(|| process.node().to_string())
            } else {
                None
            };
            Report::Failed { item, host, error: error.to_string() }
        }
    });
}

/// Returns the items of all carts, each with its new field.
async fn items(carts: &[CartHandle], release: Release) -> Vec<(u64, Option<u64>)> {
    let mut all = Vec::new();
    for cart in carts {
        if release == Release::Extended {
            all.extend(cart.as_handle().node().handle::<Extended>(cart).codes().await.unwrap());
        } else {
            all.extend(cart.ids().await.unwrap().into_iter().map(|id| (id, None)));
        }
    }
    all
}

/// The entry point of a node. It does nothing when it runs as an ordinary test.
#[tokio::test]
async fn run_node() {
    let setup = ordu_launcher::setup::<(String, Release, u64, Vec<String>)>();
    let Some((name, release, first, seeds)) = setup else { return };
    let builder = builder(&name, &seeds).listen((Ipv4Addr::LOCALHOST, 0));
    let builder = match release {
        Release::Previous | Release::First => builder.child::<Cart>(()),
        Release::Extended => builder.child::<Extended>(()),
        Release::Breaking => builder.child::<Breaking>(()),
    };
    let node = builder.start().await.unwrap();
    node.wait_ready().await.unwrap();
    let ensure =
        async |cart| node.supervisor().ensure::<Cart>(format!("{cart}"), ()).await.unwrap();
    let carts = join_all((0..CARTS).map(ensure)).await;

    // Each request asks for the items.
    let runtime = Handle::current();
    let all = carts.clone();
    let address = node.local_addr();
    let input = tokio::task::spawn_blocking(move || {
        requests(address)
            .for_each(|((), caller)| caller.answer(runtime.block_on(items(&all, release))));
    });
    let caller = async |caller| {
        for item in
            (first + caller..).step_by(CALLERS as usize).take_while(|_| !input.is_finished())
        {
            add(&carts[(item % CARTS) as usize], item).await;
            tokio::time::sleep(PAUSE).await;
        }
    };
    join_all((0..CALLERS).map(caller)).await;
    for problem in node.health().await.problems {
        assert!(!["undecodable", "misread-data"].contains(&problem.code()), "{problem}");
    }
    node.leave().await.unwrap();
    process::exit(0);
}
