//! The simulated behaviour of processes.

use std::collections::BTreeMap;
use std::time::Duration;

/// The behaviour of all processes of a kind.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Behaviour {
    /// How processes start.
    pub start: Starting,
    /// How long processes run before they end by themselves, and the error if they fail. `None` if
    /// they run until they are stopped.
    pub lifetime: Option<(Duration, Option<String>)>,
    /// How long processes wait for their next message before they end by themselves, like a session
    /// that expires. `None` if they wait forever.
    pub idle: Option<Duration>,
    /// How long processes take to stop. At the end of their grace period, they are stopped by
    /// force. A process whose lifetime ends first exits by itself, like a task that finishes.
    pub stop: Duration,
    /// Minimum time between the request to stop and the end of the process, even beyond its grace
    /// period. Simulates code that cannot be interrupted.
    pub blocks: Duration,
    /// How processes handle messages.
    pub replies: Replies,
    /// Whether processes can merge a state. Those that cannot tell their node when they serve.
    pub merges: bool,
}

/// How the processes of a kind start.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Starting {
    /// Each start takes this long, plus or minus a quarter.
    Takes(Duration),
    /// The starts with these numbers fail; the others succeed at once. Each child counts its own
    /// starts, from 1.
    FailsOn(Vec<u64>),
    /// Every start fails.
    Never,
    /// Every start exceeds its timeout.
    Hangs,
    /// Every start reports that there is nothing to run.
    Ignores,
}

/// How the processes of a kind handle messages.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Replies {
    /// They reject all messages.
    None,
    /// They reply with the message.
    Echo,
    /// They add the decimal number in each message to a running sum, and reply with the sum. The
    /// sum starts at the number in their arguments. They return the sum as their state when they
    /// stop, and merge the sum of a conflict loser by adding it. A second number in the arguments
    /// pads the state with so many bytes.
    Count,
    /// Their arguments give the size of their state in bytes, as a decimal number. They reply with
    /// the current size, and merge the state of a conflict loser by appending it.
    Ballast,
}

impl Behaviour {
    /// Returns a process that starts within two milliseconds, runs until it is stopped, stops at
    /// once, and rejects all messages.
    pub fn ok() -> Self {
        Self {
            start: Starting::Takes(Duration::from_millis(1)),
            lifetime: None,
            idle: None,
            stop: Duration::from_millis(1),
            blocks: Duration::ZERO,
            replies: Replies::None,
            merges: true,
        }
    }

    /// Returns a process that adds up the numbers that it receives. The sum is its state.
    pub fn counter() -> Self {
        Self { replies: Replies::Count, ..Self::ok() }
    }

    /// Returns a counter that exits normally once it has had no message for `idle`.
    pub fn session(idle: Duration) -> Self {
        Self { idle: Some(idle), ..Self::counter() }
    }

    /// Returns a process that exits normally after `lifetime`.
    pub fn ends_after(lifetime: Duration) -> Self {
        Self { lifetime: Some((lifetime, None)), ..Self::ok() }
    }

    /// Returns a process that fails after `lifetime`.
    pub fn crashes_after(lifetime: Duration) -> Self {
        Self { lifetime: Some((lifetime, Some("it crashed".into()))), ..Self::ok() }
    }

    /// Returns a process whose start fails on the given attempts, counted from 1 for each child.
    pub fn fails_on(starts: &[u64]) -> Self {
        Self { start: Starting::FailsOn(starts.to_vec()), ..Self::ok() }
    }

    /// Sets how long a start takes on average.
    #[must_use]
    pub fn starting_in(self, start: Duration) -> Self {
        Self { start: Starting::Takes(start), ..self }
    }

    /// Sets how long the process takes to stop.
    #[must_use]
    pub fn stopping_in(self, stop: Duration) -> Self {
        Self { stop, ..self }
    }

    /// Sets the minimum time between the request to stop and the end of the process.
    #[must_use]
    pub fn blocking_for(self, blocks: Duration) -> Self {
        Self { blocks, ..self }
    }

    /// Returns whether the process starts successfully and then runs until it is stopped.
    pub(crate) fn is_steady(&self) -> bool {
        let starts = match self.start {
            Starting::Takes(_) | Starting::FailsOn(_) => true,
            Starting::Never | Starting::Hangs | Starting::Ignores => false,
        };
        starts && self.lifetime.is_none() && self.idle.is_none()
    }
}

/// Returns the kinds that are available in every simulation.
pub(crate) fn standard_kinds() -> BTreeMap<String, Behaviour> {
    let kinds = [
        ("ok", Behaviour::ok()),
        ("echo", Behaviour { replies: Replies::Echo, ..Behaviour::ok() }),
        ("counter", Behaviour::counter()),
        ("register", Behaviour { merges: false, ..Behaviour::counter() }),
        ("cache", Behaviour { replies: Replies::Echo, merges: false, ..Behaviour::ok() }),
        ("ends-after-50ms", Behaviour::ends_after(Duration::from_millis(50))),
        ("crash-after-50ms", Behaviour::crashes_after(Duration::from_millis(50))),
        ("fails-first-3", Behaviour::fails_on(&[1, 2, 3])),
        ("never-starts", Behaviour { start: Starting::Never, ..Behaviour::ok() }),
        ("hangs", Behaviour { start: Starting::Hangs, ..Behaviour::ok() }),
        ("ignores", Behaviour { start: Starting::Ignores, ..Behaviour::ok() }),
        ("slow-start", Behaviour::ok().starting_in(Duration::from_secs(2))),
        ("slow-stop", Behaviour::counter().stopping_in(Duration::from_secs(3))),
    ];
    kinds.into_iter().map(|(kind, behaviour)| (kind.to_owned(), behaviour)).collect()
}
