//! The limits of the server, and the probes of a node that has failed.

use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use axum::body::Body;
use axum::http::Request;
use ordu_console::{AccessLevel, Console};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{pause, resume, sleep, timeout};
use tower_service::Service;

use crate::cluster::{TIMEOUT, builder, serve, started};
use crate::http::Http;

async fn wait_closed(mut socket: impl AsyncRead + Unpin) {
    let read = timeout(TIMEOUT, socket.read_to_end(&mut Vec::new())).await;
    drop(read.expect("the server closes the connection"));
}

#[tokio::test]
async fn probes_fail_while_the_state_machine_hangs() {
    let node = started(builder("a")).await;
    let (enter, entered) = oneshot::channel();
    let (_release, released) = mpsc::channel::<()>();
    let hang = move |_: &ordu_core::Node| enter.send(()).is_ok() && released.recv().is_ok();
    let hanging = node.clone();
    let runtime = Handle::current();
    thread::spawn(move || {
        runtime.block_on(ordu::internal::with_machine(&hanging.admin(), hang).into_future())
    });
    entered.await.unwrap();

    let cordons = node.admin().cordons().timeout(Duration::from_millis(1));
    assert_eq!(timeout(TIMEOUT, cordons).await, Ok(Err(ordu::error::QueryError::TimedOut)));

    pause();
    let mut router = Console::new(node).without_token(AccessLevel::Monitor).router().unwrap();
    for (path, status) in [("/healthz", 503), ("/readyz", 503), ("/metrics", 200)] {
        let request = Request::get(path).header("host", "localhost").body(Body::empty()).unwrap();
        assert_eq!(router.call(request).await.unwrap().status(), status, "{path}");
    }
}

#[tokio::test]
async fn probes_fail_after_a_crash() {
    let node = started(builder("a")).await;
    let http = serve(Console::new(node.clone())).await;
    node.abort().await;
    for path in ["healthz", "readyz"] {
        assert_eq!(http.get(path).await.error(), "503 unavailable", "{path}");
    }
}

#[tokio::test]
async fn idle_connections_give_way_until_the_server_stops() {
    let node = started(builder("a")).await;
    let server =
        Console::new(node).without_token(AccessLevel::Operator).serve("127.0.0.1:0").await.unwrap();
    let http = Http { url: server.url() };
    let address = server.local_addr();
    let (_, mut stream) = http.open("GET", "api/stream", &[], "").await;
    let mut idle = Vec::new();
    for _ in 0..130 {
        idle.push(TcpStream::connect(address).await.unwrap());
    }
    assert_eq!(http.get("healthz").await.status, 200);
    let oldest = timeout(Duration::from_secs(5), idle[0].read(&mut [0])).await;
    assert_eq!(oldest.expect("it is closed before its timeout").unwrap(), 0);

    // The older stream still shows new events.
    http.act(serde_json::json!({"action": "cordon", "node": "a"})).await;
    let mut seen = Vec::new();
    while !String::from_utf8_lossy(&seen).contains("cordoned") {
        assert_ne!(timeout(TIMEOUT, stream.read_buf(&mut seen)).await.unwrap().unwrap(), 0);
    }

    server.stop().await;
    TcpListener::bind(address).await.expect("the port is free");
    wait_closed(stream).await;
}

#[tokio::test]
async fn connection_without_a_request_is_closed() {
    let node = started(builder("a")).await;
    node.abort().await;
    let server = Console::new(node).serve("127.0.0.1:0").await.unwrap();
    let idle = TcpStream::connect(server.local_addr()).await.unwrap();
    // The server accepts connections in their order.
    Http { url: server.url() }.get("").await;
    pause();
    sleep(Duration::from_secs(11)).await;
    resume();
    wait_closed(idle).await;
}
