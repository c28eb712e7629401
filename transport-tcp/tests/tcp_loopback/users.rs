//! Without a secret, a transport admits only the transports of the same user.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::{assert_matches, env};

use ordu_core::Address;
use ordu_core::transport::{Transport, TransportEvent};
use ordu_transport_tcp::{Config, Tcp, TokioNet};

use crate::{config, connected, event, start};

/// If set, the test is the other process, and dials this address.
const DIAL: &str = "ORDU_TEST_DIAL";

/// The user `nobody`.
const STRANGER: u32 = 65_534;

async fn without_secret(name: &str) -> Tcp<TokioNet> {
    start(Config { secret: None, ..config(name) }).await
}

/// Connects two transports of this process, and then prints what a dial to `address` gives.
#[allow(clippy::print_stdout, reason = "the test reads it")]
async fn play_other_process(address: String) {
    let [own, sibling] = [without_secret("b").await, without_secret("c").await];
    own.dial(&sibling.local_address());
    assert_eq!(event(&own).await, connected("c"));
    own.dial(&Address::new(address).unwrap());
    println!("{:?}", event(&own).await);
}

/// Runs the other process with the changes of `prepare`, and returns whether it was admitted.
async fn is_admitted(prepare: impl FnOnce(&mut Command)) -> bool {
    let service = without_secret("a").await;
    // Another user may not be able to reach the target folder.
    let folder = tempfile::tempdir().unwrap();
    fs::set_permissions(folder.path(), Permissions::from_mode(0o777)).unwrap();
    let program = folder.path().join("program");
    // A file that this process has open for writing could not be run by a concurrent test's child.
    let copied = Command::new("cp").arg(env::current_exe().unwrap()).arg(&program).status();
    assert!(copied.unwrap().success());

    let mut command = Command::new(program);
    command.args(["users::only_the_same_user_connects", "--nocapture"]).current_dir("/");
    prepare(command.env(DIAL, service.local_address().to_string()).env("TMPDIR", folder.path()));
    let output = tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text} {}", String::from_utf8_lossy(&output.stderr));
    if text.contains("Connected") {
        return true;
    }
    assert_matches!(event(&service).await, TransportEvent::Rejected { .. });
    assert!(text.contains("another secret"), "{text}");
    false
}

#[tokio::test]
async fn only_the_same_user_connects() {
    if let Ok(address) = env::var(DIAL) {
        return play_other_process(address).await;
    }
    assert!(is_admitted(|command| _ = command.env("TMPDIR", env::temp_dir())).await);
    // Without any folder, the transports of one process still start and connect.
    let homeless = [("HOME", "/nonexistent/ordu"), ("TMPDIR", "/nonexistent/ordu")];
    assert!(!is_admitted(|command| _ = command.envs(homeless)).await);
    // Only root can become another user.
    if rustix::process::geteuid().is_root() {
        assert!(!is_admitted(|command| _ = command.uid(STRANGER).gid(STRANGER)).await);
    }
}
