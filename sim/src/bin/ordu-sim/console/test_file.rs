//! Writes a script as a Rust test, formatted as `rustfmt` does at 100 columns.

use std::time::Duration;

use ordu_console::model::File;
use ordu_core::{Config, NodeId};
use ordu_sim::{Host, N1};

use crate::console::script::{Damage, Deed, PlayScript};

const GAME_HEADER: &str = "\
//! A run that `ordu-sim play` has saved.
";

const INCIDENT_HEADER: &str = "\
//! An incident that `ordu-sim open` has saved.
//!
//! The faults are inferred from flight dumps, and this test is not an exact replay. A dump shows
//! only when its node heard nothing from another one. Without the dump of that other node, a freeze
//! looks like a cut, and a lasting cut looks like a crash. Counters stand in for the processes. All
//! nodes run from the start, and no request of the incident is repeated.
";

const CONVERGES: &str = "\
#[test]
fn cluster_converges() {
    let mut world = play();
    repair(&mut world);
    world.assert_converged();
}
";

const NO_CONFLICT: &str = "\
/// In the incident, nodes found two processes of one child.
#[test]
fn no_child_runs_twice() {
    let mut world = play();
    repair(&mut world);
    for (at, host, event) in world.events() {
        let is_conflict = matches!(event, ordu_core::Event::Conflict(_));
        assert!(!is_conflict, \"a child ran twice, as {host} found at {at}: {event:?}\");
    }
}
";

/// What the test of an incident takes from the dumps, besides its script.
pub(super) struct Circumstances<'a> {
    /// The real name of each machine.
    pub(super) nodes: &'a [NodeId],
    pub(super) config: &'a Config,
    pub(super) has_conflict: bool,
}

/// Returns a test that repeats `script` up to the time `end`, and expects convergence.
pub(super) fn of_game(script: &PlayScript, end: u64) -> File {
    let content = [GAME_HEADER, &body(script, end, None), CONVERGES].concat();
    File { name: format!("play_{}.rs", script.seed), content }
}

/// Returns a test that repeats `script`, and expects that what went wrong does not happen again.
pub(super) fn of_incident(script: &PlayScript, end: u64, incident: &Circumstances<'_>) -> File {
    let test = if incident.has_conflict { NO_CONFLICT } else { CONVERGES };
    let content = [INCIDENT_HEADER, &body(script, end, Some(incident)), test].concat();
    File { name: "incident.rs".to_owned(), content }
}

fn body(script: &PlayScript, end: u64, incident: Option<&Circumstances<'_>>) -> String {
    let PlayScript { seed, nodes, children, .. } = script;
    let (voters, steps, repairs) = (script.voters(), steps(script, end), repairs(script));
    let uses = |word: &str| steps.contains(word) || repairs.contains(word);
    let hosts = hosts(script, incident, &uses);
    let cordon = if uses("Cordon::") { "{Cordon, Rebalance}" } else { "Rebalance" };
    let command = if uses("Command::") { "Command, " } else { "" };
    let ids = if uses("children[") { "children" } else { "_" };
    let mutable = if steps.is_empty() { "" } else { "mut " };
    let timeouts = incident.map(|incident| timeouts(incident.config)).unwrap_or_default();
    let mode = format!("{:?}", script.mode).replace("Stopping(", "Stopping(Quorum::");
    format!(
        "\
//!
//! The test needs the dev-dependencies `ordu-core` and `ordu-sim`.

use std::time::Duration;

use ordu_core::placement::{cordon};
use ordu_core::{{ChildId, {command}Config, Mode, Quorum, VoterStore, Voters}};
use ordu_sim::{{Host, World, named, scope}};

// CHANGE THIS LINE to try another mode. In `Mode::Exclusive`, no child runs twice.
const MODE: Mode = Mode::{mode};

{hosts}
fn configure(_: Host, config: &mut Config) {{
{timeouts}    config.rebalance = Rebalance::ACTIVE;
    config.modes.insert(scope(), MODE);
    if matches!(MODE, Mode::Exclusive | Mode::Stopping(Quorum::Voters)) {{
        config.voters = Some(Voters::new((1..={voters}).map(|number| Host::new(number).id())));
        config.voter_store = VoterStore::Empty;
    }}
}}

fn start() -> (World, Vec<ChildId>) {{
    let mut world = World::builder({seed}, {nodes}).configure(configure).joined();
    // Voters grant no leases in their first seconds.
    world.run_for(Duration::from_secs(6));
    let mut children = Vec::new();
    for number in 0..{children} {{
        let started = world.start_child(N1, named(\"counter\", &format!(\"child/{{number}}\")));
        children.push(started.expect(\"the name is free\").child);
    }}
    world.run_for(Duration::from_secs(1));
    (world, children)
}}

/// Returns the cluster after the steps. The world panics if Ordu breaks a promise.
pub(crate) fn play() -> World {{
    let ({mutable}world, {ids}) = start();
{steps}    world
}}

/// Reverts what remains of the steps, and waits until the cluster has converged.
fn repair(world: &mut World) {{
{repairs}    world.run_until_converged(Duration::from_secs(300));
}}

"
    )
}

/// Returns a constant for each machine that the test uses.
fn hosts(
    script: &PlayScript,
    incident: Option<&Circumstances<'_>>,
    uses: &dyn Fn(&str) -> bool,
) -> String {
    let mut text = String::new();
    for (index, host) in script.hosts().enumerate() {
        let name = constant(host);
        if host == N1 || [",", ")", "."].iter().any(|next| uses(&format!("{name}{next}"))) {
            if let Some(incident) = incident {
                text += &format!("// The node {:?}.\n", incident.nodes[index].as_str());
            }
            text += &format!("const {name}: Host = Host::new({});\n", host.number());
        }
    }
    text
}

/// Returns the settings of the failure detector that differ from the defaults.
fn timeouts(config: &Config) -> String {
    let usual = Config::new(N1.id(), N1.address());
    let line = |field: &str, value: Duration, usual| {
        let line = format!("    config.{field} = Duration::from_millis({});\n", value.as_millis());
        if value == usual { String::new() } else { line }
    };
    line("heartbeat_interval", config.heartbeat_interval, usual.heartbeat_interval)
        + &line("failure_timeout", config.failure_timeout, usual.failure_timeout)
}

fn steps(script: &PlayScript, end: u64) -> String {
    let run_for = |time: u64| format!("    world.run_for(Duration::from_millis({time}));\n");
    let (mut text, mut now) = (String::new(), 0);
    for &(at, deed) in &script.steps {
        // Even without a delay, the nodes react to one step before the next one.
        text += &(run_for(at - now) + &call(deed));
        now = at;
    }
    if 0 < end || !text.is_empty() {
        text += &run_for(end - now);
    }
    text
}

fn repairs(script: &PlayScript) -> String {
    let mut damage = Damage::default();
    script.steps.iter().for_each(|&(_, deed)| damage.record(deed));
    let mut text = "    world.heal();\n".to_owned();
    text.extend(damage.frozen.into_iter().map(Deed::Resume).map(call));
    text.extend(damage.gone.into_iter().map(Deed::RestartNode).map(call));
    let mut requests: Vec<Deed> =
        damage.cordoned.iter().map(|&of| Deed::Uncordon(N1, of)).collect();
    if script.steps.iter().any(|(_, deed)| matches!(deed, Deed::PauseMoves(_))) {
        requests.push(Deed::ResumeMoves(N1));
    }
    if !requests.is_empty() {
        text += "    world.run_for(Duration::from_secs(30));\n";
        text.extend(requests.into_iter().map(call));
    }
    text
}

/// Returns the statement that carries out `deed`.
fn call(deed: Deed) -> String {
    let on = |method: &str, host| format!("    world.{method}({});\n", constant(host));
    let with = |method: &str, host, more: String| {
        format!("    world.{method}({}, {more});\n", constant(host))
    };
    let request = |host, command: String| with("request", host, format!("Command::{command}"));
    let of_child =
        |name: &str, child| format!("{name} {{ scope: scope(), child: children[{child}] }}");
    let cordon = |node, cordon: &str| {
        format!("SetCordon {{ node: {}.id(), cordon: {cordon} }}", constant(node))
    };
    let moves =
        |is_paused: bool| format!("PauseMoves {{ scope: scope(), is_paused: {is_paused} }}");
    match deed {
        Deed::Cut(a, b) => with("cut_link", a, constant(b)),
        Deed::CutOneWay(from, to) => with("cut_one_way", from, constant(to)),
        Deed::Heal(a, b) => with("heal_link", a, constant(b)),
        Deed::Kill(host) => on("kill", host),
        Deed::Freeze(host) => on("pause", host),
        Deed::Resume(host) => on("thaw", host),
        Deed::RestartNode(host) => on("restart", host),
        Deed::Leave(host) => request(host, "Leave".to_owned()),
        Deed::Restart(host, child) => request(host, of_child("Restart", child)),
        Deed::Release(host, child) => request(host, of_child("Release", child)),
        Deed::Drain(host, node) => request(host, cordon(node, "Some(Cordon::Drained)")),
        Deed::Cordon(host, node) => request(host, cordon(node, "Some(Cordon::Closed)")),
        Deed::Uncordon(host, node) => request(host, cordon(node, "None")),
        Deed::PauseMoves(host) => request(host, moves(true)),
        Deed::ResumeMoves(host) => request(host, moves(false)),
    }
}

fn constant(host: Host) -> String {
    format!("N{}", host.number())
}
