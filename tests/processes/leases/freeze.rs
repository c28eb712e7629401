//! Three real node processes, one of which is frozen with `SIGSTOP` while its child runs.

use std::sync::{Arc, Mutex};
use std::thread::sleep;
use std::time::{Duration, UNIX_EPOCH};

use ordu_launcher::{Signal, wait_for};

use crate::harness::{LedgerWrite, TIMEOUT, assert_exclusive, start_examples};

const LEASE: Duration = Duration::from_millis(600);

/// How long a resumed node is observed.
const OBSERVATION_TIME: Duration = Duration::from_secs(3);

/// A resumed process detects the expired lease before it polls the child again.
#[test]
fn resumed_node_does_not_poll_expired_child() {
    let all = Arc::new(Mutex::new(Vec::new()));
    let sink = Arc::clone(&all);
    let writes = || all.lock().unwrap().clone();
    let nodes = start_examples("exclusive", &LEASE.as_millis().to_string(), move |host, line| {
        let (token, at) = line.split_once(' ').unwrap();
        let token = token.parse().unwrap();
        let at = Duration::from_micros(at.parse().unwrap());
        sink.lock().unwrap().push(LedgerWrite { at, host, token });
    });

    for _ in 0..3 {
        // The child runs for a while before its node is frozen.
        let seen = writes().len();
        let before =
            wait_for("the child to run", TIMEOUT, || writes().get(seen + 20..)?.last().copied());
        nodes[before.host].signal(Signal::Freeze).unwrap();
        let after = wait_for("the child to run elsewhere", TIMEOUT, || {
            writes().pop().filter(|last| last.host != before.host && before.token < last.token)
        });
        sleep(2 * LEASE);

        // The child was ready to be polled during the whole freeze.
        let thawed = UNIX_EPOCH.elapsed().unwrap();
        nodes[before.host].signal(Signal::Thaw).unwrap();
        sleep(OBSERVATION_TIME);
        let late = writes().into_iter().find(|of| of.token <= before.token && thawed <= of.at);
        assert!(late.is_none(), "{late:?} after the resume, {before:?} before the freeze");
        let goes_on =
            |of: &LedgerWrite| after.token <= of.token && thawed + OBSERVATION_TIME / 2 < of.at;
        assert!(writes().iter().any(goes_on), "the child must keep running: {after:?}");
    }
    drop(nodes);
    assert_exclusive(writes());
}
