//! Checks that each mutant in `sim/mutants` still applies to the sources, and names an existing
//! test or invariant that detects it.

use std::collections::BTreeSet;
use std::slice;

use ordu_tests::mutants::{Detector, Mutant, Replacement, with_switches};
use ordu_tests::root;
use ordu_world::invariants::promises;
use ordu_world::plan::Profile;

const MUTANTS_MIN: usize = 44;

#[test]
fn every_mutant_applies_to_the_sources() {
    let mutants = read("bugs");
    let checker_mutants = read("checker");
    assert!(mutants.len() >= MUTANTS_MIN, "only {} mutants are left", mutants.len());
    assert!(mutants.iter().all(|mutant| mutant.hides.is_none()));
    assert!(!checker_mutants.is_empty(), "sim/mutants/checker is empty");
    for checker_mutant in &checker_mutants {
        let hidden = checker_mutant.hides.as_ref();
        let exists = mutants.iter().any(|mutant| Some(&mutant.name) == hidden);
        assert!(exists, "{} must hide an existing mutant", checker_mutant.name);
    }
    for mutant in mutants.iter().chain(&checker_mutants) {
        with_switches(&root(), slice::from_ref(mutant)).unwrap();
    }
}

#[test]
fn every_mutant_names_an_existing_detector() {
    let known: BTreeSet<&str> = promises().iter().map(|promise| promise.id).collect();
    for mutant in &read("bugs") {
        match &mutant.detector {
            Detector::Simulator { promises, profile, .. } => {
                for promise in promises {
                    assert!(known.contains(&**promise), "{}: unknown {promise}", mutant.name);
                }
                assert!(profile.parse::<Profile>().is_ok(), "{}: {profile}", mutant.name);
            }
            Detector::Tests(suite, name) => check_module(mutant, suite.sources, name),
        }
    }
}

#[test]
fn mutant_survives_renames_and_formatting() {
    let change = Replacement {
        file: "f".into(),
        before: "if now < until {\n    return refusal;".to_owned(),
        after: "if until < now {\n    return refusal;".to_owned(),
    };
    let text = "a(); if now<expiry { // early\n return refusal; } b();";
    let mutated = "a(); if expiry < now {\n    return refusal; } b();";
    assert_eq!(change.apply(text).as_deref(), Ok(mutated));
    assert!(change.apply(&format!("{text} {text}")).is_err(), "two places");
    assert!(change.apply("if a < b { return c; }").is_err(), "nothing but the form is alike");
}

#[test]
fn outdated_or_incomplete_mutant_is_rejected() {
    let mutant =
        "BUG: a is b\nPROMISE: S1\nPROFILE: full\nSEEDS: 1\nFILE: f\n<<<<\na\n====\nb\n>>>>";
    let change = &Mutant::parse("it", mutant).unwrap().changes[0];
    assert_eq!(change.apply("x a y"), Ok("x b y".to_owned()));
    for text in ["x y", "a a"] {
        let wrong = change.apply(text).unwrap_err();
        assert!(wrong.contains("not once"), "{wrong}");
    }
    for (keyword, target) in [("TEST", "ordu_core"), ("SCENARIO", "scenarios"), ("SHELL", "ordu")] {
        let line = format!("{keyword}: crdt");
        let tested = mutant.replace("PROMISE: S1\nPROFILE: full\nSEEDS: 1", &line);
        let detector = Mutant::parse("it", &tested).unwrap().detector;
        assert!(
            matches!(detector, Detector::Tests(of, name) if of.target == target && name == "crdt")
        );
    }
    let both = mutant.replace("SEEDS: 1", "SEEDS: 1\nTEST: crdt");
    assert!(Mutant::parse("it", &both).is_err(), "two detectors");
    for missing in ["PROMISE: S1\n", "PROFILE: full\n", "SEEDS: 1\n", "FILE: f\n", ">>>>"] {
        assert!(Mutant::parse("it", &mutant.replace(missing, "")).is_err(), "without {missing:?}");
    }
}

/// Checks that the module `name`, which contains the tests for `mutant`, exists below `sources`.
/// Like a filter of `cargo test`, the name may omit the folder of its feature.
fn check_module(mutant: &Mutant, sources: &str, name: &str) {
    let sources = root().join(sources);
    let mut folders = vec![sources.clone()];
    if !sources.ends_with("src") {
        folders.extend(sources.read_dir().unwrap().map(|entry| entry.unwrap().path()));
    }
    let is_there = folders.iter().any(|folder| {
        let module = folder.join(name.replace("::", "/"));
        let file = std::fs::read_to_string(module.parent().unwrap().with_extension("rs"));
        let function = format!("fn {}(", module.file_name().unwrap().display());
        let is_test = file.is_ok_and(|text| text.contains(&function));
        is_test || module.is_dir() || module.with_extension("rs").is_file()
    });
    assert!(is_there, "{}: {} lacks {name}", mutant.name, sources.display());
}

fn read(directory: &str) -> Vec<Mutant> {
    Mutant::read_all(&root().join("sim/mutants").join(directory)).unwrap()
}
