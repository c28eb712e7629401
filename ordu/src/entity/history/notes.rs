//! Makes the entries for what happens outside turns: the end of a job, and the repair of a call.

use ordu_core::Blob;
use ordu_shards::{self as machine, CallRole, CallView, Note, NotedEvent, NotedRepair, StepState};

use crate::encoding::decode_own;
use crate::encoding::parts::{ERR, OK};
use crate::entity::history::budget::{Budget, name_of};
use crate::entity::history::entry::{Cause, EndedJob, Entry, Event, RepairedCall, Step};
use crate::util::text::shortened;

pub(crate) fn encode(note: &Note, steps: &[machine::Step]) -> Blob {
    let method = note.method.clone();
    match &note.event {
        NotedEvent::JobEnded(job) => {
            let mut budget = Budget::new();
            // The last steps tell how the job has ended.
            let last_first = steps.iter().rev().filter(|own| !own.is_sleep);
            let mut steps = Vec::from_iter(last_first.map_while(|own| step(own, &mut budget)));
            steps.reverse();
            let event = Event::JobEnded(EndedJob {
                method,
                id: job.id,
                attempts: job.attempts,
                last_error: job.last_error.as_deref().map(shortened),
                unfinished: job.end.as_ref().map(|end| shortened(&end.to_string())),
                steps,
            });
            let entry = Entry::new(note.time, Cause::Job(job.name.clone()), event);
            Entry { is_partial: budget.is_exceeded(), ..entry }.encode()
        }
        NotedEvent::Repaired { by, call, peer, repair } => {
            let role = match CallRole::of(call) {
                Some(CallRole::Timer) => "timer",
                Some(CallRole::Job) => "job",
                Some(CallRole::Ask) => "ask",
                Some(CallRole::Message) | None => "message",
            };
            let name = CallView::name_in(call);
            let peer = peer.as_ref().map(name_of);
            let call = RepairedCall { role: role.into(), name, peer, method };
            let event = match repair {
                NotedRepair::Restart => Event::Restarted(call),
                NotedRepair::Correct(_) => Event::Corrected(call),
                NotedRepair::Discard => Event::Discarded(call),
            };
            let cause = Cause::Operator { name: by.clone(), idempotency_key: None };
            let mut entry = Entry::new(note.time, cause, event);
            if let NotedRepair::Correct(record) = repair {
                (entry.arguments, entry.is_partial) = decode_own(record).unwrap_or((vec![], true));
            }
            entry.encode()
        }
    }
}

fn step(step: &machine::Step, budget: &mut Budget) -> Option<Step> {
    budget.admits_item().then(|| Step {
        name: budget.text(&step.name),
        receiver: step.receiver.as_ref().map(|receiver| budget.entity(receiver)),
        result: match &step.state {
            StepState::Finished(result) => Some(match result.strip_prefix(ERR) {
                Some(error) => Err(budget.value(error)),
                None => Ok(budget.value(result.strip_prefix(OK).unwrap_or(result))),
            }),
            StepState::Waiting | StepState::Dropped => None,
        },
    })
}
