//! Tests of `open`, over HTTP.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use ordu_core::flight::Dump;
use ordu_core::resolution::Rule;
use ordu_core::wire;
use ordu_sim::{Host, N1, N2, N3, N4, World, named};
use serde_json::{Value, json};

use crate::{refusal, scratch};

const PATIENCE: Duration = Duration::from_secs(120);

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
}

impl Drop for Page {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Writes the dumps of n1 to n3 after a restart of n4, a freeze of n3 and the isolation of n4.
fn record_incident(directory: &str) -> Vec<String> {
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
    let directory = scratch(directory);
    let write = |host: Host| {
        let path = directory.join(format!("{host}.flight"));
        fs::write(&path, world.dump(host).encode()).unwrap();
        path.to_str().unwrap().to_owned()
    };
    [N1, N2, N3].map(write).into()
}

#[test]
fn incident_is_explained() {
    let files = record_incident("incident");
    let page = Page::start(&["open", &files[0], &files[1], &files[2], &files[0]]);
    let last = page.get("snapshot");
    assert_eq!(last["source"], "recorded");
    assert_eq!(last["controls"]["observers"], json!(["n1", "n2", "n3"]));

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
}

#[test]
fn ticks_seeks_and_invalid_requests_do_not_change_the_replay() {
    let page = Page::start(&["open", &record_incident("ticks")[0]]);
    page.control(json!({"control": "speed", "speed": 77.77}));
    let last = page.get("snapshot");
    let end = last["time_ms"].as_u64().unwrap();

    page.seek(last["controls"]["start_ms"].as_u64().unwrap());
    page.control(json!({"control": "pause", "paused": false}));
    let deadline = Instant::now() + PATIENCE;
    while page.get("overview")["controls"]["paused"] != true {
        assert!(Instant::now() < deadline, "the replay does not reach its end");
        std::thread::sleep(Duration::from_millis(50));
    }
    assert_eq!(page.get("snapshot"), last);

    page.control(json!({"control": "step_back"}));
    assert_eq!(page.get("overview")["time_ms"], end - 1_000);
    page.seek(end);

    for (request, code) in [
        (json!({"control": "seek", "time_ms": end + 1}), "bad_request"),
        (json!({"control": "speed", "speed": 0}), "bad_request"),
        (json!({"control": "step_back", "dry_run": true}), "bad_request"),
        (json!({"control": "observe", "node": "n2"}), "not_found"),
        (json!({"action": "cordon", "node": "n1"}), "unsupported"),
    ] {
        assert_eq!(page.post(&request)["code"], code, "{request}");
    }
    assert_eq!(page.get("snapshot"), last);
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
    assert_eq!(wrong.args(["open", "--wrong"]).stderr(closed).status().unwrap().code(), Some(2));
    assert!(refusal(&["open"]).contains("<dumps>"));
    assert!(
        refusal(&["open", path.to_str().unwrap(), "--listen", "0.0.0.0:0"]).contains("loopback")
    );
}
