//! What probes, metrics and the console read.

use std::hint::black_box;
use std::time::Instant;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::Request;
use futures_util::StreamExt as _;
use ordu::Node;
use ordu_console::{AccessLevel, Console};
use tower_service::Service as _;

use crate::paths::{Cell, cluster, mean_seconds, populate};
use crate::table::{Aim, Unit, print_row, take_turns};

struct Site {
    children: usize,
    node: Node,
    console: Router,
}

impl Site {
    async fn start(children: usize) -> Self {
        let [node] = cluster().await;
        drop(populate(&node, children, 0).await);
        let console = Console::new(node.clone()).without_token(AccessLevel::Monitor);
        let site = Self { children, node, console: console.router().unwrap() };
        site.get("/api/overview").await;
        site
    }

    async fn get(&self, path: &str) {
        let request = Request::get(path).header("host", "localhost").body(Body::empty());
        let response = self.console.clone().call(request.unwrap()).await.unwrap();
        assert!(response.status().is_success(), "{path} fails with {}", response.status());
        to_bytes(response.into_body(), usize::MAX).await.unwrap();
    }

    /// Follows the stream of updates from now on, as an open page does.
    async fn open_page(&self) {
        let request = Request::get("/api/stream").header("host", "localhost").body(Body::empty());
        let response = self.console.clone().call(request.unwrap()).await.unwrap();
        tokio::spawn(response.into_body().into_data_stream().for_each(async |_| ()));
    }

    /// Returns the mean time of an overview, with or without a new child before each one.
    async fn time_overview(&self, changes: bool) -> f64 {
        const TIMES: u32 = 20;
        let mut seconds = 0.0;
        for _ in 0..TIMES {
            if changes {
                self.node.supervisor().start::<Cell>(0).await.unwrap();
            }
            let began = Instant::now();
            self.get("/api/overview").await;
            seconds += began.elapsed().as_secs_f64();
        }
        seconds / f64::from(TIMES)
    }
}

pub(super) async fn run() {
    let sites = [Site::start(100_000).await, Site::start(1_000).await];
    print_rows(&sites, "").await;
    for site in &sites {
        site.open_page().await;
    }
    print_rows(&sites, "; a page is open").await;
}

async fn print_rows(sites: &[Site; 2], remark: &str) {
    let aim = Aim::RatioAtMost(3.0);
    let health = async |site: &Site| mean_seconds(async |_| drop(site.node.health().await)).await;
    let [large, small] = take_turns(sites, health).await;
    let row = format!("`health()` at 100000 children, against 1000{remark}");
    print_row(&row, Unit::Seconds, [&large, &small], aim);
    let metrics = async |site: &Site| mean_seconds(async |_| site.get("/metrics").await).await;
    let [large, small] = take_turns(sites, metrics).await;
    let row = format!("`/metrics` at 100000 children, against 1000{remark}");
    print_row(&row, Unit::Seconds, [&large, &small], aim);
    for site in sites {
        let count = site.children;
        let overview = async |changes: &bool| site.time_overview(*changes).await;
        let [own, floor] = take_turns(&[true, false], overview).await;
        let row =
            format!("`/api/overview` after a change among {count} children, against none{remark}");
        print_row(&row, Unit::Seconds, [&own, &floor], Aim::RatioAtMost(10.0));

        let supervisor = site.node.supervisor();
        let list = supervisor.children();
        let read = |is_ordu| black_box(if is_ordu { supervisor.children() } else { list.clone() });
        let turn = async |is_ordu: &bool| mean_seconds(async |_| drop(read(*is_ordu))).await;
        let [own, floor] = take_turns(&[true, false], turn).await;
        let row = format!("`children()` of {count}, against a clone of its result{remark}");
        print_row(&row, Unit::Seconds, [&own, &floor], Aim::None);
    }
}
