//! Nodes on real sockets, among strangers and without file descriptors.

use std::fs::File;
use std::net::TcpStream;
use std::process::Command;
use std::{env, iter};

use ordu::Node;

use crate::harness::{Counter, cluster, codes, problems, started, wait_until};

#[tokio::test]
async fn node_joins_and_calls_a_seed_at_which_strangers_wait() {
    let a = started(Node::builder("a")).await;
    let connect = |_| TcpStream::connect(a.local_addr().as_str()).unwrap();
    let _strangers = Vec::from_iter((0..65).map(connect));
    let b = started(Node::builder("b").seeds([a.local_addr()])).await;
    assert!(!b.is_alone());
    let counter = a.spawn::<Counter>((), ()).await.unwrap();
    assert_eq!(b.handle::<Counter>(&counter).add(1).await, Ok(1));
}

/// The test runs in a process of its own, because it uses up the file descriptors.
#[tokio::test]
async fn calls_and_a_leave_need_no_file_descriptor() {
    const IS_LIMITED: &str = "ORDU_TEST_IS_LIMITED";
    if env::var_os(IS_LIMITED).is_none() {
        let script = r#"ulimit -n 64 && exec "$0" calls_and_a_leave_need_no_file_descriptor"#;
        let mut shell = Command::new("sh");
        shell.args(["-c", script]).arg(env::current_exe().unwrap()).env(IS_LIMITED, "1");
        let output = String::from_utf8(shell.output().unwrap().stdout).unwrap();
        return assert!(output.contains(" 1 passed"), "{output}");
    }
    let [a, b] = cluster(|name| Node::builder(name)).await;
    let counter = b.handle::<Counter>(&a.spawn::<Counter>((), ()).await.unwrap());
    let _files = Vec::from_iter(iter::from_fn(|| File::open("/dev/null").ok()));

    counter.add(1).send_at_most_once().await.unwrap();
    assert_eq!(counter.add(1).await, Ok(2));
    wait_until("the problem", async || codes(&b).await == ["shared-connection"]).await;
    let text = problems(&b).await[0].to_string();
    assert!(text.contains("(os error 24)"), "{text}");
    assert_eq!(b.leave().await, Ok(()));
}
