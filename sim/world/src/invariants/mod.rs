//! The checks of all [`promises`].
//!
//! *Safety* is checked at every step: an `Invariant` receives each input and output of each node,
//! and audits the whole world at intervals. *Liveness* is checked at the end: after the last fault
//! the checks of `convergence` must succeed, and keep succeeding. While the cluster is healthy, the
//! [model](crate::model) also checks each answer.
//!
//! A check begins its comment with the id of its promise, such as `S8` or `L3`, which is also what
//! a failed run prints. `ordu-world list` describes all of them.
//!
//! Each check counts its [`Precondition`], so that a soak notices one that never applies.

mod audits;
pub(crate) mod checker;
mod children;
pub(crate) mod convergence;
mod journals;
mod leases;
pub(crate) mod members;
mod names;
mod traffic;
mod voter_sets;

use std::collections::BTreeMap;

use ordu_core::internal::NodeInternals;
use ordu_core::messages::ReadView;
use ordu_core::{Config, Input, MemberId, Node, NodeId, Output, ProcessId, Time};
use ordu_sim::Host;
use ordu_sim::internal::{CheckResult, compare};

use crate::base::coverage::Precondition;
use crate::state::WorldState;

use children::s34_replicated_children_are_on_two_nodes::ReplicatedChildrenAreOnTwoNodes;

pub use crate::base::promises::{Promise, promises};

/// A machine, and the number of one incarnation of its node.
type HostIncarnation = (Host, u64);

/// The node that an input or output belongs to, as an invariant sees it.
pub(crate) struct NodeContext<'a> {
    pub(crate) world: &'a WorldState,
    pub(crate) host: Host,
    /// The number of the node's incarnation, from 1.
    pub(crate) incarnation: u64,
    /// True time; the clock of the machine may differ.
    pub(crate) now: Time,
    pub(crate) config: &'a Config,
    pub(crate) node: &'a Node,
    /// The view of the node's readers. [`Invariant::handle_output`] gets the view before the
    /// output.
    pub(crate) view: &'a ReadView,
}

impl NodeContext<'_> {
    /// Records that a check applies.
    fn count(&self, precondition: Precondition) {
        self.world.timeline.count(precondition);
    }

    fn count_if(&self, holds: bool, precondition: Precondition) {
        self.world.timeline.count_if(holds, precondition);
    }

    /// Returns the id of the local process `number`, once the node has joined.
    fn process(&self, number: u64) -> Option<ProcessId> {
        Some(ProcessId { member_id: self.node.member_id()?.clone(), number })
    }

    /// Returns whether `process` is the process `number` of any incarnation on this machine.
    fn is_local(&self, number: u64, process: &ProcessId) -> bool {
        process.number == number && *process.node() == self.config.id
    }

    /// Returns the head of the node's copy of a journal, or 0 if it has none.
    fn head(&self, writer: &MemberId) -> u64 {
        self.node.journal(writer).map_or(0, |journal| journal.head())
    }
}

/// Checks one promise.
///
/// An invariant keeps its own record of inputs and outputs, and does not trust the state of a node.
pub(crate) trait Invariant: Send {
    /// Checks an input before the node handles it.
    fn handle_input(&mut self, _: &NodeContext<'_>, _: &Input) -> CheckResult {
        Ok(())
    }

    /// Checks an output before it is carried out.
    fn handle_output(&mut self, _: &NodeContext<'_>, _: &Output) -> CheckResult {
        Ok(())
    }

    /// Checks a node after all outputs of an input are carried out.
    fn handle_step(&mut self, _: &NodeContext<'_>, _: &Input) -> CheckResult {
        Ok(())
    }

    /// Checks the whole world, at intervals and at the end of a run.
    fn audit(&mut self, _: &WorldState) -> CheckResult {
        Ok(())
    }
}

/// A stateless invariant, which only implements `audit`.
struct Audit(fn(&WorldState) -> CheckResult);

impl Invariant for Audit {
    fn audit(&mut self, world: &WorldState) -> CheckResult {
        self.0(world)
    }
}

/// An invariant, and the id of its promise.
type Watch = (&'static str, Box<dyn Invariant>);

fn watch<I: Invariant + Default + 'static>(promise: &'static str) -> Watch {
    (promise, Box::new(I::default()))
}

fn all_invariants() -> Vec<Watch> {
    vec![
        watch::<members::l13_only_dead_nodes_are_suspected::OnlyDeadNodesAreSuspected>("L13"),
        watch::<members::l16_leaves_are_acknowledged::LeavesAreAcknowledged>("L16"),
        watch::<names::l17_writes_finish_in_time::WritesFinishInTime>("L17"),
        watch::<journals::s01_heads_only_grow::HeadsOnlyGrow>("S1"),
        watch::<journals::s02_one_write_per_version::OneWritePerVersion>("S2"),
        watch::<members::s03_incarnations_are_unique::IncarnationsAreUnique>("S3"),
        watch::<journals::s04_deleted_entries_stay_deleted::DeletedEntriesStayDeleted>("S4"),
        watch::<journals::s05_deltas_match_the_journal::DeltasMatchTheJournal>("S5"),
        ("S6", Box::new(Audit(audits::indices_match_entries))),
        watch::<names::s08_callers_read_their_writes::CallersReadTheirWrites>("S8"),
        ("S9", Box::new(Audit(audits::views_match_the_state))),
        ("S10", Box::new(Audit(audits::one_claim_per_name))),
        ("S11", Box::new(Audit(audits::equal_journals_show_equal_names))),
        watch::<names::s12_losers_are_notified_once::LosersAreNotifiedOnce>("S12"),
        watch::<members::s13_stamps_stay_near_wall_time::StampsStayNearWallTime>("S13"),
        watch::<journals::s14_stopped_nodes_change_nothing::StoppedNodesChangeNothing>("S14"),
        watch::<members::s15_nodes_see_themselves_alive::NodesSeeThemselvesAlive>("S15"),
        watch::<names::s16_operations_run_once::OperationsRunOnce>("S16"),
        ("S28", Box::new(Audit(traffic::s28_tables_are_bounded::audit))),
        watch::<traffic::s32_messages_are_bounded::MessagesAreBounded>("S32"),
        watch::<children::s33_ring_decides_placement::RingDecidesPlacement>("S33"),
        watch::<ReplicatedChildrenAreOnTwoNodes>("S34"),
        watch::<children::s35_restarts_follow_the_policy::RestartsFollowThePolicy>("S35"),
        watch::<children::s36_winners_merge_loser_state::WinnersMergeLoserState>("S36"),
        watch::<members::s37_left_nodes_are_not_counted::LeftNodesAreNotCounted>("S37"),
        watch::<members::s38_silent_members_are_remembered::SilentMembersAreRemembered>("S38"),
        watch::<children::s54_planned_moves_are_invisible::PlannedMovesAreInvisible>("S54"),
        watch::<children::s39_restart_budgets_are_kept::RestartBudgetsAreKept>("S39"),
        watch::<children::s40_max_children_is_respected::MaxChildrenIsRespected>("S40"),
        watch::<children::s48_moved_states_arrive::MovedStatesArrive>("S48"),
        watch::<children::s51_generations_stay_apart::GenerationsStayApart>("S51"),
        watch::<children::s55_ended_children_never_return::EndedChildrenNeverReturn>("S55"),
        watch::<children::s55_ended_children_never_return::ReplacedMetadataNeverReturns>("S55"),
        watch::<members::s56_honest_peers_are_not_blamed::HonestPeersAreNotBlamed>("S56"),
        watch::<children::s57_reported_losses_are_real::ReportedLossesAreReal>("S57"),
        watch::<children::s59_fresh_starts_are_first::FreshStartsAreFirst>("S59"),
        watch::<traffic::s60_fetches_need_no_retry::FetchesNeedNoRetry>("S60"),
        watch::<children::s61_confirmed_changes_survive::ConfirmedChangesSurvive>("S61"),
        watch::<names::s62_names_follow_the_state::NamesFollowTheState>("S62"),
        watch::<children::s63_states_are_not_given_up::StatesAreNotGivenUp>("S63"),
        watch::<children::s64_copy_in_use_continues::CopyInUseContinues>("S64"),
    ]
}

/// A record for each machine that is reset whenever its node restarts.
#[derive(Default)]
struct PerIncarnation<T>(BTreeMap<Host, (u64, T)>);

impl<T: Default> PerIncarnation<T> {
    fn of(&mut self, context: &NodeContext<'_>) -> &mut T {
        let (incarnation, record) = self.0.entry(context.host).or_default();
        if *incarnation != context.incarnation {
            *incarnation = context.incarnation;
            *record = T::default();
        }
        record
    }

    /// Returns the latest record of `node`, even if that incarnation has stopped.
    fn last(&mut self, node: &NodeId) -> Option<&mut T> {
        self.0.get_mut(&Host::of(node)?).map(|(_, record)| record)
    }
}
