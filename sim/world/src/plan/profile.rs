//! Profiles, which select the kind of run, and how a soak assigns them to its seeds.

use std::fmt;
use std::str::FromStr;

use ordu_core::internal::Random;
use ordu_sim::internal::one_of;
use serde::{Deserialize, Serialize};

use self::Profile::{DigestsOnly, EdgeTiming, Full, Leases, Long, Minorities, NoFaults, PushOnly};
use crate::base::catalog::{UnknownName, find};
use crate::plan::directed::Aim;

/// The kind of a run. All but `Directed` and `Long` are small: their faults last for 40 s, on three
/// or four machines.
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
    /// Eight minutes of faults of every kind, on up to seven machines, in any mode.
    Long,
}

/// The profiles without an aim, each with its name and its description.
const RANDOM: [(Profile, &str, &str); 8] = [
    (Full, "full", "faults of every kind; each seed draws a subset and its rates"),
    (PushOnly, "push-only", "no digests: pushes replicate all state while nothing is lost"),
    (DigestsOnly, "digests-only", "no pushes: digests replicate all state"),
    (NoFaults, "no-faults", "no faults: no node is suspected, and no child runs twice"),
    (EdgeTiming, "edge-timing", "faults that last as long as a timeout, within two milliseconds"),
    (Leases, "leases", "faults of every kind, with children under leases"),
    (Minorities, "minorities", "faults of every kind, with children that stop in a minority"),
    (Long, "long", "eight minutes of faults of every kind, on up to seven machines"),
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
    /// Each seed draws its own profile. Of a hundred, one is long, and fifteen are directed.
    #[default]
    Any,
    /// Like [`Any`](Self::Any), but without the long profile.
    Small,
    /// Every seed is directed, and the aims take turns.
    Directed,
    /// All seeds have the same profile.
    One(Profile),
}

impl ProfileChoice {
    /// Returns the profile of `seed`. `random` must follow from the seed.
    pub(super) fn profile(self, seed: u64, random: &mut Random) -> Profile {
        // Each choice makes the same draws, so that the rest of a plan does not depend on it.
        let size = random.below(100);
        let aim = one_of(&Aim::ALL, random);
        let small = match random.below(100) {
            0..42 => Full,
            42..64 => Leases,
            64..80 => Minorities,
            80..86 => EdgeTiming,
            86..90 => PushOnly,
            90..94 => DigestsOnly,
            _ => NoFaults,
        };
        match (self, size) {
            (Self::Any, 0) => Long,
            (Self::Any | Self::Small, 1..16) => Profile::Directed(aim),
            (Self::Any | Self::Small, _) => small,
            (Self::Directed, _) => {
                Profile::Directed(Aim::ALL[(seed % Aim::ALL.len() as u64) as usize])
            }
            (Self::One(profile), _) => profile,
        }
    }
}

impl FromStr for ProfileChoice {
    type Err = UnknownName;

    /// Parses `any`, `small`, `directed`, or the name of a profile.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "any" => Ok(Self::Any),
            "small" => Ok(Self::Small),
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
        let choice = |text: &str| text.parse::<ProfileChoice>().unwrap();
        let profile_of = |text: &str, seed| choice(text).profile(seed, &mut Random::new(seed));
        for profile in Profile::all() {
            assert_eq!(profile_of(&profile.to_string(), 3), profile);
        }
        for (seed, aim) in (0..).zip(Aim::ALL.repeat(2)) {
            assert_eq!(profile_of("directed", seed), Profile::Directed(aim));
        }
        assert_eq!(choice("any"), ProfileChoice::Any);
        assert_eq!(choice("small"), ProfileChoice::Small);
    }
}
