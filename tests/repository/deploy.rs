//! Checks that the files in `entities/examples/deploy/` fit the program that they run.
//! `entities/examples/deploy/check` checks that their tools accept them.

use std::collections::BTreeSet;
use std::fs;

use ordu_tests::{root, sources};

const MANIFEST: &str = "entities/examples/deploy/kubernetes.yaml";
const COMPOSE: &str = "entities/examples/deploy/compose.yaml";
const UNIT: &str = "entities/examples/deploy/ordu-shop.service";
const PROGRAM: &str = "entities/examples/service.rs";

#[test]
fn pods_start_together_and_are_published_before_they_are_ready() {
    let manifest = settings(MANIFEST);
    assert_eq!(word_after(&manifest, "clusterIP: "), "None");
    assert_eq!(word_after(&manifest, "publishNotReadyAddresses: "), "true");
    assert_eq!(word_after(&manifest, "podManagementPolicy: "), "Parallel");
}

#[test]
fn updates_respect_the_disruption_budget() {
    let manifest = settings(MANIFEST);
    assert_eq!(word_after(&manifest, "updateStrategy: { type: "), "OnDelete");
    assert_eq!(word_after(&manifest, "maxUnavailable: "), "1");
}

/// The address of a pod can be IPv4 or IPv6, and peers and probes connect to that address.
#[test]
fn pods_listen_in_the_family_of_their_address() {
    let manifest = settings(MANIFEST);
    for variable in ["SHOP_LISTEN", "SHOP_CONSOLE"] {
        assert!(manifest.contains(&format!("{variable}, value: \":")), "{variable} has a host");
    }
}

#[test]
fn probes_use_routes_of_the_console() {
    let console: String = sources("console/src", &["rs"]).into_values().collect();
    for (file, probe, path) in [
        (MANIFEST, "startupProbe: httpGet: { path: ", "/healthz"),
        (MANIFEST, "livenessProbe: httpGet: { path: ", "/healthz"),
        (MANIFEST, "readinessProbe: httpGet: { path: ", "/readyz"),
        (COMPOSE, "http://127.0.0.1:8080", "/readyz"),
    ] {
        assert_eq!(word_after(&settings(file), probe), path, "{file}: {probe}");
        assert!(console.contains(&format!("\"{path}\"")), "the console has no route {path}");
    }
}

#[test]
fn probes_outwait_the_console() {
    let number = |text: &str, key| -> u64 { word_after(text, key).parse().unwrap() };
    let console = settings("console/src/live/mod.rs");
    let limit = number(&console, "PROBE_TIMEOUT: Duration = Duration::from_secs(");
    for probe in settings(MANIFEST).split("Probe: ").skip(1) {
        assert!(limit < number(probe, "timeoutSeconds: "), "{probe}");
    }
}

#[test]
fn grace_periods_outlast_a_leave() {
    let seconds = |file, key| -> u64 {
        word_after(&settings(file), key).trim_end_matches('s').parse().unwrap()
    };
    let leave =
        seconds("ordu/src/node/operation.rs", "MEMBER_TIMEOUT: Duration = Duration::from_secs(");
    for (file, key) in [
        (MANIFEST, "terminationGracePeriodSeconds: "),
        (COMPOSE, "stop_grace_period: "),
        (UNIT, "TimeoutStopSec="),
    ] {
        assert!(leave < seconds(file, key), "{file} kills a node before its leave times out");
    }
}

#[test]
fn program_reads_every_variable() {
    let mut set = BTreeSet::new();
    let program = settings(PROGRAM);
    for file in [MANIFEST, COMPOSE, UNIT] {
        set.extend(variables(&settings(file), "SHOP_"));
    }
    assert_eq!(set, variables(&program, "\"SHOP_"), "the files set (left), the program reads");
}

/// Returns a file as one line, without the lines that are comments.
fn settings(file: &str) -> String {
    let text = fs::read_to_string(root().join(file)).unwrap();
    let lines = text.lines().map(str::trim);
    let lines = lines.filter(|line| !line.starts_with('#') && !line.starts_with("//"));
    lines.collect::<Vec<_>>().join(" ")
}

/// Returns the rest of each name that starts with `prefix`.
fn variables(text: &str, prefix: &str) -> BTreeSet<String> {
    text.split(prefix).skip(1).map(first_word).collect()
}

fn word_after(text: &str, key: &str) -> String {
    first_word(text.split_once(key).unwrap_or_else(|| panic!("{key:?} is missing")).1)
}

fn first_word(text: &str) -> String {
    text.chars().take_while(|c| c.is_ascii_alphanumeric() || "_/".contains(*c)).collect()
}
