//! Measures what a hostile member with the secret does to a cluster of two nodes.
//!
//! The attacker connects to the victim `n1`. Meanwhile, `n2` calls a child on `n1`. The measurement
//! reads `/proc`, so it needs Linux.

mod attacker;

use std::time::{Duration, Instant};

use ordu_launcher::Process;

use self::attacker::Attack;
use crate::process::{Channel, Cluster, random_secret};
use crate::protocol::{Options, Request, id};

/// How long each attack lasts. This is longer than the failure timeout.
const DURATION: Duration = Duration::from_secs(5);

/// The value of `max_journal_bytes` on both nodes, and an eighth of `max_all_journals_bytes`. It is
/// low, so that an attack reaches the limits.
const JOURNAL_BYTES_MAX: usize = 16 << 20;

/// The name of each attack, and what the attacker does.
pub(crate) const ATTACKS: [(&str, Option<Attack>, &str); 13] = [
    ("none", None, "no attacker"),
    ("mute", Some(Attack::Mute), "sends heartbeats, but no journal"),
    ("idle", Some(Attack::Idle), "sends only greetings"),
    ("hijack", Some(Attack::Hijack), "connects under the id of n2"),
    ("crowd", Some(Attack::Crowd), "invents 1,100 members"),
    ("reborn", Some(Attack::Reborn), "demands a new incarnation each second"),
    ("evict", Some(Attack::EvictAll), "refuses all future incarnations"),
    ("evict-exact", Some(Attack::EvictCurrent), "evicts the current incarnation"),
    ("epoch", Some(Attack::Epoch), "claims a child with the highest epoch"),
    ("bulk", Some(Attack::Bulk), "writes a journal without end"),
    ("swarm", Some(Attack::Swarm), "relays journals of invented members"),
    ("pile", Some(Attack::Pile), "adds 10,000 concurrent writes to one key each second"),
    ("flood", Some(Attack::Flood), "sends small requests as fast as it can"),
];

pub(crate) fn print_table(is_chosen: impl Fn(&str) -> bool) {
    println!("{DURATION:?} for each attack; max_journal_bytes = {} MiB\n", JOURNAL_BYTES_MAX >> 20);
    println!("| attack | the attacker | peak memory | CPU | failed calls | the victim |");
    println!("|---|---|---|---|---|---|");
    for (name, attack, action) in ATTACKS.into_iter().filter(|attack| is_chosen(attack.0)) {
        println!("| {name} | {action} | {} |", measure(attack));
    }
}

/// Runs an attack against a new cluster, and returns the measured cells of its row.
fn measure(attack: Option<Attack>) -> String {
    let secret = random_secret();
    let options = Options { max_journal_bytes: Some(JOURNAL_BYTES_MAX), ..Options::default() };
    let cluster = Cluster::start_with(2, Channel::Noise(secret.clone()), options);
    let [victim, caller] = &cluster.nodes[..] else { panic!("the cluster has two nodes") };
    let calls = |duration| caller.ask::<(usize, usize)>(&Request::CallFor { to: id(0), duration });
    calls(Duration::ZERO).wait(10 * DURATION);
    let before: u64 = victim.call(&Request::Incarnation);

    let began = Instant::now();
    let cpu_before = cpu_seconds(&victim.process);
    let calls = calls(DURATION);
    match attack {
        Some(attack) => attacker::run(attack, &victim.address, secret, DURATION),
        None => std::thread::sleep(DURATION),
    }
    let cpu = 100.0 * (cpu_seconds(&victim.process) - cpu_before) / began.elapsed().as_secs_f64();
    let (made, failed) = calls.wait(10 * DURATION);
    let fate = match victim.call::<u64>(&Request::Incarnation) {
        0 => "has stopped",
        counter if counter == before => "runs",
        _ => "runs as a new incarnation",
    };
    let memory = victim.process.memory("VmHWM") >> 20;
    format!("{memory} MiB | {cpu:.0} % | {failed} of {made} | {fate}")
}

/// Returns the processor time that a process has used, in user and in kernel mode.
fn cpu_seconds(process: &Process) -> f64 {
    const TICKS_PER_SECOND: f64 = 100.0;
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", process.id()));
    let stat = stat.expect("failed to read /proc");
    let (_, fields) = stat.rsplit_once(')').expect("the name of the program is in parentheses");
    let ticks = fields.split_whitespace().skip(11).take(2);
    ticks.map(|ticks| ticks.parse::<f64>().expect("a time is a number")).sum::<f64>()
        / TICKS_PER_SECOND
}
