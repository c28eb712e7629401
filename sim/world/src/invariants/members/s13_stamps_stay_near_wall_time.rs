//! S13. The stamps of a node only grow, and stay near its own wall clock.

use ordu_core::internal::{HybridClock, NodeInternals};
use ordu_core::{Input, Stamp, WallTime};

use crate::base::coverage::Precondition;
use crate::invariants::{CheckResult, Invariant, NodeContext, PerIncarnation};

#[derive(Default)]
pub(crate) struct StampsStayNearWallTime {
    clocks: PerIncarnation<ClockReadings>,
}

#[derive(Default)]
struct ClockReadings {
    /// The highest reading of the wall clock.
    wall: WallTime,
    last: Stamp,
}

impl ClockReadings {
    fn check_stamp(&mut self, stamp: Stamp, bound_ms: u64) -> CheckResult {
        if stamp < self.last {
            return Err(format!("its stamps go back from {} to {stamp}", self.last));
        }
        self.last = stamp;
        // A millisecond has room for 65,536 stamps; further ones use the next millisecond.
        let most = self.wall.as_millis() + bound_ms + 1;
        if most < stamp.wall().as_millis() {
            return Err(format!("its stamp {stamp} is past the limit of {most}"));
        }
        Ok(())
    }
}

impl Invariant for StampsStayNearWallTime {
    fn handle_input(&mut self, context: &NodeContext<'_>, input: &Input) -> CheckResult {
        let Input::WallTime(wall) = input else { return Ok(()) };
        let readings = self.clocks.of(context);
        readings.wall = readings.wall.max(*wall);
        context.count_if(readings.wall < readings.last.wall(), Precondition::StampAhead);
        Ok(())
    }

    fn handle_step(&mut self, context: &NodeContext<'_>, _: &Input) -> CheckResult {
        let bound_ms = u64::try_from(HybridClock::AHEAD_MAX.as_millis()).unwrap_or(u64::MAX);
        let checked = self.clocks.of(context).check_stamp(context.node.last_stamp(), bound_ms);
        checked.map_err(|wrong| format!("{}: {wrong}", context.host))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backward_or_fast_stamp_is_detected() {
        let at = |ms| Stamp::first_of(WallTime::from_millis(ms));
        let mut readings =
            ClockReadings { wall: WallTime::from_millis(1_000), ..ClockReadings::default() };
        assert_eq!(readings.check_stamp(at(1_500), 500), Ok(()));
        assert!(readings.check_stamp(at(1_499), 500).unwrap_err().contains("go back"));
        assert!(readings.check_stamp(at(1_502), 500).unwrap_err().contains("is past"));
    }
}
