//! Runs the example `tour` as a user does, with real processes and signals, and checks its exit
//! status.

use std::env;
use std::fs;
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::time::{SystemTime, UNIX_EPOCH};

use ordu_tests::example;
use serde_json::Value;

fn run(arguments: &[&str]) -> Output {
    Command::new(example("tour")).args(arguments).stdin(Stdio::null()).output().unwrap()
}

/// A temporary file that contains `names`, removed on drop.
struct NamesFile(PathBuf);

impl NamesFile {
    fn new(names: &[u8]) -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_nanos();
        let path = env::temp_dir().join(format!("ordu-names-{}-{now}", std::process::id()));
        fs::write(&path, names).unwrap();
        Self(path)
    }

    fn path(&self) -> &str {
        self.0.to_str().unwrap()
    }
}

impl Drop for NamesFile {
    fn drop(&mut self) {
        // A leftover file in the temporary directory does no harm.
        let _ = fs::remove_file(&self.0);
    }
}

#[test]
fn tour_loses_and_duplicates_nothing() {
    let names: Vec<String> = (0..200).map(|number| format!("child/{number}")).collect();
    let file = NamesFile::new(names.join("\n").as_bytes());
    let output = run(&["--json", file.path()]);

    let (out, errors) =
        (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{}\n{out}\n{errors}", output.status);
    assert!(errors.contains("watch the cluster at http://127.0.0.1:"), "{errors}");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(report["children"], 200);
    assert_eq!(report["lost"], 0);
    assert_eq!(report["double"], 0);
    let acts = report["acts"].as_array().unwrap();
    let played: Vec<&str> = acts.iter().map(|act| act["name"].as_str().unwrap()).collect();
    assert_eq!(played, ["kill", "restart", "freeze", "cut", "leave", "blackout"]);

    // Each fault affected some children, and both sides of the partition ran all of them.
    for act in acts.iter().filter(|act| act["name"] != "restart") {
        assert!(act["affected"].as_u64().unwrap() > 0, "{act}");
        assert!(act["recover_ms"].as_u64().unwrap() > 0, "{act}");
    }
    assert!(acts.iter().all(|act| act["sum"] == act["calls"] && act["sum"] != 0), "{report}");
    assert!(acts.iter().all(|act| act["balance"] == act["deposits"] && act["balance"] != 0));
    assert_eq!(acts[2]["resolved"], acts[2]["affected"], "the frozen node ran its children, too");
    assert_eq!(acts[3]["resolved"], 200, "both sides of the partition ran all children");
}

#[test]
fn tour_rejects_invalid_name_files() {
    for (names, reason) in [
        (&b""[..], "the file is empty"),
        (b"a\nb\n\nc\n", "line 3 is empty"),
        (b"a\nb\na\n", "the name \"a\" in line 3 is in line 1 already"),
        (b"a\n\xc3\x28\n", "line 2 is not UTF-8"),
        (&[b'n'; 513], "the name in line 1 has 513 bytes"),
    ] {
        let file = NamesFile::new(names);
        let output = run(&[file.path()]);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{errors}");
        assert!(errors.contains(reason) && errors.contains(file.path()), "{errors}");
        assert!(output.stdout.is_empty());
    }
    let missing = run(&["/nowhere/to/be/found"]);
    assert_eq!(missing.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&missing.stderr).starts_with("/nowhere/to/be/found: "));
}

#[test]
fn tour_rejects_port_in_use() {
    let taken = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    let output = run(&["--port", &port]);
    let errors = String::from_utf8_lossy(&output.stderr);
    // The tour needs five consecutive ports, so it rejects the last four as its first one.
    let is_named = errors.contains(&format!("port {port} cannot be used"));
    let too_high = port.parse::<u16>().unwrap() > u16::MAX - 4;
    assert!(is_named || too_high, "{errors}");
    assert_eq!(output.status.code(), Some(2));
}
