//! Runs each command of `ordu` as a user does.

use std::io::Write as _;
use std::net::TcpStream;
use std::process::{Command, Output};
use std::time::Duration;
use std::{env, fs};

use ordu::Context;
use ordu::config::FlightRecorder;
use ordu::store::MemoryStore;
use ordu_console::Console;
use serde_json::Value;

use crate::cluster::{
    Counter, Room, TIMEOUT, builder, converge, pair, quarantine, register_children, serve, start,
    started, wait_until,
};

const TOKEN: &str = "correct-horse-battery";

struct Cli {
    url: String,
    token: &'static str,
}

impl Cli {
    /// Returns the exit status, the output and the errors of a command.
    async fn run(&self, words: &str) -> (i32, String, String) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ordu"));
        command.args(words.split(' ')).env("ORDU_URL", &self.url).env("ORDU_TOKEN", self.token);
        let output = tokio::task::spawn_blocking(move || command.output()).await;
        let Output { status, stdout, stderr } = output.expect("no panic").expect("ordu starts");
        let text = |bytes| String::from_utf8(bytes).expect("the output is text");
        (status.code().expect("ordu exits"), text(stdout), text(stderr))
    }

    async fn text(&self, words: &str) -> String {
        let (status, output, errors) = self.run(words).await;
        assert_eq!(status, 0, "{words}: {errors}");
        output
    }

    async fn json(&self, words: &str) -> Value {
        serde_json::from_str(&self.text(&format!("{words} --json")).await).expect("it is JSON")
    }
}

#[tokio::test]
async fn commands_show_and_change_the_cluster() {
    let directory = env::temp_dir().join(format!("ordu-console-{}", std::process::id()));
    let (a, b, _) = pair(builder("a").flight_recorder(FlightRecorder::new(&directory))).await;
    let cli = Cli { url: serve(Console::new(a.clone()).token(TOKEN)).await.url, token: TOKEN };

    assert_eq!(cli.text("health").await, "The node is ready, and has no problems.\n");
    let members = cli.text("members").await;
    assert!(members.starts_with("NODE  STATUS") && members.contains("zone=b\n"), "{members}");
    assert_eq!(cli.text("children cart/1").await.lines().count(), 1 + 11);
    register_children(&a).await;
    assert_eq!(cli.text("names cart/1").await.lines().count(), 1 + 11);
    assert!(cli.text("top").await.contains("20 of 20 run"));
    let on_b = cli.json("children --node b --state running --supervisor default").await;
    let count = on_b.as_array().unwrap().len();
    assert_eq!(cli.json("members").await[1]["children"], count);
    assert_eq!(cli.text("plan --without b").await.lines().count(), 1 + count);
    let has_state = async || cli.text("explain cart/7").await.contains(r#"State: {"total":7}"#);
    wait_until("the state", has_state).await;

    let before = cli.json("explain cart/7").await;
    cli.text(&format!("restart {}", &before["child"]["id"].as_str().unwrap()[..8])).await;
    assert_ne!(cli.json("explain cart/7").await["process"], before["process"]);
    cli.text("pause-moves --supervisor default").await;
    assert!(cli.text("plan").await.ends_with("The moves of supervisor default are paused.\n"));
    cli.text("resume-moves").await;
    assert!(cli.text("accept-lost-writes").await.contains("no shard has halted"));
    assert_eq!(cli.json("plan").await["paused"], Value::Array(Vec::new()));
    cli.text("cordon b").await;
    assert_eq!(cli.json("members").await[1]["cordon"], "cordoned");
    assert_eq!(cli.text("drain b").await, "b is drained\n");
    converge(&b).await;
    assert_eq!(cli.json("children --node a").await.as_array().unwrap().len(), 20);
    cli.text("uncordon b").await;
    assert_eq!(a.admin().cordons().await.unwrap(), []);

    let dump = cli.json("dump").await;
    assert!(fs::exists(dump["path"].as_str().unwrap()).unwrap());
    fs::remove_dir_all(directory).unwrap();
    assert!(cli.text("completion bash").await.contains("uncordon"));
}

#[tokio::test]
async fn exit_status_tells_what_went_wrong() {
    let node = started(builder("a")).await;
    let url = serve(Console::new(node.clone()).token(TOKEN)).await.url;
    let cli = Cli { url: url.clone(), token: TOKEN };
    // A stranger causes only a warning.
    let mut stranger = TcpStream::connect(node.local_addr().as_str()).unwrap();
    stranger.write_all(b"ordu\xff\x01").unwrap();
    let warns = async || cli.text("health").await.contains("warning: incompatible");
    wait_until("the warning", warns).await;

    quarantine(&node).await;
    start(node.supervisor("default").start::<Counter>(0)).await;
    for (words, status, reason) in [
        ("health", 1, "not healthy"),
        ("restart fragile", 1, "fragile is in quarantine"),
        ("uncordon a", 1, "a has no cordon"),
        ("plan --without a", 1, "1 child would stay on a"),
        ("drain a --timeout 0", 1, "the drain continues"),
        ("children --state tired", 2, "tired"),
        ("members --url https://localhost", 2, "http://"),
        ("members --url http://127.0.0.1:1", 3, "no console answers"),
        (&format!("members --url {url}other"), 3, "status 404"),
        (&format!("members --url http://{}", node.local_addr()), 3, "sends no HTTP"),
        ("explain other", 4, "no child"),
        ("entity counter 7", 4, "no member runs entities"),
        ("entity room ", 2, "the kind and the key"),
        ("children --node z", 4, "not a member"),
        ("names --registry other", 4, "not declared"),
    ] {
        let (found, _, errors) = cli.run(words).await;
        assert!(found == status && errors.contains(reason), "{words}: {found} {errors}");
    }
    for (token, reason) in [("wrong", "does not accept the token"), ("", "set ORDU_TOKEN")] {
        let (status, _, errors) = Cli { url: url.clone(), token }.run("members").await;
        assert!(status == 3 && errors.contains(reason), "{errors}");
    }
    assert!(!cli.text("--help").await.contains(TOKEN));

    let explanation = cli.text("explain fragile").await;
    assert!(explanation.contains("on demand") && !explanation.contains('\x1b'), "{explanation}");
    assert_eq!(cli.text("release fragile").await, "released fragile\n");
    assert_eq!(cli.json("explain fragile").await["explanation"]["quarantined"], false);
}

/// Loses its state in a move, after the first request of a drain has returned.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Brittle(u64);

#[ordu::process(kind = "brittle")]
impl Brittle {
    async fn fail(&self, context: &mut Context<Self>) {
        while context.node().admin().cordons().await.expect("the node runs").is_empty() {
            context.sleep(Duration::from_millis(20)).await;
        }
        context.sleep(Duration::from_secs(3)).await;
        panic!("on demand");
    }
}

#[tokio::test]
async fn drain_fails_if_a_state_is_lost() {
    let a = started(builder("a").kind::<Brittle>(())).await;
    let child = start(a.supervisor("default").start::<Brittle>(())).await;
    child.fail().deliver_at_most_once().await.unwrap();
    let b = started(builder("b").kind::<Brittle>(()).seeds([a.local_addr()])).await;
    converge(&b).await;
    let cli = Cli { url: serve(Console::new(b).token(TOKEN)).await.url, token: TOKEN };
    let (status, _, errors) = cli.run("drain a").await;
    assert!(status == 1 && errors.contains("lost their state"), "{status} {errors}");
}

#[tokio::test]
async fn any_node_shows_an_entity() {
    let a = started(builder("a").store(MemoryStore::new()).shards(1).entity::<Room>(())).await;
    let b = started(builder("b").seeds([a.local_addr()])).await;
    let cli = Cli { url: serve(Console::new(b.clone())).await.url, token: "" };
    for (key, guest) in [("1&2", "Ada"), ("private", "")] {
        b.entity::<Room>(key).book(guest.into()).timeout(TIMEOUT).await.unwrap();
    }
    let text = cli.text("entity room 1&2").await;
    assert!(text.contains("shard 0 on a") && text.contains("\nTimer leave: due in 8"), "{text}");
    assert_eq!(cli.json("entity room 1&2").await["state"]["guest"], "Ada");
    assert!(cli.text("entity room private").await.contains("No state: the process does not show"));
    assert_eq!(cli.run("entity room 3").await.0, 4);
    let cli = Cli { url: serve(Console::new(a)).await.url, token: "" };
    wait_until("the numbers", async || {
        cli.text("top").await.contains("TIMERS\na            1       2  ")
    })
    .await;
}
