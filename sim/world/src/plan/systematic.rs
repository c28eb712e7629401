//! Plans with every single fault, and every pair of faults, at each message of a short protocol.
//!
//! Random plans leave gaps. With three machines and a few messages, all combinations can be tested.

use std::str::FromStr;

use ordu_core::{Replicas, Restart};
use ordu_sim::plan::Fault;
use ordu_sim::{Host, N1, N2, N3, Topology};

use crate::base::catalog::{UnknownName, catalog, find};
use crate::plan::leases::Leases;
use crate::plan::{ChildAdmin, ClientRequest, Plan, ProcessRef, Profile, Step};

/// How long messages are counted after the last step of a protocol, in milliseconds.
const WINDOW_MS: u64 = 600;
/// Replaces `WINDOW_MS` for a protocol in which nodes have to reconnect first.
const MEETING_MS: u64 = 4_000;
/// Replaces `WINDOW_MS` for a protocol that renews a lease twice.
const RENEWING_MS: u64 = 2_200;

/// The machine on which the ring places the child of [`Protocol::OneMove`].
const OWNER: Host = N3;

catalog! {
    /// A short protocol, to test with a fault at each of its messages.
    pub enum Protocol {
        /// A child is started through each node.
        Start = "start",
        /// A name is registered on a majority of the nodes, and unregistered.
        Register = "register",
        /// A child is terminated through a node that does not run it.
        Terminate = "terminate",
        /// A node that runs children leaves.
        Leave = "leave",
        /// A node restarts.
        Rejoin = "rejoin",
        /// A partition heals after both sides have registered the same name.
        Conflict = "conflict",
        /// A child starts under a lease, which is renewed twice.
        Lease = "lease",
        /// A voter is removed while a child runs under a lease that it granted.
        Voters = "voters",
        /// A node leaves, and its children move with their states and their leases.
        Move = "move",
        /// Like `Move`, with a single child, so that all pairs of faults take only minutes.
        OneMove = "one-move",
    }
}

impl Protocol {
    /// Returns the plan of the protocol without any fault.
    pub(crate) fn plan(self, seed: u64) -> Plan {
        let mut plan =
            Plan { profile: Profile::NoFaults, steps: self.steps(), ..Plan::new(seed, 3) };
        let has_leases = matches!(self, Self::Lease | Self::Voters | Self::Move | Self::OneMove);
        plan.setup.leases = has_leases.then(Leases::usual);
        // The earlier steps only prepare the protocol.
        let last_ms = plan.steps.last().map_or(0, |step| step.at_ms);
        plan.tampers_ms = if self == Self::Register { 0 } else { last_ms };
        plan.ends_ms = last_ms
            + if self == Self::Conflict {
                MEETING_MS
            } else if self == Self::Lease {
                RENEWING_MS
            } else {
                WINDOW_MS
            };
        plan
    }

    /// Returns the steps of the protocol. Children that need a lease start at six seconds, by which
    /// time the voters grant leases.
    fn steps(self) -> Vec<Step> {
        let ask = Step::request;
        let start = |at_ms, host, child, name| {
            ask(at_ms, host, ClientRequest::start(child, "counter", Restart::Permanent, name))
        };
        let after_two_starts = |more: &[Step]| {
            [&[start(0, N1, 1, Some("name")), start(0, N2, 2, None)], more].concat()
        };
        match self {
            Self::Start => after_two_starts(&[start(0, N3, 3, None)]),
            Self::Register => {
                let name = || "alias".to_owned();
                let holder = ProcessRef::Process(1);
                let replicas = Replicas::Majority;
                vec![
                    ask(0, N1, ClientRequest::Spawn { process: 1 }),
                    ask(1, N2, ClientRequest::Register { name: name(), holder, replicas }),
                    ask(300, N3, ClientRequest::Unregister { name: name() }),
                ]
            }
            Self::Terminate => after_two_starts(&[
                ask(1_000, N3, ClientRequest::Terminate { child: 1 }),
                ask(1_000, N1, ClientRequest::Terminate { child: 2 }),
            ]),
            Self::Leave => {
                after_two_starts(&[start(0, N3, 3, None), ask(1_000, N2, ClientRequest::Leave)])
            }
            Self::Rejoin => after_two_starts(&[Step::fault(1_000, Fault::Restart(N2))]),
            Self::Conflict => {
                let split = Topology::Split { left: vec![N1], right: vec![N2, N3] };
                vec![
                    Step::fault(0, Fault::Cut(split.clone())),
                    start(12_000, N1, 1, Some("name")),
                    start(12_000, N2, 2, Some("name")),
                    Step::fault(13_000, Fault::Restore(split)),
                ]
            }
            Self::Lease => vec![start(6_000, N1, 1, None)],
            Self::Voters => {
                let change = ClientRequest::ChangeVoters { voter: N3, adds: false };
                vec![start(6_000, N1, 1, None), ask(7_000, N1, change)]
            }
            Self::Move => {
                let starts = (1..=8).map(|child| start(6_000, N1, child, None));
                starts.chain([ask(7_000, N2, ClientRequest::Leave)]).collect()
            }
            Self::OneMove => {
                // A named child has the same place on the ring for all seeds.
                let child = 8;
                let kind = "counter".to_owned();
                vec![
                    ask(6_000, N1, ClientRequest::ChildAdmin(ChildAdmin::Once { child, kind })),
                    ask(6_500, N1, ClientRequest::CallChild { child }),
                    ask(7_000, OWNER, ClientRequest::Leave),
                ]
            }
        }
    }
}

impl FromStr for Protocol {
    type Err = UnknownName;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        find("protocol", text, &Self::ALL)
    }
}
