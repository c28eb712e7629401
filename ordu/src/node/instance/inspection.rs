//! Answers questions about a process: inspections, and those of senders for room.
//!
//! A question travels like a call. It begins with the byte 255, with which no encoded kind begins.
//! Therefore, no message of a user looks like a question.

use std::collections::VecDeque;
use std::time::Duration;

use ordu_core::Time;
use serde::{Deserialize, Serialize};

use crate::encoding::Data;
use crate::locks::lock;
use crate::node::instance::delivery::Delivery;
use crate::node::instance::{Instance, InstanceState, ProcessPhase};
use crate::panics::catch;

/// The answer is the result of [`Instance::mailbox`].
pub(crate) const ASK_MAILBOX: &[u8] = &[255, 0];

/// The answer is a `Result<String, NoState>`.
pub(crate) const ASK_STATE: &[u8] = &[255, 1];

/// The answer is `()`, once the earlier messages fill at most an eighth of the mailbox. A process
/// that stops refuses the question.
pub(crate) const ASK_ROOM: &[u8] = &[255, 2];

/// The maximum length of a shown state.
const SHOWN_BYTES_MAX: usize = 64 << 10;

/// The maximum number of questions that wait for one process.
const QUESTIONS_MAX: usize = 16;

/// Why an [`Inspection`](crate::inspect::Inspection) contains no state.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum NoState {
    /// [`Process::inspect`](crate::Process::inspect) has returned `None`, or the process is an
    /// `async fn`.
    #[error("the process does not show its state; add an `#[ordu(inspect)]` hook")]
    Hidden,
    /// The process was starting, stopping, or handling a message for too long.
    #[error("the process is busy; try again")]
    Busy,
    /// The text exceeds the limit.
    #[error("the state has {bytes} bytes, over the limit of {SHOWN_BYTES_MAX}; show a summary")]
    TooLarge {
        /// The length of the text.
        bytes: usize,
    },
    /// [`Process::inspect`](crate::Process::inspect) has panicked. The process continues.
    #[error("`Process::inspect` has panicked; see the log of the node")]
    Panicked,
}

impl Delivery {
    pub(crate) fn is_question(&self) -> bool {
        self.message.bytes().first() == Some(&255)
    }

    pub(crate) fn answer(self, answer: impl Data) {
        if let Some(cell) = self.reply {
            cell.reply(Box::new(answer));
        }
    }
}

impl InstanceState {
    /// Answers the questions for room that are due, after the process has taken a message.
    #[inline]
    pub(super) fn admit_senders(&mut self) {
        if self.senders.is_empty() {
            return;
        }
        self.senders.iter_mut().for_each(|(excess, _)| *excess -= 1);
        let due = self.senders.extract_if(.., |(excess, _)| *excess == 0);
        due.for_each(|(_, cell)| cell.reply(Box::new(())));
    }
}

impl Instance {
    /// Returns the number of unread messages, and how long the next one has waited at `now`.
    pub(crate) fn mailbox(&self, now: Time) -> (usize, Duration) {
        let state = lock(&self.state);
        let since = state.messages.front().and_then(|next| next.since);
        (state.messages.len(), now.since(since.unwrap_or(now)))
    }

    /// Makes [`Instance::next`] return questions for the state.
    pub(crate) fn accept_questions(&self) {
        lock(&self.state).questions = Some(VecDeque::new());
    }

    /// Answers `question`, or passes it to the process. Drops it if the process has ended.
    pub(super) fn ask(&self, question: Delivery) {
        let mut state = lock(&self.state);
        let phase = state.phase;
        if phase == ProcessPhase::Ended {
            return drop(state);
        }
        if question.message.bytes() == ASK_MAILBOX {
            drop(state);
            return question.answer(self.mailbox(self.runtime().now()));
        }
        if question.message.bytes() == ASK_ROOM {
            let Some(cell) = question.reply.filter(|_| !self.is_stopping()) else { return };
            let excess = state.messages.len().saturating_sub(self.node.shared.messages_max / 8);
            if excess == 0 {
                return cell.reply(Box::new(()));
            }
            if state.senders.len() == state.senders.capacity() {
                state.senders.retain(|(_, earlier)| earlier.is_awaited());
            }
            return state.senders.push((excess, cell));
        }
        let Some(questions) = &mut state.questions else {
            drop(state);
            let why = if phase == ProcessPhase::Starting { NoState::Busy } else { NoState::Hidden };
            return question.answer(Err::<String, _>(why));
        };
        let oldest = (questions.len() == QUESTIONS_MAX).then(|| questions.pop_front());
        questions.push_back(question);
        self.notify(state);
        // This fails the call, which must not happen under the lock.
        drop(oldest);
    }
}

/// Checks the result of the hook `inspect`.
pub(crate) fn shown_state(inspect: impl FnOnce() -> Option<String>) -> Result<String, NoState> {
    match catch(inspect) {
        Ok(Some(text)) if text.len() <= SHOWN_BYTES_MAX => Ok(text),
        Ok(Some(text)) => Err(NoState::TooLarge { bytes: text.len() }),
        Ok(None) => Err(NoState::Hidden),
        Err(text) => {
            tracing::warn!(text, "the inspection of a process panicked");
            Err(NoState::Panicked)
        }
    }
}
