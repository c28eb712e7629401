//! Prints the `tracing` events of a replay with the times of its report.

use std::fmt;

use tracing::dispatcher::{DefaultGuard, Dispatch, set_default};
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;
use tracing_subscriber::layer::SubscriberExt as _;

use crate::kit::history::seconds;
use crate::kit::witness::Witness;

/// What becomes of the events that a run logs.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) enum Logging {
    /// They go to the program's own subscriber, if it has one.
    Usual,
    /// The run repeats or varies another one, so its events would only mislead.
    Muted,
    /// They are printed with the time of the report and the name of the machine.
    Timed,
}

impl Logging {
    /// Applies to the current thread, until the result is dropped.
    pub(super) fn begin(self, witness: &Witness) -> Option<DefaultGuard> {
        match self {
            Self::Usual => None,
            Self::Muted => Some(mute()),
            Self::Timed => {
                let lines = tracing_subscriber::fmt::layer()
                    .with_timer(ReportClock(witness.clone()))
                    .with_ansi(false)
                    .with_test_writer();
                Some(set_default(
                    &tracing_subscriber::registry().with(targets()).with(lines).into(),
                ))
            }
        }
    }
}

/// Drops the events of the current thread, until the result is dropped.
pub(super) fn mute() -> DefaultGuard {
    set_default(&Dispatch::none())
}

/// Selects the user's events down to `DEBUG` and Ordu's warnings, unless `RUST_LOG` says otherwise.
fn targets() -> Targets {
    let chosen = std::env::var("RUST_LOG").ok().and_then(|filter| filter.parse().ok());
    let usual =
        || Targets::new().with_default(LevelFilter::DEBUG).with_target("ordu", LevelFilter::WARN);
    // Madsim would put the spans of its machine and its task in front of each line.
    chosen.unwrap_or_else(usual).with_target("madsim", LevelFilter::OFF)
}

struct ReportClock(Witness);

impl FormatTime for ReportClock {
    fn format_time(&self, writer: &mut Writer<'_>) -> fmt::Result {
        let host = self.0.host().map_or("script".to_owned(), String::from);
        write!(writer, "{:>11}  {host}", seconds(self.0.now()))
    }
}
