//! Tests of `play` and `open`, over HTTP.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use ordu_core::flight::Dump;
use ordu_core::resolution::Rule;
use ordu_core::wire;
use ordu_sim::plan::{Action, Plan};
use ordu_sim::{Host, N1, N2, N3, N4, Verdict, World, named, replay};
use serde_json::{Value, json};

use crate::{refusal, scratch};

const PATIENCE: Duration = Duration::from_secs(120);

/// One step of each kind.
const STEPS: &str = "_500.cut.n1.n2_500.cut-one-way.n3.n1_1000.restart.n2.1_1000.release.n2.1\
    _1500.freeze.n3_5500.resume.n3_6000.heal.n1.n2_6500.kill.n2_7000.pause-moves.n1\
    _8000.boot.n2_9000.cordon.n1.n2_9500.uncordon.n1.n2_10000.resume-moves.n1\
    _10500.drain.n1.n3_11000.freeze.n2";

struct Page {
    process: Child,
    address: String,
}

impl Page {
    fn start(arguments: &[&str]) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ordu-sim"));
        let mut process = command.args(arguments).stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(process.stdout.take().unwrap()).read_line(&mut line).unwrap();
        Self { process, address: line.split('/').nth(2).unwrap_or_default().to_owned() }
    }

    /// Returns a paused simulation of `script`.
    fn play(script: &str) -> Self {
        let page = Self::start(&["play", "--nodes", "1", "--children", "0"]);
        page.control(json!({"control": "load", "script": script}));
        page
    }

    fn request(&self, method: &str, route: &str, body: &str) -> Value {
        let mut stream = TcpStream::connect(&self.address).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let request = format!(
            "{method} /api/{route} HTTP/1.0\r\nHost: localhost\r\n\
             Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()
    }

    fn get(&self, route: &str) -> Value {
        self.request("GET", route, "")
    }

    /// Sends an action or a control.
    fn post(&self, body: &Value) -> Value {
        let route = if body["action"].is_null() { "control" } else { "action" };
        self.request("POST", route, &body.to_string())
    }

    /// Sends an action or a control that must succeed, and returns its text.
    #[track_caller]
    fn control(&self, body: Value) -> String {
        let outcome = self.post(&body);
        outcome["text"].as_str().unwrap_or_else(|| panic!("{body}: {outcome}")).to_owned()
    }

    fn seek(&self, time_ms: u64) -> String {
        self.control(json!({"control": "seek", "time_ms": time_ms}))
    }

    fn saved_plan(&self, name: &str) -> Plan {
        let file = &self.post(&json!({"control": "save_test"}))["file"];
        let path = scratch(name).join(file["name"].as_str().unwrap());
        fs::write(&path, file["content"].as_str().unwrap()).unwrap();
        Plan::read(&path).unwrap()
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
fn saved_plan_has_the_steps_so_far_and_passes() {
    let page = Page::play(&format!("7.3.4.eventual.10700{STEPS}"));
    let plan = page.saved_plan("play");
    let steps = Vec::from_iter(plan.steps[4..].iter().map(|step| step.action.to_string()));
    assert_eq!((steps.len(), steps[13].as_str()), (14, "n1 drains n3"), "{steps:?}");
    assert_eq!(replay(&plan).verdict, Verdict::Passed);
}

#[test]
fn ticks_and_seeks_do_not_change_the_run() {
    let page = Page::play(&format!("7.3.4.exclusive.0{STEPS}"));
    page.control(json!({"control": "speed", "speed": 17.77}));
    page.control(json!({"control": "pause", "paused": false}));
    let deadline = Instant::now() + PATIENCE;
    while page.get("overview")["time_ms"].as_u64().unwrap() < 11_000 {
        assert!(Instant::now() < deadline, "time does not pass");
        std::thread::sleep(Duration::from_millis(50));
    }
    page.control(json!({"control": "kill", "node": "n3"}));
    let played = page.control(json!({"control": "pause", "paused": true}));
    let snapshot = page.get("snapshot");
    let now = snapshot["time_ms"].as_u64().unwrap();

    assert_ne!(page.control(json!({"control": "step_back"})), played);
    assert_eq!(page.get("overview")["time_ms"], now - 1_000);
    assert_eq!(page.seek(now), played);
    assert_eq!(page.get("snapshot"), snapshot);

    let shared = Page::play(snapshot["controls"]["script"].as_str().unwrap());
    assert_eq!(shared.seek(now), played);
}

#[test]
fn long_load_keeps_answering_until_the_next_control() {
    let page = Page::play("1.1.0.eventual.0");
    std::thread::scope(|threads| {
        let load = json!({"control": "load", "script": "1.9.1000.exclusive.1800000"});
        let (page, deadline) = (&page, Instant::now() + PATIENCE);
        let load = threads.spawn(move || page.post(&load));
        while page.get("health")["problems"][0]["code"] != "seeking" {
            assert!(Instant::now() < deadline, "the load does not begin");
            std::thread::sleep(Duration::from_millis(50));
        }
        page.control(json!({"control": "load", "script": "1.1.0.eventual.100"}));
        assert_eq!(load.join().unwrap()["code"], "refused");
    });
    assert_eq!(page.get("overview")["time_ms"], 100);
}

#[test]
fn new_step_replaces_later_ones() {
    let page = Page::play("1.3.6.minority.5000_100.kill.n1_4000.freeze.n2");
    let snapshot = page.get("snapshot");
    assert_eq!((&snapshot["source"], &snapshot["observer"]), (&json!("simulated"), &json!("n2")));
    assert_eq!(snapshot["controls"]["killed"], json!(["n1"]));
    assert_eq!(snapshot["controls"]["frozen"], json!(["n2"]));
    assert!(snapshot["events"].to_string().contains("failed over from n1"), "{snapshot}");

    page.seek(3_000);
    page.control(json!({"control": "observe", "node": "n3"}));
    page.control(json!({"control": "cut", "from": "n2", "to": "n3", "one_way": true}));
    let snapshot = page.get("snapshot");
    let mut children = snapshot["children"].as_array().unwrap().iter();
    let first = &children.find(|child| child["name"] == "child/0").unwrap()["id"];
    page.control(json!({"action": "restart", "child": first}));
    let controls = &page.get("overview")["controls"];
    let script = "1.3.6.minority.3000_100.kill.n1_3000.cut-one-way.n2.n3_3000.restart.n3.0";
    assert_eq!((&controls["script"], &controls["end_ms"]), (&json!(script), &json!(3_000)));
    assert_eq!((&controls["cut"], &controls["frozen"]), (&json!([["n2", "n3"]]), &json!([])));
}

#[test]
fn invalid_requests_leave_the_run_unchanged() {
    let page = Page::play("1.2.1.eventual.100_0.kill.n2");
    let before = page.get("snapshot");
    let long = format!("1.2.1.eventual.0{}", "_0.heal.n1.n2".repeat(1_001));
    let steps = ["0.kill.n3", "0.kill.n0", "0.cut.n1.n1", "0.restart.n1.1", ""];
    let steps = steps.into_iter().chain(["9.kill.n1_8.kill.n2"]);
    let heads = ["", "1.0.1.eventual.0", "1.2.1001.eventual.0", "1.2.1.eventual.1800001", &long];
    let scripts = steps.map(|steps| format!("1.2.1.eventual.0_{steps}"));
    for script in scripts.chain(heads.map(String::from)) {
        let error = page.post(&json!({"control": "load", "script": script}));
        assert_eq!(error["code"], "bad_request", "{script}");
    }
    for (request, code) in [
        (json!({"control": "seek", "time_ms": 101}), "bad_request"),
        (json!({"control": "speed", "speed": 0}), "bad_request"),
        (json!({"control": "step_back", "dry_run": true}), "bad_request"),
        (json!({"action": "uncordon", "node": "n1"}), "refused"),
        (json!({"control": "freeze", "node": "n2"}), "refused"),
        (json!({"control": "observe", "node": "n2"}), "refused"),
        (json!({"control": "kill", "node": "n9"}), "not_found"),
        (json!({"action": "pause_moves", "supervisor": "other"}), "not_found"),
        (json!({"action": "release", "child": "0".repeat(32)}), "not_found"),
    ] {
        assert_eq!(page.post(&request)["code"], code, "{request}");
    }
    assert_eq!(page.get("snapshot"), before);

    page.control(json!({"control": "kill", "node": "n1"}));
    assert_eq!(page.get("health")["problems"][0]["code"], "no-node");
}

/// Writes the dumps of n1 to n3 after a restart of n4, a freeze of n3 and the isolation of n4.
fn record_incident() -> Vec<String> {
    let mut world = World::new(3, 4);
    for number in 0..12 {
        world.start_child(N1, named("counter", &format!("cart/{number}"))).unwrap();
    }
    let steps: [fn(&mut World); 7] = [
        |_| (),
        |world| world.kill(N4),
        |world| world.start(N4),
        |world| world.pause(N3),
        |world| world.thaw(N3),
        |world| world.partition(&[N1, N2, N3], &[N4]),
        World::heal,
    ];
    for step in steps {
        step(&mut world);
        world.run_for(Duration::from_secs(5));
    }
    let directory = scratch("incident");
    let write = |host: Host| {
        let path = directory.join(format!("{host}.flight"));
        fs::write(&path, world.dump(host).encode()).unwrap();
        path.to_str().unwrap().to_owned()
    };
    [N1, N2, N3].map(write).into()
}

#[test]
fn incident_is_explained_and_saved() {
    let files = record_incident();
    let page = Page::start(&["open", &files[0], &files[1], &files[2], &files[0]]);
    let last = page.get("snapshot");
    assert_eq!(last["source"], "recorded");
    assert_eq!(last["controls"]["observers"], json!(["n1", "n2", "n3"]));
    assert_eq!(page.post(&json!({"control": "kill", "node": "n1"}))["code"], "unsupported");

    // A child of n3 runs elsewhere during the freeze, which n3 does not see.
    let start = last["controls"]["start_ms"].as_u64().unwrap();
    page.seek(start + 14_000);
    let before = page.get("snapshot");
    let child = before["children"].as_array().unwrap().iter().find(|child| child["node"] == "n3");
    let route = format!("child?id={}", child.unwrap()["id"].as_str().unwrap());
    page.seek(start + 19_500);
    assert!(page.get(&route)["sentences"].to_string().contains("n3 is down, and may still run"));
    page.control(json!({"control": "observe", "node": "n3"}));
    assert_eq!(page.get(&route)["sentences"][0], "The child runs on n3.");
    page.control(json!({"control": "observe", "node": "n1"}));
    page.seek(last["time_ms"].as_u64().unwrap());
    assert_eq!(page.get("snapshot"), last);

    let mut plan = page.saved_plan("incident-plan");
    let faults = plan.steps.iter().filter(|step| matches!(step.action, Action::Fault(_)));
    let mut faults = Vec::from_iter(faults.map(|step| step.action.to_string()));
    assert_eq!(faults[..4], ["n4 is killed", "n4 starts", "n3 freezes", "n3 resumes"]);
    faults[4..].sort_unstable();
    let cuts = (1..=3).map(|other| format!("a cut begins: between n4 and n{other}"));
    let heals = (1..=3).map(|other| format!("the link between n4 and n{other} heals"));
    assert_eq!(faults[4..], Vec::from_iter(cuts.chain(heals)));

    // The plan repeats the conflict, which leases prevent.
    assert_eq!(replay(&plan).verdict.violation().unwrap().promise, "no-conflict");
    let leases = json!({"voters": 3, "lease_ms": 5000, "rate_error_ppm": 10000});
    plan.setup.tuning.leases = serde_json::from_value(leases).unwrap();
    assert_eq!(replay(&plan).verdict, Verdict::Passed);
}

#[test]
fn unusable_input_is_reported() {
    let dump = World::new(1, 1).dump(N1);
    let changed = |change: fn(&mut Dump)| {
        let mut dump = dump.clone();
        change(&mut dump);
        dump.encode()
    };
    let with_own_rule = |dump: &mut Dump| {
        dump.config.rule = wire::decode::<Rule>(&wire::encode(&"richest")).unwrap();
    };
    let path = scratch("unusable").join("n1.flight");
    for (bytes, reason) in [
        (b"a file of another kind".to_vec(), "dump of a flight recorder"),
        (dump.encode()[..60].to_vec(), "cannot replay"),
        (changed(|dump| dump.state_hash = Some(0)), "damaged"),
        (changed(with_own_rule), "\"richest\", and only your program has its code"),
    ] {
        fs::write(&path, bytes).unwrap();
        let said = refusal(&["open", path.to_str().unwrap()]);
        assert!(said.contains("n1.flight") && said.contains(reason), "{said}");
    }
    fs::write(&path, dump.encode()).unwrap();
    for option in ["--supervisor", "--registry"] {
        let said = refusal(&["open", path.to_str().unwrap(), option, "nope"]);
        assert!(said.contains("\"nope\"") && said.contains(option), "{said}");
    }
    let (_, closed) = std::io::pipe().unwrap();
    let mut wrong = Command::new(env!("CARGO_BIN_EXE_ordu-sim"));
    assert_eq!(wrong.args(["play", "--wrong"]).stderr(closed).status().unwrap().code(), Some(2));
    assert!(refusal(&["open"]).contains("<dumps>"));
    assert!(refusal(&["play", "--nodes", "10"]).contains("1 to 9"));
    assert!(refusal(&["play", "--mode", "strict"]).contains("eventual, minority or exclusive"));
    assert!(refusal(&["play", "--nodes", "1", "--listen", "0.0.0.0:0"]).contains("loopback"));
}
