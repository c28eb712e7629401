//! Schedules that each test one promise.
//!
//! Random faults seldom coincide at the moment that matters, such as a crash in the middle of
//! conflict resolution. A directed schedule scripts that sequence of events, and randomises only
//! the exact times, the affected machines, and the quality of the network.

mod claims;
mod members;
mod script;

use ordu_core::internal::Random;
use serde::{Deserialize, Serialize};

use crate::base::catalog::catalog;
use crate::plan::directed::script::Script;
use crate::plan::{ModelSteps, Plan, Profile};

/// Defines [`Aim`]. A row has the name, the function that writes one round, and the description.
macro_rules! aims {
    ($($aim:ident = $name:literal, $round:path, $about:literal;)+) => {
        catalog! {
            /// What a directed schedule tests.
            #[derive(Serialize, Deserialize)]
            pub enum Aim { $(#[doc = $about] $aim = $name,)+ }
        }

        impl Aim {
            fn write_round(self, script: &mut Script) {
                match self {
                    $(Self::$aim => $round(script),)+
                }
            }
        }
    };
}

aims! {
    ConflictThenDeath = "conflict-then-death", claims::conflict_then_death,
        "S12, L5: owners crash while a name conflict is resolved";
    ThreeWayConflict = "three-way-conflict", claims::three_way_conflict,
        "S12, L5: three sides register a name, and one gives it up at the heal";
    CrossingNames = "crossing-names", claims::crossing_names,
        "S12: after a heal, two processes hold the same two names";
    HoardedNames = "hoarded-names", claims::hoarded_names,
        "S4, S14: old frames about a name arrive at later incarnations";
    QuickRestart = "quick-restart", members::quick_restart,
        "S2, S3: a node restarts within the failure timeout";
    CrashLoop = "crash-loop", members::crash_loop,
        "L2: a node restarts repeatedly";
    LateReturn = "late-return", members::late_return,
        "S38, S4, L1: a node returns at about the time it is forgotten";
    MassRestart = "mass-restart", members::mass_restart,
        "L1, L6: most nodes crash at once, and return";
    AcceptThenDeath = "accept-then-death", claims::accept_then_death,
        "L6: a node accepts a child and crashes";
    EndThenDeath = "end-then-death", claims::end_then_death,
        "S4, L6: a node terminates a child and crashes";
    ThawOntoTakeover = "thaw-onto-takeover", claims::thaw_onto_takeover,
        "L6, L8: a frozen node thaws after a takeover";
    LeaveInterrupted = "leave-interrupted", claims::leave_interrupted,
        "L16: a node crashes or is partitioned while it leaves";
    OneBrokenLink = "one-broken-link", members::one_broken_link,
        "S32: one link of a healthy cluster is broken";
    MajoritiesRing = "majorities-ring", members::majorities_ring,
        "S32, L5: all nodes reach a majority, no two the same one";
    FlappingLink = "flapping-link", members::flapping_link,
        "S32, L9: a link flaps at about the failure timeout";
    HalfOpen = "half-open", members::half_open,
        "L13: sessions end at one side only";
    SlowNode = "slow-node", members::slow_node,
        "L13: one node is up to a hundred times slower than others";
    WallStrobe = "wall-strobe", members::wall_strobe,
        "S13: wall clocks jump while names change owners";
    DoneChildren = "done-children", claims::done_children,
        "L6, S35: completed children restart only if permanent";
    MixedKinds = "mixed-kinds", claims::mixed_kinds,
        "S33, L6: machines support different kinds, and crash";
    LastingDeath = "lasting-death", members::lasting_death,
        "L6, L4: a machine never returns";
    IsolatedTerminate = "isolated-terminate", claims::isolated_terminate,
        "S4, L6: a partitioned node terminates a child and crashes";
    HoardedForwards = "hoarded-forwards", claims::hoarded_forwards,
        "S16: a forwarded request arrives again much later";
    QuietLeave = "quiet-leave", members::quiet_leave,
        "S37, L16: a node leaves and writes in an idle cluster";
    ByzantineNode = "byzantine-node", members::byzantine_node,
        "S29, S2, L1: a node sends Byzantine messages";
    RestartStorm = "restart-storm", members::restart_storm,
        "S28, L2: all nodes restart repeatedly";
    IsolateHolder = "isolate-holder", claims::isolate_holder,
        "S19, S22: a lease holder is partitioned, and voters restart";
    FreezeHolder = "freeze-holder", claims::freeze_holder,
        "S21, S22: a holder freezes until its leases are about to end";
    BounceVoters = "bounce-voters", claims::bounce_voters,
        "S19, S20, L7: most voters restart at once";
    SplitVotes = "split-votes", claims::split_votes,
        "S19, L7: several sides reach a majority, or none does";
    HoardedLeases = "hoarded-leases", claims::hoarded_leases,
        "S19: old lease requests and replies arrive again";
    ContendedNames = "contended-names", claims::contended_names,
        "S19: all nodes start one named child, and one is cut off";
    CrowdedCluster = "crowded-cluster", claims::crowded_cluster,
        "L6, L8, S40: children compete for slots with children that keep failing";
    IdleOriginals = "idle-originals", claims::idle_originals,
        "S64, S61: users change the replacements of children that cannot merge";
}

pub(super) fn plan(seed: u64, aim: Aim, random: Random) -> Plan {
    let mut script = Script::new(seed, random);
    for _ in 0..2 + script.below(4) {
        aim.write_round(&mut script);
    }
    // A schedule relies on the cluster's state, so the model adds nothing before it.
    let model = ModelSteps { before: 0, after: 20 };
    Plan { profile: Profile::Directed(aim), model, ..script.finish() }
}
