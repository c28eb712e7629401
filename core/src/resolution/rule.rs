//! Conflict rules, which choose the winner when two processes claim the same child or name.

use alloc::sync::Arc;
use core::cmp::Ordering;
use core::fmt;

use serde::de::{Deserialize, Deserializer, Error};
use serde::{Serialize, Serializer};

use crate::resolution::{Origin, Rank, Standing};
use crate::types::limits::{PRECEDENCE_BYTES_MAX, RULE_BYTES_MAX};
use crate::types::{Blob, IdError, Sort as _, check_text};

/// Bytes that a [`ConflictRule`] can compare to choose between two processes. Default: empty.
///
/// The maximum length is 64 bytes. The bytes are set when a child is started or an unsupervised
/// process is spawned, and never change. All processes of one [generation](crate::Generation) of a
/// child have the same bytes.
#[derive(Clone, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Precedence(
    /// `None` if empty, as in most claims. The field then takes one word.
    Option<Arc<Blob>>,
);

impl Precedence {
    /// Creates a precedence.
    ///
    /// # Errors
    ///
    /// Fails if `bytes` is longer than 64 bytes. The limit is low because the bytes are replicated
    /// with each claim on a child or a name.
    pub fn new(bytes: impl Into<Blob>) -> Result<Self, IdError> {
        let blob = bytes.into();
        let bytes = blob.len();
        let max = PRECEDENCE_BYTES_MAX;
        if max < bytes {
            return Err(IdError::TooLong { what: "precedence", bytes, max });
        }
        Ok(Self((0 < bytes).then(|| Arc::new(blob))))
    }

    /// Returns the bytes.
    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_deref().map_or(&[], Blob::as_bytes)
    }
}

impl fmt::Debug for Precedence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&Blob::from(self.as_bytes()), f)
    }
}

impl Serialize for Precedence {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.as_bytes())
    }
}

impl<'de> Deserialize<'de> for Precedence {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::new(Blob::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}

/// What a [`ConflictRule`] knows about a process. No field changes while the process runs.
#[derive(Clone, Copy, Eq, PartialEq)]
#[non_exhaustive]
pub struct Contender<'a> {
    /// The creation time and the id of the child that the process runs.
    pub origin: Origin,
    /// How often the child has failed over from a node that was considered down.
    pub takeovers: u32,
    /// The [`Precedence`] of the process.
    pub precedence: &'a [u8],
}

impl fmt::Debug for Contender<'_> {
    /// Shows the stamp as milliseconds and a counter, so that a counterexample is easy to read.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Origin { stamp, id } = self.origin;
        f.debug_struct("Contender")
            .field("stamp", &format_args!("{stamp}"))
            .field("id", &format_args!("{:x}", u128::from_be_bytes(id.to_bytes())))
            .field("takeovers", &self.takeovers)
            .field("precedence", &self.precedence)
            .finish()
    }
}

impl<'a> Contender<'a> {
    /// Creates a `Contender`, for example to test a custom `ConflictRule`.
    pub const fn new(origin: Origin, takeovers: u32, precedence: &'a [u8]) -> Self {
        Self { origin, takeovers, precedence }
    }
}

/// A custom rule that decides which process continues when two processes claim the same child or
/// name.
///
/// The rule must order the competing processes (the contenders) consistently, like a comparator for
/// sorting. Ties are allowed. The default order of [`Rank`] breaks such ties. The result must
/// depend only on the arguments, and not on a clock, randomness or other state.
/// [`check_rule`](crate::resolution::laws::check_rule) tests whether a rule is valid. All
/// nodes must have the same rule: a node refuses peers that have a rule with a different name.
///
/// # Invalid rules
///
/// If the results of `compare(a, b)` and `compare(b, a)` contradict each other, `a` and `b` are
/// treated as equal.
///
/// A rule is cyclic if `a` beats `b`, `b` beats `c`, and `c` beats `a`. Under a cyclic rule, nodes
/// with the same replicated data still choose the same winner for each child or name. However, with
/// several contested names, every process may lose one of its conflicts. All the processes then
/// keep running, because a process that loses any conflict cannot make another process stop.
///
/// If the result depends on more than the arguments, nodes can choose different winners, and the
/// conflict can stay unresolved.
///
/// A panic of the rule unwinds out of [`Node::handle`](crate::Node::handle). The crate `ordu`
/// catches the panic, reports it in its log and its health, and treats the contenders as equal.
///
/// # Example
///
/// ```
/// use core::cmp::Ordering;
/// use ordu_core::resolution::{ConflictRule, Contender};
///
/// /// The highest level of service goes on.
/// struct BestService;
///
/// impl ConflictRule for BestService {
///     fn name(&self) -> &str {
///         "best-service/1"
///     }
///
///     fn compare(&self, a: &Contender<'_>, b: &Contender<'_>) -> Ordering {
///         b.precedence.cmp(a.precedence)
///     }
/// }
/// ```
pub trait ConflictRule: Send + Sync {
    /// Returns the name and version of the rule, such as `best-service/1`. Change the version
    /// whenever the rule changes.
    fn name(&self) -> &str;

    /// Returns `Less` if `a` wins the conflict, and `Greater` if `b` wins.
    fn compare(&self, a: &Contender<'_>, b: &Contender<'_>) -> Ordering;
}

/// The rule that chooses the winner when two processes claim the same name or child. Default:
/// [`Rule::oldest`].
#[derive(Clone, Default)]
pub struct Rule(Kind);

#[derive(Clone, Default)]
enum Kind {
    #[default]
    Oldest,
    Newest,
    User {
        name: Arc<str>,
        code: Arc<dyn ConflictRule>,
    },
}

impl Rule {
    const OLDEST: &'static str = "oldest/1";
    const NEWEST: &'static str = "newest/1";

    /// Returns the rule `oldest/1`: the process with the earlier [`Origin`] wins a conflict. The
    /// origin is the creation time of a child, or the spawn time of an unsupervised process. Under
    /// both built-in rules, the one in use wins among copies of a child that cannot merge.
    ///
    /// Which copy is in use depends on the side that had the majority of the members, not counting
    /// clients. A member that has crashed earlier does not count if a majority has outlived it. A
    /// node that has created a cluster alone, or has forgotten all others, is a minority.
    pub const fn oldest() -> Self {
        Self(Kind::Oldest)
    }

    /// Returns the rule `newest/1`: the process with the later [`Origin`] (creation time) wins a
    /// conflict. Two processes of the same child normally have equal origins. For equal origins,
    /// this rule chooses the same winner as `oldest/1`.
    pub const fn newest() -> Self {
        Self(Kind::Newest)
    }

    /// Replaces the implementation of a custom rule with the result of `wrap`. Built-in rules stay
    /// unchanged.
    pub fn wrapped<R: ConflictRule + 'static>(
        self,
        wrap: impl FnOnce(Arc<dyn ConflictRule>) -> R,
    ) -> Self {
        let Kind::User { name, code } = self.0 else { return self };
        Self(Kind::User { name, code: Arc::new(wrap(code)) })
    }

    /// Returns the name of the rule, including its version, for example `oldest/1`. Nodes with
    /// different rule names refuse to connect to each other.
    pub fn name(&self) -> &str {
        match &self.0 {
            Kind::Oldest => Self::OLDEST,
            Kind::Newest => Self::NEWEST,
            Kind::User { name, .. } => name,
        }
    }

    /// Checks the name of the rule. Returns `None` if the name is valid, and the invalid name
    /// otherwise. The name of a custom rule must have 1 to 64 bytes, contain no control characters,
    /// and differ from the built-in names.
    pub(crate) fn invalid_name(&self) -> Option<&str> {
        let name = self.name();
        let is_valid = self.is_built_in()
            || check_text("rule", name, RULE_BYTES_MAX).is_ok()
                && ![Self::OLDEST, Self::NEWEST].contains(&name);
        (!is_valid).then_some(name)
    }

    /// Returns whether the rule is built in. Built-in rules are always total orders.
    pub(crate) fn is_built_in(&self) -> bool {
        matches!(self.0, Kind::Oldest | Kind::Newest)
    }

    /// Returns `Less` if the process with rank `a` wins a conflict against the process with rank
    /// `b`.
    ///
    /// `compare(a, b)` and `compare(b, a)` never contradict each other, even if a custom rule gives
    /// contradictory results.
    pub fn compare(&self, a: &Rank, b: &Rank) -> Ordering {
        self.preference(a, b).then_with(|| a.cmp(b))
    }

    /// Like [`compare`](Self::compare), for two copies of one child. The copy in use wins, unless a
    /// custom rule prefers the other.
    pub(crate) fn compare_copies(&self, a: (&Rank, Standing), b: (&Rank, Standing)) -> Ordering {
        let by_use = b.1.weight().cmp(&a.1.weight());
        let custom = if self.is_built_in() { Ordering::Equal } else { self.preference(a.0, b.0) };
        custom.then(by_use).then_with(|| self.compare(a.0, b.0))
    }

    /// Returns how the rule departs from the default order.
    fn preference(&self, a: &Rank, b: &Rank) -> Ordering {
        match &self.0 {
            Kind::Oldest => Ordering::Equal,
            Kind::Newest => b.origin.cmp(&a.origin),
            Kind::User { code, .. } => {
                let one = a.contender();
                let other = b.contender();
                if one == other {
                    return Ordering::Equal;
                }
                let verdict = code.compare(&one, &other);
                let is_mutual = verdict == code.compare(&other, &one).reverse();
                if is_mutual { verdict } else { Ordering::Equal }
            }
        }
    }

    /// Returns whether the process of rank `a` wins a conflict against the process of rank `b`, and
    /// so keeps running.
    pub fn beats(&self, a: &Rank, b: &Rank) -> bool {
        self.compare(a, b).is_lt()
    }

    /// Sorts the claims of different processes on one name or child, with the winner first. The
    /// result does not depend on their previous order, even if a custom rule is cyclic.
    ///
    /// Makes O(n log n) comparisons for n claims, and O(n²) with a custom rule.
    pub fn sort<C: AsRef<Rank>>(&self, claims: &mut [C]) {
        if self.is_built_in() {
            claims.order_by(|a, b| self.compare(a.as_ref(), b.as_ref()));
            return;
        }
        // The standard sorts can panic on a cycle. An insertion sort from a fixed order cannot.
        claims.order_by(|a, b| a.as_ref().cmp(b.as_ref()));
        for end in 1..claims.len() {
            let is_beaten = |other: &C| self.beats(claims[end].as_ref(), other.as_ref());
            let place = claims[..end].iter().position(is_beaten).unwrap_or(end);
            claims[place..=end].rotate_right(1);
        }
    }
}

impl<R: ConflictRule + 'static> From<R> for Rule {
    /// Wraps a custom conflict rule in a `Rule`. [`Config::check`](crate::Config::check) validates
    /// the name of the rule.
    fn from(rule: R) -> Self {
        Self(Kind::User { name: Arc::from(rule.name()), code: Arc::new(rule) })
    }
}

impl PartialEq for Rule {
    /// Compares only the names of the rules.
    fn eq(&self, other: &Self) -> bool {
        self.name() == other.name()
    }
}

impl Eq for Rule {}

impl fmt::Debug for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
