//! The steps of the model, and how often it takes each.

mod children;
mod departures;
mod failures;
mod limits;
mod messages;
mod operators;
mod partitions;
mod registry;

use ordu_sim::internal::CheckResult;

use crate::base::catalog::catalog;
use crate::model::events::Events;
use crate::model::subject::Subject;
use crate::model::trial::{PROMPT, Trial};

/// Whether a step was taken, or the first difference between the cluster and the model.
type StepResult = Result<Outcome, String>;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Outcome {
    Taken,
    /// The cluster lacks something that the step needs, such as a child or a second version.
    Impossible,
}

/// Defines [`Step`]. A row has the description, the name, the weight, and the method of [`Trial`].
macro_rules! steps {
    ($(#[doc = $about:literal] $step:ident = $name:literal, $weight:literal, $method:ident;)+) => {
        catalog! {
            /// One step of the model: a request, or a fault together with its repair.
            pub enum Step { $(#[doc = $about] $step = $name,)+ }
        }

        impl Step {
            const fn weight(self) -> usize {
                match self {
                    $(Self::$step => $weight,)+
                }
            }
        }

        impl<S: Subject> Trial<'_, S> {
            async fn take(&mut self, step: Step) -> StepResult {
                match step {
                    // Without the boxes, one future would contain all steps.
                    $(Step::$step => Box::pin(self.$method()).await,)+
                }
            }
        }
    };
}

steps! {
    /// a new child starts once, where it may run
    Start = "start", 30, start;
    /// a start finds the child of its name
    Ensure = "ensure", 6, ensure;
    /// all nodes start one name at the same moment, and get one child
    EnsureAtOnce = "ensure-at-once", 4, ensure_at_once;
    /// a child whose first start fails on two nodes, or declines, is not kept
    FailedStart = "failed-start", 3, failed_start;
    /// a child that no node can run is kept and reported
    Stranded = "stranded", 2, stranded;
    /// a terminated child ends, with those nested in it
    Terminate = "terminate", 8, terminate;
    /// a restarted child starts from its arguments
    Restart = "restart", 6, restart;
    /// new arguments apply from the next start
    ReplaceArgs = "replace-args", 6, replace_args;
    /// requests about an unknown child fail
    UnknownChild = "unknown-child", 2, unknown_child;
    /// each node explains where a child runs
    Explain = "explain", 4, explain;
    /// a process ends by itself, and its restart policy applies
    Exit = "exit", 10, exit;
    /// the backoff of a failing child doubles, and is reset by a long run; its given name stays
    Backoff = "backoff", 2, backoff;
    /// nodes give up a child in turn, until it is in quarantine and is released
    Quarantine = "quarantine", 5, quarantine;
    /// the quarantine of a nested child restarts its parent
    Escalate = "escalate", 2, escalate;
    /// an unsupervised process gets an id
    Spawn = "spawn", 8, spawn;
    /// a name is registered unless it is taken
    Register = "register", 20, register;
    /// only its holder gives up a name
    Unregister = "unregister", 5, unregister;
    /// the value of a name changes if it is the expected one
    Update = "update", 6, update;
    /// two processes register one name at the same moment, and one keeps it
    RaceForName = "race-for-name", 4, race_for_name;
    /// a process joins a group
    JoinGroup = "join-group", 12, join_group;
    /// only a member leaves a group
    LeaveGroup = "leave-group", 4, leave_group;
    /// metadata is written or deleted, and its token shows that on another node
    WriteMeta = "write-meta", 10, write_meta;
    /// a call reaches its process once, by id, child or name
    Call = "call", 20, call;
    /// one-way messages reach their process once
    Send = "send", 6, send;
    /// a publication reaches each member of its group once
    Publish = "publish", 8, publish;
    /// a monitor reports the end of its process, and not before
    Monitor = "monitor", 10, monitor;
    /// requests for a process that has ended fail, and have no effect
    DeadProcess = "dead-process", 6, dead_process;
    /// a value of the maximum size is stored, and requests beyond a limit are refused
    Limits = "limits", 3, limits;
    /// invalid requests of operators are refused, and waits return at once
    Administer = "administer", 3, administer;
    /// a cordoned node keeps its children, and gets no others
    Cordon = "cordon", 2, cordon;
    /// the children of a drained node move with their states and names
    Drain = "drain", 3, drain;
    /// a rollout moves the children to the new code, and back
    Rollout = "rollout", 3, rollout;
    /// a voter is added or removed, and no child notices
    ChangeVoters = "change-voters", 3, change_voters;
    /// a node leaves, is evicted or is taken off the list, and its children move
    Depart = "depart", 5, depart;
    /// a node crashes, its children fail over, and the others serve requests without it
    Crash = "crash", 4, crash;
    /// requests that need a frozen node wait for it, and no child stops
    Freeze = "freeze", 3, freeze;
    /// a broken link stops no child
    BreakLink = "break-link", 1, break_link;
    /// a node is cut off, and each side does what the mode says
    Partition = "partition", 3, partition;
}

/// The steps that a cluster must also get right while one machine is down.
const WITHOUT_A_MACHINE: [Step; 14] = [
    Step::Start,
    Step::Ensure,
    Step::Terminate,
    Step::Restart,
    Step::ReplaceArgs,
    Step::Explain,
    Step::Exit,
    Step::Spawn,
    Step::Register,
    Step::Unregister,
    Step::JoinGroup,
    Step::WriteMeta,
    Step::Call,
    Step::Publish,
];

impl<S: Subject> Trial<'_, S> {
    /// Takes `count` steps, and adds them to `taken`.
    pub(super) async fn take_steps(&mut self, count: u32, taken: &mut Vec<Step>) -> CheckResult {
        self.wait_until_steady().await?;
        // A new cluster has reported its members.
        self.subject.take_events();
        self.subject.declare_healthy();
        while taken.len() < count as usize {
            taken.extend(self.try_one_of(&Step::ALL).await?);
        }
        Ok(())
    }

    /// Tries a few steps in a cluster that may have only a bare majority.
    async fn take_steps_without_a_machine(&mut self) -> CheckResult {
        for _ in 0..6 {
            self.try_one_of(&WITHOUT_A_MACHINE).await?;
        }
        Ok(())
    }

    /// Draws one of `steps` by their weights. Returns it unless it was impossible.
    async fn try_one_of(&mut self, steps: &[Step]) -> Result<Option<Step>, String> {
        let weighted = steps.iter().flat_map(|step| std::iter::repeat_n(*step, step.weight()));
        let step = self.pick(weighted).expect("there are steps");
        self.subject.note(&format!("the model tries the step {step}"));
        let outcome = self.take_and_settle(step).await;
        let outcome = outcome.map_err(|reason| format!("step {step}: {reason}"))?;
        Ok((outcome == Outcome::Taken).then_some(step))
    }

    async fn take_and_settle(&mut self, step: Step) -> StepResult {
        self.events = Events::default();
        let outcome = self.take(step).await?;
        if outcome == Outcome::Taken {
            self.settle(PROMPT).await?;
        }
        Ok(outcome)
    }
}
