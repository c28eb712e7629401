//! The direct links between members, as seen by one node.

use core::fmt;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::types::NodeId;
use crate::wire::message::LinkStatus;

/// The direct link between two members, in one direction, as seen by one node.
///
/// A member is considered up while its heartbeats arrive directly or through other members. Two
/// members therefore stay up if just the direct link between them breaks. A `LinkView` is displayed
/// as, for example, "b receives nothing from c: silent for 12.3s".
///
/// In a cluster of over 11 nodes, the report of a working link can be minutes old, or missing.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LinkView {
    /// The receiving member.
    pub observer: NodeId,
    /// The sending member.
    pub subject: NodeId,
    /// The state of the session between the members `observer` and `subject`, as `observer` sees
    /// it. The session of a broken link is open if another member carries it.
    pub session: LinkStatus,
    /// The time since the member `observer` last received a frame directly from the member
    /// `subject`. Heartbeats that other members relay do not reset this time. If no frame has ever
    /// arrived, the value is the time since `observer` learned of `subject`.
    pub silence: Duration,
    /// The age of this report: the time since this node received the last heartbeat of `observer`.
    /// The age is zero if `observer` is this node.
    pub age: Duration,
    /// Whether the link looks broken. `true` if the heartbeats of `subject` have reached `observer`
    /// only through other members for half of the failure timeout.
    ///
    /// If one direction of a link fails, the receiver ends the session, which cuts the opposite
    /// direction too. If that happens within half of the failure timeout, both directions are
    /// reported as broken. Otherwise, only the direction that failed first is reported. A working
    /// link can look broken for a short time if frames are lost by chance, or if `subject` has just
    /// failed.
    pub broken: bool,
}

impl fmt::Display for LinkView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { observer, subject, session: _, silence, age, broken } = self;
        if *broken {
            write!(f, "{observer} receives nothing from {subject}: silent for {silence:.1?}")?;
        } else {
            write!(f, "{observer} last received from {subject} {silence:.1?} ago")?;
        }
        if age.is_zero() { Ok(()) } else { write!(f, " (reported {age:.1?} ago)") }
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString as _;

    use super::*;

    #[test]
    fn display_tells_broken_links_from_others() {
        let link = |observer: &str, broken| LinkView {
            observer: NodeId::new(observer).unwrap(),
            subject: NodeId::new("c").unwrap(),
            session: LinkStatus::Open,
            silence: Duration::from_millis(1_840),
            age: if observer == "a" { Duration::ZERO } else { Duration::from_millis(200) },
            broken,
        };
        assert_eq!(link("a", true).to_string(), "a receives nothing from c: silent for 1.8s");
        let relayed = "b receives nothing from c: silent for 1.8s (reported 200.0ms ago)";
        assert_eq!(link("b", true).to_string(), relayed);
        assert_eq!(link("a", false).to_string(), "a last received from c 1.8s ago");
    }
}
