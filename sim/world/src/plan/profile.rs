//! Profiles, which select the kind of run, and how a soak assigns them to its seeds.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use self::Profile::{DigestsOnly, EdgeTiming, Full, Leases, Minorities, NoFaults, PushOnly};
use crate::base::catalog::{UnknownName, find};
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

/// The profiles without an aim, each with its name and its description.
const RANDOM: [(Profile, &str, &str); 7] = [
    (Full, "full", "faults of every kind; each seed draws a subset and its rates"),
    (PushOnly, "push-only", "no digests: pushes replicate all state while nothing is lost"),
    (DigestsOnly, "digests-only", "no pushes: digests replicate all state"),
    (NoFaults, "no-faults", "no faults: no node is suspected, and no child runs twice"),
    (EdgeTiming, "edge-timing", "faults that last as long as a timeout, within two milliseconds"),
    (Leases, "leases", "faults of every kind, with children under leases"),
    (Minorities, "minorities", "faults of every kind, with children that stop in a minority"),
];

impl Profile {
    /// Returns every profile, including one for each aim.
    pub fn all() -> impl Iterator<Item = Self> {
        RANDOM.into_iter().map(|(profile, ..)| profile).chain(Aim::ALL.map(Self::Directed))
    }

    /// Returns a description of the profile.
    pub fn about(self) -> &'static str {
        self.row().2
    }

    fn row(self) -> (Self, &'static str, &'static str) {
        let Self::Directed(aim) = self else {
            return RANDOM.into_iter().find(|row| row.0 == self).expect("each profile has a row");
        };
        (self, aim.name(), aim.about())
    }
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.row().1)
    }
}

impl FromStr for Profile {
    type Err = UnknownName;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        find("profile", text, &Vec::from_iter(Self::all()))
    }
}

/// How a soak assigns profiles to its seeds.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum ProfileChoice {
    /// Each seed draws its own profile: half are full, a quarter directed.
    #[default]
    Any,
    /// Every seed is directed, and the aims take turns.
    Directed,
    /// All seeds have the same profile.
    One(Profile),
}

impl ProfileChoice {
    /// Returns the profile of `seed`, or `None` if the seed draws it.
    pub fn profile(self, seed: u64) -> Option<Profile> {
        match self {
            Self::Any => None,
            Self::Directed => {
                Some(Profile::Directed(Aim::ALL[(seed % Aim::ALL.len() as u64) as usize]))
            }
            Self::One(profile) => Some(profile),
        }
    }
}

impl FromStr for ProfileChoice {
    type Err = UnknownName;

    /// Parses `any`, `directed`, or the name of a profile.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "any" => Ok(Self::Any),
            "directed" => Ok(Self::Directed),
            profile => profile.parse().map(Self::One),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn choices_parse_from_their_names() {
        let profile_of = |text: &str, seed| text.parse::<ProfileChoice>().unwrap().profile(seed);
        for profile in Profile::all() {
            assert_eq!(profile_of(&profile.to_string(), 3), Some(profile));
        }
        for (seed, aim) in (0..).zip(Aim::ALL.repeat(2)) {
            assert_eq!(profile_of("directed", seed), Some(Profile::Directed(aim)));
        }
        assert_eq!(profile_of("any", 3), None);
    }
}
