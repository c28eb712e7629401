//! What authors of shells get wrong.

#![allow(clippy::wildcard_enum_match_arm, reason = "a mistake concerns one variant")]

use std::collections::BTreeSet;
use std::time::Duration;

use ordu_core::driver::{self, Access, Input, Now, Output};
use ordu_core::{Address, Blob, Config, ConfigError, Obligation, ProcessEvent, StopReason, Time};

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Mistake {
    NoWallTime,
    ReadsWallTimeOnce,
    NoTicks,
    LateTicks,
    SingleDial,
    DoesNotReportFailedDial,
    CutsLongWrites,
    IgnoresDisconnect,
    DoesNotReportEndOfStream,
    IgnoresStart,
    IgnoresStateInStart,
    IgnoresDeliver,
    IgnoresAwaitCapacity,
    DeliversTwice,
    DropsPublications,
    IgnoresGap,
    DoesNotReportExit,
    IgnoresStop,
    DoesNotReportStop,
    ReportsStopAsExit,
    ReportsStateAsLost,
    IgnoresMerge,
    MergesNothing,
    MergesTwice,
    IgnoresLease,
    IgnoresFirstLease,
    OutlivesLease,
    ChecksLeaseOnlyAtStop,
    IgnoresRenew,
    IgnoresPersist,
    IgnoresFailedPersist,
    IgnoresResponse,
    IgnoresEvent,
}

/// Each mistake, and the obligation that the suite must name for it.
pub(crate) const MISTAKES: [(Mistake, Obligation); 33] = [
    (Mistake::NoWallTime, Obligation::WallTime),
    (Mistake::ReadsWallTimeOnce, Obligation::WallTime),
    (Mistake::NoTicks, Obligation::Tick),
    (Mistake::LateTicks, Obligation::Tick),
    (Mistake::SingleDial, Obligation::Dial),
    (Mistake::DoesNotReportFailedDial, Obligation::Dial),
    (Mistake::CutsLongWrites, Obligation::Send),
    (Mistake::IgnoresDisconnect, Obligation::Disconnect),
    (Mistake::DoesNotReportEndOfStream, Obligation::Disconnect),
    (Mistake::IgnoresStart, Obligation::Start),
    (Mistake::IgnoresStateInStart, Obligation::StartState),
    (Mistake::IgnoresDeliver, Obligation::Deliver),
    (Mistake::IgnoresAwaitCapacity, Obligation::Deliver),
    (Mistake::DeliversTwice, Obligation::Deliver),
    (Mistake::DropsPublications, Obligation::Publication),
    (Mistake::IgnoresGap, Obligation::Publication),
    (Mistake::DoesNotReportExit, Obligation::Exited),
    (Mistake::IgnoresStop, Obligation::Stop),
    (Mistake::DoesNotReportStop, Obligation::Stopped),
    (Mistake::ReportsStopAsExit, Obligation::Stopped),
    (Mistake::ReportsStateAsLost, Obligation::Stopped),
    (Mistake::IgnoresMerge, Obligation::Merge),
    (Mistake::MergesNothing, Obligation::Merge),
    (Mistake::MergesTwice, Obligation::Merge),
    (Mistake::IgnoresLease, Obligation::Lease),
    (Mistake::IgnoresFirstLease, Obligation::Lease),
    (Mistake::OutlivesLease, Obligation::Lease),
    (Mistake::ChecksLeaseOnlyAtStop, Obligation::Lease),
    (Mistake::IgnoresRenew, Obligation::Renew),
    (Mistake::IgnoresPersist, Obligation::Persist),
    (Mistake::IgnoresFailedPersist, Obligation::Persist),
    (Mistake::IgnoresResponse, Obligation::Response),
    (Mistake::IgnoresEvent, Obligation::Event),
];

const LABEL: &str = "mistake";
const HOUR: Duration = Duration::from_secs(60 * 60);

impl Mistake {
    /// Adds a label to `config`, from which the driver learns of this mistake.
    pub(crate) fn plant(self, mut config: Config) -> Config {
        config.labels.insert(LABEL, format!("{self:?}")).expect("the label is valid");
        config
    }

    fn planted_in(config: &Config) -> Self {
        let is_planted =
            |mistake: &Self| config.labels.value(LABEL) == Some(&format!("{mistake:?}"));
        MISTAKES.into_iter().map(|(mistake, _)| mistake).find(is_planted).expect("it has a mistake")
    }

    fn clocks(self, first: Now, now: Now) -> Now {
        let wall_ms = match self {
            Self::NoWallTime => 0,
            Self::ReadsWallTimeOnce => first.wall().as_millis(),
            _ => return now,
        };
        Now::new(now.time().since(Time::ZERO), Duration::from_millis(wall_ms))
    }
}

/// Makes a right shell act like one with a mistake.
pub struct Driver<T> {
    inner: driver::Driver<T>,
    mistake: Mistake,
    created: Now,
    last_input: Now,
    dialled: BTreeSet<Address>,
    next: Option<Output<T>>,
}

impl<T: Clone> Driver<T> {
    pub fn new(
        config: Config,
        access: Access,
        seed: [u8; 32],
        now: Now,
    ) -> Result<Self, ConfigError> {
        let mistake = Mistake::planted_in(&config);
        let inner = driver::Driver::new(config, access, seed, mistake.clocks(now, now))?;
        Ok(Self {
            inner,
            mistake,
            created: now,
            last_input: now,
            dialled: BTreeSet::new(),
            next: None,
        })
    }

    pub fn handle(&mut self, now: Now, mut input: Input<T>) {
        self.last_input = now;
        match (self.mistake, &mut input) {
            (Mistake::IgnoresFailedPersist, Input::Persisted { is_stored, .. }) => {
                *is_stored = true
            }
            (Mistake::DoesNotReportFailedDial, Input::DialFailed { .. }) => return,
            (Mistake::DoesNotReportEndOfStream, Input::Disconnected { .. }) => return,
            (mistake, Input::Process { event, .. }) => match (mistake, &mut *event) {
                (Mistake::ReportsStateAsLost, ProcessEvent::Stopped { is_state_lost, .. }) => {
                    *is_state_lost = true
                }
                (Mistake::DoesNotReportExit, ProcessEvent::Exited { .. })
                | (Mistake::DoesNotReportStop, ProcessEvent::Stopped { .. }) => return,
                (Mistake::ReportsStopAsExit, ProcessEvent::Stopped { .. }) => {
                    *event = ProcessEvent::Exited { failure: None };
                }
                _ => (),
            },
            _ => (),
        }
        self.inner.handle(self.mistake.clocks(self.created, now), input);
    }

    pub fn poll_output(&mut self) -> Option<Output<T>> {
        if let Some(output) = self.next.take() {
            return Some(output);
        }
        let mut output = self.inner.poll_output()?;
        while self.ignores(&output) {
            output = self.inner.poll_output()?;
        }
        match (self.mistake, &mut output) {
            // This shell answers each `Disconnect`, so the driver misses nothing that it has asked
            // for.
            (Mistake::DoesNotReportEndOfStream, &mut Output::Disconnect { connection }) => {
                self.inner.handle(self.last_input, Input::Disconnected { connection });
            }
            (Mistake::CutsLongWrites, Output::Send { bytes, .. }) => bytes.truncate(64 << 10),
            (Mistake::IgnoresStateInStart, Output::Start(start)) => start.state = None,
            (Mistake::IgnoresLease | Mistake::IgnoresFirstLease, Output::Start(start)) => {
                start.lease = None
            }
            (
                Mistake::ChecksLeaseOnlyAtStop,
                &mut Output::Stop { number, reason: StopReason::LeaseExpired, .. },
            ) => {
                self.next = Some(output);
                return Some(Output::Renew { number, until: Time::ZERO });
            }
            (
                Mistake::OutlivesLease | Mistake::ChecksLeaseOnlyAtStop,
                Output::Renew { until, .. },
            ) => *until = *until + HOUR,
            (Mistake::MergesNothing, Output::Merge { state, .. }) => *state = Blob::default(),
            (Mistake::DeliversTwice, Output::Deliver { .. })
            | (Mistake::MergesTwice, Output::Merge { .. }) => self.next = Some(output.clone()),
            _ => (),
        }
        Some(output)
    }

    pub fn poll_timeout(&self) -> Option<Time> {
        let delay = match self.mistake {
            Mistake::NoTicks => HOUR,
            Mistake::LateTicks => Duration::from_millis(300),
            _ => Duration::ZERO,
        };
        Some(self.inner.poll_timeout()? + delay)
    }

    fn ignores(&mut self, output: &Output<T>) -> bool {
        match (self.mistake, output) {
            (Mistake::SingleDial, Output::Dial { address, .. }) => {
                !self.dialled.insert(address.clone())
            }
            (Mistake::IgnoresDisconnect, Output::Disconnect { .. })
            | (Mistake::IgnoresStart, Output::Start(_))
            | (Mistake::IgnoresDeliver, Output::Deliver { .. })
            | (Mistake::IgnoresAwaitCapacity, Output::AwaitCapacity { .. })
            | (Mistake::DropsPublications, Output::Deliver { is_published: true, .. })
            | (Mistake::IgnoresGap, Output::Gap { .. })
            | (Mistake::IgnoresStop, Output::Stop { .. })
            | (Mistake::IgnoresMerge, Output::Merge { .. })
            | (Mistake::IgnoresRenew | Mistake::IgnoresLease, Output::Renew { .. })
            | (Mistake::IgnoresPersist, Output::Persist { .. })
            | (Mistake::IgnoresResponse, Output::Response { .. })
            | (Mistake::IgnoresEvent, Output::Event(_)) => true,
            _ => false,
        }
    }
}
