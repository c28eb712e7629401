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
    Counter, TIMEOUT, builder, converge, pair, quarantine, register_children, serve, start,
    started, wait_until,
};
use crate::rooms::{Room, hotel, with_all_rights};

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
        command.env("VISUAL", if cfg!(windows) { "cmd /c rem" } else { "true" });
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
    let cli = Cli {
        url: serve(Console::new(a.clone()).allow_actions().token(TOKEN)).await.url,
        token: TOKEN,
    };

    assert_eq!(cli.text("health").await, "The node is ready, and no member has a problem.\n");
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
    let url = serve(Console::new(node.clone()).allow_actions().token(TOKEN)).await.url;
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
        ("entity counter 7", 3, "allow_entity_reads"),
        ("kinds counter", 4, "no member has the kind"),
        ("children --node z", 4, "not a member"),
        ("names --registry other", 4, "not declared"),
    ] {
        let (found, _, errors) = cli.run(words).await;
        assert!(found == status && errors.contains(reason), "{words}: {found} {errors}");
    }
    // The console checks the right before it looks at the parameters.
    let reader = serve(Console::new(node.clone()).allow_entity_reads()).await;
    let (status, _, errors) = Cli { url: reader.url, token: "" }.run("entity room ").await;
    assert!(status == 2 && errors.contains("the parameter `key`"), "{errors}");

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
    let cli =
        Cli { url: serve(Console::new(b).allow_actions().token(TOKEN)).await.url, token: TOKEN };
    let (status, _, errors) = cli.run("drain a").await;
    assert!(status == 1 && errors.contains("lost their state"), "{status} {errors}");
}

#[tokio::test]
async fn commands_show_and_repair_an_entity() {
    let (_node, http) = hotel(&MemoryStore::new()).await;
    let cli = Cli { url: http.url, token: "" };
    cli.text(r#"call room 1&2 book {"guest":"Ada\u001b\u009b"}"#).await;
    cli.text("call room 1&2 order_cleaning").await;
    wait_until("the failure", async || cli.text("entity room 1&2").await.contains("no broom"))
        .await;
    let text = cli.text("entity room 1&2").await;
    assert!(text.contains(r"Ada\u001b\u009b") && text.contains("waiting, due in 23 h"), "{text}");
    assert!(text.contains("leave {}") && text.contains("backing off"), "{text}");
    let kind = cli.text("kinds room").await;
    assert!(kind.contains("book(guest: String)") && kind.ends_with("WITH A JOB\n1&2\n"), "{kind}");
    assert!(!kind.contains("leave") && cli.text("top").await.contains("FAILING\nroom"));
    assert_eq!(cli.text("children").await.lines().count(), 1);
    assert_eq!(cli.text("keys room").await, "1&2\n");

    let calls = async || cli.json("entity room 1&2").await["calls"].take();
    let before = calls().await;
    let [timer, job] = [0, 1].map(|index| before[index]["id"].as_str().unwrap());
    assert!(text.contains(timer) && text.contains(job), "{text}");
    cli.text(&format!("restart-call room 1&2 {job}")).await;
    wait_until("another failure", async || {
        let job = &calls().await[1];
        job["state"] == "backing_off" && job["next_ms"] != before[1]["next_ms"]
    })
    .await;
    assert_eq!(cli.text("pause-calls").await, "paused the stored calls of all kinds\n");
    assert_eq!(cli.run(&format!(r#"correct-call room 1&2 {job} {{"tool":7}}"#)).await.0, 2);
    cli.text(&format!(r#"correct-call room 1&2 {job} {{"tool":"mop"}}"#)).await;
    let corrected = &calls().await[1];
    assert_eq!(corrected["state"], "paused");
    assert_eq!(corrected["job_id"].as_str().unwrap(), before[1]["job_id"]);
    cli.text("resume-calls room").await;
    wait_until("the job", async || cli.text("rows room 1&2 diary").await == "1  \"clean\"\n").await;
    let (_, state, tag) = cli.run("state room 1&2").await;
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, state.replace("Ada", "Eve")).unwrap();
    let edit = format!("edit room 1&2 --file {} --{}", file.path().display(), tag.trim());
    assert_eq!(cli.text(&edit).await, "replaced the state of room 1&2\n");
    assert_eq!(cli.run(&edit).await.0, 1);
    assert!(cli.run("edit room 1&2").await.2.contains("saved no change"));
    assert_eq!(cli.json("call room 1&2 guest").await["reply"], "Eve\u{1b}\u{9b}");

    cli.text(&format!("discard-call room 1&2 {timer}")).await;
    assert!(!cli.text("entity room 1&2").await.contains("STORED CALL"));
    assert_eq!(cli.run("delete room 1&2").await.0, 2);
    cli.text("delete room 1&2 --yes").await;
    assert_eq!(cli.run("entity room 1&2").await.0, 4);
}

/// The export takes several requests of an import.
#[tokio::test]
async fn kind_without_code_is_exported_deleted_and_imported_elsewhere() {
    let store = MemoryStore::new();
    let (old, _) = hotel(&store).await;
    for key in ["1", "2", "3", "4"] {
        let room = old.entity::<Room>(key);
        room.book("x".repeat(600_000)).timeout(TIMEOUT).await.unwrap();
        room.stock("tea".into()).timeout(TIMEOUT).await.unwrap();
    }
    old.abort().await;
    let new = started(builder("a").store(store).shards(2)).await;
    let cli = Cli { url: with_all_rights(new).await.url, token: "" };
    let export = cli.text("export room").await;
    assert_eq!(cli.text("delete-kind room --yes").await, "deleted 4 entities of the kind room\n");
    assert_eq!(cli.run("keys room").await.0, 4);

    let (_node, http) = hotel(&MemoryStore::new()).await;
    let cli = Cli { url: http.url, token: "" };
    let file = tempfile::NamedTempFile::new().unwrap();
    let import = format!("import room {}", file.path().display());
    fs::write(&file, export.trim_end().rsplit_once('\n').unwrap().0).unwrap();
    let (status, _, errors) = cli.run(&import).await;
    assert!(status == 2 && errors.contains("line 10: the export is cut off"), "{errors}");
    fs::write(&file, export).unwrap();
    assert_eq!(cli.text(&import).await, "created 1 entities, left 3 that exist, and refused 0\n");
    assert_eq!(cli.text("rows room 4 /bar").await, "[\"tea\",2]  6\n");
}
