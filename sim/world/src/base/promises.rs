//! The promises that the simulator checks.

use ordu_sim::Class::{self, Bounds, Liveness, NonDeterminism, Panic, Safety};

/// A promise that runs are checked against.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Promise {
    /// The id, such as `S8` or `L3`. An `S` promise must always hold, and an `L` promise must hold
    /// eventually.
    pub id: &'static str,
    /// The promise as a sentence.
    pub statement: &'static str,
    /// The path of the item that documents the promise or relies on it.
    pub documented_in: &'static str,
    /// The class of a violation.
    pub class: Class,
}

/// Returns every promise that runs are checked against, ordered by id.
pub fn promises() -> &'static [Promise] {
    PROMISES
}

/// Returns the class of the promise `id`. An id that is not in the table, such as a test's or a
/// plan's own requirement, counts as safety.
pub(crate) fn class_of(id: &str) -> Class {
    PROMISES.iter().find(|promise| promise.id == id).map_or(Safety, |promise| promise.class)
}

const fn promise(id: &'static str, class: Class, documented_in: &'static str) -> Promise {
    Promise { id, class, documented_in, statement: "" }
}

impl Promise {
    const fn says(self, statement: &'static str) -> Self {
        Self { statement, ..self }
    }
}

const PROMISES: &[Promise] = &[
    promise("L1", Liveness, "ordu_core::crdt::JournalCopy")
        .says("all nodes hold equal copies of every journal with a live writer"),
    promise("L2", Liveness, "ordu_core::Node::journals")
        .says("no node keeps a stopped incarnation's journal once all members have its entries"),
    promise("L3", Liveness, "ordu_core::Command::Register")
        .says("after a successful registration all nodes show the name and its process"),
    promise("L4", Liveness, "ordu_core::Holder").says("every visible name has a running holder"),
    promise("L5", Liveness, "ordu_core::ViewChange")
        .says("all nodes show the same content, and give operators the same answers"),
    promise("L6", Liveness, "ordu_core::Command::Start")
        .says("every accepted child runs exactly once, on its assigned node if it may move"),
    promise("L7", Liveness, "ordu_core::Mode::Exclusive")
        .says("under leases each child runs once with a majority of the voters, and none without"),
    promise("L8", Liveness, "ordu_core::ChildView")
        .says("every visible child runs where it is shown, and every running child is visible"),
    promise("L9", Liveness, "ordu_core::MemberStatus")
        .says("every live node sees exactly the live nodes as alive"),
    promise("L10", Liveness, "ordu_core::internal::Tables")
        .says("a converged node has no pending work"),
    promise("L11", Liveness, "ordu_core::Input::Request")
        .says("each request gets a reply by its deadline"),
    promise("L12", Liveness, "ordu_core::Config")
        .says("a converged cluster sends what its timers demand: 500 bytes a second over a link"),
    promise("L13", Liveness, "ordu_core::Config::failure_timeout")
        .says("without a fault no node is suspected; a single dead node is soon reported down"),
    promise("L16", Liveness, "ordu_core::Command::Leave")
        .says("a node that knows of a leave acknowledges it, so that the leave ends in time"),
    promise("L17", Liveness, "ordu_core::Replicas")
        .says("without a fault or a leave no write times out"),
    promise("L18", Liveness, "ordu_core::Mode::Quorum")
        .says("nodes agree on their quorum, as its rule says, and without one no child runs"),
    promise("L19", Liveness, "ordu_core::Command::Terminate").says(
        "an ended child soon occurs nowhere in memory, and an emptied node is like a new one",
    ),
    promise("S1", Safety, "ordu_core::crdt::JournalCopy")
        .says("the copy of a journal on a node only grows, until the node forgets it"),
    promise("S2", Safety, "ordu_core::crdt::Journal")
        .says("each version of a journal is one write, the same in every message"),
    promise("S3", Safety, "ordu_core::Incarnation")
        .says("each start has its own incarnation, in which heads and heartbeats only grow"),
    promise("S4", Safety, "ordu_core::crdt::JournalCopy")
        .says("an entry that a node saw deleted or overwritten never returns"),
    promise("S5", Safety, "ordu_core::crdt::Delta")
        .says("a delta contains exactly the entries of the sender's journal in its interval"),
    promise("S6", Safety, "ordu_core::Node::audit")
        .says("the claim index, the children and all other indices match the journals"),
    promise("S7", Safety, "ordu_core::wire").says("peers can decode every message of a node"),
    promise("S8", Safety, "ordu_core::Reply")
        .says("after a successful reply the caller can read the name or the child at once"),
    promise("S9", Safety, "ordu_core::ViewChange")
        .says("the view changes of a node add up to its state"),
    promise("S10", Safety, "ordu_core::Command::Register")
        .says("no two processes of one node claim one name"),
    promise("S11", Safety, "ordu_core::resolution::Rank")
        .says("nodes with equal visible journals show the same holders and processes"),
    promise("S12", Safety, "ordu_core::NameConflict")
        .says("a loser is notified once, of an existing winner, and one claimant always wins"),
    promise("S13", Safety, "ordu_core::internal::HybridClock")
        .says("stamps only grow, and never run more than a day ahead of the wall clock"),
    promise("S14", Safety, "ordu_core::Event::MemberRetired").says(
        "a message from a stopped incarnation changes no journal, but for those of other \
         nodes after a voluntary leave",
    ),
    promise("S15", Safety, "ordu_core::MemberStatus")
        .says("a node never sees itself as dead, whatever other nodes report"),
    promise("S16", Safety, "ordu_core::internal::message::Forward")
        .says("a forwarded operation takes effect at most once"),
    promise("S17", Safety, "ordu_core::Output::Start")
        .says("no node runs two processes of one child, and no process starts twice"),
    promise("S18", Safety, "ordu_core::Lease")
        .says("under leases no process starts without a valid lease"),
    promise("S19", Safety, "ordu_core::Mode::Exclusive")
        .says("under leases no two processes of a child run at the same true time"),
    promise("S20", Safety, "ordu_core::FencingToken")
        .says("under leases a later process of a child has a higher fencing token"),
    promise("S21", Safety, "ordu_core::Output::Renew").says("an expired lease is never renewed"),
    promise("S22", Safety, "ordu_core::StopReason::LeaseExpired")
        .says("an awake node first stops the processes with expired leases"),
    promise("S23", Safety, "ordu_core::Mode::Exclusive")
        .says("a node releases the lease of a child only after the process has ended"),
    promise("S26", Safety, "ordu_core::Input::Request")
        .says("each request gets one reply of the matching type, and nothing follows an exit"),
    promise("S28", Bounds, "ordu_core::internal::Tables")
        .says("the tables of a node are bounded by its requests, children and names"),
    promise("S28", Bounds, "ordu_core::limits")
        .says("one input causes a bounded number of outputs, and no frame exceeds its limit"),
    promise("S29", Panic, "ordu_core::Node::handle").says("no input makes a node panic"),
    promise("S31", NonDeterminism, "ordu_core::Node")
        .says("two runs of one plan have the same inputs and outputs"),
    promise("S32", Bounds, "ordu_core::Output::Send")
        .says("messages are bounded by requests and faults; without a fault a child runs once"),
    promise("S32", Bounds, "ordu_core::Node::poll_timeout")
        .says("time advances: no node causes endless steps at one moment"),
    promise("S33", Safety, "ordu_core::ring::Ring")
        .says("a child placed by the ring starts on its first candidate that can run it"),
    promise("S34", Safety, "ordu_core::StartedChild::replicated")
        .says("a child reported as replicated, or as ended, is known to two nodes"),
    promise("S35", Safety, "ordu_core::Restart")
        .says("children restart only as their policy allows, and process ids are unique"),
    promise("S36", Safety, "ordu_core::Output::Merge")
        .says("a loser is released only after its winner received its state"),
    promise("S37", Safety, "ordu_core::Command::Leave")
        .says("once a node has left, no member that it could reach still counts it"),
    promise("S38", Safety, "ordu_core::Config::forget_after")
        .says("a silent member is remembered for the promised time"),
    promise("S39", Safety, "ordu_core::Budget")
        .says("a child that exceeds its restart budget on a node is given up there"),
    promise("S40", Bounds, "ordu_core::Config::max_children")
        .says("no node runs more children than its limit"),
    promise("S44", Safety, "ordu_core::VoterSet").says("each epoch has one voter set"),
    promise("S45", Safety, "ordu_core::messages::Router")
        .says("a process receives the messages of a node in order, each at most once"),
    promise("S46", Safety, "ordu_core::messages::RouterInput::Call")
        .says("each call ends once, by its deadline"),
    promise("S47", Safety, "ordu_core::messages::EndReason")
        .says("no monitor reports the end of a process that runs on a visible node"),
    promise("S48", Safety, "ordu_core::Event::StateMoved")
        .says("a moved state arrives unchanged, or the node reports why it is lost"),
    promise("S50", Safety, "ordu_core::Output::Merge")
        .says("a state is applied at most once, unless the cluster has split"),
    promise("S51", Safety, "ordu_core::Generation")
        .says("a new generation of a child inherits no state, and no end of another generation"),
    promise("S53", Safety, "ordu_core::CallError::is_safe_to_retry")
        .says("no process handles a message that has failed as safe to retry"),
    promise("S54", Safety, "ordu_core::StopReason")
        .says("a planned move neither cuts off work early, nor repeats it, nor frees a name"),
    promise("S55", Safety, "ordu_core::Command::Terminate")
        .says("an ended child, or replaced metadata, never returns to a node that knew of its end"),
    promise("S56", Safety, "ordu_core::Event::Refused")
        .says("no node blames an honest peer, or a clock that is right"),
    promise("S57", Safety, "ordu_core::Event::StateLost").says("each reported loss is real"),
    promise("S58", Safety, "ordu_world::model")
        .says("a healthy cluster gives the replies, views and events of a sequential model"),
    promise("S59", Safety, "ordu_core::StartReason")
        .says("a node calls a start fresh only if it has never shown a process of that child"),
    promise("S60", Bounds, "ordu_core::Output::Send")
        .says("without a fault, no node repeats or aborts the fetch of a state"),
    promise("S61", Safety, "ordu_core::Event::StateLost")
        .says("what a process has confirmed reaches a later process, or its loss is reported"),
    promise("S62", Safety, "ordu_core::Output::Merge")
        .says("names and groups follow the state, and a name is never free on the way"),
    promise("S63", Safety, "ordu_core::Event::StateLost")
        .says("a node drops no state that it can hand over, even with a report"),
    promise("S64", Safety, "ordu_core::ProcessNote")
        .says("an idle original never beats a replacement that the majority has used"),
];
