//! Runs each command of `ordu` as a user does.

use std::fs;
use std::io::Write as _;
use std::net::TcpStream;
use std::process::{Command, Output};
use std::time::Duration;

use ordu::Context;
use ordu::store::MemoryStore;
use ordu_console::model::Imported;
use ordu_console::{AccessLevel, Console};
use serde_json::Value;

use crate::cluster::{
    Counter, TIMEOUT, builder, converge, pair, quarantine, register_children, serve, start,
    started, wait_until,
};
use crate::rooms::{Room, hotel, operator_console};

const TOKEN: &str = "correct-horse-battery";

pub(crate) struct Cli {
    pub(crate) url: String,
    pub(crate) token: &'static str,
}

impl Cli {
    /// Returns the exit status, the output and the errors of a command.
    pub(crate) async fn run(&self, words: &str) -> (i32, String, String) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ordu"));
        command.args(words.split(' ')).env("ORDU_URL", &self.url).env("ORDU_TOKEN", self.token);
        command.env("VISUAL", if cfg!(windows) { "cmd /c rem" } else { "true" });
        let output = tokio::task::spawn_blocking(move || command.output()).await;
        let Output { status, stdout, stderr } = output.expect("no panic").expect("ordu starts");
        let text = |bytes| String::from_utf8(bytes).expect("the output is text");
        (status.code().expect("ordu exits"), text(stdout), text(stderr))
    }

    pub(crate) async fn text(&self, words: &str) -> String {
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
    let (a, b, _) = pair(builder("a")).await;
    let cli = Cli {
        url: serve(Console::new(a.clone()).token("ann", AccessLevel::Operator, TOKEN)).await.url,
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

    let process = a.supervisor().lookup("cart/7").and_then(|child| child.process).unwrap();
    a.groups().join("shelf", process).await.unwrap();
    assert_eq!(cli.text("groups").await, "GROUP  MEMBERS\nshelf  1\n");
    assert!(cli.text("groups shelf").await.contains("cart/7  a"));
    assert_eq!(cli.text("move cart/7 b").await, "moved cart/7 to b\n");
    cli.text("clear-move cart/7").await;
    assert_ne!(cli.run("terminate cart/7").await.0, 0, "it asks first");
    assert_eq!(cli.text("terminate cart/7 --yes").await, "terminated cart/7\n");
    let story = cli.text("events cart/7").await;
    assert!(story.contains("cart/7 started on") && story.contains("told to end by ann"), "{story}");
    assert!(cli.text("events --only actions --last 2").await.contains("the last 2 of "));

    assert!(cli.text("completion bash").await.contains("uncordon"));
}

#[tokio::test]
async fn exit_status_tells_what_went_wrong() {
    let node = started(builder("a")).await;
    let url =
        serve(Console::new(node.clone()).token("ann", AccessLevel::Operator, TOKEN)).await.url;
    let cli = Cli { url: url.clone(), token: TOKEN };
    // A stranger causes only a warning.
    let mut stranger = TcpStream::connect(node.local_addr().as_str()).unwrap();
    stranger.write_all(b"ordu\xff\x01").unwrap();
    let warns = async || cli.text("health").await.contains("warning: incompatible");
    wait_until("the warning", warns).await;

    quarantine(&node).await;
    start(node.supervisor().start::<Counter>(0)).await;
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
        ("evict a --yes", 1, "a is not down"),
        ("evict z --yes", 4, "not a member"),
        ("keys room --changed-since 2027-03-01T14:00", 2, "with its offset"),
        ("kinds counter", 4, "no member has the kind"),
        ("children --node z", 4, "not a member"),
        ("names --registry other", 4, "there is no registry"),
    ] {
        let (found, _, errors) = cli.run(words).await;
        assert!(found == status && errors.contains(reason), "{words}: {found} {errors}");
    }
    // The console checks the access before it looks at the parameters.
    let monitor = serve(Console::new(node.clone())).await;
    let (status, _, errors) = Cli { url: monitor.url, token: "" }.run("entity room ").await;
    assert!(status == 3 && errors.contains("`AccessLevel::Read`"), "{errors}");
    let reader = serve(Console::new(node.clone()).without_token(AccessLevel::Read)).await;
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

#[ordu::child(kind = "brittle")]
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
    let a = started(builder("a").child::<Brittle>(())).await;
    let child = start(a.supervisor().start::<Brittle>(())).await;
    child.fail().deliver_at_most_once().await.unwrap();
    let b = started(builder("b").child::<Brittle>(()).seeds([a.local_addr()])).await;
    converge(&b).await;
    let cli = Cli {
        url: serve(Console::new(b).token("ann", AccessLevel::Operator, TOKEN)).await.url,
        token: TOKEN,
    };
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
    assert!(!text.contains(timer) && !text.contains(job), "they have names: {text}");
    cli.text("restart-call room 1&2 clean").await;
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

    assert_eq!(cli.run(&format!("discard-call room 1&2 {timer}")).await.0, 2);
    cli.text(&format!("discard-call room 1&2 {timer} --yes")).await;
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
    let cli = Cli { url: operator_console(new).await.url, token: "" };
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
    assert_eq!(
        cli.text(&import).await,
        "created 1 entities, skipped 3 that exist, and refused 0\n"
    );
    assert_eq!(cli.text("rows room 4 /bar").await, "[\"tea\",2]  6\n");
}

#[tokio::test]
async fn stuck_names_a_call_of_a_kind_that_no_member_runs() {
    let store = MemoryStore::new();
    let (old, _) = hotel(&store).await;
    old.entity::<Room>("1").flood().timeout(TIMEOUT).send().await.unwrap();
    old.abort().await;
    let new = started(builder("a").store(store).shards(2)).await;
    let cli = Cli { url: operator_console(new).await.url, token: "" };
    wait_until("the report", async || cli.text("stuck").await.contains("flood")).await;
}

pub(crate) fn file_with(text: &str) -> tempfile::TempPath {
    let path = tempfile::NamedTempFile::new().expect("there is a folder for it").into_temp_path();
    fs::write(&path, text).expect("the disk has space");
    path
}

#[tokio::test]
async fn member_that_is_down_is_evicted() {
    let (a, b, http) = pair(builder("a")).await;
    let cli = Cli { url: http.url, token: "" };
    b.abort().await;
    wait_until("the failure", async || cli.json("members").await[1]["status"] == "down").await;
    assert_eq!(cli.run("evict b").await.0, 2);
    assert_eq!(cli.text("evict b --yes").await, "evicted b\n");
    wait_until("the eviction", async || a.members().len() == 1).await;
}

#[tokio::test]
async fn bulk_actions_touch_only_the_chosen_entities_and_name_each_failure() {
    let (node, http) = hotel(&MemoryStore::new()).await;
    let cli = Cli { url: http.url, token: "" };
    for key in ["1", "2", "3"] {
        node.entity::<Room>(key).book("Ada".into()).timeout(TIMEOUT).await.unwrap();
        node.entity::<Room>(key).flood().timeout(TIMEOUT).send().await.unwrap();
    }
    let flooded = async || cli.text("stuck").await.matches(" failing ").count();
    wait_until("the failures", async || flooded().await == 3).await;
    assert_eq!(cli.run("discard-calls room --matching fire --yes").await.0, 4);
    assert_eq!(cli.run("discard-calls room").await.0, 2);
    assert_eq!(
        cli.text("restart-calls room --matching water --yes").await,
        "3 succeeded, 0 failed\n"
    );
    wait_until("the next failures", async || flooded().await == 3).await;

    let file = file_with("1\n3\n");
    let odd = format!("room --keys {}", file.display());
    cli.text(&format!("discard-calls {odd} --yes")).await;
    assert_eq!(flooded().await, 1);
    cli.text(&format!("pause-calls {odd}")).await;
    assert!(cli.text("stuck").await.ends_with("PAUSED\nroom 1\nroom 3\n"));
    cli.text(&format!("resume-calls {odd}")).await;
    assert!(!cli.text("stuck").await.contains("PAUSED"));

    // The message of room 2 blocks its deletion.
    fs::write(&file, "1\n2\n3\n").unwrap();
    let (status, output, errors) = cli.run(&format!("delete {odd} --yes")).await;
    assert_eq!((status, &*output), (1, "2 succeeded, 1 failed\n"));
    assert!(errors.contains("2: ") && errors.contains("under water"), "{errors}");
    assert_eq!(cli.text("keys room").await, "2\n");

    // An empty selection must not stand for the whole kind.
    fs::write(&file, "\n").unwrap();
    assert_eq!(cli.run(&format!("pause-calls {odd}")).await.0, 2);
    fs::write(&file, "1\n2\n3\n4\n5\n6\n7\n").unwrap();
    let (status, output, _) = cli.run(&format!("pause-calls {odd} --url http://127.0.0.1:1")).await;
    assert_eq!((status, &*output), (1, "0 succeeded, 5 failed, 2 not attempted\n"));
}

#[tokio::test]
async fn bulk_action_fails_while_more_calls_are_stuck_than_are_listed() {
    let (node, http) = hotel(&MemoryStore::new()).await;
    let cli = Cli { url: http.url, token: "" };
    for key in 0..200 {
        node.entity::<Room>(key.to_string()).flood().timeout(TIMEOUT).send().await.unwrap();
    }
    wait_until("a full list", async || cli.text("stuck").await.contains("INCOMPLETE")).await;
    let (status, _, errors) = cli.run("discard-calls room --yes").await;
    assert!(status == 1 && errors.contains("run the command again"), "{errors}");
}

#[tokio::test]
async fn import_with_keys_creates_only_those_and_names_the_missing_ones() {
    let (node, http) = hotel(&MemoryStore::new()).await;
    let cli = Cli { url: http.url, token: "" };
    // The backup takes several requests, each of which lacks most of the chosen keys.
    for key in ["1", "2", "3", "4", "5"] {
        node.entity::<Room>(key).book("x".repeat(600_000)).timeout(TIMEOUT).await.unwrap();
    }
    let backup = file_with(&cli.text("export room").await);
    // As an editor on Windows saves it.
    let deleted = file_with("\u{feff}1\r\n\r\n2\r\n3\r\n");
    cli.text(&format!("delete room --keys {} --yes", deleted.display())).await;
    node.entity::<Room>("4").book("new".into()).timeout(TIMEOUT).await.unwrap();

    let keys = file_with("1\n3\n4\n9\n");
    let import = format!("import room {} --keys {} --json", backup.display(), keys.display());
    let (status, output, errors) = cli.run(&import).await;
    let result: Imported = serde_json::from_str(&output).expect(&errors);
    assert_eq!((status, result.created, result.existing), (1, 2, 1));
    assert_eq!(result.missing, ["9"]);
    assert_eq!(cli.text("keys room").await.lines().count(), 4);
    assert_eq!(node.entity::<Room>("4").guest().timeout(TIMEOUT).await.unwrap(), "new");

    cli.text("pause-calls room").await;
    let (status, _, errors) =
        cli.run(&format!("resume-calls room --keys {}", keys.display())).await;
    assert!(status == 1 && errors.contains("whole kind is paused"), "{errors}");
}
