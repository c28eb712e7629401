//! Decides what becomes of the `tracing` events of a run.
//!
//! The fields of an event can draw random numbers, as with a fresh request id. So each run of a
//! seed evaluates all events of the user, and the runs differ only in where they write them.

use std::fmt;
use std::sync::LazyLock;

use tracing::dispatcher::{DefaultGuard, Dispatch, get_default, set_default};
use tracing::level_filters::LevelFilter;
use tracing::subscriber::Interest;
use tracing::{Event, Metadata, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;
use tracing_subscriber::layer::{Context, SubscriberExt as _};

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

/// Enables all events of the user, and lets those pass that its destination wants.
enum Outlet {
    Program(Dispatch),
    Nowhere,
    /// A later layer prints them.
    Printed(Box<Targets>),
}

impl Logging {
    /// Applies to the current thread, until the result is dropped.
    pub(super) fn begin(self, witness: &Witness) -> DefaultGuard {
        let outlet = match self {
            Self::Usual => Outlet::Program(get_default(Dispatch::clone)),
            Self::Muted => Outlet::Nowhere,
            Self::Timed => Outlet::Printed(Box::new(targets())),
        };
        let lines = (self == Self::Timed).then(|| {
            let lines = tracing_subscriber::fmt::layer().with_timer(ReportClock(witness.clone()));
            lines.with_ansi(false).with_test_writer()
        });
        // While a program has only one subscriber, `tracing` lets the first thread that reaches an
        // event decide for all others whether it is enabled.
        static SECOND: LazyLock<Dispatch> =
            LazyLock::new(|| tracing_subscriber::registry().with(Outlet::Nowhere).into());
        LazyLock::force(&SECOND);
        set_default(&tracing_subscriber::registry().with(lines).with(outlet).into())
    }
}

/// Drops the events of the current thread, until the result is dropped.
pub(super) fn mute() -> DefaultGuard {
    set_default(&Dispatch::none())
}

impl Outlet {
    fn wants(&self, event: &Metadata<'_>) -> bool {
        match self {
            Self::Program(subscriber) => subscriber.enabled(event),
            Self::Nowhere => false,
            Self::Printed(targets) => targets.would_enable(event.target(), event.level()),
        }
    }

    fn evaluates(&self, event: &Metadata<'_>) -> bool {
        match event.target().split("::").next() {
            // Madsim would put the spans of its machine and its task in front of each line.
            Some("madsim") => false,
            Some("ordu") => self.wants(event),
            Some(_) | None => true,
        }
    }
}

impl<S: Subscriber> Layer<S> for Outlet {
    fn register_callsite(&self, event: &'static Metadata<'static>) -> Interest {
        if self.evaluates(event) { Interest::sometimes() } else { Interest::never() }
    }

    fn enabled(&self, event: &Metadata<'_>, _: Context<'_, S>) -> bool {
        self.evaluates(event)
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::TRACE)
    }

    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        self.wants(event.metadata())
    }

    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        if let Self::Program(subscriber) = self {
            subscriber.event(event);
        }
    }
}

/// Selects the user's events down to `DEBUG` and Ordu's warnings, unless `RUST_LOG` says otherwise.
fn targets() -> Targets {
    let chosen = std::env::var("RUST_LOG").ok().and_then(|filter| filter.parse().ok());
    let usual =
        || Targets::new().with_default(LevelFilter::DEBUG).with_target("ordu", LevelFilter::WARN);
    chosen.unwrap_or_else(usual)
}

struct ReportClock(Witness);

impl FormatTime for ReportClock {
    fn format_time(&self, writer: &mut Writer<'_>) -> fmt::Result {
        let host = self.0.host().map_or("script".to_owned(), String::from);
        write!(writer, "{:>11}  {host}", seconds(self.0.now()))
    }
}
