//! What a user gives to a simulation: the code that its machines run, and the checks.

use std::time::Duration;

use crate::kit::client::Client;
use crate::kit::code::ClientCode;
use crate::kit::departure::Departure;
use crate::kit::expectation::Expectation;
use crate::kit::outsiders::{Outsiders, SessionSeeds};
use crate::kit::release::Release;
use crate::kit::store::MakeStore;
use crate::shell::Medium;

/// The user's code and settings, which are the same for every plan.
#[derive(Clone, Default)]
pub(super) struct Program {
    pub(super) releases: Vec<Release>,
    /// Each client with the first release that has it.
    pub(super) clients: Vec<(usize, ClientCode<Client>)>,
    /// The code that follows each start of a node, with the first release that has it.
    pub(super) start_code: Vec<(usize, ClientCode<Client>)>,
    pub(super) outsiders: Outsiders,
    /// Parts of the messages of panics that don't fail a run.
    pub(super) allowed_panics: Vec<String>,
    /// Whether the run only finds out which listeners are served without faults.
    pub(super) is_control: bool,
    /// The sessions of another run that the users begin with. A user repeats its session after an
    /// error, because a deploy can interrupt it.
    pub(super) repeated_sessions: SessionSeeds,
    pub(super) departure: Departure,
    pub(super) expectations: Vec<Expectation>,
    pub(super) final_check: Option<ClientCode<Vec<Client>>>,
    /// `None` for the store in memory.
    pub(super) make_store: Option<MakeStore>,
    pub(super) medium: Medium,
    pub(super) has_stress: bool,
    pub(super) tokio_tick: Duration,
}

impl Program {
    /// Returns the kinds that may outlast the users, and how long the others may take to end.
    /// Returns `None` if the users never leave.
    pub(super) fn departure_terms(&self) -> Option<(&[&'static str], Duration)> {
        let terms = self.expectations.iter().find_map(Expectation::recovery_terms);
        terms.filter(|_| self.departure != Departure::Never)
    }
}
