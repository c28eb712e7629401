//! When a release cannot read a redacted value, its errors name the field, and not the value.

use std::collections::BTreeMap;
use std::fmt::Debug;

use ordu::{Map, Node, Redacted};
use ordu_tests::harness::telemetry::Log;
use serde::{Deserialize, Serialize};

use crate::harness::{Rig, pass, started};

const SECRET: &str = "Hepatitis";

#[derive(Default, Serialize, Deserialize)]
struct OldPatient {
    diagnosis: Option<String>,
    by_illness: BTreeMap<String, String>,
    former_name: Option<String>,
    guess: Option<String>,
    visits: Map<String, String>,
    wrapped: Redacted<BTreeMap<String, String>>,
    ward: Option<String>,
}

#[ordu::entity(kind = "patient")]
impl OldPatient {
    async fn put_secret_in(&mut self, field: String) {
        let secret = SECRET.to_owned();
        match &*field {
            "diagnosis" => self.diagnosis = Some(secret),
            "by_illness" => drop(self.by_illness.insert(secret.clone(), secret)),
            "former_name" => self.former_name = Some(secret),
            "guess" => self.guess = Some(secret),
            "visits" => drop(self.visits.insert(secret.clone(), secret).await),
            "wrapped" => drop(self.wrapped.0.insert(secret.clone(), secret)),
            _ => self.ward = Some(secret),
        }
    }

    fn diagnose(&self, _illness: String) {}
}

#[derive(Serialize, Deserialize)]
enum Illness {
    Flu,
}

#[derive(Serialize, Deserialize)]
enum Guess {
    Flu,
    #[serde(other)]
    Unknown,
}

#[derive(Default, Serialize, Deserialize)]
struct Patient {
    diagnosis: Option<Illness>,
    by_illness: BTreeMap<String, Illness>,
    #[serde(alias = "former_name")]
    renamed: Option<Illness>,
    guess: Option<Guess>,
    visits: Map<String, Illness>,
    wrapped: Redacted<BTreeMap<String, Illness>>,
    ward: Option<Illness>,
}

#[ordu::entity(kind = "patient", redact = ["diagnosis", "by_illness", "renamed", "guess", "visits"])]
impl Patient {
    async fn treat(&mut self) {
        self.visits.get(&SECRET.to_owned()).await;
        self.guess = Some(Guess::Flu);
    }

    fn diagnose(&self, #[ordu(redact)] _illness: Illness) {}
}

/// Returns the text of a caller's `error`, and of the health report.
async fn shown(node: &Node, error: impl Debug) -> String {
    pass(5).await;
    format!("{error:?} {:?}", node.health().await.findings())
}

/// Lets the old release store the secret in `field`, and returns what the new one shows.
async fn shown_after_upgrade(field: &str) -> String {
    let rig = Rig::new();
    let old = started(rig.store_node("a").entity::<OldPatient>(())).await;
    old.entity::<OldPatient>("ann").put_secret_in(field.into()).await.unwrap();
    old.leave().await.unwrap();
    let new = started(rig.store_node("b").entity::<Patient>(())).await;
    shown(&new, new.entity::<Patient>("ann").treat().await.unwrap_err()).await
}

#[tokio::test(start_paused = true)]
async fn error_names_only_the_redacted_field() {
    let log = Log::capture();
    for field in ["diagnosis", "by_illness", "former_name", "guess", "visits", "wrapped"] {
        let shown = shown_after_upgrade(field).await;
        assert!(shown.contains(field) && !shown.contains(SECRET), "{shown}");
    }
    assert!(log.counts(SECRET).is_empty());
}

#[tokio::test(start_paused = true)]
async fn error_names_the_unknown_variant_of_another_field() {
    let shown = shown_after_upgrade("ward").await;
    assert!(shown.contains("ward: unknown variant `Hepatitis`"), "{shown}");
}

#[tokio::test(start_paused = true)]
async fn error_names_only_the_redacted_parameter() {
    let node = started(Rig::new().store_node("a").entity::<Patient>(())).await;
    let error = node.entity::<OldPatient>("ann").diagnose(SECRET.into()).await.unwrap_err();
    let shown = shown(&node, error).await;
    assert!(shown.contains("illness") && !shown.contains(SECRET), "{shown}");
}
