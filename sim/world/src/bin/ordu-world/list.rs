//! `ordu-world list`: prints the profiles, network presets, promises and checks.

use std::collections::BTreeMap;

use ordu_sim::Network;
use ordu_world::Check;
use ordu_world::invariants::{Promise, promises};
use ordu_world::plan::Profile;
use serde_json::json;

use crate::args::Args;
use crate::output::{Outcome, print};

pub(crate) fn list(args: &Args) -> Outcome {
    let profiles = || Profile::all().map(|profile| (profile.to_string(), profile.about()));
    let networks = Vec::from_iter(Network::presets().iter().map(|(name, _)| *name));
    let checks = Vec::from_iter(Check::all().map(|check| check.to_string()));
    let row = |(name, about): (String, &str)| format!("  {name:20} {about}\n");
    let mut text = String::from("profiles\n");
    let mut listed = Vec::new();
    text.extend(profiles().map(row));
    text += &format!("\nnetworks\n  {}\n\npromises\n", networks.join("\n  "));
    for Promise { id, statement, documented_in, class } in promises() {
        text += &format!("  {id:4} {statement} ({documented_in})\n");
        listed.push(json!({
            "id": id,
            "statement": statement,
            "documented_in": documented_in,
            "class": class.to_string(),
        }));
    }
    text += &format!("\nchecks, and when they apply\n  {}\n", checks.join("\n  "));
    let json = json!({
        "profiles": BTreeMap::from_iter(profiles()),
        "networks": networks,
        "promises": listed,
        "checks": checks,
    });
    print(args, json, &text)
}
