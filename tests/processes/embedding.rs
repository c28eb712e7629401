//! Runs each example of `examples/embedding` as three processes, and kills one that runs a child.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc;

use ordu_launcher::wait_for;

use crate::harness::{NAMES, TIMEOUT, start_examples};

/// Each node calls three children, which run on any nodes.
fn run(example: &str) {
    let (sender, replies) = mpsc::channel();
    let mut processes = start_examples(example, "127.0.0.1:0", move |caller, line| {
        // Other lines are errors, for example of calls to the killed process.
        if let Some((called, greeting)) = line.split_once(": hello from ")
            && let Some((host, _)) = greeting.split_once(',')
        {
            drop(sender.send((caller, called.to_owned(), host.to_owned())));
        }
    });

    let mut calls = BTreeSet::new();
    let mut hosts = BTreeMap::new();
    wait_for("all nodes to call all children", TIMEOUT, || {
        for (caller, called, host) in replies.try_iter() {
            hosts.insert(called.clone(), host);
            calls.insert((caller, called));
        }
        (calls.len() == NAMES.len() * NAMES.len()).then_some(())
    });

    let (child, killed) = hosts.pop_first().unwrap();
    processes[NAMES.iter().position(|name| *name == killed).unwrap()].kill();
    let mut callers = BTreeSet::new();
    wait_for("the child to run elsewhere", TIMEOUT, || {
        let moved =
            replies.try_iter().filter(|(_, called, host)| *called == child && *host != killed);
        callers.extend(moved.map(|(caller, ..)| caller));
        (callers.len() == NAMES.len() - 1).then_some(())
    });
}

#[test]
fn threads_example_survives_a_killed_node() {
    run("threads");
}

#[test]
fn smol_example_survives_a_killed_node() {
    run("smol");
}

#[test]
fn ordinary_example_survives_a_killed_node() {
    run("ordinary");
}
