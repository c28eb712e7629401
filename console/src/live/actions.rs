//! Carries out the actions of operators, and records them.

use std::time::Duration;

use ordu::admin::{DrainError, EvictError};
use ordu::error::ChildError;
use ordu::internal::history::{OperatorAction, record_action};
use ordu::{ChildId, Name, NodeId, Supervisor};
use ordu_core::{DeletionReason, MemberStatus};
use tokio::time::sleep;

use crate::convert::text::name_text;
use crate::convert::{self, Reported, child_id, node_id};
use crate::live::recording::read;
use crate::live::{Live, entities, not_found};
use crate::model::{Action, ApiError, ChildState, ErrorCode, Event, Outcome};

/// How long the action `drain` waits for the member to become empty.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the action `evict` waits until the member is gone.
const EVICT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an action on a child waits.
const CHILD_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a restart looks whether the new process has failed.
const FAILURE_INTERVAL: Duration = Duration::from_millis(250);

pub(super) const ACTIONS: [&str; 11] = [
    "restart",
    "terminate",
    "move",
    "clear_move",
    "release",
    "drain",
    "cordon",
    "uncordon",
    "evict",
    "pause_moves",
    "resume_moves",
];

/// The child of an action.
struct Target {
    supervisor: Supervisor,
    id: ChildId,
    name: Option<Name>,
    /// What people call it.
    label: String,
}

impl Live {
    pub(crate) async fn act(&self, action: Action, by: &str) -> Result<Outcome, ApiError> {
        // Other actions need no reading, which would fail on a node that has stopped.
        if matches!(action, Action::Release { .. } | Action::Uncordon { .. }) {
            let checked = action.clone();
            let supervisors = self.recording.lock().await.supervisors();
            read(&self.node, move |machine| convert::check_action(machine, &supervisors, &checked))
                .await??;
        }
        let admin = self.node.admin();
        let text = match action {
            Action::Restart { child } => return self.restart(&child, by).await,
            Action::Terminate { child } => return self.terminate(&child, by).await,
            Action::Move { child, node } => return self.move_to(&child, &node, by).await,
            Action::ClearMove { child } => return self.clear_move(&child, by).await,
            Action::Release { child } => return self.release(&child, by).await,
            Action::Drain { node } => self.drain(&node_id(&node)?).await?,
            Action::Cordon { node } => {
                admin.cordon(&node_id(&node)?).await?;
                format!("cordoned {node}")
            }
            Action::Uncordon { node } => {
                admin.uncordon(&node_id(&node)?).await?;
                format!("removed the cordon of {node}")
            }
            Action::Evict { node } => self.evict(&node_id(&node)?).await?,
            Action::PauseMoves { supervisor } => {
                self.supervisor(&supervisor)?.pause_moves().await?;
                format!("paused the moves of supervisor {supervisor}")
            }
            Action::ResumeMoves { supervisor } => {
                self.supervisor(&supervisor)?.resume_moves().await?;
                format!("resumed the moves of supervisor {supervisor}")
            }
            Action::AcceptLostWrites {} => entities::accept_lost_writes(&self.node).await?,
        };
        let action = OperatorAction { text: format!("{by} {text}"), ..OperatorAction::default() };
        record_action(&admin, action);
        Ok(Outcome::new(text))
    }

    fn supervisor(&self, name: &str) -> Result<Supervisor, ApiError> {
        self.node.supervisor_named(name).map_err(not_found)
    }

    /// Finds the child of an action, and records `what` an operator asks of it. That comes first,
    /// because an action can take effect although it fails, or its client disconnects.
    async fn begin(&self, id: &str, what: String) -> Result<Target, ApiError> {
        let target = self.find(id).await?;
        self.record(&target, what);
        Ok(target)
    }

    async fn find(&self, id: &str) -> Result<Target, ApiError> {
        let id = child_id(id)?;
        let child = self.explain(id, Reported::default()).await?.child;
        let name = self.recording.lock().await.refresh().name_of(id).cloned();
        let label = name.as_ref().map_or_else(|| format!("child {id:?}"), name_text);
        Ok(Target { supervisor: self.supervisor(&child.supervisor)?, id, name, label })
    }

    fn record(&self, target: &Target, text: String) {
        let child = Some((target.id, target.name.clone()));
        record_action(&self.node.admin(), OperatorAction { text, child, series: None });
    }

    async fn restart(&self, id: &str, by: &str) -> Result<Outcome, ApiError> {
        let target = self.find(id).await?;
        let before = self.last_failure(target.id).await;
        self.record(&target, format!("was told to restart by {by}"));
        let restart = target.supervisor.child(target.id).restart().timeout(CHILD_TIMEOUT);
        tokio::select! {
            biased;
            result = restart => {
                let process = self.explained(&target, result).await?;
                Ok(Outcome::new(format!("restarted {} on {}", target.label, process.node())))
            }
            failure = self.next_failure(target.id, before) => {
                Err(ApiError::new(ErrorCode::Refused, failure.text))
            }
        }
    }

    /// Waits until `child` has failed after the failure `before`.
    async fn next_failure(&self, child: ChildId, before: Option<Event>) -> Event {
        loop {
            sleep(FAILURE_INTERVAL).await;
            let last = self.last_failure(child).await;
            if let Some(failure) = last.filter(|last| Some(last) != before.as_ref()) {
                return failure;
            }
        }
    }

    async fn terminate(&self, id: &str, by: &str) -> Result<Outcome, ApiError> {
        let target = self.begin(id, format!("was told to end by {by}")).await?;
        let terminate = target.supervisor.child(target.id).terminate().timeout(CHILD_TIMEOUT);
        self.explained(&target, terminate.await).await?;
        Ok(Outcome::new(format!("terminated {}", target.label)))
    }

    async fn move_to(&self, id: &str, node: &str, by: &str) -> Result<Outcome, ApiError> {
        let node = node_id(node)?;
        if self.node.members().iter().all(|member| member.node != node) {
            return Err(ApiError::new(ErrorCode::NotFound, format!("{node} is not a member")));
        }
        let target = self.begin(id, format!("was told to move to {node} by {by}")).await?;
        let last_move = async || target.supervisor.explain(target.id).await.ok()?.moves.pop();
        let before = last_move().await;
        let request = target.supervisor.child(target.id).move_to(&node).timeout(CHILD_TIMEOUT);
        self.explained(&target, request.await).await?;
        let label = &target.label;
        let last = last_move().await.filter(|last| Some(last) != before.as_ref());
        Ok(Outcome::new(match last.filter(|last| last.cause == DeletionReason::NodeLost) {
            Some(last) => format!("{label} is on {node} without its state: {} is down", last.from),
            None => format!("moved {label} to {node}"),
        }))
    }

    async fn clear_move(&self, id: &str, by: &str) -> Result<Outcome, ApiError> {
        let target = self.begin(id, format!("was left to its placement by {by}")).await?;
        let request = target.supervisor.child(target.id).clear_preferred_node();
        self.explained(&target, request.timeout(CHILD_TIMEOUT).await).await?;
        Ok(Outcome::new(format!("left {} to its placement", target.label)))
    }

    async fn release(&self, id: &str, by: &str) -> Result<Outcome, ApiError> {
        let target = self.begin(id, format!("was released by {by}")).await?;
        self.explained(&target, target.supervisor.release(target.id).await).await?;
        Ok(Outcome::new(format!("released {}", target.label)))
    }

    /// Makes an error name its child, and a timeout say what the child waits for. Records a
    /// refusal, so that the story of the child does not end with a request that had no effect.
    async fn explained<T>(
        &self,
        target: &Target,
        result: Result<T, ChildError>,
    ) -> Result<T, ApiError> {
        let mut error = match result {
            Ok(value) => return Ok(value),
            Err(error) => ApiError::from(error),
        };
        error.message = error.message.replace(&format!("child {}", target.id), &target.label);
        if error.code == ErrorCode::TimedOut
            && let Ok(detail) = self.child(target.id).await
        {
            let is_failing = detail.child.state == ChildState::Failing;
            let failure = detail.last_failure.filter(|_| is_failing).map(|event| event.text);
            let sentences = Vec::from_iter(detail.sentences.into_iter().chain(failure));
            error.message = format!("{}. {}", error.message, sentences.join(" "));
        } else {
            self.record(target, format!("has refused that request: {}", error.message));
        }
        Err(error)
    }

    /// Refuses a member that is up, so that a typo cannot stop a healthy node.
    async fn evict(&self, node: &NodeId) -> Result<String, ApiError> {
        let members = self.node.members();
        if members.iter().any(|member| member.node == *node && member.status != MemberStatus::Down)
        {
            let message = format!("{node} is not down; to remove a running node, stop its process");
            return Err(ApiError::new(ErrorCode::Refused, message));
        }
        match self.node.admin().evict(node).timeout(EVICT_TIMEOUT).await {
            Ok(()) => Ok(format!("evicted {node}")),
            Err(EvictError::Request(error)) => Err(error.into()),
            Err(error @ EvictError::Unknown { .. }) => {
                Err(ApiError::new(ErrorCode::NotFound, error))
            }
            Err(error @ EvictError::TimedOut { .. }) => {
                Err(ApiError::new(ErrorCode::TimedOut, error))
            }
            Err(error) => Err(ApiError::new(ErrorCode::Refused, error)),
        }
    }

    async fn drain(&self, node: &NodeId) -> Result<String, ApiError> {
        match self.node.admin().drain(node).timeout(DRAIN_TIMEOUT).await {
            Ok(()) => Ok(format!("drained {node}")),
            Err(DrainError::TimedOut { remaining }) => {
                Ok(format!("began to drain {node}; children left: {remaining}"))
            }
            Err(DrainError::Write(error)) => Err(error.into()),
            Err(error) => Err(ApiError::new(ErrorCode::Refused, error)),
        }
    }
}
