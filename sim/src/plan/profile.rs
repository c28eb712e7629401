//! The kinds of runs.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::plan::directed::Aim;

/// The kind of a run.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub enum Profile {
    /// Faults of every kind.
    Full,
    /// No digests. Pushes alone must replicate all state while the network loses nothing.
    PushOnly,
    /// No pushes. Digests alone must replicate all state.
    DigestsOnly,
    /// No faults. No node may be suspected, and no child may run twice.
    NoFaults,
    /// Faults that last about as long as a timeout.
    EdgeTiming,
    /// A schedule that tests one promise.
    Directed(Aim),
    /// Faults of every kind, with children under leases.
    Leases,
    /// Faults of every kind, with nodes that stop children in a minority.
    Minorities,
}

impl Profile {
    /// Returns every profile, including one for each aim.
    pub fn all() -> impl Iterator<Item = Self> {
        let random = [
            Self::Full,
            Self::PushOnly,
            Self::DigestsOnly,
            Self::NoFaults,
            Self::EdgeTiming,
            Self::Leases,
            Self::Minorities,
        ];
        random.into_iter().chain(Aim::ALL.map(Self::Directed))
    }

    /// Returns a description of the profile.
    pub fn about(self) -> &'static str {
        match self {
            Self::Full => "faults of every kind; each seed draws a subset and its rates",
            Self::PushOnly => "no digests: pushes replicate all state while nothing is lost",
            Self::DigestsOnly => "no pushes: digests replicate all state",
            Self::NoFaults => "no faults: no node is suspected, and no child runs twice",
            Self::EdgeTiming => "faults that last as long as a timeout, within two milliseconds",
            Self::Directed(aim) => aim.about(),
            Self::Leases => "faults of every kind, with children under leases",
            Self::Minorities => "faults of every kind, with children that stop in a minority",
        }
    }
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Full => "full",
            Self::PushOnly => "push-only",
            Self::DigestsOnly => "digests-only",
            Self::NoFaults => "no-faults",
            Self::EdgeTiming => "edge-timing",
            Self::Directed(aim) => aim.name(),
            Self::Leases => "leases",
            Self::Minorities => "minorities",
        })
    }
}

/// An error for a text that names no profile.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("unknown profile {0:?}, expected one of: {known}", known = known())]
pub struct UnknownProfile(pub String);

fn known() -> String {
    Profile::all().map(|profile| profile.to_string()).collect::<Vec<_>>().join(", ")
}

impl FromStr for Profile {
    type Err = UnknownProfile;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let named = Self::all().find(|profile| profile.to_string() == text);
        named.ok_or_else(|| UnknownProfile(text.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profiles_parse_from_their_names() {
        for profile in Profile::all() {
            assert_eq!(profile.to_string().parse(), Ok(profile));
            assert!(!profile.about().is_empty());
        }
        let wrong = "ful".parse::<Profile>().unwrap_err().to_string();
        assert!(
            wrong.starts_with("unknown profile \"ful\", expected one of: full, push-only"),
            "{wrong}"
        );
    }
}
