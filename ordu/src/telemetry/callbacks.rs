//! Catches and reports the panics of the user code that the state machine calls: the conflict
//! rule, and the placement strategies.

use std::cmp::Ordering;
use std::mem;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ordu_core::internal::Map;
use ordu_core::placement::{Candidate, Choice, PlacementStrategy};
use ordu_core::resolution::{ConflictRule, Contender};
use ordu_core::transport::Runtime;
use ordu_core::{Config, Time};

use crate::telemetry::log_limiter::{LogLimiter, counted};
use crate::telemetry::problem::Problem;
use crate::util::locks::lock;
use crate::util::panics::{Contained, catch};

/// How long a panic counts as a problem.
const PANIC_TIMEOUT: Duration = Duration::from_secs(60);

/// The panics of each callback, by its description. Clones share the record.
#[derive(Clone, Debug, Default)]
pub(crate) struct CallbackPanics(Arc<Mutex<Map<String, LastPanic>>>);

#[derive(Debug)]
struct LastPanic {
    at: Time,
    /// The number of panics since the problem began.
    count: u64,
    message: String,
}

impl LastPanic {
    fn is_recent(&self, now: Time) -> bool {
        now.since(self.at) < PANIC_TIMEOUT
    }
}

impl CallbackPanics {
    /// Wraps the callbacks of `config`, so that their panics end in the returned record.
    pub(crate) fn catch_in(
        config: &mut Config,
        runtime: &Arc<dyn Runtime>,
        log_limiter: &LogLimiter,
    ) -> Self {
        let panics = Self::default();
        config.rule = mem::take(&mut config.rule).wrapped(|rule| {
            panics.guard(format!("conflict rule {:?}", rule.name()), rule, runtime, log_limiter)
        });
        config.strategies = mem::take(&mut config.strategies).wrapped(|strategy| {
            let description = format!("placement strategy {:?}", strategy.name());
            panics.guard(description, strategy, runtime, log_limiter)
        });
        panics
    }

    pub(crate) fn problems(&self, now: Time) -> Vec<Problem> {
        let panics = lock(&self.0);
        let recent = panics.iter().filter(|(_, panic)| panic.is_recent(now));
        let problems = recent.map(|(callback, panic)| Problem::Panicked {
            callback: callback.clone(),
            count: panic.count,
            reason: panic.message.clone(),
        });
        problems.collect()
    }

    fn guard<T>(
        &self,
        description: String,
        code: T,
        runtime: &Arc<dyn Runtime>,
        log_limiter: &LogLimiter,
    ) -> Callback<T> {
        let code = Contained::new(code);
        Callback {
            code,
            description,
            panics: self.clone(),
            runtime: Arc::clone(runtime),
            log_limiter: log_limiter.clone(),
        }
    }

    fn record(&self, now: Time, callback: &String, message: &str) {
        let mut panics = lock(&self.0);
        let earlier = panics.get(callback).filter(|panic| panic.is_recent(now));
        let count = earlier.map_or(1, |panic| panic.count + 1);
        panics.insert(callback.clone(), LastPanic { at: now, count, message: message.to_owned() });
    }
}

/// A conflict rule or a placement strategy that cannot unwind into the state machine.
struct Callback<T> {
    code: Contained<T>,
    description: String,
    panics: CallbackPanics,
    runtime: Arc<dyn Runtime>,
    log_limiter: LogLimiter,
}

impl<T> Callback<T> {
    fn call<R>(&self, method: impl FnOnce(&T) -> R) -> Result<R, String> {
        catch(|| method(&self.code)).map_err(|text| {
            self.panics.record(self.runtime.now(), &self.description, &text);
            counted!(
                self.log_limiter,
                error,
                "a callback panicked",
                callback = self.description,
                text
            );
            format!("it panicked: {text}")
        })
    }
}

impl ConflictRule for Callback<Arc<dyn ConflictRule>> {
    fn name(&self) -> &str {
        self.code.name()
    }

    fn compare(&self, a: &Contender<'_>, b: &Contender<'_>) -> Ordering {
        self.call(|rule| rule.compare(a, b)).unwrap_or(Ordering::Equal)
    }
}

impl PlacementStrategy for Callback<Arc<dyn PlacementStrategy>> {
    fn name(&self) -> &str {
        self.code.name()
    }

    fn choose<'a>(&self, choice: &Choice<'a>) -> Option<&'a Candidate<'a>> {
        self.call(|strategy| strategy.choose(choice)).unwrap_or(None)
    }

    fn try_choose<'a>(&self, choice: &Choice<'a>) -> Result<Option<&'a Candidate<'a>>, String> {
        self.call(|strategy| strategy.try_choose(choice))?
    }

    fn keeps(&self, choice: &Choice<'_>, candidate: &Candidate<'_>) -> bool {
        self.call(|strategy| strategy.keeps(choice, candidate)).unwrap_or(true)
    }
}
