//! A sequential model of a healthy cluster, and a random workload that is checked against it.
//!
//! While faults last, almost any answer can be right, so only the
//! [invariants](crate::invariants) apply. But nodes that agree can all be wrong: a cluster in which
//! every call fails breaks no invariant. The model closes that gap. It treats a healthy cluster as
//! one machine, and takes one random [`Step`] at a time. After each step, it requires exactly the
//! reply, the processes, the views of all nodes and the events that it predicts. Some steps cause
//! one fault, such as a crash, whose outcome the guide states.
//!
//! A run calls [`Model::check`] on a new cluster, injects random faults, repairs them, and calls
//! [`Model::resume`] and `check` again. The second part shows what the faults have damaged.
//!
//! The model knows a cluster only as a [`Subject`]. So it tests worlds, and also whole nodes and
//! drivers under madsim, in `tests/simulated/model`.
//!
//! To add a step, give it a variant and a weight in `steps/mod.rs`, and write it in the file of its
//! topic.

mod events;
mod recovery;
mod state;
mod steps;
mod subject;
mod trial;

use ordu_core::Mode;
use ordu_core::internal::Random;
use ordu_sim::internal::CheckResult;

use crate::model::events::Events;
use crate::model::state::State;
use crate::model::trial::{Moves, Trial};

pub use crate::model::steps::Step;
pub use crate::model::subject::{
    Answer, COUNTER, IGNORES, Layout, NEVER_STARTS, ProcessStart, Request, Started, Subject,
    Ticket, host_of,
};

/// What a cluster must contain, from its start to the end of a run.
#[derive(Debug)]
pub struct Model {
    layout: Layout,
    state: State,
    random: Random,
    taken: Vec<Step>,
}

impl Model {
    /// Returns the model of a new cluster. `seed` determines its steps.
    ///
    /// # Panics
    ///
    /// Panics unless the cluster is [redundant](Layout::is_redundant).
    pub fn new(seed: u64, layout: Layout) -> Self {
        assert!(layout.is_redundant(), "the model needs a cluster that can lose a machine");
        let random = Random::new(seed ^ 0x0de1_ca17);
        Self { layout, state: State::default(), random, taken: Vec::new() }
    }

    /// Takes `steps` random steps. All nodes must be up, and connected by a LAN.
    ///
    /// # Errors
    ///
    /// Returns the first difference between the cluster and the model.
    pub async fn check(&mut self, subject: &mut impl Subject, steps: u32) -> CheckResult {
        let mut taken = Vec::new();
        let mut trial = self.trial(subject);
        let result = trial.take_steps(steps, &mut taken).await;
        self.taken.extend(taken);
        result
    }

    /// Continues after faults that the model has not seen. Removes all that other users have left
    /// in the cluster, and accepts that the faults may have destroyed some of the model's content.
    ///
    /// # Errors
    ///
    /// Fails if something cannot be removed, or if the cluster has content that no fault explains,
    /// such as a terminated child.
    pub async fn resume(&mut self, subject: &mut impl Subject) -> CheckResult {
        let result = self.trial(subject).resume().await;
        result.map_err(|reason| format!("after the faults, {reason}"))
    }

    /// Removes everything from the cluster.
    ///
    /// # Errors
    ///
    /// Fails if something remains.
    pub async fn clear(&mut self, subject: &mut impl Subject) -> CheckResult {
        self.state = State::default();
        let result = self.trial(subject).resume().await;
        result.map_err(|reason| format!("at the end, {reason}"))
    }

    /// Makes all nodes of an empty cluster leave, while children run. Does nothing unless the mode
    /// lets children run without a majority.
    ///
    /// # Errors
    ///
    /// Fails if a leave loses a state that another node could take, or conceals a loss.
    pub async fn shut_down(&mut self, subject: &mut impl Subject) -> CheckResult {
        if self.layout.mode() != Mode::Eventual {
            return Ok(());
        }
        let result = self.trial(subject).shut_down().await;
        result.map_err(|reason| format!("in the shutdown, {reason}"))
    }

    /// Returns the steps that have been taken, without those that were impossible at the time.
    pub fn taken(&self) -> &[Step] {
        &self.taken
    }

    fn trial<'a, S>(&'a mut self, subject: &'a mut S) -> Trial<'a, S> {
        Trial {
            subject,
            layout: &self.layout,
            state: &mut self.state,
            random: &mut self.random,
            events: Events::default(),
            moves: Moves::default(),
            monitors: Vec::new(),
            dead: Vec::new(),
        }
    }
}
