//! A complete shell of a [`Driver`](ordu_core::driver::Driver), with state, merges and leases.
//!
//! Connections are neither encrypted nor authenticated: use them only in a network that you trust.

pub mod on_smol;
pub mod on_threads;
/// Carries out the outputs of a driver, on any network.
pub mod shell;

use std::sync::mpsc::Sender;
use std::time::Duration;

use ordu_core::driver::Response;
use ordu_core::{Address, Blob, Event, Start, VoterRecord};

/// The tag of a request: the channel that takes its response.
pub type Caller = Sender<Response>;

/// The application of a node. Its methods run in the loop of the node, so they must be short.
pub trait App: Send + 'static {
    /// A running process.
    type Process: Send;

    /// Starts a process, from `start.state` if there is one.
    fn start(&self, start: &Start) -> Result<Self::Process, String>;
    /// Handles a message, given the time left on the lease. An error ends the process.
    fn handle(process: &mut Self::Process, message: &[u8], lease: Option<Duration>) -> Answer;
    /// Merges the state of a process that has lost a conflict.
    fn merge(process: &mut Self::Process, state: &[u8]);
    /// Stops a process, and returns its final state.
    fn stop(process: Self::Process) -> Blob;
    /// Stores the record of a voter durably, and returns whether that has succeeded.
    fn persist(&self, record: &VoterRecord) -> bool;
    /// Logs an event.
    fn report(&self, event: Event);
}

/// The reply of a process, or why it has failed.
pub type Answer = Result<Blob, String>;

/// The connections of a node. No method waits; the results become inputs of the shell.
pub trait Network {
    /// Connects to `address`.
    fn dial(&mut self, address: Address, timeout: Duration);
    /// Queues bytes.
    fn send(&mut self, connection: u64, bytes: Vec<u8>);
    /// Closes a connection.
    fn disconnect(&mut self, connection: u64);
}
