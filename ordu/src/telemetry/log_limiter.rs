//! Rate-limits the log lines that can repeat for each child, message or connection.
//!
//! If 10,000 children fail for one reason, 10,000 warnings would bury everything else. So in each
//! period, only the first few lines with the same text are written in full. The rest are demoted to
//! `DEBUG`, and summarised in one line with the original text and level, and their number in the
//! field `omitted`.
//!
//! A line can have a topic, such as one entity. The first line of each topic is written in full
//! too, so that a flood on one topic does not hide the others.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use ordu_core::Time;
use ordu_core::internal::{Map, Set};

use crate::util::locks::lock;

/// How many lines with one text are written in full in each period.
const LINES_MAX: u64 = 10;

/// How many topics of one text get their own line in each period.
const TOPICS_MAX: usize = 100;

const PERIOD: Duration = Duration::from_secs(10);

/// Logs like the macro `$level` of `tracing`, unless `$repeats` counts the line instead. The text
/// comes before the fields. With `times`, the line stands for that many equal ones.
///
/// The lines belong to no span, because the state machines often run in the task of an unrelated
/// call, whose kind and key would mislead.
macro_rules! counted {
    (
        $log_limiter:expr, times = $times:expr, topic = $topic:expr,
        $level:ident, $text:literal, $($fields:tt)+
    ) => {
        $log_limiter.record(
            $text,
            $times,
            $topic,
            &|| tracing::$level!(parent: None, $($fields)+, $text),
            &|| tracing::debug!(parent: None, $($fields)+, $text),
            |omitted| tracing::$level!(parent: None, omitted, $text),
        )
    };
    ($log_limiter:expr, $level:ident, $text:literal, $($fields:tt)+) => {
        counted!($log_limiter, times = 1, topic = 0, $level, $text, $($fields)+)
    };
}

pub(crate) use counted;

/// The recent lines of one node. Clones share the counts.
///
/// No line is written under the lock, because a subscriber can block.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogLimiter(Arc<Mutex<Periods>>);

#[derive(Debug, Default)]
struct Periods {
    /// The period of each text. Texts are literals, so their number is bounded.
    open: Map<&'static str, Period>,
    /// Whether the node has stopped, so that nothing would end a period.
    is_closed: bool,
}

#[derive(Clone, Debug)]
struct Period {
    /// Set by the first [`LogLimiter::flush`], so that a line needs no clock.
    end: Option<Time>,
    /// The number of lines that were written in full.
    written: u64,
    /// The number of the other lines.
    omitted: u64,
    /// The hashes of the topics that have a full line.
    topics: Set<u64>,
    /// Writes the line that stands for the omitted ones.
    write_count: fn(u64),
}

impl Period {
    fn finish(self) {
        if 0 < self.omitted {
            (self.write_count)(self.omitted);
        }
    }
}

impl LogLimiter {
    /// Accounts for `times` equal lines, and writes at most one of them. Use [`counted`].
    pub(crate) fn record(
        &self,
        text: &'static str,
        times: u64,
        topic: u64,
        write: &dyn Fn(),
        write_omitted: &dyn Fn(),
        write_count: fn(u64),
    ) {
        if times == 0 {
            return;
        }
        let empty = Period { end: None, written: 0, omitted: 0, topics: Set::new(), write_count };
        let mut periods = lock(&self.0);
        if periods.is_closed {
            drop(periods);
            write();
            return Period { omitted: times - 1, ..empty }.finish();
        }
        let period = periods.open.get_or_insert_with(text, || empty);
        let is_new_topic = period.topics.len() < TOPICS_MAX && period.topics.insert(topic);
        if period.written < LINES_MAX || is_new_topic {
            period.written += 1;
            period.omitted += times - 1;
            drop(periods);
            write();
        } else {
            period.omitted += times;
            drop(periods);
            write_omitted();
        }
    }

    /// Writes the counts of the periods that have ended. The driver task calls this in each turn.
    pub(crate) fn flush(&self, now: Time) {
        let mut ended = Vec::new();
        lock(&self.0).open.retain(|_, period| {
            let has_ended = *period.end.get_or_insert(now + PERIOD) <= now;
            if has_ended {
                ended.push(period.clone());
            }
            !has_ended
        });
        ended.into_iter().for_each(Period::finish);
    }

    /// Writes all counts. Later lines are written at once.
    pub(crate) fn close(&self) {
        let closed = Periods { open: Map::new(), is_closed: true };
        let last = std::mem::replace(&mut *lock(&self.0), closed);
        last.open.values().cloned().for_each(Period::finish);
    }
}
