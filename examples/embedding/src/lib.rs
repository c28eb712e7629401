//! A complete shell of a [`Driver`](ordu_core::driver::Driver), with state, merges and leases.
//!
//! [`greeter`] is an application for it, which shares its children with nodes of the crate `ordu`.

pub mod greeter;
pub mod on_smol;
pub mod on_threads;
#[cfg(feature = "ordinary")]
pub mod ordinary;
/// Carries out the outputs of a driver, on any network.
pub mod shell;

use std::sync::mpsc::Sender;
use std::time::Duration;

use ordu_core::driver::Response;
use ordu_core::{Address, Blob, CallFailure, Event, Start, VoterRecord};

/// The tag of a request: the channel that takes its response.
pub type Caller = Sender<Response>;

/// The application of a node. Its methods run in the loop of the node, so they must be short.
pub trait App: Send + 'static {
    /// A running process.
    type Process: Send;

    /// Starts a process, from `start.state` if there is one.
    fn start(&self, start: &Start) -> Result<Self::Process, String>;
    /// Handles a message, given the time left on the lease.
    fn handle(process: &mut Self::Process, message: Message<'_>, lease: Option<Duration>)
    -> Answer;
    /// Merges the state of a process that has lost a conflict. Returns whether it was readable.
    fn merge(process: &mut Self::Process, state: &[u8]) -> bool;
    /// Stops a process, and returns its final state.
    fn stop(process: Self::Process) -> Blob;
    /// Stores the record of a voter durably, and returns whether that has succeeded.
    fn persist(&self, record: &VoterRecord) -> bool;
    /// Logs an event.
    fn report(&self, event: Event);
}

/// A message for a process.
pub struct Message<'a> {
    /// The payload.
    pub bytes: &'a [u8],
    /// Whether it went to a group of the process.
    pub is_published: bool,
}

/// What a process has made of a message.
pub enum Answer {
    /// It has handled the message.
    Reply(Blob),
    /// It does not understand the message, and keeps running.
    Refuse(CallFailure),
    /// It has failed with this error, and ends.
    Fail(String),
}

/// The connections of a node. No method waits; the results become inputs of the shell.
pub trait Network {
    /// Connects to `address`.
    fn dial(&mut self, address: Address, timeout: Duration);
    /// Queues bytes.
    fn send(&mut self, connection: u64, bytes: Vec<u8>);
    /// Closes a connection.
    fn disconnect(&mut self, connection: u64);
}

/// Returns the seed for one start of a node. The keys of its sessions follow from it.
pub fn random_seed() -> [u8; 32] {
    let mut seed = [0; 32];
    getrandom::fill(&mut seed).expect("the system has random numbers");
    seed
}
