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

/// A request's tag: the channel on which the caller waits for the response.
pub type Caller = Sender<Response>;

/// Your application. Its methods run in the node's loop, so they must return quickly.
pub trait App: Send + 'static {
    /// A running process.
    type Process: Send;

    /// Starts a process, from `start.state` if there is one.
    fn start(&self, start: &Start) -> Result<Self::Process, String>;
    /// Handles a message, given the time left on the lease.
    fn handle(process: &mut Self::Process, message: Message<'_>, lease: Option<Duration>)
    -> Answer;
    /// Tells a member of a group that it may have missed publications.
    fn gap(process: &mut Self::Process);
    /// Merges the state of a process that has lost a conflict. Returns whether it was readable.
    fn merge(process: &mut Self::Process, state: &[u8]) -> bool;
    /// Stops a process, and returns its final state.
    fn stop(process: Self::Process) -> Blob;
    /// Saves this voter's record durably. Returns `true` on success.
    fn persist(&self, record: &VoterRecord) -> bool;
    /// Logs an event.
    fn report(&self, event: Event);
}

/// A message for a process.
pub struct Message<'a> {
    /// The payload.
    pub bytes: &'a [u8],
    /// Whether the message was published to a group that the process has joined.
    pub is_published: bool,
}

/// The result of passing a message to a process.
pub enum Answer {
    /// The process handled the message, and this is its reply.
    Reply(Blob),
    /// The process did not understand the message, but keeps running.
    Refuse(CallFailure),
    /// The process failed with this error, and ends.
    Fail(String),
}

/// A node's connections. These methods never block: their results reach the shell later, as inputs.
pub trait Network {
    /// Connects to `address`.
    fn dial(&mut self, address: Address, timeout: Duration);
    /// Queues bytes for sending.
    fn send(&mut self, connection: u64, bytes: Vec<u8>);
    /// Closes a connection.
    fn disconnect(&mut self, connection: u64);
}

/// Returns a fresh seed for starting a node. The encryption keys are derived from it.
pub fn random_seed() -> [u8; 32] {
    let mut seed = [0; 32];
    getrandom::fill(&mut seed).expect("the system has random numbers");
    seed
}
