//! Answers **questions**, which are built-in requests about a process: inspections, and senders'
//! requests for mailbox capacity.
//!
//! A question is sent like a call, but starts with the byte 255. No encoded kind starts with that
//! byte, so a user's message is never mistaken for a question.
//!
//! `ASK_MAILBOX` gets a [`MailboxLoad`], and `ASK_STATE` a `Result<String, NoState>`.
//! `ASK_CAPACITY` gets `()` once the earlier messages fill at most an eighth of the mailbox.

use std::collections::VecDeque;
use std::time::Duration;

use ordu_core::internal::services::{ASK_CAPACITY, ASK_MAILBOX};
use serde::{Deserialize, Serialize};

use crate::encoding::Data;
use crate::instance::delivery::{Delivery, ReplyCell};
use crate::instance::{Instance, ProcessPhase};
use crate::util::locks::lock;
use crate::util::panics::catch;

/// How many messages wait, and for how long the oldest has waited.
pub(crate) type MailboxLoad = (usize, Duration);

const SHOWN_BYTES_MAX: usize = 64 << 10;

/// Why an `Inspection` contains no state.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum NoState {
    /// [`Child::inspect`](crate::Child::inspect) has returned `None`, or the process is an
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
    /// [`Child::inspect`](crate::Child::inspect) has panicked. The process continues.
    #[error("`Child::inspect` has panicked; see the log of the node")]
    Panicked,
}

/// Returns whether a message asks the node about a process, instead of calling that process.
pub(crate) fn is_question(message: &[u8]) -> bool {
    message.first() == Some(&255)
}

impl Delivery {
    pub(crate) fn is_question(&self) -> bool {
        is_question(self.message.bytes())
    }

    pub(crate) fn answer(self, answer: impl Data) {
        if let Some(cell) = self.reply {
            cell.reply(Box::new(answer));
        }
    }
}

impl Instance {
    const QUESTIONS_MAX: usize = 16;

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
        if question.message.bytes() == ASK_CAPACITY {
            let Some(cell) = question.reply.filter(|_| !state.rejects_messages) else { return };
            let ahead = state.messages.slots();
            return state.senders.push(ahead, self.low_mark(), cell);
        }
        let Some(questions) = &mut state.questions else {
            drop(state);
            let why = if phase == ProcessPhase::Starting { NoState::Busy } else { NoState::Hidden };
            return question.answer(Err::<String, _>(why));
        };
        let oldest = (questions.len() == Self::QUESTIONS_MAX).then(|| questions.pop_front());
        questions.push_back(question);
        self.notify(state);
        // This fails the call, which must not happen under the lock.
        drop(oldest);
    }
}

/// The pending requests for mailbox capacity from remote senders.
#[derive(Default)]
pub(super) struct WaitingSenders(Vec<WaitingSender>);

struct WaitingSender {
    /// How many slots of the mailbox were filled before the question.
    ahead: usize,
    cell: ReplyCell,
}

impl WaitingSenders {
    /// Answers `cell` once at most `low_mark` of the `ahead` slots remain.
    pub(super) fn push(&mut self, ahead: usize, low_mark: usize, cell: ReplyCell) {
        if ahead <= low_mark {
            return cell.reply(Box::new(()));
        }
        if self.0.len() == self.0.capacity() {
            self.0.retain(|sender| sender.cell.is_awaited());
        }
        self.0.push(WaitingSender { ahead, cell });
    }

    /// Answers the questions that are due, after `removed` has left the slot `position`.
    #[inline]
    pub(super) fn count_removal(&mut self, position: usize, removed: &Delivery, low_mark: usize) {
        if self.0.is_empty() {
            return;
        }
        for sender in self.0.iter_mut().filter(|sender| position < sender.ahead) {
            sender.ahead = sender.ahead.saturating_sub(removed.slots());
        }
        for sender in self.0.extract_if(.., |sender| sender.ahead <= low_mark) {
            sender.cell.reply(Box::new(()));
        }
    }

    /// Refuses all questions.
    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}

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
