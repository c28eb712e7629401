//! Several hosts, and the settings of the pool.

use std::convert::Infallible;
use std::future::ready;

use futures_util::StreamExt;
use futures_util::future::try_join_all;
use futures_util::stream::FuturesUnordered;
use ordu::store::Store;
use ordu_store_postgres::{Postgres, TestServer};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::{NO_FSYNC, TIMEOUT, Tally, assert_refused, eventually, node};

/// Leads to the server while it is polled. Otherwise it hangs, and keeps its connections open.
async fn forward(listener: &TcpListener, server: &TestServer) -> Infallible {
    let mut links = FuturesUnordered::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => links.push(async {
                let mut backend = TcpStream::connect(("127.0.0.1", server.port())).await?;
                copy_bidirectional(&mut accepted?.0, &mut backend).await
            }),
            Some(_) = links.next() => (),
        }
    }
}

#[tokio::test]
async fn hosts_that_hang_are_passed_over_at_the_start_and_in_a_failover() {
    let Some(primary) = TestServer::start(&[NO_FSYNC]) else { return };
    let standby = primary.start_standby();
    primary.make_synchronous();
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = |listener: &TcpListener| listener.local_addr().unwrap();
    let hosts = format!("{},127.0.0.1:{},{}", address(&silent), standby.port(), address(&proxy));
    let start = async {
        let node = node(Postgres::new(primary.url_at(&hosts))).start().await.unwrap();
        assert_eq!(node.entity::<Tally>("7").add(1).timeout(TIMEOUT).await, Ok(1));
        node
    };
    let mut forwarding = Box::pin(forward(&proxy, &primary));
    let node = tokio::select! {
        node = start => node,
        never = &mut forwarding => match never {},
    };
    standby.promote();
    assert_eq!(node.entity::<Tally>("7").add(1).timeout(TIMEOUT).await, Ok(2));
}

#[tokio::test]
async fn connect_timeout_covers_the_login_and_each_host_has_its_error() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = silent.local_addr().unwrap();
    let store = Postgres::new(format!("postgres://guest@{address},127.0.0.1:1?connect_timeout=1"));
    let error = store.open(&[], 1).await.unwrap_err().to_string();
    assert!(error.contains("host 1: no answer") && error.contains("host 2: error"), "{error}");
}

#[tokio::test]
async fn pool_has_its_size_and_one_connection_serves_a_node() {
    let Some(server) = TestServer::start(&[NO_FSYNC]) else { return };
    let store = |size| {
        Postgres::new(format!("{}?application_name={size}", server.url())).max_connections(size)
    };
    for size in [1, 7] {
        let store = store(size);
        try_join_all((0..=size).map(|_| store.export(None, 1))).await.unwrap();
        let count = "SELECT count(*) FROM pg_stat_activity WHERE application_name";
        assert_eq!(server.sql(&format!("{count} = '{size}'")), size.to_string());
    }
    assert_refused(node(store(0)), "at least one").await;
    let node = node(store(1)).start().await.unwrap();
    assert_eq!(node.entity::<Tally>("7").add(1).timeout(TIMEOUT).await, Ok(1));
}

#[tokio::test]
async fn operations_share_the_one_connection_that_the_server_allows() {
    let Some(server) = TestServer::start(&[NO_FSYNC]) else { return };
    server.sql("CREATE USER shop PASSWORD 'secret' CONNECTION LIMIT 1");
    let store = Postgres::new(format!("{}?user=shop&password=secret\n", server.url()));
    store.export(None, 1).await.unwrap();
    try_join_all((0..3).map(|_| store.export(None, 1))).await.unwrap();
}

#[tokio::test]
async fn node_follows_a_password_that_changes() {
    let Some(server) = TestServer::start(&[NO_FSYNC]) else { return };
    server.sql("CREATE USER shop SUPERUSER PASSWORD 'first'");
    let (vault, password) = watch::channel(Ok("first"));
    let store = Postgres::new(format!("{}?user=shop", server.url()))
        .password(move || ready(password.borrow().map(String::from)));
    let node = node(store).start().await.unwrap();
    assert_eq!(node.entity::<Tally>("7").add(1).timeout(TIMEOUT).await, Ok(1));

    vault.send(Err("the vault is sealed")).unwrap();
    server.sql("ALTER USER shop PASSWORD 'second'");
    server.stop();
    server.resume();
    eventually(async || format!("{:?}", node.health().await.problems).contains("is sealed")).await;
    vault.send(Ok("second")).unwrap();
    assert_eq!(node.entity::<Tally>("7").add(1).timeout(TIMEOUT).await, Ok(2));
}
