//! What a user gives to a simulation: the code that its machines run, and the checks.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;

use crate::kit::client::Client;
use crate::kit::expectation::Expectation;
use crate::kit::release::Release;
use crate::kit::store::MakeStore;
use crate::shell::Medium;

pub(super) type ClientCode<C = Client> =
    Arc<dyn Fn(C) -> LocalBoxFuture<'static, Result<(), Box<dyn Error>>> + Send + Sync>;

/// The user's code and settings, which are the same for every plan.
#[derive(Clone, Default)]
pub(super) struct Program {
    pub(super) releases: Vec<Release>,
    /// Each client with the first release that has it.
    pub(super) clients: Vec<(usize, ClientCode)>,
    /// The code that follows each start of a node, with the first release that has it.
    pub(super) start_code: Vec<(usize, ClientCode)>,
    pub(super) expectations: Vec<Expectation>,
    pub(super) final_check: Option<ClientCode<Vec<Client>>>,
    /// `None` for the store in memory.
    pub(super) make_store: Option<MakeStore>,
    pub(super) medium: Medium,
    pub(super) has_stress: bool,
    pub(super) tokio_tick: Duration,
}
