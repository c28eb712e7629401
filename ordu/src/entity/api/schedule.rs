//! Cron schedules, built on the crates croner for expressions and jiff for time zones.

use std::fmt;

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule, Year};
use jiff::Timestamp;
use jiff::tz::{TimeZone, TimeZoneDatabase};
use ordu_core::WallTime;

/// The maximum number of missed occurrences that a late timer counts.
const MISSED_MAX: u64 = 10_000;

/// A cron expression in a time zone, for [`Turn::set_schedule`](crate::Turn::set_schedule). It is
/// serialized as text.
///
/// When daylight saving time begins, a fixed time in the skipped hour fires at the end of that
/// hour. When it ends, a fixed time in the repeated hour fires once. An expression with `*` in its
/// hours or its minutes follows the real time instead. The time zone database is compiled into the
/// program.
///
/// ```
/// let six_on_workdays = ordu::Schedule::cron("0 6 * * MON-FRI", "Europe/Berlin")?;
/// # Ok::<(), ordu::error::ScheduleError>(())
/// ```
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Schedule {
    cron: Box<Cron>,
    zone: TimeZone,
    /// The zone, a space, and the expression.
    rule: String,
}

/// Why [`Schedule::cron`] has failed.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum ScheduleError {
    /// The expression is malformed, or never matches.
    #[error("invalid cron expression {expression:?}: {reason}; write one like \"0 6 * * MON-FRI\"")]
    Expression {
        /// The given expression.
        expression: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The IANA database has no such zone.
    #[error("unknown time zone {zone:?}; use a name like \"Europe/Berlin\" or \"UTC\"")]
    Zone {
        /// The given name.
        zone: String,
    },
}

impl Schedule {
    /// Parses `expression` in the time zone with the IANA name `zone`. The expression has five
    /// fields: minute, hour, day, month and weekday. An optional sixth field at the start gives the
    /// seconds.
    ///
    /// # Errors
    ///
    /// Fails if the expression is malformed or never matches, or if the zone is unknown.
    pub fn cron(expression: &str, zone: &str) -> Result<Self, ScheduleError> {
        let invalid = |reason| ScheduleError::Expression { expression: expression.into(), reason };
        // Croner's default treats a list of fixed times, such as `30 2,14 * * *`, as an interval.
        let mut hours_and_minutes = expression.split_whitespace().rev().skip(3).take(2);
        let is_interval =
            hours_and_minutes.any(|field| field.contains(['*', '?']) || field.starts_with('/'));
        let is_nickname = expression.trim_start().starts_with('@');
        let rule =
            if is_interval || is_nickname { FixedTimeRule::NoWildcard } else { FixedTimeRule::All };
        let parser = CronParser::builder().year(Year::Disallowed).fixed_time_rule(rule).build();
        let cron = parser
            .parse(expression)
            .map_err(|error| invalid(error.to_string().trim_end_matches('.').into()))?;
        let unknown = || ScheduleError::Zone { zone: zone.into() };
        // With the features that another crate can enable, jiff prefers the rules of the host.
        let found = TimeZoneDatabase::bundled().get(zone).map_err(|_| unknown())?;
        let fields = Vec::from_iter(expression.split_whitespace()).join(" ");
        let rule = format!("{} {fields}", found.iana_name().ok_or_else(unknown)?);
        let schedule = Self { cron: Box::new(cron), zone: found, rule };
        match schedule.next_after(WallTime::default()) {
            Some(_) => Ok(schedule),
            None => Err(invalid("no date matches it".into())),
        }
    }

    /// Returns the first occurrence after `time`; `None` beyond the year 5000.
    pub fn next_after(&self, time: WallTime) -> Option<WallTime> {
        let seconds = i64::try_from(time.as_millis() / 1_000).ok()?;
        let start = Timestamp::from_second(seconds).ok()?.to_zoned_datetime(self.zone.clone());
        let next = self.cron.find_next_occurrence(&start, false).ok()?;
        Some(WallTime::from_millis(u64::try_from(next.timestamp().as_second()).ok()? * 1_000))
    }

    /// Returns how many moments follow `due`, up to `now`.
    pub(crate) fn missed(&self, due: WallTime, now: WallTime) -> u64 {
        let later = std::iter::successors(self.next_after(due), |time| self.next_after(*time));
        later.take_while(|time| *time <= now).take(MISSED_MAX as usize).count() as u64
    }
}

impl PartialEq for Schedule {
    fn eq(&self, other: &Self) -> bool {
        self.rule == other.rule
    }
}

impl Eq for Schedule {}

/// Writes the zone, a space, and the expression.
impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.rule)
    }
}

impl From<Schedule> for String {
    fn from(schedule: Schedule) -> Self {
        schedule.rule
    }
}

/// Reads what [`Display`](fmt::Display) writes.
impl TryFrom<String> for Schedule {
    type Error = ScheduleError;

    fn try_from(rule: String) -> Result<Self, ScheduleError> {
        let (zone, expression) = rule.split_once(' ').unwrap_or((&rule, ""));
        Self::cron(expression, zone)
    }
}
