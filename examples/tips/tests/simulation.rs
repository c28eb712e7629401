//! Runs the service under random faults, with a mock of the payment API and three viewers.
#![cfg(target_os = "linux")]

use std::collections::BTreeSet;
use std::error::Error;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue};
use axum::{Router, routing::post};
use futures_util::{SinkExt, StreamExt};
use ordu_sim::{Outsider, Simulation};
use tips::{Jar, Payments};
use tokio::{net::TcpListener, time::timeout};

/// The idempotency keys that the provider has charged.
#[derive(Clone, Default, PartialEq)]
struct Charges(BTreeSet<HeaderValue>);

async fn provider(machine: Outsider) -> Result<(), Box<dyn Error>> {
    let charges = machine.fake::<Charges>();
    let charge = async move |headers: HeaderMap, tip: String| {
        let key = headers["idempotency-key"].clone();
        charges.apply(format!("charge {tip}"), |charges| charges.0.insert(key));
    };
    let app = Router::new().route("/charges", post(charge));
    Ok(axum::serve(TcpListener::bind("0.0.0.0:80").await?, app).await?)
}

async fn viewer(user: Outsider) -> Result<(), Box<dyn Error>> {
    let (mut socket, _) = tokio_tungstenite::connect_async("ws://tips.test:8080").await?;
    loop {
        socket.send(user.below(u64::MAX).to_string().into()).await?;
        let watch = async { while let Some(Ok(_)) = socket.next().await {} };
        if timeout(Duration::from_secs(3), watch).await.is_ok() {
            return Err("the connection has closed".into());
        }
    }
}

#[test]
fn each_tip_is_charged_once_and_all_viewers_see_the_total() {
    Simulation::new(3)
        .child::<Jar>(|_| Payments::new("http://payments.test"))
        .on_start(async |client| tips::serve(client.node().clone(), "0.0.0.0:8080").await)
        .server("payments.test", provider)
        .load_balancer("tips.test")
        .users(3, viewer)
        .run();
}
