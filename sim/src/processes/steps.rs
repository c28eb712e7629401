//! What one model process does: it starts, handles messages, and ends.

use std::time::Duration;

use ordu_core::CallFailure;
use ordu_core::{Blob, CallId, Random};

use crate::behaviour::Replies;
use crate::event::Event;
use crate::model::Panicked;
use crate::processes::{Phase, PlannedSteps, Process, ProcessStep, answer, number_in};

impl Process {
    /// Starts the user model, if there is one.
    pub(super) fn start_model(&mut self) -> Result<(), String> {
        let (Some(user_model), Some(start)) = (&mut self.user_model, &self.start) else {
            return Ok(());
        };
        user_model.start(&start.args, start.state.as_ref())
    }

    /// Handles a message. Returns the answer, and the exit if the model panicked.
    pub(super) fn handle_message(
        &mut self,
        number: u64,
        round: u64,
        payload: &Blob,
        call: Option<CallId>,
        random: &mut Random,
    ) -> PlannedSteps {
        let Some(user_model) = &mut self.user_model else {
            let result = self.reply(payload);
            return answer(call, result, random);
        };
        match user_model.handle(payload) {
            Ok(result) => answer(call, result, random),
            Err(Panicked(text)) => {
                let mut plans = answer(call, Err(CallFailure::Ended), random);
                plans.push(self.fail(number, round, text));
                plans
            }
        }
    }

    /// Returns the state for the next process of the child.
    pub(super) fn state(&self) -> Option<Blob> {
        let has_run = self.run.is_some();
        match &self.user_model {
            Some(user_model) if has_run => user_model.state(),
            // The process never ran, so its initial state is still the latest.
            Some(_) => self.start.as_ref()?.state.clone(),
            None => {
                let counted = self.behaviour.replies == Replies::Count && has_run;
                counted.then(|| Blob::from(self.total.to_string().as_str()))
            }
        }
    }

    pub(super) fn fail(&mut self, number: u64, round: u64, text: String) -> (Duration, Event) {
        self.phase = Phase::Failing;
        self.exit(number, round, Some(text))
    }

    pub(super) fn exit(
        &mut self,
        number: u64,
        round: u64,
        failure: Option<String>,
    ) -> (Duration, Event) {
        self.round = round;
        let process_step = ProcessStep::Exited { failure };
        (Duration::ZERO, Event::Process { number, round, process_step })
    }

    fn reply(&mut self, payload: &Blob) -> Result<Blob, CallFailure> {
        match self.behaviour.replies {
            Replies::None => Err(CallFailure::Malformed { reason: "no methods".into() }),
            Replies::Echo => Ok(payload.clone()),
            Replies::Count => {
                let number = number_in(payload)
                    .ok_or_else(|| CallFailure::Malformed { reason: "no number".into() })?;
                self.total += number;
                Ok(Blob::from(self.total.to_string().as_str()))
            }
        }
    }
}
